// Package watch runs the detectors on a node. It gives them the node's uses, sends their findings to
// the leader, and keeps their profiles on disk and at each subject's other keeper.
package watch

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/detect"
	"github.com/writ-dev/writ/authority/state"
)

const (
	maxWaiting  = 4096 // findings on their way to the leader
	sendTimeout = 5 * time.Second
	sendAgain   = 250 * time.Millisecond
)

// ErrRefused is the result of Config.Send for a finding that the state has refused.
var ErrRefused = errors.New("the finding was refused")

// State is the part of the replicated state that the detectors read.
type State interface {
	WatchSettings() *api.WatchSettings
	Excused(f *state.Find, now int64) bool
}

// Config configures a Watcher. All fields are required.
type Config struct {
	Node    string
	File    string // for the profiles
	State   State
	Now     func() int64 // Unix ms
	Room    func() bool  // reports whether the disk has space for profiles
	Log     *slog.Logger
	Voters  func() []string
	Keepers func(subject string) []string
	// Send has the leader propose a finding. It is called again after an error other than ErrRefused.
	Send func(ctx context.Context, f *state.Find) error
	// Copy passes profiles to Adopt on another node.
	Copy func(ctx context.Context, node string, profiles []byte) error
}

// Watcher runs the detectors. It is safe for concurrent use.
type Watcher struct {
	cfg     Config
	wake    chan struct{}
	dropped atomic.Uint64
	saving  sync.Mutex // held while the file is written
	trying  sync.Mutex // held during a replay

	mu      sync.Mutex
	engine  *detect.Engine          // guarded by mu
	unsaved bool                    // guarded by mu
	waiting map[string][]state.Find // by audience; guarded by mu
	waits   int                     // their number; guarded by mu
}

// New returns a watcher with the profiles from the file. Run SendFindings and KeepProfiles next.
func New(cfg Config) *Watcher {
	w := &Watcher{cfg: cfg, wake: make(chan struct{}, 1), engine: detect.New(detect.MaxProfiles), waiting: make(map[string][]state.Find)}
	w.engine.Excused = cfg.State.Excused
	if err := w.load(); err != nil {
		cfg.Log.Warn("reading the detectors' profiles failed; they are learned again", "error", err)
	}
	return w
}

// Observe judges uses. It never waits for the leader.
func (w *Watcher) Observe(uses []api.Use) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unsaved = true
	for _, f := range w.engine.Observe(w.cfg.State.WatchSettings(), uses, w.cfg.Now()) {
		// Keepers share the subjects among them.
		f.Agents = max(f.Agents, f.Agents*uint32(len(w.cfg.Voters()))/2)
		w.enqueue(f)
	}
}

// enqueue gives an audience a share of the queue, and a subject a share of that. mu is held.
func (w *Watcher) enqueue(f state.Find) {
	queue, ofSubject := w.waiting[f.Watched.Audience], 0
	for i := range queue {
		if queue[i].Watched.Subject == f.Watched.Subject && queue[i].Evidence.Unproven == f.Evidence.Unproven {
			ofSubject++
		}
	}
	if ofSubject >= 16 || 8*len(queue) >= maxWaiting-w.waits {
		w.dropped.Add(1)
		return
	}
	w.waiting[f.Watched.Audience], w.waits = append(queue, f), w.waits+1
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// round takes the oldest finding of each audience.
func (w *Watcher) round() (found []state.Find) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, audience := range slices.Sorted(maps.Keys(w.waiting)) {
		queue := w.waiting[audience]
		found, w.waiting[audience] = append(found, queue[0]), queue[1:]
		if w.waits--; len(queue) == 1 {
			delete(w.waiting, audience)
		}
	}
	return found
}

// SendFindings sends findings to the leader until ctx ends. It sends one at a time, so that they never
// crowd out an operator's revocation.
func (w *Watcher) SendFindings(ctx context.Context) {
	for ctx.Err() == nil {
		found := w.round()
		for i := range found {
			w.send(ctx, &found[i])
		}
		if len(found) == 0 {
			select {
			case <-w.wake:
			case <-ctx.Done():
			}
		}
	}
}

// send tries until the finding would have closed by itself.
func (w *Watcher) send(ctx context.Context, f *state.Find) {
	for {
		attempt, cancel := context.WithTimeout(ctx, sendTimeout)
		err := w.cfg.Send(attempt, f)
		cancel()
		if err == nil {
			return
		}
		if errors.Is(err, ErrRefused) || w.cfg.Now()-f.At > state.FindingQuiet.Milliseconds() {
			w.dropped.Add(1)
			return
		}
		select {
		case <-time.After(sendAgain):
		case <-ctx.Done():
			return
		}
	}
}

// Counts returns the number of profiles, and of findings that found no room or no leader.
func (w *Watcher) Counts() (profiles int, dropped uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.engine.Len(), w.dropped.Load()
}
