package authority

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

const (
	maxFeedAudiences = 64
	maxPendingPings  = 16 // of one stream
	feedBatch        = 1024
	feedRests        = 2 * time.Second // longest pause before a stream checks its caller again
	checkpointEvery  = 10 * time.Second
	signEvery        = time.Second // how often a new checkpoint is signed for the feeds
)

// feeds are the open streams.
type feeds struct {
	pings, pongs atomic.Uint64

	mu     sync.Mutex
	open   map[string]*Feed // guarded by mu
	closed bool             // guarded by mu
	ended  sync.WaitGroup

	signing sync.Mutex
	newest  signedCheckpoint // guarded by signing
}

// signedCheckpoint is a signed checkpoint of the audit log. All feeds share it, because signing
// costs more than sending.
type signedCheckpoint struct {
	text        string
	size        int64
	incarnation uint64
	signed      time.Time
}

// Feed is one stream of revocations and keys.
type Feed struct {
	a       *Authority
	id      string
	caller  Caller
	request FeedRequest
	send    func(*api.FeedEvent) error
	wake    chan struct{} // holds one element when there is something new to send
	stop    chan struct{} // closed when the node closes
	asked   chan struct{} // one element for each ping that waits for its pong

	// Only the streaming goroutine uses these fields.
	at              api.Cursor // streamed up to
	endsMillis      int64      // when the caller's credential ends, Unix ms
	checkpointSize  int64
	checkpointAfter time.Time
	judged          int64 // when the caller was last checked, by the clock that never goes back

	mu      sync.Mutex
	pongs   []pong   // each may be sent once all events up to its index are sent; guarded by mu
	recalls []string // leases to ask back; guarded by mu
}

type pong struct{ nonce, index uint64 }

var closedChannel = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// FeedRequest is the request for a feed.
type FeedRequest struct {
	Audiences  []string   // at least one
	Registered bool       // also send registered tokens
	From       api.Cursor // resume from here; zero: begin with a snapshot
	// Warm marks a replica's standby feed. Events are held back until the next pong, or for the
	// bound at most. The standby matters only if the first feed fails, and each revocation
	// should reach every replica once before any replica gets it a second time.
	Warm bool
	// Judge reports whether the caller may still have the feed. It is called every two seconds,
	// and an error ends the feed. Nil: only the registry is checked.
	Judge func() error
	// Turn waits until the caller may have one more snapshot in memory, which counts until done is
	// called. If ok is false, the feed ends. Nil: no limit.
	Turn func() (done func(), ok bool)
}

func (fs *feeds) add(f *Feed) error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if fs.closed {
		return propose.ErrClosed
	}
	fs.open[f.id] = f
	fs.ended.Add(1)
	return nil
}

func (fs *feeds) remove(f *Feed) {
	fs.mu.Lock()
	delete(fs.open, f.id)
	fs.mu.Unlock()
	fs.ended.Done()
}

// close ends all streams and waits for them.
func (fs *feeds) close() {
	fs.mu.Lock()
	fs.closed = true
	for _, f := range fs.open {
		close(f.stop)
	}
	clear(fs.open)
	fs.mu.Unlock()
	fs.ended.Wait()
}

func (fs *feeds) count() int {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return len(fs.open)
}

// cursor returns the position of this node's feed.
func (a *Authority) cursor() api.Cursor {
	return api.Cursor{Incarnation: a.machine.Cluster().Incarnation, Index: a.machine.Through()}
}

// OpenFeed prepares a stream for a caller that may have it. If the caller has seen more than
// this node, it waits briefly for the node to catch up.
func (a *Authority) OpenFeed(ctx context.Context, c Caller, req FeedRequest) (*Feed, error) {
	if len(req.Audiences) == 0 || len(req.Audiences) > maxFeedAudiences {
		return nil, invalid(fmt.Sprintf("audiences: 1 to %d", maxFeedAudiences))
	}
	for _, audience := range req.Audiences {
		if !capability.ValidName(audience, capability.MaxAudience) {
			return nil, invalid("audience: 1 to 100 bytes of visible ASCII")
		}
		if err := a.Entitled(c, audience); err != nil {
			return nil, err
		}
	}
	var id [16]byte
	if err := a.random(id[:]); err != nil {
		return nil, err
	}
	f := &Feed{
		a: a, id: hex.EncodeToString(id[:]), caller: c, request: req,
		wake: make(chan struct{}, 1), stop: make(chan struct{}), asked: make(chan struct{}, maxPendingPings),
	}
	var ok bool
	if _, f.endsMillis, ok = a.machine.Registered(c.Token); !ok {
		return nil, &api.Error{Code: capability.CodeUnregistered}
	}
	return f, a.catchUp(ctx, req.From)
}

// Stream sends events with send, hello first, until ctx ends, send fails, the caller's
// credential ends, or the node closes. It never returns nil. One goroutine calls send; if send
// blocks, it delays only this stream. Call Stream once.
//
// Events come in log order. If several events share an index, only the last one carries it, so
// that a client can resume from any event and miss none. A client gets a snapshot if its cursor
// is from another incarnation, or older than the events that are kept.
func (f *Feed) Stream(ctx context.Context, send func(*api.FeedEvent) error) error {
	f.send = send
	if err := f.a.feeds.add(f); err != nil {
		return err
	}
	defer f.a.feeds.remove(f)
	return serviceError(f.a.stream(ctx, f))
}

// Ping asks for a pong. The pong follows a quorum read that begins after the call, and all
// events up to the index of that read. Ping waits while too many pings are unanswered. It may
// be called before Stream and while it runs.
func (f *Feed) Ping(ctx context.Context, nonce uint64) error {
	select {
	case f.asked <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	f.a.feeds.pings.Add(1)
	f.a.fresh.After(func(index uint64) {
		f.mu.Lock()
		f.pongs = append(f.pongs, pong{nonce, index})
		f.mu.Unlock()
		select {
		case f.wake <- struct{}{}:
		default:
		}
	})
	return nil
}

// catchUp waits briefly when the caller has seen more than this node.
func (a *Authority) catchUp(ctx context.Context, from api.Cursor) error {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(a.machine.Cluster().BoundMillis)*time.Millisecond)
	defer cancel()
	for {
		changed := a.machine.Changed()
		at := a.cursor()
		if from.Incarnation < at.Incarnation || from.Incarnation == at.Incarnation && from.Index <= at.Index {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return &api.Error{Code: capability.CodeUnavailable, Detail: "this node is behind", Hint: "try another node"}
		}
	}
}

// stream runs a feed from start to end.
func (a *Authority) stream(ctx context.Context, f *Feed) error {
	cluster := a.machine.Cluster()
	f.at = api.Cursor{Incarnation: cluster.Incarnation}
	resumes := f.request.From.Incarnation == cluster.Incarnation && f.request.From.Index > 0
	if resumes {
		f.at.Index = f.request.From.Index
	}
	hello := &api.FeedHello{Stream: f.id, Node: a.cfg.NodeID, Bound: cluster.BoundMillis}
	if err := f.send(&api.FeedEvent{At: f.at, Hello: hello}); err != nil {
		return err
	}
	if !resumes {
		if err := a.sendSnapshot(f); err != nil {
			return err
		}
	}
	rests := feedRests
	waits := a.machine.News // a node issues far more often than it revokes
	switch {
	case f.request.Warm:
		rests = min(rests, time.Duration(cluster.BoundMillis)*time.Millisecond)
		waits = func() <-chan struct{} { return nil }
	case f.request.Registered:
		waits = a.machine.Changed
	}
	rest := time.NewTimer(rests) // frequent pings usually reset it
	defer rest.Stop()
	var buf []state.Event
	for {
		changed := waits()
		if err := a.recheck(f); err != nil {
			return err
		}
		var err error
		var through uint64
		buf, through, err = a.machine.Events(buf[:0], f.at.Index, feedBatch)
		if errors.Is(err, state.ErrTooOld) {
			err = a.sendSnapshot(f)
		} else if err == nil {
			err = f.sendEvents(buf, through)
		}
		if err == nil {
			err = a.sendPongs(f)
		}
		if err == nil {
			err = f.sendRecalls()
		}
		if err == nil {
			err = a.sendCheckpoint(f)
		}
		if err != nil {
			return err
		}
		var behind <-chan struct{}
		if f.at.Index < a.machine.Through() {
			behind = closedChannel
		}
		rest.Reset(rests)
		select {
		case <-behind:
		case <-changed:
		case <-f.wake:
		case <-rest.C:
		case <-f.stop:
			return propose.ErrClosed
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// recheck returns an error if the caller may no longer have the stream, or if the incarnation
// is over.
func (a *Authority) recheck(f *Feed) error {
	switch {
	case a.machine.Cluster().Incarnation != f.at.Incarnation:
		return &api.Error{Code: capability.CodeUnavailable, Detail: "a new incarnation has begun"}
	case f.endsMillis <= a.now():
		return &api.Error{Code: capability.CodeExpired}
	case a.machine.IsRevoked(f.caller.Token, f.caller.Branches):
		return &api.Error{Code: capability.CodeRevoked}
	}
	if now := a.cfg.Boot(); f.request.Judge != nil && now-f.judged >= int64(feedRests) {
		f.judged = now
		return f.request.Judge()
	}
	return nil
}

// wants reports whether an event concerns the stream.
func (f *Feed) wants(e *state.Event) bool {
	if e.Revoke == nil && !e.Keys && !f.request.Registered {
		return false
	}
	return e.Audience == "" || slices.Contains(f.request.Audiences, e.Audience)
}

func (f *Feed) event(at api.Cursor, e *state.Event) *api.FeedEvent {
	out := &api.FeedEvent{At: at, Keys: e.Keys, Revoke: e.Revoke}
	if issued := e.Issued; issued.Expires != 0 {
		out.Issued = &issued // a copy: e is in a buffer that is reused
	}
	return out
}

// sendEvents sends the events of a list that is complete up to the index through.
func (f *Feed) sendEvents(list []state.Event, through uint64) error {
	for i := range list {
		e := &list[i]
		if !f.wants(e) {
			continue
		}
		at := api.Cursor{Incarnation: f.at.Incarnation, Index: e.Index}
		if i+1 < len(list) && list[i+1].Index == e.Index {
			at.Index--
		}
		if err := f.send(f.event(at, e)); err != nil {
			return err
		}
	}
	f.at.Index = max(f.at.Index, through)
	return nil
}

// sendSnapshot sends the whole set. The client replaces its own set at the end.
func (a *Authority) sendSnapshot(f *Feed) error {
	if f.request.Turn != nil {
		done, ok := f.request.Turn()
		if !ok {
			return &api.Error{Code: api.CodeOverloaded, Detail: "gave up waiting for the caller's other snapshots"}
		}
		defer done()
	}
	s, err := a.machine.FeedSnapshot(f.request.Audiences, f.request.Registered)
	if err != nil {
		return err
	}
	at := api.Cursor{Incarnation: f.at.Incarnation, Index: s.Index}
	// Read the last stamp after taking the snapshot: records that are missing in the snapshot
	// had ended before it.
	if err := f.send(&api.FeedEvent{At: at, Snapshot: "begin", Ended: a.machine.Expired()}); err != nil {
		return err
	}
	for i := range s.Events {
		if err := f.send(f.event(at, &s.Events[i])); err != nil {
			return err
		}
	}
	f.at = at
	return f.send(&api.FeedEvent{At: at, Snapshot: "end"})
}

// sendPongs answers the pings whose index has been streamed.
func (a *Authority) sendPongs(f *Feed) error {
	f.mu.Lock()
	var due []pong
	f.pongs = slices.DeleteFunc(f.pongs, func(p pong) bool {
		if p.index <= f.at.Index {
			due = append(due, p)
			return true
		}
		return false
	})
	f.mu.Unlock()
	for _, p := range due {
		if err := f.send(&api.FeedEvent{At: f.at, Pong: &api.FeedPong{Nonce: p.nonce}}); err != nil {
			return err
		}
		<-f.asked
		a.feeds.pongs.Add(1)
	}
	return nil
}

// sendCheckpoint sends the audit log's checkpoint periodically, if it has changed.
func (a *Authority) sendCheckpoint(f *Feed) error {
	now := a.cfg.Clock()
	if now.Before(f.checkpointAfter) {
		return nil
	}
	f.checkpointAfter = now.Add(checkpointEvery)
	log, err := a.trail.Log()
	if err != nil || log.Size() == f.checkpointSize {
		return nil
	}
	c, err := a.feedCheckpoint(f.at.Incarnation, now)
	if err != nil || c.size <= f.checkpointSize {
		return err
	}
	f.checkpointSize = c.size
	return f.send(&api.FeedEvent{At: f.at, Checkpoint: c.text})
}

// feedCheckpoint returns the newest checkpoint, or one that is at most signEvery old.
func (a *Authority) feedCheckpoint(incarnation uint64, now time.Time) (signedCheckpoint, error) {
	a.feeds.signing.Lock()
	defer a.feeds.signing.Unlock()
	newest := &a.feeds.newest
	if age := now.Sub(newest.signed); age >= 0 && age < signEvery && newest.incarnation == incarnation {
		return *newest, nil
	}
	text, size, err := a.audit.Sign()
	if err != nil {
		return signedCheckpoint{}, err
	}
	*newest = signedCheckpoint{string(text), size, incarnation, now}
	return *newest, nil
}
