// Package allowance limits the bytes that the holders of each grant make the authority store. Only
// the leader counts, so a new leader begins with full allowances.
package allowance

import (
	"cmp"
	"crypto/sha256"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

// The allowance of a grant with all its runs, or of a person or workload with all its grants.
// One run, with its subagents, can use a quarter. So can one OAuth client.
const (
	allowanceAtOnce = 16 << 20 // bytes
	allowanceRate   = 4 << 10  // bytes a second
	runsInAllowance = 4

	branchCost = 16 << 10 // bytes of a revoked branch, which nodes and services keep in memory
	leaseCost  = 128      // of a lease request: 131,072 at once, and 32 more a second
)

// Ledger counts all allowances. It is safe for concurrent use. Its errors have CodeRateLimited.
type Ledger struct {
	State *state.Machine
	Boot  func() int64 // nanoseconds since boot

	// Each kind of request has its own table, so that no exchange prevents a revocation.
	exchanges, approvals, leases, branches table
}

// table has the allowances for one kind of request.
type table struct {
	mu    sync.Mutex
	full  map[capability.TokenID]time.Duration // when an allowance is full again, since boot; guarded by mu
	sweep int                                  // the size at which full allowances are deleted; guarded by mu
}

// take takes n bytes from a grant and from its run, if both then have spare bytes left. Otherwise
// it takes nothing, and returns the time to wait. run may be zero. boot is Ledger.Boot's time.
func (l *table) take(grant, run capability.TokenID, n, spare int, boot int64) (wait time.Duration) {
	const aByte = time.Second / allowanceRate
	now, refill := time.Duration(boot), map[capability.TokenID]time.Duration{grant: aByte, run: runsInAllowance * aByte}
	delete(refill, capability.TokenID{})
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, each := range refill {
		wait = max(wait, max(l.full[id]-now, 0)+time.Duration(n+spare)*each-allowanceAtOnce*aByte)
	}
	if wait > 0 {
		return wait
	}
	if l.full == nil {
		l.full = make(map[capability.TokenID]time.Duration)
	}
	if len(l.full) >= l.sweep {
		maps.DeleteFunc(l.full, func(_ capability.TokenID, full time.Duration) bool { return full <= now })
		l.sweep = 2 * len(l.full)
	}
	for id, each := range refill {
		l.full[id] = max(l.full[id], now) + time.Duration(n)*each
	}
	return 0
}

// Admit counts a new record of size bytes against a person or a workload.
func (a *Ledger) Admit(subject string, size int) error {
	return refusal(a.exchanges.take(a.State.Places(subject).Payer, capability.TokenID{}, size, 0, a.Boot()),
		"this subject has asked for too many tokens; nothing was done", "use each token for longer")
}

// Exchange counts a new record of size bytes against a grant and its run.
func (a *Ledger) Exchange(grant capability.TokenID, size int) error {
	o := a.State.Origin(grant)
	return refusal(a.exchanges.take(o.Payer, o.Part(), size, 0, a.Boot()),
		"the grant or the run has made too many exchanges; nothing was done", "use each token for longer, or give busy agents their own grants")
}

// Approval counts a call about an approval against the token's grant, or else against the token.
func (a *Ledger) Approval(token capability.TokenID, size int) error {
	o := a.State.Origin(token)
	return refusal(a.approvals.take(cmp.Or(o.Grant, token), o.Run, size, 0, a.Boot()), "too many calls about approvals", "")
}

// RevokeBranch counts a holder's revocation against the grant that the token came from, if any.
// Each token has its own bound, but a grant gives any number of tokens. added is the number of
// caveats that holders added: a narrow branch must leave some of the allowance to wider ones.
func (a *Ledger) RevokeBranch(token capability.TokenID, added int) bool {
	o := a.State.Origin(token)
	return o.Grant == token || a.branches.take(o.Payer, o.Part(), branchCost, 2*added*branchCost, a.Boot()) == 0
}

// Lease counts a lease request against the grant that its token came from, or else against the
// owner of its first budget. A run gets a quarter, and so does a branch of a token without a grant.
// Each service counts on its own, because a service can forge requests for its audience.
func (a *Ledger) Lease(l *state.Lease) error {
	o := a.State.Origin(l.Token)
	whole, part := cmp.Or(o.Payer, append(slices.Clone(l.Owners), l.Token)[0]), o.Part()
	tail, _, _ := a.State.Registered(l.Token)
	if i := slices.Index(l.Chain, tail); whole != o.Payer && i >= 0 && i+1 < len(l.Chain) {
		part = capability.TokenID(l.Chain[i+1])
	}
	atService := func(id capability.TokenID) capability.TokenID {
		if id == (capability.TokenID{}) {
			return id
		}
		sum := sha256.Sum256(append(id[:], state.Account(l.Lessee)...))
		return capability.TokenID(sum[:16])
	}
	return refusal(a.leases.take(atService(whole), atService(part), leaseCost, 0, a.Boot()),
		"the token or its grant has caused too many leases; nothing was done", "use each budget for more calls")
}

// refusal returns the error for a caller that has to wait, or nil.
func refusal(wait time.Duration, detail, hint string) error {
	if wait == 0 {
		return nil
	}
	return &api.Error{Code: capability.CodeRateLimited, Status: http.StatusTooManyRequests, RetryAfter: wait + time.Second, Detail: detail, Hint: hint}
}
