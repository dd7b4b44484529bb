package watch

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/detect"
	"github.com/writ-dev/writ/authority/state"
)

type defaults struct{ settings api.WatchSettings }

func (d *defaults) WatchSettings() *api.WatchSettings { return &d.settings }
func (*defaults) Excused(*state.Find, int64) bool     { return false }

func config(t testing.TB) Config {
	return Config{
		Node: "n1", File: filepath.Join(t.TempDir(), "profiles"), State: new(defaults), Now: func() int64 { return time.Now().UnixMilli() },
		Log: slog.New(slog.DiscardHandler), Room: func() bool { return true }, Voters: func() []string { return nil },
	}
}

// burning returns a use that trips a detector.
func burning(audience, subject, agent string) []api.Use {
	return []api.Use{{Time: time.Now(), Audience: audience, Subject: subject, Agent: agent, Resource: "a", Count: 200, Spent: 1e6}}
}

func learned(w *Watcher) []detect.Learned { return w.engine.Learned(w.engine.Keys(0)) }

func TestProfilesReachANewKeeperAndOutlastARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, second := config(t), New(config(t))
		var joined, tried atomic.Int32
		cfg.Voters = func() []string { return []string{"n1", "n2"}[:1+joined.Load()] }
		cfg.Keepers = func(subject string) []string { return map[string][]string{"alice": {"n1", "n2"}}[subject] }
		cfg.Copy = func(_ context.Context, _ string, b []byte) error {
			if tried.Add(1) == 1 {
				return errors.New("not up yet")
			}
			return second.Adopt(bytes.NewReader(b))
		}
		w := New(cfg)
		w.Observe(append(burning("corp", "alice", ""), burning("corp", "bob", "")...))
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour+time.Minute)
		defer cancel()
		time.AfterFunc(time.Hour, func() { joined.Store(1) })
		w.KeepProfiles(ctx)

		restarted := New(cfg)
		if len(learned(restarted)) != 2 {
			t.Error("the restart lost profiles")
		}
		err := restarted.Forget(map[string]int64{"bob": cfg.Now(), "alice": 1})
		if file, _ := os.ReadFile(cfg.File); err != nil || bytes.Contains(file, []byte("bob")) {
			t.Error("a forgotten subject is in the file", err)
		}
		if got := learned(second); len(got) != 1 || got[0].Calls != 200 || !reflect.DeepEqual(got, learned(restarted)) {
			t.Errorf("the new keeper has %+v", got)
		}
	})
}

// Findings wait for a leader. One subject or audience delays another's by one finding at most.
func TestQueueIsShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, elected := config(t), time.Now().Add(time.Minute)
		var sent []string
		cfg.Send = func(_ context.Context, f *state.Find) error {
			if time.Now().Before(elected) {
				return errors.New("no leader")
			}
			sent = append(sent, f.Watched.Subject)
			return nil
		}
		w := New(cfg)
		for i := range 5000 {
			w.Observe(burning("liar", strconv.Itoa(i/100), strconv.Itoa(i)))
		}
		w.Observe(burning("mail", "alice", ""))
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		w.SendFindings(ctx)
		if _, dropped := w.Counts(); sent[1] != "alice" || sent[17] != "1" || len(sent) > maxWaiting/8 || int(dropped)+len(sent) != 5001 {
			t.Errorf("%d sent, %d dropped: %v", len(sent), dropped, sent[:20])
		}
	})
}

func TestReplayIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, settings := New(config(t)), new(api.WatchSettings)
		got, err := w.Try(t.Context(), settings, func(ctx context.Context, f func([]api.Use) error) (_ []string, err error) {
			if _, err := w.Try(ctx, settings, nil); !errors.Is(err, api.CodeOverloaded) {
				t.Errorf("a second replay: %v", err)
			}
			for i := 0; err == nil; i++ {
				err = f(burning("corp", strconv.Itoa(i/2), ""))
			}
			return nil, err
		})
		if err != nil || len(got.Findings) != tryFindings || got.CutAt.IsZero() || len(learned(w)) != 0 {
			t.Error(err, got.CutAt)
		}
	})
}

// FuzzAdopt: no damaged file stops a node.
func FuzzAdopt(f *testing.F) {
	cfg := config(f)
	w := New(cfg)
	w.Observe(burning("corp", "alice", ""))
	_ = w.encode(0, func(detect.Key) bool { return true }, func(b []byte) error { f.Add(b); return nil })
	f.Fuzz(func(_ *testing.T, b []byte) {
		w := New(cfg)
		_ = w.Adopt(bytes.NewReader(b))
		for _, later := range []time.Duration{-20 * time.Minute, 0} {
			uses := burning("corp", "alice", "")
			uses[0].Time = uses[0].Time.Add(later)
			w.Observe(uses)
		}
	})
}
