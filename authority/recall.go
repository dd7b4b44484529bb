package authority

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

const (
	// recallWait is how long a lease request waits for other lessees to return calls.
	recallWait = 100 * time.Millisecond
	// recallAgain is how long a lease that was not returned is left alone.
	recallAgain = 2 * time.Second
	// maxRecalled bounds the number of remembered recalls.
	maxRecalled = 1 << 14
	// maxRecallsWaiting bounds the recalls that wait for one stream.
	maxRecallsWaiting = 1024
)

// recalls remembers the leases that were asked back. If a lessee is gone, not every request
// should ask and wait for its lease again.
type recalls struct {
	clock func() int64 // nanoseconds since boot

	mu   sync.Mutex
	last map[state.LeaseID]int64 // guarded by mu
}

func newRecalls(clock func() int64) *recalls {
	return &recalls{clock: clock, last: make(map[state.LeaseID]int64)}
}

// due returns the leases to ask back now. coming reports whether any may still be returned:
// those asked back now or within recallWait.
func (r *recalls) due(open []state.OpenLease) (ask []state.OpenLease, coming bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.clock()
	if len(r.last) > maxRecalled {
		clear(r.last)
	}
	for _, l := range open {
		switch at, asked := r.last[l.Lease]; {
		case !asked || now-at > int64(recallAgain):
			r.last[l.Lease] = now
			ask, coming = append(ask, l), true
		case now-at <= int64(recallWait):
			coming = true
		}
	}
	return ask, coming
}

// lease grants a lease. If the remaining calls are leased to others, it asks them for some and
// waits briefly.
func (a *Authority) lease(ctx context.Context, c Call, body *state.Lease) (*state.LeaseResult, error) {
	payer, err := a.allowances.Lease(body)
	if err != nil {
		return nil, err
	}
	waiting, cancel := context.WithTimeout(ctx, recallWait)
	defer cancel()
	for {
		changed := a.machine.Changed()
		value, err := a.proposer.Propose(ctx, &propose.Change{
			Lane:   propose.LaneLease,
			Header: header(state.KindLease, c),
			Body:   body,
			Payer:  payer,
		})
		if err == nil {
			return value.(*state.LeaseResult), nil
		}
		if !errors.Is(err, capability.CodeBudgetExhausted) || !a.awaitReturned(waiting, body, changed) {
			return nil, err
		}
	}
}

// awaitReturned returns true once there are calls to lease again, and false if none will come.
func (a *Authority) awaitReturned(ctx context.Context, body *state.Lease, changed <-chan struct{}) bool {
	for {
		open, left, err := a.machine.OpenLeases(body)
		if err != nil {
			return false
		}
		if left >= max(1, body.Least) {
			return ctx.Err() == nil
		}
		ask, coming := a.recalls.due(open)
		if len(ask) > 0 {
			a.recall(ask)
		}
		if !coming {
			return false
		}
		select {
		case <-changed:
			changed = a.machine.Changed()
		case <-ctx.Done():
			return false
		}
	}
}

// recall asks the lessees to return their leases. Their streams may be on any node.
func (a *Authority) recall(leases []state.OpenLease) {
	a.feeds.recall(leases)
	if a.peers == nil {
		return
	}
	status := a.store.Status()
	for _, node := range slices.Concat(status.Voters, status.Nonvoters) {
		if node != a.cfg.NodeID {
			go func() { // ends within recallWait
				ctx, cancel := context.WithTimeout(context.Background(), recallWait)
				defer cancel()
				_ = a.call(ctx, node, peers.MethodRecall, leases, nil) // if it is lost, the lease is asked for again
			}()
		}
	}
}

func (a *Authority) answerRecall(_ context.Context, _ string, leases *[]state.OpenLease) (*struct{}, error) {
	a.feeds.recall(*leases)
	return new(struct{}), nil
}

// recall hands recalls to the streams of the lessees.
func (fs *feeds) recall(leases []state.OpenLease) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for _, f := range fs.open {
		f.mu.Lock()
		for _, l := range leases {
			if l.Lessee == f.caller.Name && len(f.recalls) < maxRecallsWaiting {
				f.recalls = append(f.recalls, l.Lease.String())
			}
		}
		waiting := len(f.recalls) > 0
		f.mu.Unlock()
		if waiting {
			select {
			case f.wake <- struct{}{}:
			default:
			}
		}
	}
}

// sendRecalls sends the recalls that wait for the stream.
func (f *Feed) sendRecalls() error {
	f.mu.Lock()
	due := f.recalls
	f.recalls = nil
	f.mu.Unlock()
	for _, id := range due {
		if err := f.send(&api.FeedEvent{At: f.at, Recall: &api.FeedRecall{Lease: id}}); err != nil {
			return err
		}
	}
	return nil
}
