package keyring

import (
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// Handover returns when a key that is published now begins to mint, and when the previous key
// stops verifying. The longest token has ended by then, with a margin of twice the bound. All
// times are Unix milliseconds.
func (r *Keyring) Handover(now int64) (mintsFrom, oldUntil int64) {
	bound := r.cfg.State.Cluster().BoundMillis
	mintsFrom = now + 2*bound
	return mintsFrom, mintsFrom + state.MaxTTL.Milliseconds() + 2*bound
}

// NextEpoch creates the master key of the next epoch.
func (r *Keyring) NextEpoch(now int64) (*state.AddEpoch, error) {
	epochs := r.cfg.State.Epochs()
	if len(epochs) == 0 {
		return nil, &api.Error{Code: capability.CodeUnavailable, Detail: "no cluster has been formed"}
	}
	k, err := r.Draw(state.SealedKey{Purpose: state.PurposeMaster, Epoch: epochs[len(epochs)-1].Epoch + 1})
	if err != nil {
		return nil, err
	}
	from, until := r.Handover(now)
	return &state.AddEpoch{Key: k, MintsFrom: from, OldUntil: until}, nil
}

// Reseal draws a new cluster key, and seals all keys with it.
func (r *Keyring) Reseal() (*state.Reseal, error) {
	cluster := r.cfg.State.Cluster()
	keys, of := r.cfg.State.SealedState()
	keys, _, err := r.Renew(cluster.Incarnation, cluster.Origin, keys)
	return &state.Reseal{Of: of, Keys: keys}, err
}

// ReplaceAll draws all keys again. It wraps the new cluster key for the
// members only, and for no recovery recipient.
func (r *Keyring) ReplaceAll(node, reason string) (*state.RemoveCompromised, error) {
	cluster := r.cfg.State.Cluster()
	keys, of := r.cfg.State.SealedState()
	b := &state.RemoveCompromised{Node: node, Of: of, Incarnation: state.NextIncarnation(cluster.Incarnation, r.cfg.Clock()), Reason: reason}
	var err error
	if b.Origin, err = audit.Origin(cluster.ID, b.Incarnation); err != nil {
		return nil, err
	}
	next := Following(r.cfg.State)
	for _, k := range keys {
		if k.Purpose != state.PurposeMaster && k.Purpose != state.PurposeAdmin && k.Purpose != state.PurposeRecovery && !r.cfg.State.StrayWrap(k) {
			k.Sealed = nil
			next = append(next, k)
		}
	}
	b.Keys, _, err = r.Renew(b.Incarnation, b.Origin, next)
	return b, err
}
