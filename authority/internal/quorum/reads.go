// Package quorum answers two questions for which a node needs the others: whether its state
// is up to date ([Reads]), and the correct time ([Clocks]). [Steady] checks the node's own clock.
package quorum

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/capability/verify"
)

// maxReadWindow is the longest time for which pings wait for a shared quorum read. In a
// cluster of three, a read costs as much as a few pings and answers hundreds of them. So the
// cost of the pings dominates.
const maxReadWindow = 125 * time.Millisecond

// ReadsConfig configures Reads.
type ReadsConfig struct {
	Quorum  func(context.Context) (uint64, error) // raftstore's ReadIndex
	Through func() uint64                         // the index up to which the state is applied
	Bound   time.Duration                         // the longest time that a revocation may take to reach a service
	Boot    func() int64                          // nanoseconds since boot, suspend included
}

// Reads makes quorum reads. They confirm that this node has every change that any node
// acknowledged. The pings of replicas and the node's own verifier need that. One read serves
// all callers that asked before it began.
type Reads struct {
	cfg    ReadsConfig
	window time.Duration

	mark  atomic.Int64 // start of the last successful read, since boot
	since atomic.Int64 // start of the first successful read without a later gap of three bounds or more
	count atomic.Uint64

	mu      sync.Mutex
	waiters []func(index uint64) // guarded by mu
	asked   chan struct{}        // holds one element while callers wait
}

// NewReads returns Reads. Run performs them.
func NewReads(cfg ReadsConfig) *Reads {
	return &Reads{cfg: cfg, window: min(maxReadWindow, cfg.Bound/16), asked: make(chan struct{}, 1)}
}

// After soon calls f once, with an index up to which this node has applied all changes. The
// quorum read begins after the call of After. f must not block.
func (r *Reads) After(f func(index uint64)) {
	r.mu.Lock()
	r.waiters = append(r.waiters, f)
	r.mu.Unlock()
	select {
	case r.asked <- struct{}{}:
	default:
	}
}

// Wait waits for a quorum read that begins after the call. It returns only errors of ctx.
func (r *Reads) Wait(ctx context.Context) error {
	done := make(chan struct{})
	r.After(func(uint64) { close(done) })
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Run performs a read when a caller has asked, but at most one per window. It also reads at
// least four times per bound, for the node's own verifier.
func (r *Reads) Run(ctx context.Context) {
	window := time.NewTimer(0) // fires when the next read may begin
	defer window.Stop()
	own := time.NewTicker(r.cfg.Bound / 4)
	defer own.Stop()
	for {
		select {
		case <-r.asked:
		case <-own.C:
		case <-ctx.Done():
			return
		}
		select {
		case <-window.C:
		case <-ctx.Done():
			return
		}
		window.Reset(r.window)
		r.read(ctx)
	}
}

// read makes one quorum read for all callers that have asked. If it fails, they wait for the
// next.
func (r *Reads) read(ctx context.Context) {
	r.mu.Lock()
	waiters := r.waiters
	r.waiters = nil
	r.mu.Unlock()
	begun := r.cfg.Boot()
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Bound)
	defer cancel()
	if _, err := r.cfg.Quorum(ctx); err != nil {
		r.mu.Lock()
		r.waiters = append(waiters, r.waiters...)
		again := len(r.waiters) > 0
		r.mu.Unlock()
		if again {
			select {
			case r.asked <- struct{}{}:
			default:
			}
		}
		return
	}
	r.count.Add(1)
	if last := r.mark.Swap(begun); last == 0 || begun-last > 3*int64(r.cfg.Bound) {
		r.since.Store(begun)
	}
	// The read's own index is not useful here: Raft has entries that the state machine never
	// sees. The read confirms the current state.
	index := r.cfg.Through()
	for _, call := range waiters {
		call(index)
	}
}

// Count returns the number of successful reads.
func (r *Reads) Count() uint64 { return r.count.Load() }

// Begun returns the start of the last successful read, in nanoseconds since boot, or 0 if
// there was none.
func (r *Reads) Begun() int64 { return r.mark.Load() }

// Age returns the time since the start of the last successful read.
func (r *Reads) Age() time.Duration { return time.Duration(r.cfg.Boot() - r.mark.Load()) }

// Fresh reports whether a quorum confirmed this node's state within the bound.
func (r *Reads) Fresh() bool { return r.Age() <= r.cfg.Bound }

// Lasts returns how long this node has had a quorum, or 0 if it has none now.
func (r *Reads) Lasts() time.Duration {
	if r.Age() > 2*r.cfg.Bound {
		return 0
	}
	return time.Duration(r.cfg.Boot() - r.since.Load())
}

// Revocations returns set for a verifier. Its age is that of the last quorum read.
func (r *Reads) Revocations(set *revocation.Set) verify.Revocations { return revocations{set, r} }

type revocations struct {
	*revocation.Set
	r *Reads
}

// Mark implements verify.Revocations.
func (v revocations) Mark() int64 { return v.r.Begun() }

// Within implements verify.Revocations.
func (v revocations) Within(mark int64, bound time.Duration) bool {
	if bound == 0 {
		bound = v.r.cfg.Bound
	}
	return mark != 0 && v.r.cfg.Boot()-mark <= int64(bound)
}
