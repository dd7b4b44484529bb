// Package export sends audit records and uses to files, syslog servers and webhooks, as OCSF events.
//
// The leader sends the audit records in order, each at least once, from a replicated cursor. Each
// node sends the uses that it took as their first keeper, from a bounded queue in its memory.
package export

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/webhook"
	"github.com/writ-dev/writ/capability"
)

const (
	batchBytes = 128 << 10 // a batch takes no more records, or no more uses, after this size
	pollEvery  = 250 * time.Millisecond
	saveEvery  = time.Second // of the cursor
	maxPause   = 30 * time.Second
	alertAfter = 5 * time.Minute
	timeout    = 10 * time.Second // of one write or proposal
	lastWait   = 2 * time.Second  // for queued uses when the node stops
)

// State is the part of a *state.Machine that an Exporter reads.
type State interface {
	Cursor(export string) (state.Cursor, error)
	Origin(capability.TokenID) state.Origin
}

// Config connects an Exporter to its node.
type Config struct {
	Targets       []*Target
	Node, Version string
	State         State
	Trail         *audit.Trail
	Leads         func() bool
	Move          func(context.Context, *state.MoveCursor) error
	Alert         func(ctx context.Context, name, subject, summary string) error
	Log           *slog.Logger
}

// Exporter runs a node's exports. It is safe for concurrent use.
type Exporter struct {
	Failures atomic.Uint64 // attempts that failed
	Lost     atomic.Uint64 // rows that did not fit a queue

	cfg     Config
	senders []*sender
}

// New returns an Exporter. Then call Run.
func New(cfg Config) *Exporter {
	x := &Exporter{cfg: cfg}
	for _, t := range cfg.Targets {
		x.senders = append(x.senders, &sender{Exporter: x, Target: t, sink: t.open(cfg.Node), queue: queue{shares: make(map[share]int)}})
	}
	return x
}

// Run sends events until ctx ends. A slow target delays no other.
func (x *Exporter) Run(ctx context.Context) {
	var wg sync.WaitGroup
	for _, s := range x.senders {
		wg.Go(func() { s.run(ctx) })
	}
	wg.Wait()
}

// Observe queues the rows that a uses.Keeper has stored. It never waits for a target.
func (x *Exporter) Observe(rows []api.Use, first bool) {
	if !first {
		return
	}
	for i := range rows {
		u := &rows[i]
		from, encode := share{strings.Clone(u.Service), u.Code != "" && !u.Waits()}, sync.OnceValue(func() line { return x.ofUse(u) })
		for _, s := range x.senders {
			if (s.uses == "all" || s.uses == "refused" && from.refused) && !s.queue.add(from, encode) {
				x.Lost.Add(1)
			}
		}
	}
}

// Lag returns the number of this incarnation's audit records after the earliest cursor.
func (x *Exporter) Lag() (records int64) {
	log, err := x.cfg.Trail.Log()
	if err != nil {
		return 0
	}
	for _, t := range x.cfg.Targets {
		c, _ := x.cfg.State.Cursor(t.name) // after an error, all records count
		if c.Incarnation != log.Incarnation() {
			c.Next = 0
		}
		records = max(records, log.Size()-c.Next)
	}
	return records
}

// sender feeds one target.
type sender struct {
	*Exporter
	*Target
	sink  sink
	queue queue

	sent, settled position // the target has all events before settled for certain
	unsettled     []mark
	retry         *batch // failed, and is repeated unchanged
	saved         time.Time
}

type position struct {
	audit state.Cursor
	use   int64
}

type mark struct {
	position
	at time.Time
}

type batch struct {
	lines []line
	end   position
}

func (s *sender) run(ctx context.Context) {
	defer s.sink.close()
	pause, alertAt, failed := time.Duration(0), time.Now().Add(alertAfter), time.Time{}
	for ctx.Err() == nil {
		more, err := s.step(ctx, s.cfg.Leads())
		switch {
		case errors.Is(err, webhook.ErrGone):
			s.Failures.Add(1)
			for ; ctx.Err() == nil; sleep(ctx, alertAfter) {
				s.alert(ctx, err)
			}
			return
		case err != nil && ctx.Err() == nil:
			s.Failures.Add(1)
			s.cfg.Log.Warn("an export failed", "export", s.name, "error", err)
			if time.Now().After(alertAt) {
				s.alert(ctx, err)
				alertAt = time.Now().Add(alertAfter)
			}
			pause = min(2*pause+pollEvery, maxPause)
			sleep(ctx, pause)
			failed = time.Now()
			continue
		case time.Since(failed) >= s.settle: // a syslog server may accept each connection, and then close it
			pause, alertAt = 0, time.Now().Add(alertAfter)
		}
		if !more {
			sleep(ctx, pollEvery)
		}
	}
	s.flush(ctx)
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// flush tries to send the queued uses of a node that stops.
func (s *sender) flush(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastWait)
	defer cancel()
	for more := true; more && ctx.Err() == nil; {
		more, _ = s.step(ctx, false)
	}
	if left, _ := s.queue.read(s.sent.use); len(left) > 0 {
		s.cfg.Log.Warn("the node stops with uses that are not exported", "export", s.name, "since", time.UnixMilli(left[0].time))
	}
}

func (s *sender) alert(ctx context.Context, cause error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	summary := fmt.Sprintf("%.250s", fmt.Sprintf("the node %s cannot export: %+q", s.cfg.Node, cause))
	s.cfg.Log.Error("an export needs an operator", "export", s.name, "error", errors.Join(cause, s.cfg.Alert(ctx, "export-failing", s.name, summary)))
}

// step sends one batch. more reports that it was not empty.
func (s *sender) step(ctx context.Context, leads bool) (more bool, err error) {
	stored, err := s.cfg.State.Cursor(s.name)
	if err != nil {
		return false, err
	}
	if s.sent.audit.Before(stored) { // another leader has sent these
		s.sent.audit, s.retry = stored, nil
	}
	b := s.retry
	if s.retry = nil; b == nil || !leads && b.end.audit != s.sent.audit {
		if b, err = s.next(leads); err != nil {
			return false, err
		}
	}
	if err := s.sink.send(ctx, b.lines); err != nil {
		if s.sent == s.settled || s.settle == 0 {
			s.retry = b
		} else {
			s.sent, s.unsettled = s.settled, nil
			s.queue.advance(s.settled.use, s.sent.use)
		}
		return false, err
	}
	if more = b.end != s.sent; more {
		s.sent, s.unsettled = b.end, append(s.unsettled, mark{b.end, time.Now()})
	}
	for len(s.unsettled) > 0 && time.Since(s.unsettled[0].at) >= s.settle {
		s.settled, s.unsettled = s.unsettled[0].position, s.unsettled[1:]
	}
	s.queue.advance(s.settled.use, s.sent.use)
	s.queue.noteLoss(func(rows uint64) line {
		return s.gap(rand.Text(), rows, "uses did not fit the queue of the node "+s.cfg.Node+"; writ activity has them")
	})
	if leads && stored.Before(s.settled.audit) && time.Since(s.saved) >= saveEvery {
		s.save(ctx)
	}
	return more, nil
}

// save replicates the cursor. The export goes on if that fails, as on a full disk.
func (s *sender) save(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := s.cfg.Move(ctx, &state.MoveCursor{Export: s.name, To: s.settled.audit}); err != nil {
		s.cfg.Log.Debug("an export's cursor was not saved", "export", s.name, "error", err)
	}
	s.saved = time.Now()
}

// next returns the events after those that were sent.
func (s *sender) next(leads bool) (*batch, error) {
	b := &batch{end: s.sent}
	for from, more := b.end.audit.Incarnation, leads; more; from = b.end.audit.Incarnation + 1 {
		err := s.cfg.Trail.Earliest(from, func(log *audit.Log, current bool) error {
			err := s.addRecords(b, log)
			more = !current && len(b.lines) == 0
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	uses, next := s.queue.read(b.end.use)
	b.lines, b.end.use = append(b.lines, uses...), next
	return b, nil
}

func (s *sender) addRecords(b *batch, log *audit.Log) error {
	at := &b.end.audit
	gap := func(records int64, why string) {
		uid := fmt.Sprintf("%s/gap/%d/%d", log.Origin(), at.Incarnation, at.Next)
		b.lines = append(b.lines, s.gap(uid, uint64(records), fmt.Sprintf("audit records of incarnation %d from number %d on %s", at.Incarnation, at.Next, why)))
	}
	if at.Incarnation < log.Incarnation() {
		if at.Incarnation > 0 && !follows(log, *at) {
			gap(0, "are not on this node")
		}
		*at = state.Cursor{Incarnation: log.Incarnation()}
	}
	if first := log.First(); at.Next < first {
		gap(first-at.Next, "are archived")
		at.Next = first
	}
	size, end := 0, log.Size()
	for entry, err := range log.Records(min(at.Next, end), end) {
		if err != nil || size >= batchBytes {
			return err
		}
		for _, l := range s.ofRecord(log.Origin(), entry) {
			b.lines, size = append(b.lines, l), size+len(l.json)
		}
		at.Next++
	}
	return nil
}

// follows reports whether the log before this one ended at the cursor. A log's first record is the
// last checkpoint of the log before it.
func follows(log *audit.Log, at state.Cursor) bool {
	var origin string
	var size int64
	first, _ := log.Record(0)
	_, err := fmt.Sscan(string(first), &origin, &size)
	return err == nil && strings.HasSuffix(origin, fmt.Sprint("/", at.Incarnation)) && size <= at.Next
}
