package authority

import (
	"context"
	"fmt"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// maxKeyAudiences bounds the audiences of one request for keys.
const maxKeyAudiences = 64

// Keys returns the root keys of audiences: those that mint now or later, and those that still
// verify. They are secrets, for services that have the audience and are not keyless. The read
// goes through the read index.
func (a *Authority) Keys(ctx context.Context, c Caller, audiences []string) (*api.KeySet, error) {
	if len(audiences) == 0 || len(audiences) > maxKeyAudiences {
		return nil, invalid(fmt.Sprintf("audiences: 1 to %d", maxKeyAudiences))
	}
	for _, audience := range audiences {
		if !capability.ValidName(audience, capability.MaxAudience) {
			return nil, invalid("audience: 1 to 100 bytes of visible ASCII")
		}
		if audience == api.AdminAudience {
			return nil, &api.Error{Code: capability.CodeResourceDenied, Detail: "the keys of the audience writ are never exported"}
		}
		if err := a.Entitled(c, audience); err != nil {
			return nil, err
		}
	}
	if s, ok := a.service(c); ok && s.Keyless {
		return nil, &api.Error{Code: capability.CodeActionDenied, Detail: "a keyless service verifies through the authority"}
	}
	if _, err := a.store.ReadIndex(ctx); err != nil {
		return nil, serviceError(err)
	}
	if a.machine.IsRevoked(c.Token, c.Branches) {
		return nil, &api.Error{Code: capability.CodeRevoked}
	}
	set := &api.KeySet{AsOf: a.cursor()}
	for _, audience := range audiences {
		keys, err := a.keys.Export(audience)
		if err != nil {
			return nil, serviceError(err)
		}
		set.Keys = append(set.Keys, keys...)
	}
	return set, nil
}

// millis converts Unix milliseconds to a time. 0 gives the zero time.
func millis(ms int64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	return time.UnixMilli(ms).UTC()
}

// Epochs lists the epochs of the master keys, and the generations. It returns no secrets.
func (a *Authority) Epochs(ctx context.Context) (*api.EpochList, error) {
	now := a.now()
	list := &api.EpochList{Generations: make(map[string]uint32)}
	epochs := a.machine.Epochs()
	for i, e := range epochs {
		list.Epochs = append(list.Epochs, epochInfo(&e, now, i+1 < len(epochs) && epochs[i+1].MintsFrom <= now))
	}
	for audience, gens := range a.machine.AllGenerations() {
		list.Generations[audience] = gens[len(gens)-1].Generation
	}
	return list, nil
}

func epochInfo(e *state.EpochRecord, now int64, followed bool) api.EpochInfo {
	info := api.EpochInfo{Epoch: e.Epoch, Published: millis(e.Published), MintsFrom: millis(e.MintsFrom), Until: millis(e.Until)}
	switch {
	case e.Revoked:
		info.State = "revoked"
	case now < e.MintsFrom:
		info.State = "published"
	case followed:
		info.State = "verifying"
	default:
		info.State = "minting"
	}
	return info
}

// Rotate publishes a new master key. It begins to mint after twice the bound, when every
// verifier has had time to fetch it. The previous key verifies until its last token has ended.
func (a *Authority) Rotate(ctx context.Context, c Call) (*api.EpochInfo, error) {
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Header:  header(state.KindAddEpoch, c),
		Compose: func(at propose.Time) (any, error) { return a.keys.NextEpoch(at.Now) },
	})
	if err != nil {
		return nil, err
	}
	info := epochInfo(value.(*state.EpochRecord), a.now(), false)
	return &info, nil
}

// Rekey moves an audience to its next generation, and returns that. To end the previous
// generation early, revoke the audience once the new one mints.
func (a *Authority) Rekey(ctx context.Context, c Call, req *api.RekeyRequest) (uint32, error) {
	if req.Audience == api.AdminAudience {
		return 0, invalid("the audience writ is not rekeyed: writ keys root")
	}
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindRekey, c),
		Compose: func(at propose.Time) (any, error) {
			from, until := a.keys.Handover(at.Now)
			return &state.Rekey{Audience: req.Audience, Reason: req.Reason, MintsFrom: from, OldUntil: until}, nil
		},
	})
	if err != nil {
		return 0, err
	}
	return value.(*state.RekeyResult).Generation, nil
}
