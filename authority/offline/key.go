package offline

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/writ-dev/writ/authority/atomicfile"
	"github.com/writ-dev/writ/authority/internal/datadir"
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
)

// ChangeKey gives a stopped node a new key, in a new file. After that, the old key opens
// nothing of the node. If the node has peers, ChangeKey asks them to accept the new key. The
// request is signed with the old key, and a majority of the voters must be running.
func ChangeKey(ctx context.Context, n Node, recovery *seal.Identity, next KeyFile) (err error) {
	if err := n.Check(); err != nil {
		return err
	}
	if err := next.Outside(n.Dir); err != nil {
		return err
	}
	switch file, err := peers.ReadFile(n.Dir); {
	case err != nil:
		return err
	case file != nil && recovery != nil:
		return fmt.Errorf("%w: by its key alone the other nodes know the node: have another join, and remove this one", datadir.ErrConfig)
	case file != nil && len(file.Peers) > 0:
		return changeMemberKey(ctx, n, next)
	}
	opener := recovery
	if opener == nil {
		if opener, err = n.Key.Read(); err != nil {
			return err
		}
		defer opener.Destroy()
	}
	s, err := n.Open(ctx, "")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	keys, err := keyring.Open(keyring.Config{State: s.State, File: n.Key, Clock: n.Clock, Rand: n.Rand}, opener)
	if err != nil {
		return err
	}
	defer keys.Close()
	if there, err := datadir.Exists(next.Path); there || err != nil {
		return errors.Join(err, fmt.Errorf("%w: %s exists", keyring.ErrKeyFile, next.Path))
	}
	identity, err := next.ReadOrMake(n.Rand)
	if err != nil {
		return err
	}
	defer identity.Destroy()
	return changeKey(ctx, n, s, keys, opener, identity)
}

// changeKey wraps the cluster key for the node's new identity. If the node can have peers, it
// records the new key.
func changeKey(ctx context.Context, n Node, s *datadir.Store, keys *keyring.Keyring, old, next *seal.Identity) error {
	k, err := keys.Wrap(state.PurposeWrap+n.Name, next.Recipient().Bytes())
	if err != nil {
		return err
	}
	kind, body := state.KindSetKey, any(&state.SetKey{Key: k})
	file, err := peers.ReadFile(n.Dir)
	if err != nil {
		return err
	}
	if file != nil {
		change, err := rekeying(s.State.Cluster().ID, n.Name, old, next)
		if err != nil {
			return err
		}
		change.Wrap = k
		kind, body = state.KindRekeyMember, change
	}
	if err := s.Do(ctx, kind, s.Stamp(), body); err != nil {
		return err
	}
	if file != nil {
		if err := file.Repin(n.Dir, next); err != nil {
			return err
		}
	}
	// The snapshot removes the old wrap from the log sooner.
	return s.Raft.Snapshot(ctx)
}

// Reprotect changes a key file's protection from was to now. The key stays the same. The file
// is replaced atomically.
func Reprotect(was, now KeyFile) error {
	identity, err := was.Read()
	if err != nil {
		return err
	}
	defer identity.Destroy()
	now.Path = was.Path + ".new"
	if err := atomicfile.Remove(now.Path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err := now.Write(identity); err != nil {
		return err
	}
	// Make sure that the new file can be read before it replaces the old one.
	again, err := now.Read()
	if err != nil {
		return errors.Join(err, atomicfile.Remove(now.Path))
	}
	again.Destroy()
	return atomicfile.Rename(now.Path, was.Path)
}
