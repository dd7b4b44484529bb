package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/internal/upstream"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// lessor is the part of the client that leases need.
type lessor interface {
	// Lease requests calls. The same request with the same id returns the same lease.
	Lease(ctx context.Context, id capability.TokenID, r api.LeaseRequest) (*api.LeaseResponse, error)
	Return(ctx context.Context, lease string, r api.ReturnRequest) (*api.ReturnResponse, error)
}

// authorityLessor leases from the authority.
type authorityLessor struct{ *upstream.Client }

func (a authorityLessor) Lease(ctx context.Context, id capability.TokenID, r api.LeaseRequest) (*api.LeaseResponse, error) {
	return a.Client.Lease(client.WithRequestID(ctx, id), r)
}

const (
	leaseTimeout  = 5 * time.Second        // one lease request, including retries
	returnTimeout = 5 * time.Second        // one return
	deniedFor     = 100 * time.Millisecond // how long a refusal applies: calls may be returned
	maxReturning  = 64                     // concurrent returns
	maxEvicted    = 4096                   // leases waiting to be returned because other paths took their room

	leaseFor    = time.Second // a busy path requests the calls that it spends in this time
	leaseGrowth = 16          // but at most this many times its last request
)

// blocks manages the leases of a replica.
type blocks struct {
	cfg    LeaseConfig
	from   lessor
	clock  func() int64
	now    func() time.Time
	rand   io.Reader
	log    *slog.Logger
	hint   *stripeHint
	table  *table
	giving chan struct{} // limits concurrent returns
	ctx    context.Context

	mu      sync.Mutex
	closed  bool           // guarded by mu; nothing starts after it is set
	wg      sync.WaitGroup // requests and returns in progress; leaves zero only under mu
	flights int            // lease requests in progress; guarded by mu
	shares  verify.Shares  // of the lease requests in progress, whose blocks cannot be removed; guarded by mu
	evicted int            // leases being returned to make room; guarded by mu
	movers  verify.Shares  // of these leases, by the party that needed the room; guarded by mu
	lost    rarely         // limits log lines about calls that could not be returned; guarded by mu
}

func newBlocks(ctx context.Context, cfg LeaseConfig, from lessor, clock func() int64, now func() time.Time, rand io.Reader, log *slog.Logger) *blocks {
	return &blocks{
		cfg: cfg, from: from, clock: clock, now: now, rand: rand, log: log, ctx: ctx,
		hint: newStripeHint(), table: newTable(cfg.Paths), giving: make(chan struct{}, maxReturning),
	}
}

func (l *blocks) len() int { return l.table.len() }

// within runs f unless the replica is closing. Close waits for f and for everything
// that f starts.
func (l *blocks) within(f func()) bool {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return false
	}
	l.wg.Add(1)
	l.mu.Unlock()
	defer l.wg.Done()
	f()
	return true
}

var (
	errLeaseTimeout = &capability.Refusal{Code: capability.CodeUnavailable, Detail: "no lease on the call budget in time"}
	errTooManyPaths = &capability.Refusal{Code: capability.CodeUnavailable, Detail: "too many call budgets are in use at once"}
)

// spendSlow spends units, and calls when the stripe is empty: from the rest of the block, or
// else from a new lease that it waits for.
func (l *blocks) spendSlow(ctx context.Context, p *verify.BudgetPath, at uint32) (blocked bool, err error) {
	var timeout <-chan time.Time
	drains := 0
	for {
		k, err := l.block(p)
		if err != nil {
			return blocked, err
		}
		k.mu.Lock()
		if k.closed {
			k.mu.Unlock()
			continue
		}
		k.notAfter = max(k.notAfter, p.NotAfter)
		if !blocked {
			drains = k.drains
		}
		var least uint64
		if p.Unit != "" {
			if least = l.reserve(k, p); least == 0 {
				k.mu.Unlock()
				return blocked, nil
			}
			if k.drains != drains {
				// The last lease may have been paid from this block's own units. Asking for the
				// difference again could go round in circles.
				least = max(least, p.Amount)
			}
		} else if k.takeLocked(at, l.hint.count) {
			if low := k.lowWater(); low > 0 && k.flight == nil && k.held() <= low && !k.isDenied(l.clock(), p.Token, 0) {
				k.show(p)
				_, _ = l.request(ctx, k, 0, 0)
			}
			k.mu.Unlock()
			return blocked, nil
		}
		if k.isDenied(l.clock(), p.Token, least) {
			err := k.denied
			k.mu.Unlock()
			return blocked, err
		}
		f := k.flight
		if f == nil {
			k.show(p)
			if f, err = l.request(ctx, k, p.Amount, least); err != nil {
				k.mu.Unlock()
				return blocked, err
			}
		}
		f.waiting++
		k.mu.Unlock()
		if timeout == nil {
			t := time.NewTimer(l.cfg.Timeout)
			defer t.Stop()
			timeout = t.C
		}
		blocked = true
		select {
		case <-f.done:
		case <-timeout:
			return true, errLeaseTimeout
		case <-ctx.Done():
			return true, &capability.Refusal{Code: capability.CodeUnavailable, Detail: ctx.Err().Error()}
		}
	}
}

// isDenied reports whether the last refusal applies to a request with this token, for at least
// this amount. One token's revocation says nothing about the others that share the block. mu is
// held.
func (k *block) isDenied(now int64, token capability.TokenID, least uint64) bool {
	switch {
	case k.denied == nil || now >= k.until:
		return false
	case k.refused == nil || k.unknown != nil:
		return true
	case errors.Is(k.denied, capability.CodeBudgetExhausted):
		return least >= k.refused.req.Least
	}
	return token == k.refused.token
}

// show makes the next lease request show the caller's token. mu is held.
func (k *block) show(p *verify.BudgetPath) { k.shown = shown{p.Token, p.AppendMacaroon(nil)} }

// block returns the block of a path. It creates the block if needed.
func (l *blocks) block(p *verify.BudgetPath) (*block, error) {
	if k := l.table.find(&p.Branch); k != nil {
		return k, nil
	}
	party := p.Party()
	if l.table.len() >= l.cfg.Paths && !l.evict(party) {
		return nil, errTooManyPaths
	}
	return l.table.insert(&block{
		branch: p.Branch, deepest: p.At[p.N-1], unit: p.Unit, owned: p.Owned, party: party, notAfter: p.NotAfter,
		idle: l.clock(),
	}), nil
}

// request starts a lease request for k. k.mu is held. It fails if the replica is
// closing or the party has too many requests in progress. ctx belongs to the call that
// needs the lease: the request joins its trace but continues after the call ends. For need
// and least see flight.
func (l *blocks) request(ctx context.Context, k *block, need, least uint64) (*flight, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, ErrClosed
	}
	if !l.shares.May(k.party, 1, l.cfg.Paths-l.flights) {
		return nil, errTooManyPaths
	}
	l.flights++
	l.shares.Add(k.party, 1)
	f := &flight{done: make(chan struct{}), need: need, least: least}
	ctx = trace.ContextWithSpanContext(l.ctx, trace.SpanContextFromContext(ctx))
	l.wg.Go(func() {
		l.perform(ctx, k, f)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.flights--
		l.shares.Add(k.party, -1)
	})
	k.flight = f
	return f, nil
}

// perform sends a lease request. If the outcome of the last request is unknown, it
// repeats that request with the same id, which returns the same lease. So no calls are
// lost.
func (l *blocks) perform(ctx context.Context, k *block, f *flight) {
	defer close(f.done)
	ask, err := l.ask(k, f)
	if err != nil {
		l.landed(k, nil, nil, err)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaseTimeout)
	defer cancel()
	got, err := l.from.Lease(ctx, ask.id, ask.req)
	if err == nil && (got.Token != ask.token || got.Branch != k.deepest || got.Granted < max(1, ask.req.Least) || got.Granted > ask.req.Want || got.Lease == "") {
		err = errors.New("a lease that was not asked for")
	}
	if l.landed(k, ask, got, err) {
		return
	}
	// The block was removed in the meantime: return the calls.
	l.giveNow(l.ctx, k, got.Lease, got.Granted)
}

// askAgain is how long a request with an unknown outcome is repeated. It is well within
// the authority's window for request ids.
const askAgain = time.Minute

// ask returns the lease request for k. The request also closes the first fully spent
// lease.
func (l *blocks) ask(k *block, f *flight) (*asked, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := l.now().UnixMilli()
	if ask := k.unknown; ask != nil && now-ask.id.Millis() < askAgain.Milliseconds() {
		return ask, nil
	}
	k.unknown = nil
	var random [10]byte
	if _, err := io.ReadFull(l.rand, random[:]); err != nil {
		return nil, fmt.Errorf("request id: %w", err)
	}
	want := l.cfg.Want
	if k.unit != "" {
		want = max(2*f.need, f.least) // a crash loses the lease, and units may be money
	}
	k.want = k.nextWant(want, l.clock()) // before exhausted removes the leases that it needs
	ask := &asked{capability.NewTokenID(now, random), k.shown.token, api.LeaseRequest{
		Macaroon: k.shown.macaroon, Want: k.want, Unit: k.unit, Least: f.least,
	}}
	for i, s := range k.exhausted() {
		l.table.unlist(s.id)
		if i == 0 {
			ask.req.Lease = s.id
		} else {
			l.give(k, s.id, 0)
		}
	}
	return ask, nil
}

// nextWant returns how many calls to request: the number spent in leaseFor at the rate
// of the newest lease. So the request rate does not depend on how busy the path is, and
// a crash loses little more than that number. mu is held.
func (k *block) nextWant(least uint64, now int64) uint64 {
	if len(k.open) == 0 || k.want == 0 {
		return least
	}
	newest := k.open[len(k.open)-1].granted
	pace := float64(newest) * float64(leaseFor) / float64(max(1, now-k.landed))
	return max(least, min(uint64(min(pace, maxWant)), leaseGrowth*k.want))
}

// landed processes the result of a lease request. It returns false if the lease came
// too late.
func (l *blocks) landed(k *block, ask *asked, got *api.LeaseResponse, err error) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.flight, k.unknown = nil, nil
	if err != nil {
		k.denied, k.refused, k.until = leaseRefusal(err), ask, l.clock()+int64(deniedFor)
		// A refusal of the token, such as expired, is a known outcome. It must not hold up the
		// next token.
		if errors.Is(decisive(err), capability.CodeUnavailable) {
			k.unknown = ask
		} else if ask != nil && ask.req.Lease != "" && k.owned {
			l.give(k, ask.req.Lease, 0) // it would stay open for as long as the owner lives
		}
		l.log.Debug("no lease", "token", k.shown.token, "branch", k.deepest, "error", err)
		return true
	}
	k.denied = nil
	if k.closed {
		return false
	}
	k.landed = l.clock()
	k.open = append(k.open, lease{got.Lease, int64(got.Granted)})
	k.pool += int64(got.Granted)
	l.table.list(got.Lease, k)
	l.payDebt(k)
	return true
}

// leaseRefusal passes on the refusals that verify.Budgets defines. All other errors
// become CodeUnavailable.
func leaseRefusal(err error) error {
	err = decisive(err)
	switch capability.CodeOf(err) {
	case capability.CodeBudgetExhausted, capability.CodeUnregistered, capability.CodeRevoked:
		return err
	}
	return &capability.Refusal{Code: capability.CodeUnavailable, Detail: fmt.Sprintf("lease on the call budget: %v", err)}
}

// list and unlist record which block a lease id belongs to.
func (t *table) list(id string, k *block) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.leases[id] = k
}

func (t *table) unlist(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.leases, id)
}

func (t *table) lessee(id string) *block {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.leases[id]
}

// give closes a lease in the background. Calls that cannot be returned count as spent.
// Call give only in a function that runs in within.
func (l *blocks) give(k *block, id string, unspent uint64) {
	l.wg.Go(func() { l.giveNow(l.ctx, k, id, unspent) })
}

func (l *blocks) giveNow(ctx context.Context, k *block, id string, unspent uint64) {
	select {
	case l.giving <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-l.giving }()
	ctx, cancel := context.WithTimeout(ctx, returnTimeout)
	defer cancel()
	_, err := l.from.Return(ctx, id, api.ReturnRequest{Unspent: unspent})
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil && l.lost.due(l.clock()) {
		l.log.Warn("giving calls back", "branch", k.deepest, cmp.Or(k.unit, "calls"), unspent, "error", err)
	}
}

// returned is the number of calls to return for one lease.
type returned struct {
	id      string
	unspent uint64
}

// drain first empties the block and then closes its leases. The remaining calls count
// for the newest leases. mu is held.
func (k *block) drain() []returned {
	left := k.empty()
	var out []returned
	for i := len(k.open) - 1; i >= 0; i-- {
		n := min(left, k.open[i].granted)
		left -= n
		out = append(out, returned{k.open[i].id, uint64(n)})
	}
	k.open, k.recalled = nil, false
	k.drains++
	return out
}

// recall returns the calls that the authority asks for.
func (l *blocks) recall(id string) {
	k := l.table.lessee(id)
	if k == nil {
		return // already closed, or another replica's lease
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.recalled = true
	l.obeyRecall(k)
}

// obeyRecall returns the leases of a recalled block. It waits for the reservations to be settled,
// because the unused part of a closed lease would be lost. k.mu is held.
func (l *blocks) obeyRecall(k *block) {
	if !k.recalled || k.reserved > 0 {
		return
	}
	l.within(func() {
		for _, r := range k.drain() {
			l.table.unlist(r.id)
			l.give(k, r.id, r.unspent)
		}
	})
}

// retire removes a block and returns its calls, unless its budgets have ended with the token.
// It calls give for each lease.
func (l *blocks) retire(k *block, give func(k *block, id string, unspent uint64)) {
	k.mu.Lock()
	k.closed = true
	back := k.drain()
	ended := !k.owned && k.notAfter <= l.now().UnixMilli()
	k.mu.Unlock()
	l.table.remove(k)
	for _, r := range back {
		l.table.unlist(r.id)
	}
	if ended {
		return
	}
	for _, r := range back {
		give(k, r.id, r.unspent)
	}
}

// evict makes room for one path of a party. It looks at a few blocks and removes the one
// that has been idle longest. Empty blocks go first. It refuses a party that opens paths
// faster than their calls can be returned, and only that party.
func (l *blocks) evict(party verify.Party) bool {
	l.mu.Lock()
	may := l.movers.May(party, 1, maxEvicted-l.evicted)
	l.mu.Unlock()
	if !may {
		return false
	}
	var best *block
	var bestIdle time.Duration
	now, looked := l.clock(), 0
	start := int(now % int64(len(l.table.buckets)))
	if start < 0 {
		start = 0
	}
	for i := range l.table.buckets {
		for k := l.table.buckets[(start+i)%len(l.table.buckets)].Load(); k != nil; k = k.next.Load() {
			k.mu.Lock()
			idle := k.sweep(now) + 1
			if k.flight != nil {
				idle = -1
			} else if k.reserved > 0 {
				idle = 0 // last, because its reservations would be spent
			} else if len(k.open) == 0 {
				idle += time.Hour
			}
			k.mu.Unlock()
			looked++
			if idle >= 0 && (best == nil || idle > bestIdle) {
				best, bestIdle = k, idle
			}
		}
		if looked >= 16 && best != nil {
			break
		}
	}
	if best == nil {
		return false
	}
	return l.within(func() {
		l.retire(best, func(k *block, id string, unspent uint64) {
			l.moves(party, 1)
			l.wg.Go(func() {
				defer l.moves(party, -1)
				l.giveNow(l.ctx, k, id, unspent)
			})
		})
	})
}

// moves adds n, which may be negative, to the leases being returned to make room for a party.
func (l *blocks) moves(party verify.Party, n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.evicted += n
	l.movers.Add(party, int32(n))
}

// sweep retires blocks that are idle or whose token has expired.
func (l *blocks) sweep() {
	now, ms := l.clock(), l.now().UnixMilli()
	for _, k := range l.table.all() {
		k.mu.Lock()
		idle := k.sweep(now)
		out := idle >= l.cfg.Idle || k.notAfter <= ms
		if k.reserved > 0 {
			out = idle >= settleWithin
		}
		k.mu.Unlock()
		if out {
			l.within(func() { l.retire(k, l.give) })
		}
	}
}

// forget removes all blocks without returning calls: a new incarnation does not know
// their leases.
func (l *blocks) forget() {
	for _, k := range l.table.all() {
		l.retire(k, func(*block, string, uint64) {})
	}
}

// close returns all calls and waits for requests in progress, until ctx ends.
func (l *blocks) close(ctx context.Context) error {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	var wg sync.WaitGroup
	for _, k := range l.table.all() {
		l.retire(k, func(k *block, id string, unspent uint64) {
			wg.Go(func() { l.giveNow(ctx, k, id, unspent) })
		})
	}
	done := make(chan struct{})
	go func() {
		wg.Wait()
		l.wg.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("giving leases back: %w", ctx.Err())
	}
}
