package offline

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/atomicfile"
	"github.com/writ-dev/writ/authority/internal/datadir"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/raftstore"
)

// Recover lets a stopped node continue alone, from its own directory, after the cluster lost
// its quorum for good. It begins a new incarnation, since changes that only the lost nodes
// had are gone. No other node of the cluster may ever run on its old directory again. Errors:
// as for Restore, except backup.ErrFormat.
func Recover(ctx context.Context, o Options) (*Result, error) {
	if err := o.Node.Check(); err != nil {
		return nil, err
	}
	formed, err := datadir.Formed(o.Node.Dir)
	if err != nil {
		return nil, err
	}
	if !formed {
		return nil, fmt.Errorf("%w: %s", datadir.ErrNotFormed, o.Node.Dir)
	}
	mark := filepath.Join(o.Node.Dir, datadir.Unfinished)
	half, err := os.ReadFile(mark)
	if err == nil && strings.TrimSpace(string(half)) != "recover" {
		return nil, fmt.Errorf("%w: restore it", datadir.ErrUnfinished)
	}
	opener, err := o.opener()
	if err != nil {
		return nil, err
	}
	identity := opener
	if o.Recovery != nil {
		identity, err = o.Node.Key.ReadOrMake(o.Node.Rand)
	}
	if err != nil {
		return nil, err
	}
	defer identity.Destroy()
	if file, err := peers.ReadFile(o.Node.Dir); err != nil {
		return nil, err
	} else if file != nil {
		if err := o.alone(ctx, identity, file.Cluster, file.Peers); err != nil {
			return nil, err
		}
	}
	// The next steps cannot be undone, so check the operator's input first.
	if err := o.Node.Preview(func(m *state.Machine) error { return o.fits(m, opener) }); err != nil {
		return nil, err
	}
	address := o.Raft
	if address == "" {
		address = o.Node.Name // as for a node that was formed without peers
	}
	if err := atomicfile.Replace(mark, []byte("recover\n")); err != nil {
		return nil, err
	}
	if err := o.Node.MakeAlone(address); err != nil {
		if half == nil && errors.Is(err, raftstore.ErrLocked) {
			err = errors.Join(err, atomicfile.Remove(mark)) // the node is running, and nothing was changed
		}
		return nil, err
	}
	return o.revive(ctx, identity, opener, "recovered without a quorum", "")
}

// fits checks the key, the epochs to keep and the checkpoint against a state.
func (o *Options) fits(m *state.Machine, opener *seal.Identity) error {
	keys, err := o.keyring(m, opener)
	if err != nil {
		return err
	}
	defer keys.Close()
	for i, n := range o.KeepEpochs {
		lives := func(e state.EpochRecord) bool { return e.Epoch == n && !e.Revoked }
		if !slices.ContainsFunc(m.Epochs(), lives) || slices.Contains(o.KeepEpochs[:i], n) {
			return errEpoch(n)
		}
	}
	_, err = o.lastCheckpoint(m, keys)
	return err
}
