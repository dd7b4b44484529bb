// Package allowance limits the bytes that the holders of tokens make the authority store. Only
// the leader counts, so a new leader begins with full allowances.
package allowance

import (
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

// The allowance of a payer: see state.Origin.
const (
	allowanceAtOnce = 16 << 20 // bytes
	allowanceRate   = 4 << 10  // bytes a second
	runsInAllowance = 4
	payersOfMaker   = 64 // allowances of revoked branches, for all tokens of one issuer
	lastingSlower   = 64 // a credential's revoked branch stays for up to 30 days, so its allowance refills more slowly

	branchCost = 16 << 10 // bytes of a revoked branch, which nodes and services keep in memory
	leaseCost  = 128      // of a lease request: 131,072 at once, and 32 more a second
)

// Ledger counts all allowances. It is safe for concurrent use. Its methods return the value for
// propose.Change.Payer. Their usual error has CodeRateLimited.
type Ledger struct {
	State *state.Machine
	Boot  func() int64 // nanoseconds since boot

	// Each kind of request has its own table, so that no exchange prevents a revocation.
	exchanges, approvals, leases, branches table
	lasting                                table // revoked branches of grants and credentials
}

// table has the allowances for one kind of request.
type table struct {
	mu    sync.Mutex
	full  map[capability.TokenID]time.Duration // when an allowance is full again, since boot; guarded by mu
	sweep int                                  // the size at which full allowances are deleted; guarded by mu
}

// take takes n bytes from o's Payer, Part and Maker, if all then have spare bytes left. Otherwise it
// takes nothing, and returns the time to wait. It skips a zero key. boot is Ledger.Boot's time.
func (l *table) take(o state.Origin, n, spare int, boot int64) (wait time.Duration) {
	const aByte = time.Second / allowanceRate
	now := time.Duration(boot)
	refill := map[capability.TokenID]time.Duration{o.Payer: aByte, o.Part: runsInAllowance * aByte, capability.TokenID(o.Maker): aByte / payersOfMaker}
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

// Admit counts a new record of size bytes against the payer of its admission.
func (a *Ledger) Admit(r *state.TokenRecord, size int) (capability.TokenID, error) {
	return a.charge(&a.exchanges, state.Origin{Payer: r.AsAdmission().Payer(r.Subject)}, size,
		"this subject has asked for too many tokens", "use each token for longer")
}

// Exchange counts a new record of size bytes against a grant's payer.
func (a *Ledger) Exchange(grant capability.TokenID, size int) (capability.TokenID, error) {
	return a.charge(&a.exchanges, a.State.Origin(grant), size,
		"the grant or the run has made too many exchanges", "use each token for longer, or give busy agents their own grants")
}

// Approval counts a call about an approval against a token's payer.
func (a *Ledger) Approval(token capability.TokenID, size int) (capability.TokenID, error) {
	return a.charge(&a.approvals, a.State.Origin(token), size, "too many calls about approvals", "")
}

// RevokeBranch counts a holder's revocation. Each token has its own bound, but payers and issuers get
// any number of tokens. added is the number of caveats that holders added: a narrow branch must leave
// some of the allowance to wider ones.
func (a *Ledger) RevokeBranch(id *capability.Identifier, added int) (capability.TokenID, error) {
	o, l, boot := a.State.Origin(id.ID), &a.branches, a.Boot()
	if id.Audience == api.AdminAudience {
		l, boot = &a.lasting, boot/lastingSlower
	}
	if o.Payer == (capability.TokenID{}) || l.take(o, branchCost, 2*added*branchCost, boot) > 0 {
		return capability.TokenID{}, api.CodeBranches
	}
	return o.Payer, nil
}

// Lease counts a lease request against its token's payer. A run gets a quarter, and so does a
// branch of a token that an operator issued. Each service counts on its own, because a service can
// forge requests for its audience. All its unregistered tokens share one allowance.
func (a *Ledger) Lease(l *state.Lease) (none capability.TokenID, _ error) {
	o := a.State.Origin(l.Token)
	tail, _, _ := a.State.Registered(l.Token)
	if i := slices.Index(l.Chain, tail); o.Grant == none && o.Part == none && i >= 0 && i+1 < len(l.Chain) {
		o.Part = capability.TokenID(l.Chain[i+1])
	}
	atService := func(id capability.TokenID) capability.TokenID {
		sum := sha256.Sum256(append(id[:], state.Account(l.Lessee)...))
		return capability.TokenID(sum[:16])
	}
	if o.Payer = atService(o.Payer); o.Part != none {
		o.Part = atService(o.Part)
	}
	return a.charge(&a.leases, o, leaseCost, "the token or its grant has caused too many leases", "use each budget for more calls")
}

// charge takes n bytes from o's Payer and Part. detail and hint are for the refusal.
func (a *Ledger) charge(l *table, o state.Origin, n int, detail, hint string) (none capability.TokenID, _ error) {
	if o.Payer == none {
		return none, &api.Error{Code: capability.CodeUnregistered, Detail: "the authority did not issue this token"}
	}
	o.Maker = state.IssuerID{} // a busy issuer has no rate
	if wait := l.take(o, n, 0, a.Boot()); wait > 0 {
		return none, &api.Error{
			Code: capability.CodeRateLimited, Status: http.StatusTooManyRequests, RetryAfter: wait + time.Second, Detail: detail + "; nothing was done", Hint: hint,
		}
	}
	return o.Payer, nil
}
