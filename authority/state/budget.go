package state

import (
	"encoding/binary"
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// PathPoint is one budget of a chain.
type PathPoint struct {
	Branch capability.BranchID `cbor:"1,keyasint"`
	Limit  uint64              `cbor:"2,keyasint"`
}

// Lease deducts up to Want calls or units from every budget of Path, or from none.
// Result: *LeaseResult.
type Lease struct {
	ID     LeaseID               `cbor:"1,keyasint"` // random
	Token  capability.TokenID    `cbor:"2,keyasint"`
	Chain  []capability.BranchID `cbor:"3,keyasint"` // every point of the presented macaroon, to check revocations
	Path   []PathPoint           `cbor:"4,keyasint"` // outermost first
	Want   uint64                `cbor:"5,keyasint"`
	Lessee string                `cbor:"6,keyasint"`
	// Close is a lease of the same lessee to close first, with Unspent calls to credit. Zero:
	// none.
	Close   LeaseID `cbor:"7,keyasint,omitzero"`
	Unspent uint64  `cbor:"8,keyasint,omitempty"`
	// Owners are the tokens that own the first budgets of Path. The other budgets are Token's.
	Owners []capability.TokenID `cbor:"9,keyasint,omitempty"`
	Unit   string               `cbor:"10,keyasint,omitempty"` // empty for calls
	Least  uint64               `cbor:"11,keyasint,omitempty"` // the smallest lease that helps; 0: 1
}

// ownerAt returns the token that has the budget at position i of a path.
func ownerAt(i int, owners []capability.TokenID, token capability.TokenID) capability.TokenID {
	if i < len(owners) {
		return owners[i]
	}
	return token
}

// key returns the key of the budget at position i of the path.
func (b *Lease) key(i int) []byte { return budgetKey(ownerAt(i, b.Owners, b.Token), b.Path[i].Branch) }

// LeaseResult is a granted lease.
type LeaseResult struct {
	Index   uint64  `cbor:"1,keyasint"`
	Lease   LeaseID `cbor:"2,keyasint"` // on a retry, the earlier one
	Granted uint64  `cbor:"3,keyasint"`
	Expires int64   `cbor:"4,keyasint"` // Unix ms: the not-after of the token that has the deepest budget
}

// Return closes a lease and credits the unspent calls once. Result: *ReturnResult.
type Return struct {
	ID      LeaseID `cbor:"1,keyasint"`
	Lessee  string  `cbor:"2,keyasint"`
	Unspent uint64  `cbor:"3,keyasint"`
}

// ReturnResult has the credited calls and, if the lease was open, its token.
type ReturnResult struct {
	Credited uint64             `cbor:"1,keyasint"`
	Token    capability.TokenID `cbor:"2,keyasint,omitzero"`
	Audience string             `cbor:"3,keyasint,omitempty"` // see leaseRecord
}

// budget is the state of one max-calls or max-units caveat: the amount left to lease, and the
// number of lessees with an open lease for which it is the deepest budget.
type budget struct {
	limit, remaining uint64
	lessees          uint32
	heir             capability.BranchID // see heirOf
	unit             string
}

// budgetSize is the size of an encoded budget without its unit, in bytes.
const budgetSize = 36

func (b *budget) encode() []byte {
	v := binary.BigEndian.AppendUint64(make([]byte, 0, budgetSize), b.limit)
	v = binary.BigEndian.AppendUint64(v, b.remaining)
	v = append(binary.BigEndian.AppendUint32(v, b.lessees), b.heir[:]...)
	return append(v, b.unit...)
}

func decodeBudget(v []byte) budget {
	if len(v) < budgetSize {
		panic("state: corrupt: budget")
	}
	return budget{binary.BigEndian.Uint64(v), binary.BigEndian.Uint64(v[8:]), binary.BigEndian.Uint32(v[16:]), capability.BranchID(v[20:]), string(v[budgetSize:])}
}

func budgetKey(token capability.TokenID, branch capability.BranchID) []byte {
	return join(token[:], branch[:])
}

// leaseRecord is an open lease. It is stored under the token that has its deepest budget, and
// is deleted with that token.
type leaseRecord struct {
	Path    []capability.BranchID `cbor:"1,keyasint"`
	Granted uint64                `cbor:"2,keyasint"`
	Lessee  string                `cbor:"3,keyasint"`
	Owners  []capability.TokenID  `cbor:"4,keyasint,omitempty"` // see Lease
	Unit    string                `cbor:"5,keyasint,omitempty"`
	// Audience is that of the token in the lease request, if the lease has owners.
	Audience string `cbor:"6,keyasint,omitempty"`
}

func (l *leaseRecord) deepest() capability.BranchID { return l.Path[len(l.Path)-1] }

// lease deducts calls from every budget of a path, or from none.
func (a *applier) lease(h *Header, b *Lease) (*LeaseResult, error) {
	if err := a.checkLease(h, b); err != nil {
		return nil, err
	}
	audience, err := a.checkOwners(b)
	if err != nil {
		return nil, err
	}
	e, home := a.tokens.find(b.Token), ownerAt(len(b.Path)-1, b.Owners, b.Token)
	path, fresh, err := a.budgetsOf(b)
	if err != nil {
		return nil, err
	}
	if err := a.checkRoom(e, b.Chain, fresh); err != nil {
		return nil, err
	}
	closing, err := a.openLease(b.Close, b.Lessee, b.Unspent)
	if err != nil {
		return nil, err
	}
	if closing != nil && !slices.EqualFunc(closing.Path, b.Path, func(c capability.BranchID, p PathPoint) bool { return c == p.Branch }) {
		return nil, refuse(api.CodeInvalid, "the lease to close is of another path")
	}
	// Count the path's calls as if the old lease were closed.
	var credit uint64
	if closing != nil {
		credit = b.Unspent
	}
	left := path[0].remaining + credit
	for i := range path {
		left = min(left, path[i].remaining+credit)
	}
	if left == 0 {
		return nil, refuse(capability.CodeBudgetExhausted, "no calls are left to lease")
	}
	if left < b.Least {
		return nil, refuse(capability.CodeBudgetExhausted, "less is left than the call may cost")
	}
	if closing != nil {
		a.closeLease(home, b.Close, closing, b.Unspent)
		path, _, _ = a.budgetsOf(b) // closing the lease changed the budgets
	}
	deepest := &path[len(path)-1]
	if a.countLessee(home, b.Path[len(b.Path)-1].Branch, b.Lessee, +1) == 1 {
		deepest.lessees++
	}
	// Grant half of the remaining calls, divided by the number of lessees, so that one lessee
	// does not hold the last calls alone.
	granted := min(b.Want, left, max(1, b.Least, left/2/uint64(deepest.lessees)))
	branches := make([]capability.BranchID, len(path))
	for i, p := range b.Path {
		path[i].remaining -= granted
		a.w.put(bucketBudgets, b.key(i), path[i].encode())
		branches[i] = p.Branch
	}
	e.budgets += uint16(fresh)
	a.budgets += fresh
	a.leases++
	a.w.put(bucketLeases, join(home[:], b.ID[:]), encoded(&leaseRecord{
		Path: branches, Granted: granted, Lessee: b.Lessee, Owners: b.Owners, Unit: b.Unit, Audience: audience,
	}))
	a.w.put(bucketLeaseTokens, b.ID[:], home[:])
	a.audit(h, auditRecord{
		Action: "lease", Token: b.Token.String(), Branch: branches[len(branches)-1].String(), Lease: b.ID.String(), Calls: granted, Unit: b.Unit,
	})
	return &LeaseResult{Index: a.index, Lease: b.ID, Granted: granted, Expires: a.tokens.find(home).notAfter}, nil
}

// heirOf returns the first point of the chain after the issued token. A holder added that point,
// and every token that the holder passes on contains it. Zero: the budgets belong to the token
// as issued.
func heirOf(e *tokenEntry, chain []capability.BranchID) capability.BranchID {
	if i := slices.Index(chain, e.tail); i >= 0 && i+1 < len(chain) {
		return chain[i+1]
	}
	return capability.BranchID{}
}

// checkRoom checks that a chain may add fresh budgets to its token. The budgets of one heir must
// leave room for the others.
func (a *applier) checkRoom(e *tokenEntry, chain []capability.BranchID, fresh int) error {
	if fresh == 0 {
		return nil
	}
	most := MaxLiveBudgets
	if e.audience == nameHash(api.AdminAudience) {
		most = MaxGrantBudgets
	}
	heir, has := heirOf(e, chain), 0
	prefixed(a.w.tx, bucketBudgets, e.id[:], func(_, v []byte) {
		if decodeBudget(v).heir == heir {
			has++
		}
	})
	if !verify.MayTake(has, fresh, most-int(e.budgets)) {
		return refuse(capability.CodeTooLarge, "the token, or this branch of it, has too many budgets")
	}
	return nil
}

// checkLease checks the request, and that calls may be leased on its token.
func (a *applier) checkLease(h *Header, b *Lease) error {
	invalid := func(what string) error { return refuse(api.CodeInvalid, what) }
	switch {
	case b.ID == LeaseID{} || a.w.get(bucketLeaseTokens, b.ID[:]) != nil:
		return invalid("the lease id is missing or taken")
	case b.Want == 0:
		return invalid("want: at least 1")
	case b.Least > b.Want:
		return invalid("least: at most want")
	case len(b.Owners) > len(b.Path):
		return invalid("more owners than budgets")
	case b.Lessee != h.Actor.Name:
		return invalid("the caller is not the lessee")
	case len(b.Path) == 0 || len(b.Path) > verify.MaxBudgets:
		return refuse(capability.CodeTooLarge, "a path has 1 to 4 budgets")
	case len(b.Chain) == 0 || len(b.Chain) > capability.MaxCaveats+1:
		return invalid("the chain is missing or too long")
	}
	for i, p := range b.Path {
		if i >= len(b.Owners) && !slices.Contains(b.Chain, p.Branch) || slices.ContainsFunc(b.Path[:i], func(q PathPoint) bool { return q.Branch == p.Branch }) {
			return invalid("the path is not one of the chain's")
		}
	}
	e := a.tokens.find(b.Token)
	switch {
	case e == nil:
		return refuse(capability.CodeUnregistered, "the token is not registered")
	case e.notAfter <= h.now():
		return refuse(capability.CodeExpired, "the token has expired")
	case a.isRevoked(e, b.Chain) || e.holders && a.allHoldersRevoked(a.record(e.id)):
		return refuse(capability.CodeRevoked, "the token was revoked")
	case a.isBygone(b.Token) || slices.ContainsFunc(b.Owners, a.isBygone):
		return refuse(capability.CodeBudgetExhausted, "the token is from before the incarnation: its spent calls are not known")
	}
	return nil
}

// isBygone reports whether a token is older than the present incarnation. No calls can be
// leased on it, even if its budgets have some left.
func (m *memory) isBygone(token capability.TokenID) bool { return token.Millis() <= m.meta.Revived }

// budgetsOf returns the budgets of the path. New budgets have all their calls left; fresh is
// their number.
func (a *applier) budgetsOf(b *Lease) (path []budget, fresh int, err error) {
	path = make([]budget, len(b.Path))
	for i, p := range b.Path {
		v := a.w.get(bucketBudgets, b.key(i))
		if v == nil {
			path[i] = budget{limit: p.Limit, remaining: p.Limit, heir: heirOf(a.tokens.find(b.Token), b.Chain), unit: b.Unit}
			fresh++
			continue
		}
		if path[i] = decodeBudget(v); path[i].limit != p.Limit || path[i].unit != b.Unit {
			return nil, 0, refuse(api.CodeInvalid, "the budget has another limit")
		}
	}
	return path, fresh, nil
}

// openLease returns an open lease of this lessee, or nil if there is none. It refuses to credit
// more calls than were granted.
func (a *applier) openLease(id LeaseID, lessee string, unspent uint64) (*leaseRecord, error) {
	token := a.w.get(bucketLeaseTokens, id[:])
	if token == nil {
		return nil, nil
	}
	r := new(leaseRecord)
	mustDecode(a.w.get(bucketLeases, join(token, id[:])), r)
	if r.Lessee != lessee {
		return nil, nil
	}
	if unspent > r.Granted {
		return nil, refuse(api.CodeInvalid, "more is given back than was leased")
	}
	return r, nil
}

// closeLease credits the unspent calls to every budget of the lease's path.
func (a *applier) closeLease(token capability.TokenID, id LeaseID, l *leaseRecord, unspent uint64) {
	last := a.countLessee(token, l.deepest(), l.Lessee, -1) == 0
	for i, branch := range l.Path {
		key := budgetKey(ownerAt(i, l.Owners, token), branch)
		v := a.w.get(bucketBudgets, key)
		if v == nil {
			continue // the owner has ended, and its record went first
		}
		b := decodeBudget(v)
		b.remaining = min(b.limit, b.remaining+unspent)
		if last && branch == l.deepest() {
			b.lessees--
		}
		a.w.put(bucketBudgets, key, b.encode())
	}
	a.w.delete(bucketLeases, join(token[:], id[:]))
	a.w.delete(bucketLeaseTokens, id[:])
	a.leases--
}

// countLessee changes the number of a lessee's open leases at a budget, and returns the new
// number.
func (a *applier) countLessee(token capability.TokenID, branch capability.BranchID, lessee string, by int) uint32 {
	name := nameHash(lessee)
	key := join(token[:], branch[:], name[:])
	var n uint32
	if v := a.w.get(bucketLessees, key); v != nil {
		n = binary.BigEndian.Uint32(v)
	}
	n += uint32(by)
	if n == 0 {
		a.w.delete(bucketLessees, key)
	} else {
		a.w.put(bucketLessees, key, binary.BigEndian.AppendUint32(nil, n))
	}
	return n
}

// giveBack closes a lease.
func (a *applier) giveBack(h *Header, b *Return) (*ReturnResult, error) {
	if b.Lessee != h.Actor.Name {
		return nil, refuse(api.CodeInvalid, "the caller is not the lessee")
	}
	l, err := a.openLease(b.ID, b.Lessee, b.Unspent)
	if err != nil {
		return nil, err
	}
	if l == nil {
		return &ReturnResult{}, nil // unknown or closed: nothing to credit
	}
	token := capability.TokenID(a.w.get(bucketLeaseTokens, b.ID[:]))
	a.closeLease(token, b.ID, l, b.Unspent)
	a.audit(h, auditRecord{
		Action: "return", Token: token.String(), Branch: l.deepest().String(), Lease: b.ID.String(), Calls: b.Unspent, Unit: l.Unit,
	})
	return &ReturnResult{Credited: b.Unspent, Token: token, Audience: l.Audience}, nil
}
