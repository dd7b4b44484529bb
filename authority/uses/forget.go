package uses

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/atomicfile"
	"github.com/writ-dev/writ/authority/internal/peers"
)

// forgotten has the time up to which each subject's rows must go, in Unix milliseconds.
type forgotten map[string]int64

func (f forgotten) has(u *api.Use) bool {
	until, ok := f[u.Subject]
	return ok && u.Time.UnixMilli() <= until
}

func (k *Keeper) readForgotten() (forgotten, error) {
	list, err := k.cfg.Registry.ForgottenUses()
	f := make(forgotten, len(list))
	for _, r := range list {
		f[r.Subject] = r.Until
	}
	return f, err
}

// Erase asks all nodes to delete the rows that the state lists as forgotten. It returns the nodes
// that have not finished. These go on by themselves.
func (k *Keeper) Erase(ctx context.Context) (pending []string) {
	_, pending = k.askAll(ctx, peers.MethodEraseUses, nil, nil)
	return pending
}

// OnErase sets a function that deletes other data about forgotten subjects. It gets the time up to which
// each is forgotten (Unix ms), after each change of that list and once a minute.
func (k *Keeper) OnErase(f func(until map[string]int64) error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.onErase = f
}

func (k *Keeper) hearErase(ctx context.Context, _ string, _ []byte) ([]byte, error) {
	if !k.cfg.CatchUp(ctx) {
		return nil, errBehind
	}
	return nil, k.erase(ctx)
}

// erase rewrites this node's files. The file "erased" has a hash of the list for which that is done.
func (k *Keeper) erase(ctx context.Context) (err error) {
	select {
	case k.erasing <- struct{}{}:
		defer func() { <-k.erasing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	gone, err := k.readForgotten()
	if err != nil || len(gone) == 0 {
		return err
	}
	k.mu.Lock()
	k.totals.forget(k.forgotten, gone)
	k.forgotten = gone // for rows that are still on their way
	also := k.onErase
	k.mu.Unlock()
	if also != nil {
		defer func() { err = errors.Join(err, also(gone)) }()
	}
	path, sum := filepath.Join(k.cfg.Dir, "erased"), sha256.Sum256(fmt.Append(nil, gone)) // fmt sorts the keys
	if done, _ := os.ReadFile(path); bytes.Equal(done, sum[:]) || k.store.size() == 0 {
		return nil
	}
	var wanted marks
	var times period
	for subject, until := range gone {
		wanted.add(markOf(subject))
		times.last = max(times.last, until)
	}
	for _, c := range k.store.find(times, &wanted) {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := k.store.rewrite(c.file, &wanted, gone.has); err != nil {
			return err
		}
	}
	return atomicfile.Replace(path, sum[:])
}
