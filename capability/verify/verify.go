package verify

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/internal/wire"
)

// Verifier verifies token sets for one service, and checks their caveats. It is safe
// for concurrent use.
type Verifier struct {
	keys        Keys
	auth        Authenticator // instead of keys
	audiences   []string
	checker     Checker
	revocations Revocations
	bound       time.Duration
	unsafe      bool
	budgets     Budgets
	registry    Registry
}

// The interfaces that a Verifier uses. Each implementation must be safe for concurrent
// use. It must answer from memory unless the method takes a context. It must not keep
// the slices that it gets.

// Keys finds root keys. A service with the keys of its audience verifies tokens without
// the authority. With HMAC, it could also mint tokens for that audience.
type Keys interface {
	// Key returns the root key of an audience's epoch and generation, or nil.
	Key(audience []byte, epoch, generation uint32) *capability.RootKey
}

// RevocationState is the result of looking up a token by its identity alone.
type RevocationState uint8

// The results of Revocations.Token.
const (
	Live            RevocationState = iota // no revocation is known
	BranchesRevoked                        // some of its branches are revoked: look up each
	Revoked                                // the whole token is revoked
	Forgotten                              // it had expired by some clock, and its revocations may have been dropped
)

// Revocations looks up revocations, and reports how fresh they are.
type Revocations interface {
	// Mark returns a time in nanoseconds of the implementation's own clock. The results
	// of all later look-ups are at least as new as this time.
	Mark() int64
	// Within reports whether mark is no older than bound. A bound of 0 means the
	// implementation's own. The verifier calls it last, just before its decision.
	Within(mark int64, bound time.Duration) bool
	// Token looks up the token, its subject, audience and epoch.
	Token(id *Identity) RevocationState
	// Branch reports whether a branch is revoked. It is called for tokens for which
	// Token returned BranchesRevoked.
	Branch(id capability.TokenID, b capability.BranchID) bool
	// Holder reports whether a holder's key is revoked.
	Holder(k capability.HolderKey) bool
	// Device reports whether a device is revoked for a token that names it. The
	// revocation of a device covers the tokens that were issued before it.
	Device(d capability.DeviceID, token capability.TokenID) bool
}

// Registry looks up whether the authority issued a token, for verifiers that accept
// only registered tokens.
type Registry interface {
	// Registered reports whether id was issued, with the branch id tail at the end of
	// its issued prefix. If the answer is not in memory, it may ask a node once.
	Registered(ctx context.Context, id *Identity, tail capability.BranchID) (bool, error)
}

// Budgets counts calls and units exactly.
type Budgets interface {
	// Spend takes one call from every budget of the path, or from none. If the path has a
	// unit, it takes p.Amount instead, and sets p.Settle. Its error
	// carries CodeBudgetExhausted, CodeUnregistered, CodeRevoked or CodeUnavailable.
	// blocked reports whether it may have waited. The verifier then looks up the
	// revocations again.
	Spend(ctx context.Context, p *BudgetPath) (blocked bool, err error)
}

// Authenticator replaces root keys in a service without keys. It asks the authority
// whether exactly this token set is genuine.
type Authenticator interface {
	// Authenticate returns nil if the set's MACs and bindings verify. It appends the
	// branch ids of the root's points (identifier, then each caveat) to branches. The
	// answer holds for exactly these bytes.
	Authenticate(ctx context.Context, set []byte, branches []capability.BranchID) ([]capability.BranchID, error)
}

// Verify decides whether the token set, in binary form, allows the request. If so, it
// fills g. The error carries a Code (see CodeOf).
func (v *Verifier) Verify(ctx context.Context, g *Grant, set []byte, req *Request) error {
	return v.verify(ctx, g, set, req, false)
}

// DryRun is Verify, but does not use up budgets or rates.
func (v *Verifier) DryRun(ctx context.Context, g *Grant, set []byte, req *Request) error {
	return v.verify(ctx, g, set, req, true)
}

func (v *Verifier) verify(ctx context.Context, g *Grant, set []byte, req *Request, dry bool) error {
	g.reset()
	if len(set) > capability.MaxTokenSize {
		return capability.CodeTooLarge
	}
	g.buf = append(g.buf[:0], set...)
	return v.decide(ctx, g, req, dry)
}

// VerifyText is Verify for the text form. extra holds the texts of further discharges,
// in the same form.
func (v *Verifier) VerifyText(ctx context.Context, g *Grant, text string, req *Request, extra ...string) error {
	g.reset()
	var fault wire.Fault
	if g.buf, fault = wire.DecodeText(g.buf[:0], text); fault != "" {
		return capability.Code(fault)
	}
	if len(extra) > capability.MaxDischarges {
		return capability.CodeTooLarge
	}
	for _, t := range extra {
		g.texts = append(g.texts, uint16(len(g.buf)))
		if g.buf, fault = wire.DecodeText(g.buf, t); fault != "" {
			return capability.Code(fault)
		}
	}
	return v.decide(ctx, g, req, false)
}

// Authenticate verifies only MACs, discharges, bindings and audience. It checks no
// caveats. An authority uses it to answer a keyless service.
func (v *Verifier) Authenticate(ctx context.Context, set []byte, branches []capability.BranchID) ([]capability.BranchID, error) {
	if len(set) > capability.MaxTokenSize {
		return branches, capability.CodeTooLarge
	}
	var g Grant
	g.buf = append([]byte(nil), set...)
	if err := v.authenticate(ctx, &g); err != nil {
		return branches, err
	}
	g.valid = true
	return g.AppendBranches(branches), nil
}

// decide checks the token set in g.buf.
func (v *Verifier) decide(ctx context.Context, g *Grant, req *Request, dry bool) error {
	err := v.authenticate(ctx, g)
	if err == nil {
		if req != nil && req.Genuine != nil {
			ctx = req.Genuine(ctx)
		}
		cl := &g.clearance
		cl.ctx, cl.request, cl.revocations, cl.grant = ctx, req, v.revocations, g
		if err = v.clear(cl, dry); err != nil {
			err = &RefusedToken{Identifier: g.id.Identifier(), Branch: g.branchAt(g.points() - 1), Holder: g.Holder(), Err: err}
		}
		cl.handOver(err == nil)
		cl.ctx, cl.request, cl.revocations, cl.grant = nil, nil, nil, nil
	}
	if err != nil {
		g.reset()
		return err
	}
	g.valid = true
	return nil
}

// authenticate does the checks that must come before the token's content can be
// trusted: bounds, the key, the chain's MAC, and then the discharges.
func (v *Verifier) authenticate(ctx context.Context, g *Grant) error {
	if fault := g.layout.Parse(g.buf); fault != "" {
		return capability.Code(fault)
	}
	for _, at := range g.texts {
		if !g.layout.Begins(at) {
			return &capability.Refusal{Code: capability.CodeMalformed, Detail: "a text that holds a part of a macaroon"}
		}
	}
	root := g.layout.Root()
	id, ok := wire.ParseIdentity(root.ID.Of(g.buf))
	if !ok || id.Issued > root.Last {
		return capability.CodeMalformed
	}
	if !v.accepts(id.Audience) {
		return &capability.Refusal{Code: capability.CodeUnknownKey, Detail: fmt.Sprintf("the token is for the audience %s, and this verifier accepts %s",
			id.Audience, strings.Join(v.audiences, ", "))}
	}
	var err error
	if v.auth != nil {
		err = v.askAuthority(ctx, g)
	} else if key := v.keys.Key(id.Audience, id.Epoch, id.Generation); key == nil {
		if v.revocations != nil && !v.fresh(v.revocations.Mark()) {
			return errStale // without the authority, this verifier may lack a new key
		}
		err = &capability.Refusal{Code: capability.CodeUnknownKey, Detail: fmt.Sprintf("no key of the audience %s, epoch %d, generation %d",
			id.Audience, id.Epoch, id.Generation)}
	} else if code := v.checkMACs(g, key); code != "" {
		err = code
	}
	if err != nil {
		return err
	}
	g.id = Identity{id.Epoch, id.Generation, id.ID, id.NotAfter, id.Issued, id.Audience, id.Subject}
	return nil
}

func (v *Verifier) accepts(audience []byte) bool {
	for _, a := range v.audiences {
		if a == string(audience) {
			return true
		}
	}
	return false
}

// checkMACs verifies the root's chain. If that succeeds, it verifies the discharges.
func (v *Verifier) checkMACs(g *Grant, key *capability.RootKey) capability.Code {
	var h wire.Hasher
	h.Init()
	root, set := g.layout.Root(), g.buf
	g.keyed = true
	clear(g.known[:g.points()])
	h.Sum(&g.sigs[0], wire.Chain(key), root.ID.Of(set))
	for i := range int(root.Last) {
		h.Caveat(&g.sigs[i+1], &g.sigs[i], set, &g.layout.Caveats[i])
	}
	if subtle.ConstantTimeCompare(g.sigs[root.Last][:], set[root.Sig:root.Sig+32]) != 1 {
		return capability.CodeBadSignature
	}
	return g.checkDischarges(&h)
}

// askAuthority lets the authority do the work of checkMACs. It repeats the checks that
// need no keys.
func (v *Verifier) askAuthority(ctx context.Context, g *Grant) error {
	n := g.points()
	got, err := v.auth.Authenticate(ctx, g.buf, nil)
	if err != nil {
		return err
	}
	if len(got) != n {
		return &capability.Refusal{Code: capability.CodeUnavailable, Detail: "the authority's answer is not about this token"}
	}
	copy(g.branches[:], got)
	for i := range n {
		g.known[i] = true
	}
	if code := g.checkDischarges(nil); code != "" {
		return code
	}
	return nil
}

// clear checks an authentic token against the request.
func (v *Verifier) clear(cl *Clearance, dry bool) error {
	g, req := cl.grant, cl.request
	if req == nil || req.Now.IsZero() {
		return &capability.Refusal{Code: capability.CodeUnavailable, Detail: "a request without its moment"}
	}
	if req.Now.UnixMilli() >= g.id.NotAfter {
		return capability.CodeExpired
	}
	var mark int64
	if v.revocations != nil {
		mark = v.revocations.Mark()
		if code := v.revoked(g); code != "" {
			return code
		}
	}
	if err := v.checkAll(cl); err != nil {
		return err
	}
	if req.OneRequest && !cl.bound {
		return &capability.Refusal{Code: capability.CodeRequestMismatch, Detail: "the route demands a request caveat for this call"}
	}
	if cl.counts > 0 && v.budgets == nil && !dry {
		return &capability.Refusal{Code: capability.CodeUnavailable, Detail: "a budget caveat, and nothing to count with"}
	}
	if _, err := v.checkLater(cl, StageHolder); err != nil {
		return err
	}
	waited := false
	if v.registry != nil {
		ok, err := v.registry.Registered(cl.ctx, &g.id, g.branchAt(int(g.id.Issued)))
		if err != nil {
			return err
		}
		if !ok {
			return capability.CodeUnregistered
		}
		waited = true
	}
	if cl.unapproved != nil {
		return &Unapproved{Token: g.id.Identifier(), Branch: g.branchAt(g.points() - 1), Conditions: cl.unapproved, verifier: v}
	}
	if !dry && (cl.counts > 0 || cl.later[StageRate-StageHolder] != 0) {
		blocked, err := v.consume(cl, mark)
		if err != nil {
			return err
		}
		waited = waited || blocked
	}
	if waited && v.revocations != nil {
		mark = v.revocations.Mark()
		if code := v.revoked(g); code != "" {
			return code
		}
		if v.revokedSince(cl) {
			return capability.CodeRevoked
		}
	}
	if !v.fresh(mark) {
		return errStale
	}
	return nil
}

// consume takes a call from rates and budgets, from all or from none. If a call waits
// for its budgets and is then refused because of a change in the meantime, the budgets
// of calls stay used.
func (v *Verifier) consume(cl *Clearance, mark int64) (blocked bool, err error) {
	// A stale verifier would refuse the call anyway, so it must not use up a call.
	if !v.fresh(mark) {
		return false, errStale
	}
	taken, err := v.checkLater(cl, StageRate)
	if err == nil && cl.counts > 0 {
		blocked, err = v.spend(cl)
	}
	if err == nil && cl.bound {
		var waited bool
		if waited, err = v.claimApprovals(cl); err != nil && !errors.Is(err, capability.CodeUnavailable) {
			return true, err // the replay cache keeps the request, so the authority is asked only once
		}
		blocked = blocked || waited
	}
	if err != nil && taken != 0 {
		cl.later[StageGiveBack-StageHolder] = taken
		_, _ = v.checkLater(cl, StageGiveBack)
	}
	return blocked, err
}

var errStale = &capability.Refusal{Code: capability.CodeStaleRevocations, Detail: "for longer than the bound, nothing has confirmed the revocations"}

func (v *Verifier) fresh(mark int64) bool {
	return v.revocations == nil || v.revocations.Within(mark, v.bound)
}

// revoked looks up the token. It looks up the branches only if some are revoked.
func (v *Verifier) revoked(g *Grant) capability.Code {
	switch v.revocations.Token(&g.id) {
	case Live:
		return ""
	case BranchesRevoked:
		for i := range g.points() {
			if v.revocations.Branch(g.id.ID, g.branchAt(i)) {
				return capability.CodeRevoked
			}
		}
		return ""
	case Forgotten:
		return capability.CodeExpired // expired by a clock that is ahead of this one
	}
	return capability.CodeRevoked
}

// revokedSince looks up the holder keys and devices again that were not revoked before.
func (v *Verifier) revokedSince(cl *Clearance) bool {
	for _, k := range cl.holders {
		if v.revocations.Holder(k) {
			return true
		}
	}
	for _, d := range cl.devices {
		if v.revocations.Device(d, cl.grant.id.ID) {
			return true
		}
	}
	return false
}

// checkAll checks every first-party caveat at StageClear. It returns the first denial,
// unless a later caveat reports a revocation. An owner who looks into a stolen token
// must see that it is revoked, not "wrong action".
func (v *Verifier) checkAll(cl *Clearance) error {
	g := cl.grant
	var denied error
	for m := range g.layout.Count {
		mac := &g.layout.Macaroons[m]
		for i := mac.First; i < mac.Last; i++ {
			if g.layout.Caveats[i].ThirdParty() || m > 0 && wire.IsBound(g.layout.Caveats[i].ID.Of(g.buf)) {
				continue // its discharge answers it; bound caveats were checked against the root before
			}
			err := v.check(cl, m, i)
			if err == nil {
				continue
			}
			if errors.Is(err, capability.CodeRevoked) {
				return err
			}
			if denied == nil {
				denied = err
			}
		}
	}
	return denied
}

// checkLater checks the caveats that asked for a later stage. It returns those that
// held, one bit each.
func (v *Verifier) checkLater(cl *Clearance, s Stage) (held uint64, err error) {
	todo := cl.later[s-StageHolder]
	if todo == 0 {
		return 0, nil
	}
	cl.stage = s
	g := cl.grant
	for m := range g.layout.Count {
		mac := &g.layout.Macaroons[m]
		for i := mac.First; i < mac.Last; i++ {
			if todo>>i&1 == 0 {
				continue
			}
			if err := v.check(cl, m, i); err != nil {
				return held, err
			}
			held |= 1 << i
		}
	}
	return held, nil
}

func (v *Verifier) check(cl *Clearance, m int, i uint8) error {
	g := cl.grant
	c := Caveat{
		Condition: g.layout.Caveats[i].ID.Of(g.buf),
		Discharge: m > 0,
		Issued:    m == 0 && i < g.id.Issued || m > 0 && g.discharged[m].issued && i < g.discharged[m].said,
		macaroon:  uint8(m), index: i,
	}
	if err := v.checker.Check(cl, c); err != nil {
		return err
	}
	if cl.code != "" {
		return &capability.Refusal{Code: cl.code, Caveat: string(c.Condition), Detail: "the checker misused its clearance"}
	}
	return nil
}

// branchAt returns the branch id of a point of the root.
func (g *Grant) branchAt(point int) capability.BranchID {
	if !g.known[point] {
		g.branches[point] = wire.BranchOf(&g.sigs[point])
		g.known[point] = true
	}
	return g.branches[point]
}
