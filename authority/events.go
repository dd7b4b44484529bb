package authority

import (
	"context"

	"github.com/writ-dev/writ/authority/export"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/signals"
	"github.com/writ-dev/writ/authority/state"
)

// Events has the parts of a node that exchange events with other security systems.
type Events struct {
	Out *export.Exporter
	In  *signals.Receiver
}

// Events returns the node's exports and its receiver of signals.
func (a *Authority) Events() Events { return a.events }

func (e *Events) start(ctx context.Context, a *Authority) {
	e.Out = export.New(export.Config{
		Targets: a.cfg.Exports, Node: a.cfg.NodeID, Version: a.cfg.Version, State: a.machine, Trail: a.trail,
		Leads: a.Leads, Alert: a.watch.Alert, Log: a.cfg.Logger,
		Move: func(ctx context.Context, b *state.MoveCursor) error {
			_, err := a.proposer.Propose(ctx, &propose.Change{Lane: propose.LaneIssue, Header: header(state.KindMoveCursor, system()), Body: b})
			return err
		},
	})
	e.In = signals.New(signals.Config{
		Trust: a.Trust, Knows: a.machine.KnowsSignal, Alert: a.watch.Alert, Leads: a.Leads, Now: a.Now, Log: a.cfg.Logger,
		Apply: func(ctx context.Context, b *state.Signal) (*state.SignalResult, error) {
			value, err := a.proposer.Propose(ctx, &propose.Change{Lane: propose.LaneRevoke, Cutoff: true, Header: header(state.KindSignal, system()), Body: b})
			if err != nil {
				return nil, err
			}
			return value.(*state.SignalResult), nil
		},
		Finish: func(ctx context.Context) error {
			_, err := a.reachRest(ctx, &state.RevokeResult{More: a.machine.Reaching()})
			return err
		},
	})
	if len(a.cfg.Exports) > 0 {
		a.uses.Observe(e.Out.Observe)
		a.work.Go(func() { e.Out.Run(ctx) })
	}
	if a.cfg.PublicURL != "" {
		a.work.Go(func() { e.In.Run(ctx) })
	}
}
