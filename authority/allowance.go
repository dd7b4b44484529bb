package authority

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

	recordCost = 512      // bytes of a token's record, without its texts
	branchCost = 16 << 10 // of a revoked branch, which nodes and services keep in memory
	leaseCost  = 128      // of a lease request: 131,072 at once, and 32 more a second
)

// allowances limits the bytes that the holders of each grant make the authority store. Only the
// leader counts, so a new leader begins with full allowances.
type allowances struct {
	mu    sync.Mutex
	full  map[capability.TokenID]time.Duration // when an allowance is full again, since boot; guarded by mu
	sweep int                                  // the size at which full allowances are deleted; guarded by mu
}

// take takes n bytes from a grant and from its run, if both then have spare bytes left. Otherwise
// it takes nothing, and returns the time to wait. run may be zero. boot is Config.Boot's time.
func (l *allowances) take(grant, run capability.TokenID, n, spare int, boot int64) (wait time.Duration) {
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

// size estimates the bytes of a token's record.
func (m *minting) size() int {
	r := &m.record
	n := recordCost + len(r.Subject) + len(r.Owner) + len(r.Purpose) + len(r.Auditor) + len(r.Agent) + len(r.Grant) + len(r.Admission)
	for _, c := range words(m.caveats) {
		n += len(c)
	}
	return n
}

// mayRevokeBranch counts a holder's revocation against the grant that the token came from, if any.
// Each token has its own bound, but a grant gives any number of tokens. added is the number of
// caveats that holders added: a narrow branch must leave some of the allowance to wider ones.
func (a *Authority) mayRevokeBranch(token capability.TokenID, added int) bool {
	o := a.machine.Origin(token)
	return o.Grant == token || a.branches.take(o.Payer, o.Part(), branchCost, 2*added*branchCost, a.cfg.Boot()) == 0
}

// mayLease counts a lease request against the grant that its token came from, or else against the
// owner of its first budget. A run gets a quarter, and so does a branch of a token without a grant.
// Each service counts on its own, because a service can forge requests for its audience.
func (a *Authority) mayLease(l *state.Lease) error {
	o := a.machine.Origin(l.Token)
	whole, part := cmp.Or(o.Payer, append(slices.Clone(l.Owners), l.Token)[0]), o.Part()
	tail, _, _ := a.machine.Registered(l.Token)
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
	if wait := a.leases.take(atService(whole), atService(part), leaseCost, 0, a.cfg.Boot()); wait > 0 {
		return &api.Error{
			Code: capability.CodeRateLimited, Status: http.StatusTooManyRequests, RetryAfter: wait + time.Second,
			Detail: "the token or its grant has caused too many leases; nothing was done", Hint: "use each budget for more calls",
		}
	}
	return nil
}
