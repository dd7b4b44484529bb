package authority

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/internal/watch"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/uses"
	"github.com/writ-dev/writ/capability"
)

// Watch has a node's detectors, their settings and their findings.
type Watch struct {
	a       *Authority
	watcher *watch.Watcher
}

// Watch returns the node's detectors.
func (a *Authority) Watch() *Watch { return &a.watch }

// start runs the detectors on the uses that this node keeps.
func (w *Watch) start(ctx context.Context, a *Authority) {
	w.a = a
	w.watcher = watch.New(watch.Config{
		Node: a.cfg.NodeID, File: filepath.Join(a.cfg.Dir, "profiles"), State: a.machine, Now: a.now, Log: a.cfg.Logger,
		Voters: func() []string { return a.store.Status().Voters }, Keepers: a.uses.Keepers, Send: w.send,
		Room: func() bool {
			free, err := a.cfg.Free()
			return err != nil || free > 2*propose.MinFree
		},
		Copy: func(ctx context.Context, node string, profiles []byte) error {
			_, err := a.store.Call(ctx, node, peers.MethodProfiles, profiles)
			return err
		},
	})
	if a.peers != nil {
		peers.Handle(a.peers, peers.MethodFinding, func(ctx context.Context, _ string, f *state.Find) (*bool, error) {
			taken, err := w.propose(ctx, f)
			return &taken, err
		})
		a.peers.Transport.Handle(peers.MethodProfiles, func(_ context.Context, _ string, profiles []byte) ([]byte, error) {
			return nil, w.watcher.Adopt(bytes.NewReader(profiles))
		})
	}
	a.uses.Observe(func(rows []api.Use, _ bool) { w.watcher.Observe(rows) })
	a.uses.OnErase(w.watcher.Forget)
	a.work.Go(func() { w.watcher.SendFindings(ctx) })
	a.work.Go(func() { w.watcher.KeepProfiles(ctx) })
}

// send has the leader propose a finding.
func (w *Watch) send(ctx context.Context, f *state.Find) (err error) {
	var taken bool
	if w.a.Leads() {
		taken, err = w.propose(ctx, f)
	} else {
		err = w.a.callLeader(ctx, peers.MethodFinding, f, &taken)
	}
	if err == nil && !taken {
		return watch.ErrRefused
	}
	return err
}

// propose records a finding, and completes its act. taken is false if the state has refused it.
func (w *Watch) propose(ctx context.Context, f *state.Find) (taken bool, err error) {
	a := w.a
	value, err := a.proposer.Propose(ctx, &propose.Change{Header: header(state.KindFind, system()), Body: f})
	if errors.Is(err, api.CodeInvalid) || errors.Is(err, capability.CodeTooLarge) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	_, err = a.reachRest(ctx, &state.RevokeResult{More: value.(*state.FindResult).More})
	return true, err
}

// Alert opens a finding that only alerts, or keeps it open. It works on any node. name says which check
// has failed, in at most 32 bytes. name and subject are visible ASCII.
func (w *Watch) Alert(ctx context.Context, name, subject, summary string) error {
	return w.send(ctx, &state.Find{
		Detector: name, Watched: api.Watched{Subject: subject, Audience: api.AdminAudience}, Evidence: api.FindingEvidence{Summary: summary}, At: w.a.now(),
	})
}

// Findings returns a page of findings.
func (w *Watch) Findings(q api.FindingQuery) *api.FindingList {
	return w.a.machine.Findings(q, w.a.now())
}

// Resume lets the agent of a finding go on. It also closes the agent's other findings at the audience,
// unless their action is stronger.
func (w *Watch) Resume(ctx context.Context, c Call, finding uint64, reason string) error {
	_, err := w.a.proposer.Propose(ctx, &propose.Change{Header: header(state.KindResume, c), Body: &state.Resume{Finding: finding, Reason: reason}})
	return err
}

// Settings returns the detectors' settings. Do not modify them.
func (w *Watch) Settings() *api.WatchSettings { return w.a.machine.WatchSettings() }

// Set replaces the detectors' settings.
func (w *Watch) Set(ctx context.Context, c Call, s *api.WatchSettings) error {
	if err := s.Check(); err != nil {
		return err
	}
	_, err := w.a.proposer.Propose(ctx, &propose.Change{Header: header(state.KindSetWatch, c), Body: s})
	return err
}

// Try replays the stored uses of all nodes with other settings.
func (w *Watch) Try(ctx context.Context, r *api.WatchTryRequest) (*api.WatchTryResponse, error) {
	return w.watcher.Try(ctx, &r.Settings, func(ctx context.Context, f func([]api.Use) error) ([]string, error) {
		return w.a.uses.Replay(ctx, uses.Query{Subject: r.Subject, Since: r.Since}, f)
	})
}

// Counts returns the cluster's open findings by action, and this node's profiles and lost findings.
func (w *Watch) Counts() (open map[api.WatchAction]int, profiles int, dropped uint64) {
	profiles, dropped = w.watcher.Counts()
	return w.a.machine.OpenFindings(w.a.now()), profiles, dropped
}
