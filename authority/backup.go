package authority

import (
	"context"
	"io"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/backup"
	"github.com/writ-dev/writ/authority/state"
)

// Backup writes a backup of all changes that were acknowledged before the call, on any node
// (see package backup). The node keeps running. Errors: those of the quorum read, of
// raftstore's Export and of w.
func (a *Authority) Backup(ctx context.Context, w io.Writer) error {
	if _, err := a.store.ReadIndex(ctx); err != nil {
		return serviceError(err)
	}
	key, under, err := a.keys.Sealer()
	if err != nil {
		return serviceError(err)
	}
	cluster := a.machine.Cluster()
	header := &backup.Header{
		Cluster: cluster.ID, Incarnation: cluster.Incarnation, Node: a.cfg.NodeID, Saved: a.cfg.Clock().UTC().Truncate(time.Millisecond),
		Program: a.cfg.Version,
	}
	keys, _ := a.machine.SealedState()
	for _, k := range keys {
		if strings.HasPrefix(k.Purpose, state.PurposeWrap) && k.Under == under {
			header.Wraps = append(header.Wraps, k)
		}
	}
	return backup.Write(w, a.cfg.Rand, key, header, backup.Summarize(a.machine), func(w io.Writer) error {
		if _, err := a.store.Export(ctx, w); err != nil {
			return serviceError(err)
		}
		return nil
	})
}
