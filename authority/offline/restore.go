package offline

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/atomicfile"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/backup"
	"github.com/writ-dev/writ/authority/internal/datadir"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/internal/host"
	"github.com/writ-dev/writ/raftstore"
)

// Restore creates a new authority with one node from a backup, in an empty directory. It
// begins a new incarnation with new keys. So tokens that were revoked or used up after the
// backup do not become valid again (see state.Revive). The CA stays, so clients can keep
// their pins. On error, Restore removes its files. Errors: authority.ErrConfig,
// authority.ErrKeyFile, backup.ErrFormat, raftstore's.
func Restore(ctx context.Context, o Options, from *backup.File) (_ *Result, err error) {
	if err := o.Node.Check(); err != nil {
		return nil, err
	}
	if err := o.emptyDir(); err != nil {
		return nil, err
	}
	opener, err := o.opener()
	if err != nil {
		return nil, err
	}
	origin, err := audit.Origin(from.Header.Cluster, from.Header.Incarnation)
	if err != nil {
		return nil, err
	}
	// Check the whole backup before anything is written.
	summary, _, err := from.Inspect(opener)
	if err != nil {
		return nil, err
	}
	if err := o.check(origin, summary); err != nil {
		return nil, err
	}
	undo, err := o.undoing()
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = undo(err)
		}
	}()
	identity, err := o.Node.Key.ReadOrMake(o.Node.Rand)
	if err != nil {
		return nil, err
	}
	defer identity.Destroy()
	if err := o.mark(); err != nil {
		return nil, err
	}
	address := o.Raft
	if address == "" {
		address = o.Node.Name
	}
	_, err = from.Read(opener, func(export io.Reader) error {
		// AllowMember is set because the other nodes of the backup may still run. They are
		// not members of the new incarnation, which refuses their keys.
		_, err := raftstore.Restore(raftstore.RestoreConfig{
			Dir: filepath.Join(o.Node.Dir, datadir.Raft), NodeID: o.Node.Name, Address: address, AllowMember: true,
		}, export)
		return err
	})
	if err != nil {
		return nil, err
	}
	reason := fmt.Sprintf("restored from the backup of %s by %s", from.Header.Saved.Format(time.RFC3339), from.Header.Node)
	return o.revive(ctx, identity, opener, reason, origin)
}

// emptyDir returns raftstore.ErrNotEmpty unless the directory is empty. It first removes
// the files of a restore that did not finish.
func (o *Options) emptyDir() error {
	dir := o.Node.Dir
	if b, err := os.ReadFile(filepath.Join(dir, datadir.Unfinished)); err == nil && strings.TrimSpace(string(b)) == "restore" {
		return o.removeRestored()
	}
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if len(entries) > 0 {
		return fmt.Errorf("%w: %s is not empty", raftstore.ErrNotEmpty, dir)
	}
	return nil
}

// removeRestored removes the files that a restore creates, except datadir.Unfinished.
func (o *Options) removeRestored() error {
	for _, name := range []string{datadir.Raft, datadir.Audit, datadir.State, peers.FileName} {
		if err := os.RemoveAll(filepath.Join(o.Node.Dir, name)); err != nil {
			return err
		}
	}
	// The files must be gone from the disk before the mark is.
	if err := host.SyncDir(o.Node.Dir); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// check compares the options with the backup's summary before anything is written. The state
// checks them again after the restore.
func (o *Options) check(origin string, s *backup.Summary) error {
	for _, n := range o.KeepEpochs {
		// The backup may have an epoch that the summary lacks, if it was added during the
		// backup.
		if at, found := slices.BinarySearch(s.Epochs, n); !found && at < len(s.Epochs) {
			return errEpoch(n)
		}
	}
	if o.Checkpoint == nil {
		return nil
	}
	c, err := audit.ReadUnverified(o.Checkpoint)
	if err != nil || c.Origin != origin {
		return errors.Join(fmt.Errorf("%w: the checkpoint is not of the backup's audit log, %s", datadir.ErrConfig, origin), err)
	}
	if c.Size < s.AuditRecords {
		return fmt.Errorf("%w: the checkpoint (of %d records) is older than the backup (%d)", datadir.ErrConfig, c.Size, s.AuditRecords)
	}
	return nil
}

// undoing notes which files exist before the restore. The returned undo removes all others,
// datadir.Unfinished last, and adds that to the error.
func (o *Options) undoing() (undo func(error) error, err error) {
	made := []string{filepath.Join(o.Node.Dir, datadir.Unfinished)}
	for _, path := range []string{o.Node.Dir, o.Node.Key.Path} {
		there, err := datadir.Exists(path)
		if err != nil {
			return nil, err
		}
		if !there {
			made = append(made, path)
		}
	}
	return func(cause error) error {
		if err := o.removeRestored(); err != nil {
			return errors.Join(cause, err)
		}
		for _, path := range made {
			if err := atomicfile.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
				return errors.Join(cause, err)
			}
		}
		return fmt.Errorf("not restored, and nothing is left in %s: %w", o.Node.Dir, cause)
	}, nil
}

// mark marks the directory as unfinished.
func (o *Options) mark() error {
	if err := os.MkdirAll(o.Node.Dir, 0o700); err != nil {
		return err
	}
	if err := host.SyncDir(filepath.Dir(filepath.Clean(o.Node.Dir))); err != nil && !errors.Is(err, os.ErrPermission) {
		return err // a parent that this user cannot read was not made here
	}
	return atomicfile.Replace(filepath.Join(o.Node.Dir, datadir.Unfinished), []byte("restore\n"))
}
