package caveats

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// localBudgets counts budgets in this process.
type localBudgets struct {
	now func() time.Time

	mu   sync.Mutex
	left *table[capability.BranchID, uint64] // guarded by mu; calls left, until in Unix milliseconds
}

// NewLocalBudgets returns a table for a service without an authority. It counts in this
// process only. Another process, or this one after a restart, counts from zero again, so a
// max-calls caveat limits only the calls through one process. Use an authority's leases if the
// limit must be exact.
//
// Its size is bounded. It keeps a budget until the token has expired. When the table is full of
// live budgets, it refuses tokens with new budgets as unavailable. One subject can use at most
// a sixteenth of the free space. It is safe for concurrent use.
//
// The table holds at most maxEntries budgets, about 200 bytes each. now is the clock that
// decides when tokens expire; nil is time.Now.
func NewLocalBudgets(maxEntries int, now func() time.Time) (verify.Budgets, error) {
	if maxEntries < verify.MaxBudgets {
		return nil, errors.New("caveats: too few entries for the budgets of one token")
	}
	t, err := newTable[capability.BranchID, uint64](maxEntries)
	if err != nil {
		return nil, err
	}
	if now == nil {
		now = time.Now
	}
	return &localBudgets{now: now, left: t}, nil
}

// Spend takes one call, or the amount of a unit, from every budget of the path, or from none. It
// never blocks.
//
// Errors: CodeBudgetExhausted if no call is left, or if the token has expired by the clock of
// l, even if that clock is set back later. CodeUnavailable if the table or the subject's share
// of it is full, or if a budget has an owner: only the authority can count that.
func (l *localBudgets) Spend(_ context.Context, p *verify.BudgetPath) (blocked bool, err error) {
	if p.Owned {
		return false, &capability.Refusal{Code: capability.CodeUnavailable, Detail: "a budget with an owner needs the authority's leases"}
	}
	n := max(1, p.Amount)
	now, until := l.now().UnixMilli(), p.NotAfter+stepBack.Milliseconds()
	at := p.At[:p.N]
	l.mu.Lock()
	defer l.mu.Unlock()
	if now >= until || until <= l.left.forgotten {
		return false, capability.CodeBudgetExhausted // its counters may already be gone
	}
	fresh, party := 0, verify.Party{}
	for i := range at {
		switch e := l.left.get(at[i]); {
		case e == nil && p.Limits[i] < n, e != nil && e.value < n:
			return false, capability.CodeBudgetExhausted
		case e == nil:
			fresh++
		}
	}
	if fresh > 0 {
		if party = p.Party(); !l.left.room(fresh, party, now) {
			return false, capability.CodeUnavailable
		}
	}
	for i := range at {
		e := l.left.get(at[i])
		if e == nil {
			e = l.left.add(at[i], party, until, now)
			e.value = p.Limits[i]
		}
		e.value -= n
	}
	if p.Unit != "" {
		at := slices.Clone(at)
		p.Settle = func(used uint64) { l.settle(at, n, used) }
	}
	return false, nil
}

// settle replaces a reservation by the true cost. A budget does not go below zero.
func (l *localBudgets) settle(at []capability.BranchID, reserved, used uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, branch := range at {
		if e := l.left.get(branch); e != nil {
			e.value += reserved
			e.value -= min(used, e.value)
		}
	}
}
