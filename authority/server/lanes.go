package server

import (
	"context"
	"net/netip"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/internal/share"
)

// laneKind selects the limit that a call counts against. Each kind has its own, so
// revocations and leases never wait behind issues. Calls without a credential have
// their own lane, so that they never delay an operator's calls.
type laneKind uint8

const (
	laneReads laneKind = iota
	laneRevocations
	laneLeases
	laneIssues
	laneExchanges
	laneAttest
	laneUses
	laneStrangers
	lanePublic // only for forwarding
	laneFree   // no limit: probes, metrics, feeds
	lanesCount
)

// reportsAtATime is the number of use reports that a node works on concurrently.
const reportsAtATime = 32

type lanes [lanesCount]*room

func newLanes(l *Limits) lanes {
	return lanes{
		laneReads:       newRoom(l.Reads, aQuarter(l.Reads), true),
		laneRevocations: newRoom(l.Revocations, aQuarter(l.Revocations), false),
		laneLeases:      newRoom(l.Leases, aQuarter(l.Leases), false),
		laneIssues:      newRoom(l.Issues, aQuarter(l.Issues), true),
		laneExchanges:   newRoom(l.Issues, max(1, l.Issues/16), false),
		laneUses:        newRoom(reportsAtATime, aQuarter(reportsAtATime), false),
		laneAttest:      newRoom(l.Attest, aQuarter(l.Attest), true),
		laneStrangers:   newRoom(l.Strangers, aQuarter(l.Strangers), true),
	}
}

// passingAtATime is the number of calls per lane that a follower forwards concurrently.
// Their sum is below the leader's limit for one peer (raftstore.MaxCalls). The rest is
// for the nodes' own calls.
var passingAtATime = [lanesCount]int{
	laneIssues: 104, laneRevocations: 32, laneLeases: 32, laneReads: 16, laneExchanges: 16, laneAttest: 16, laneStrangers: 16,
	lanePublic: 16,
}

// newPassing returns separate lanes for forwarded calls. All calls of one peer share a
// limit at the leader, and refused calls are retried. Without lanes, revocations would
// compete with all the retried issues.
func newPassing() (l lanes) {
	for k, n := range passingAtATime {
		if n > 0 {
			l[k] = newRoom(n, aQuarter(n), false)
		}
	}
	return l
}

// lane returns the call's lane.
func (x *exchange) lane() laneKind {
	if x.party.subject == "" && x.route.lane != laneAttest {
		return laneStrangers
	}
	return x.route.lane
}

// room limits one resource (calls in progress, memory, feeds, handshakes), in total and
// per caller, so that no caller can shut out the others. A nil room has no limit.
type room struct {
	all       *semaphore.Weighted
	strangers *semaphore.Weighted // the part of all that strangers share; nil: no limit
	share     int64
	shed      bool // refuse at once instead of waiting

	mu     sync.Mutex
	guests map[caller]*guest // guarded by mu
}

// caller identifies whose share a call uses: the subject of a genuine credential, or
// else the IP address.
type caller struct {
	subject  string
	narrowed bool // the credential has caveats that a holder added
	address  netip.Prefix
}

// guest is one caller's share of a room.
type guest struct {
	taken *semaphore.Weighted
	lent  *semaphore.Weighted // the half of taken that narrowed and issued credentials can use
	calls int                 // calls that use the share or wait for it
}

func newRoom(size, share int, shed bool) *room {
	return &room{all: semaphore.NewWeighted(int64(size)), share: int64(min(size, share)), shed: shed, guests: make(map[caller]*guest)}
}

// aQuarter returns the usual share of one caller: it takes four callers to fill a room.
func aQuarter(size int) int { return max(1, size/4) }

// stranger returns the caller for an address without a credential.
func stranger(address netip.Addr) caller { return caller{address: share.Network(address)} }

// enter takes n units for a caller, until leave is called. It returns false if the room
// is full, or if ctx ends first.
func (r *room) enter(ctx context.Context, c caller, n int64) (leave func(), ok bool) {
	if r == nil {
		return func() {}, true
	}
	// An operator can issue itself as many credentials as it likes.
	account := caller{subject: state.Account(c.subject), address: c.address}
	g := r.guest(account)
	limits := []*semaphore.Weighted{g.taken, r.all}
	switch {
	case c != account:
		limits = []*semaphore.Weighted{g.lent, g.taken, r.all}
	case c.subject == "" && r.strangers != nil:
		limits = []*semaphore.Weighted{g.taken, r.strangers, r.all}
	}
	release := func(taken []*semaphore.Weighted) {
		for _, limit := range taken {
			limit.Release(n)
		}
		r.forget(account, g)
	}
	for i, limit := range limits {
		if !r.take(ctx, limit, n) {
			release(limits[:i])
			return nil, false
		}
	}
	return func() { release(limits) }, true
}

func (r *room) take(ctx context.Context, from *semaphore.Weighted, n int64) bool {
	return from.TryAcquire(n) || !r.shed && from.Acquire(ctx, n) == nil
}

func (r *room) guest(c caller) *guest {
	r.mu.Lock()
	defer r.mu.Unlock()
	g := r.guests[c]
	if g == nil {
		g = &guest{taken: semaphore.NewWeighted(r.share), lent: semaphore.NewWeighted((r.share + 1) / 2)}
		r.guests[c] = g
	}
	g.calls++
	return g
}

func (r *room) forget(c caller, g *guest) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if g.calls--; g.calls == 0 {
		delete(r.guests, c)
	}
}
