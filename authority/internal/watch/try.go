package watch

import (
	"context"
	"errors"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/detect"
	"github.com/writ-dev/writ/authority/state"
)

// Limits of one replay.
const (
	tryProfiles = 10_000
	tryFindings = 500
	tryFor      = 5 * time.Second
)

// tryBatch is the time that one batch of a guard covers.
const tryBatch = 2 * time.Second

var errEnough = errors.New("the replay has reached a limit")

// Replay passes stored uses to f, oldest first. It returns the nodes that did not answer.
type Replay func(ctx context.Context, f func([]api.Use) error) (silent []string, err error)

// Try runs fresh detectors over stored uses. It changes nothing. The actions are those of the rules,
// without the dry run and the brakes.
func (w *Watcher) Try(ctx context.Context, settings *api.WatchSettings, replay Replay) (_ *api.WatchTryResponse, err error) {
	if err := settings.Check(); err != nil {
		return nil, err
	}
	if !w.trying.TryLock() {
		return nil, &api.Error{Code: api.CodeOverloaded, Detail: "this node runs another replay"}
	}
	defer w.trying.Unlock()
	t := &trial{settings: settings, engine: detect.New(tryProfiles)}
	t.Findings = []api.Finding{}
	began := time.Now()
	t.Silent, err = replay(ctx, func(uses []api.Use) error {
		for len(uses) > 0 {
			if len(t.Findings) == tryFindings || time.Since(began) > tryFor {
				t.CutAt = uses[0].Time
				return errEnough
			}
			n := 1
			for n < len(uses) && uses[n].Time.Sub(uses[0].Time) < tryBatch {
				n++
			}
			t.observe(uses[:n])
			uses = uses[n:]
		}
		return nil
	})
	if err != nil && !errors.Is(err, errEnough) {
		return nil, err
	}
	return &t.WatchTryResponse, nil
}

type trial struct {
	api.WatchTryResponse
	settings *api.WatchSettings
	engine   *detect.Engine
}

func (t *trial) observe(batch []api.Use) {
	for i := range batch {
		t.Calls += batch[i].Count
	}
	for _, f := range t.engine.Observe(t.settings, batch, batch[0].Time.Add(tryBatch).UnixMilli()) {
		t.add(&f)
	}
}

// add opens a finding, or keeps one open.
func (t *trial) add(f *state.Find) {
	at := time.UnixMilli(f.At).UTC()
	for i := range t.Findings {
		old := &t.Findings[i]
		if old.Watched == f.Watched && old.Line == f.Line && old.Detector == f.Detector && old.Evidence.Unproven == f.Evidence.Unproven && at.Sub(old.Seen) < state.FindingQuiet {
			old.Seen = at
			return
		}
	}
	wanted, _ := t.settings.Rule(f.Detector, f.Watched)
	if action, _ := f.Supports(wanted); len(t.Findings) < tryFindings {
		t.Findings = append(t.Findings, api.Finding{Detector: f.Detector, Watched: f.Watched, Line: f.Line, Action: action, Evidence: f.Evidence, Opened: at, Seen: at})
	}
}
