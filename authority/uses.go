package authority

import (
	"context"
	"path/filepath"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/uses"
	"github.com/writ-dev/writ/capability"
)

// startUses opens the node's store of uses.
func (a *Authority) startUses(ctx context.Context) (err error) {
	a.uses, err = uses.Open(uses.Config{
		Dir: filepath.Join(a.cfg.Dir, "uses"), Keep: a.cfg.KeepUses, MaxBytes: a.cfg.MaxUsesBytes,
		Node: a.cfg.NodeID, Registry: a.machine, Call: a.store.Call,
		Now: a.cfg.Clock, Settled: a.steady.Settled, Free: a.cfg.Free, Logger: a.cfg.Logger,
		CatchUp: func(ctx context.Context) bool { return a.Leads() || a.CatchUp(ctx) },
		Voters:  func() []string { return a.store.Status().Voters },
		Members: func() (names []string) {
			for _, m := range a.machine.Members() {
				if m.State == state.MemberActive {
					names = append(names, m.ID)
				}
			}
			return names
		},
	})
	if err != nil {
		return err
	}
	if a.peers != nil {
		for method, h := range a.uses.Handlers() {
			a.peers.Transport.Handle(method, h)
		}
	}
	a.work.Go(func() { a.uses.Run(ctx) })
	return nil
}

// Uses returns the store of the calls that services have reported.
func (a *Authority) Uses() *uses.Keeper { return a.uses }

// ForgetUses deletes a subject's uses on all nodes.
func (a *Authority) ForgetUses(ctx context.Context, c Call, r *api.ForgetUsesRequest) (*api.ForgetUsesResponse, error) {
	change := &propose.Change{Lane: propose.LaneIssue, Header: header(state.KindForgetUses, c), Body: (*state.ForgetUses)(r)}
	if _, err := a.proposer.Propose(ctx, change); err != nil {
		return nil, err
	}
	return &api.ForgetUsesResponse{Pending: a.uses.Erase(ctx)}, nil
}

// Trace returns the history of a token: see uses.Keeper.Trace.
func (a *Authority) Trace(ctx context.Context, id capability.TokenID) (*api.Trace, error) {
	current := a.CatchUp(ctx) || a.Leads() // another node may have issued or revoked it a moment ago
	log, err := a.trail.Log()
	if err != nil {
		return nil, serviceError(err)
	}
	t, err := a.uses.Trace(ctx, log, id)
	if err != nil {
		return nil, serviceError(err)
	}
	if !current {
		t.Gaps = append(t.Gaps, "this node cannot catch up with the cluster, so the newest audit records may be missing")
	}
	return t, nil
}
