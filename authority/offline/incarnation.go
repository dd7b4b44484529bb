package offline

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/atomicfile"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/internal/datadir"
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
)

// revive begins a new incarnation with the state in the directory. For absent, see
// datadir.Node.Open.
func (o *Options) revive(ctx context.Context, identity, opener *seal.Identity, reason, absent string) (_ *Result, err error) {
	s, err := o.Node.Open(ctx, absent)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	if absent != "" { // from a backup: only now are the other nodes known
		if err := o.alone(ctx, identity, s.State.Cluster().ID, peers.Members(s.State, o.Node.Name)); err != nil {
			return nil, err
		}
	}
	keys, err := o.keyring(s.State, opener)
	if err != nil {
		return nil, err
	}
	defer keys.Close()
	b, before := &state.Revive{Reason: reason, Keep: o.KeepEpochs}, s.State.Cluster()
	b.Incarnation = state.NextIncarnation(before.Incarnation, o.Node.Clock())
	if b.Origin, err = audit.Origin(before.ID, b.Incarnation); err != nil {
		return nil, err
	}
	var root *capability.RootKey
	if b.Keys, root, err = keys.Renew(b.Incarnation, b.Origin, o.nextKeys(s.State, identity)); err != nil {
		return nil, err
	}
	if b.Previous, err = o.lastCheckpoint(s.State, keys); err != nil {
		return nil, err
	}
	if own, ok := s.State.Member(o.Node.Name); ok && absent == "" && o.Raft == "" {
		o.Raft, o.API = own.Raft, own.API // a node with peers keeps its addresses
	}
	if o.Raft != "" {
		if b.Member, err = o.Node.Member(identity, o.Raft, o.API); err != nil {
			return nil, err
		}
	}
	out := &Result{Cluster: before.ID, Incarnation: b.Incarnation, Before: before.Incarnation, Index: s.State.AppliedIndex()}
	for _, service := range s.State.Services() {
		out.Services = append(out.Services, service.Name)
	}
	for _, e := range s.State.Epochs() {
		if !e.Revoked && !slices.Contains(o.KeepEpochs, e.Epoch) {
			out.Ended = append(out.Ended, e.Epoch)
		}
	}
	if out.RootToken, err = o.begin(ctx, s, b, root); err != nil {
		return nil, err
	}
	for _, k := range b.Keys {
		if k.Purpose == state.PurposeCA {
			out.CAFingerprint = keyring.Fingerprint(k.Public)
		}
	}
	if b.Member != nil {
		file := &peers.File{Cluster: before.ID, Node: o.Node.Name}
		if err := file.Write(o.Node.Dir); err != nil {
			return nil, err
		}
	}
	// From here on, the node can start only with the new incarnation.
	if err := s.Raft.Snapshot(ctx); err != nil {
		return nil, err
	}
	return out, atomicfile.Remove(filepath.Join(o.Node.Dir, datadir.Unfinished))
}

// nextKeys returns the keys of a new incarnation. The master, admin and discharger keys are
// new. The keys of the CA and of the audit log stay, since clients pin them, and so do the
// masters in KeepEpochs. The recovery recipient is dropped: a lost change may have replaced it.
func (o *Options) nextKeys(m *state.Machine, identity *seal.Identity) []state.SealedKey {
	next := append(keyring.Following(m),
		state.SealedKey{Purpose: state.PurposeDischarger, Epoch: 1},
		state.SealedKey{Purpose: state.PurposeWrap + o.Node.Name, Public: identity.Recipient().Bytes()})
	keys, _ := m.SealedState()
	for _, k := range keys {
		switch k.Purpose {
		case state.PurposeCA, state.PurposeAudit:
			next = append(next, k)
		case state.PurposeMaster:
			if slices.Contains(o.KeepEpochs, k.Epoch) {
				next = append(next, k)
			}
		}
	}
	return next
}

// lastCheckpoint returns a signed checkpoint of the audit log that ends: the one in Options,
// or a new one of the state.
func (o *Options) lastCheckpoint(m *state.Machine, keys *keyring.Keyring) ([]byte, error) {
	origin := m.Cluster().Origin
	signer, err := keys.Signer()
	if err != nil {
		return nil, err
	}
	edge, _ := m.AuditEdge()
	if o.Checkpoint == nil {
		return audit.Checkpoint{Origin: origin, Size: edge.Size(), Root: edge.Root()}.Sign(signer)
	}
	c, err := audit.VerifyCheckpoint(o.Checkpoint, signer.Verifier())
	if err != nil {
		return nil, fmt.Errorf("%w: the checkpoint is not of this audit log: %w", datadir.ErrConfig, err)
	}
	if c.Size < edge.Size() || c.Size == edge.Size() && c.Root != edge.Root() {
		return nil, fmt.Errorf("%w: the checkpoint (of %d records) is older than the log (%d), or contradicts it", datadir.ErrConfig, c.Size, edge.Size())
	}
	return o.Checkpoint, nil
}

// begin begins the incarnation and then issues its root token. If the state refuses the
// incarnation, it issues no token.
func (o *Options) begin(ctx context.Context, s *datadir.Store, b *state.Revive, root *capability.RootKey) (string, error) {
	stamp := s.Stamp()
	epoch := keyring.AdminEpoch(s.State) + 1
	_, ahead := state.StampAt(stamp, o.Node.Clock().UnixMilli())
	record, err := keyring.MintRoot(o.Node.Rand, root, epoch, stamp+1, ahead)
	if err != nil {
		return "", err
	}
	if err := s.Do(ctx, state.KindRevive, stamp, b); err != nil {
		return "", err
	}
	if err := s.Do(ctx, state.KindIssue, stamp+1, &state.Issue{Record: *record}); err != nil {
		return "", err
	}
	if s.State.SealedKey(state.PurposeAdmin, epoch) == nil || s.State.IsRevoked(record.ID, []capability.BranchID{record.Tail}) {
		return "", errors.New("authority: the new root token would be refused")
	}
	t, err := minter.Remint(root, record.Unsigned)
	if err != nil {
		return "", err
	}
	return t.Text(), nil
}

func (o *Options) keyring(m *state.Machine, opener *seal.Identity) (*keyring.Keyring, error) {
	return keyring.Open(keyring.Config{State: m, File: o.Node.Key, Clock: o.Node.Clock, Rand: o.Node.Rand}, opener)
}

func errEpoch(n uint32) error {
	return &api.Error{Code: api.CodeInvalid, Detail: fmt.Sprintf("epoch %d cannot be kept: there is none, or it was revoked", n)}
}
