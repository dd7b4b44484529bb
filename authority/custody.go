package authority

import (
	"context"
	"crypto/ed25519"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/raftstore"
)

// RotateClusterKey draws a new cluster key and seals all keys under it again, in one command.
// The new key is wrapped for the nodes and the recovery recipient. It returns the new key's
// number. The node keeps running. Older backups still open with the identities that opened them
// before.
func (a *Authority) RotateClusterKey(ctx context.Context, c Call) (uint32, error) {
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Header:  header(state.KindReseal, c),
		First:   true,
		Compose: func(propose.Time) (any, error) { return a.keys.Reseal() },
	})
	if err != nil {
		return 0, err
	}
	return value.(*state.ResealResult).Number, nil
}

// SetRecovery wraps the cluster key for a recovery recipient, which replaces any earlier one.
func (a *Authority) SetRecovery(ctx context.Context, c Call, recipient string) error {
	to, err := seal.ParseRecipient(recipient)
	if err != nil {
		return invalid("recipient: not of the form writ-recipient-…")
	}
	return a.wrapKey(ctx, c, state.PurposeRecovery, to.Bytes())
}

// wrapKey wraps the cluster key for a public key.
func (a *Authority) wrapKey(ctx context.Context, c Call, purpose string, public []byte) error {
	b := &state.SetKey{Key: state.SealedKey{Purpose: purpose, Public: public}}
	return a.proposeWrap(ctx, header(state.KindSetKey, c), b, &b.Key)
}

// proposeWrap wraps the cluster key into k, which is a part of body, and proposes body. The change
// is the first of its batch, so that the check sees every change before it.
func (a *Authority) proposeWrap(ctx context.Context, h state.Header, body any, k *state.SealedKey) error {
	change := &propose.Change{Header: h, First: true}
	change.Compose = func(propose.Time) (_ any, err error) {
		if *k, err = a.keys.Wrap(k.Purpose, k.Public); err != nil {
			return nil, err
		}
		return body, a.machine.CheckRecipient(&change.Header, body) // last: the key is not newer than the checked state
	}
	_, err := a.proposer.Propose(ctx, change)
	return err
}

// Recipients lists the recipients for which the cluster key is wrapped, and the key's number.
func (a *Authority) Recipients() *api.RecipientList {
	list := &api.RecipientList{Number: a.machine.Cluster().Key, Recipients: []api.RecipientInfo{}}
	keys, _ := a.machine.SealedState()
	for _, k := range keys {
		name, ok := strings.CutPrefix(k.Purpose, state.PurposeWrap)
		if !ok {
			continue
		}
		info := api.RecipientInfo{Name: name}
		if to, err := seal.RecipientFromBytes(k.Public); err == nil {
			info.Recipient = to.String()
		}
		list.Recipients = append(list.Recipients, info)
	}
	return list
}

// answerRekey replaces the pinned key of a member. The old and the new key have signed the
// change.
func (a *Authority) answerRekey(ctx context.Context, from string, r *state.RekeyMember) (*struct{}, error) {
	done := new(struct{})
	if !a.store.IsLeader() {
		if r.ID != from {
			return nil, raftstore.ErrNotLeader // one hop
		}
		return done, a.callLeader(ctx, peers.MethodRekey, r, nil)
	}
	if len(r.New) != ed25519.PublicKeySize {
		return nil, invalid("new: 32 bytes")
	}
	if m, ok := a.machine.Member(r.ID); ok && m.Key == state.PeerKeyDigest(r.New) && string(m.Recipient) == string(r.Recipient) {
		return done, nil // the first answer was lost
	}
	r.Wrap = state.SealedKey{Purpose: state.PurposeWrap + r.ID, Public: r.Recipient}
	return done, a.proposeWrap(ctx, header(state.KindRekeyMember, system()), r, &r.Wrap)
}
