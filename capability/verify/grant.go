package verify

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/internal/wire"
)

// Grant is the result of a successful verification. The caller owns it and may reuse it
// for the next verification. While it is being filled, only one goroutine may use it.
// Its zero value is ready for use. After a refusal it is empty. Reuse (with a
// sync.Pool) makes verification free of allocation.
//
// A Grant stores signatures, and computes branch ids from them on demand. It prints
// redacted.
type Grant struct {
	clearance Clearance
	id        Identity
	layout    wire.Layout
	valid     bool

	buf   []byte   // a copy of the token set, so that the caller cannot change it meanwhile
	texts []uint16 // offset in buf of each text except the first

	// sigs[i] is the root's signature at point i: 0 is the identifier, i+1 is caveat i.
	sigs  [1 + capability.MaxCaveats][32]byte
	keyed bool // sigs are known; a keyless verifier gets branches instead

	branches [1 + capability.MaxCaveats]capability.BranchID
	known    [1 + capability.MaxCaveats]bool // the branches that have been computed

	discharged [1 + capability.MaxDischarges]dischargeUse
	declared   []declaration
	facts      []byte // text of declared
	logLevel   string
}

// dischargeUse records the use of a discharge.
type dischargeUse struct {
	used   bool
	issued bool  // it answers a third-party caveat of the minter
	said   uint8 // caveats below this index were written by the discharger
}

// declaration is a fact. The offsets are into Grant.facts.
type declaration struct{ key, value, end int }

// reset clears the result of the last verification but keeps the memory.
func (g *Grant) reset() {
	g.valid, g.keyed = false, false
	g.id, g.texts = Identity{}, g.texts[:0]
	g.declared, g.facts, g.logLevel = g.declared[:0], g.facts[:0], ""
	g.clearance.reset()
}

// points returns the number of points in the root's chain.
func (g *Grant) points() int { return 1 + int(g.layout.Macaroons[0].Last) }

// ID returns the token's id.
func (g *Grant) ID() capability.TokenID { return g.id.ID }

// Audience returns the audience that the token was minted for.
func (g *Grant) Audience() string { return string(g.id.Audience) }

// Subject returns the subject that the token was minted for.
func (g *Grant) Subject() string { return string(g.id.Subject) }

// Identifier returns the token's whole identifier.
func (g *Grant) Identifier() capability.Identifier { return g.id.Identifier() }

// NotAfter returns the token's hard expiry. A time-before caveat may end it earlier.
func (g *Grant) NotAfter() time.Time { return time.UnixMilli(g.id.NotAfter).UTC() }

// Branch returns the branch id of the token as presented. Revoking this id revokes
// exactly this token and all tokens derived from it.
func (g *Grant) Branch() capability.BranchID {
	if !g.valid {
		return capability.BranchID{}
	}
	return g.branchAt(g.points() - 1)
}

// AppendBranches appends the branch id of every point of the root's chain: first that
// of the identifier, then that of each caveat.
func (g *Grant) AppendBranches(dst []capability.BranchID) []capability.BranchID {
	if !g.valid {
		return dst
	}
	for i := range g.points() {
		dst = append(dst, g.branchAt(i))
	}
	return dst
}

// Holder reports whether the token is bound to a key.
func (g *Grant) Holder() bool { return g.clearance.later[0] != 0 }

// LogLevel returns the strictest level that a log caveat requires, or "".
func (g *Grant) LogLevel() string { return g.logLevel }

// Declared returns a fact declared by a discharge that the minter required. If two
// declarations of a key differ, it returns none. A fact counts only before the seal that
// OpenedCaveat.Discharge adds, so a holder cannot append one.
func (g *Grant) Declared(key string) (string, bool) {
	value, found := "", false
	for _, d := range g.declared {
		if string(g.facts[d.key:d.value]) != key {
			continue
		}
		if v := g.facts[d.value:d.end]; !found {
			value, found = string(v), true
		} else if value != string(v) {
			return "", false
		}
	}
	return value, found
}

// Token returns a copy of the verified token set, for narrowing and forwarding. The
// copy stays valid when the Grant is reused. It is nil after a refusal.
func (g *Grant) Token() *capability.Token {
	if !g.valid {
		return nil
	}
	t, _ := capability.Decode(g.buf) // it was parsed before
	return t
}

// String, Format and LogValue print only the token's identity.
func (g Grant) String() string {
	if !g.valid {
		return "(no grant)"
	}
	return fmt.Sprintf("(grant of %s to %s)", g.id.ID, g.id.Subject)
}
func (g Grant) Format(f fmt.State, _ rune) { _, _ = f.Write([]byte(g.String())) }
func (g Grant) LogValue() slog.Value       { return slog.StringValue(g.String()) }

// Checker checks first-party caveats. It is called only after the MACs of the chain and
// of its discharges have been verified.
type Checker interface {
	// Check returns nil if the condition holds for the request. Otherwise its error
	// carries the refusal's code. It must return CodeUnknownCaveat for an unknown
	// condition. It must not keep c.
	Check(cl *Clearance, c Caveat) error
}

// Caveat is one authenticated first-party caveat, as passed to a Checker.
type Caveat struct {
	// Condition is the caveat's text. It aliases the token: do not keep it.
	Condition []byte
	// Discharge is true for a caveat of a discharge.
	Discharge bool
	// Issued is true for a caveat of the root within the issued prefix. It is also true
	// for a caveat of a discharge that answers a third-party caveat of that prefix, if
	// it comes before the discharge's bound caveat. Only these caveats come from the
	// minter, or from a discharger that the minter chose. Anyone may have appended the
	// caveats after the bound caveat.
	Issued bool

	macaroon uint8 // 0 is the root
	index    uint8 // position over the whole token set
}

// Stage is a pass over the caveats.
type Stage uint8

// The stages, in order. Every caveat is checked at StageClear. If the Checker called
// Clearance.Later, the caveat is checked again at that stage, after all earlier checks
// have succeeded. A call that is refused for another reason thus uses up nothing.
//
// StageGiveBack comes only if a call is refused after a caveat has held at StageRate,
// because of another caveat or a budget. Only the caveats that held are then checked,
// and the result is ignored.
const (
	StageClear    Stage = iota // plain conditions; nothing is consumed
	StageHolder                // proof of possession
	StageRate                  // rate tokens are taken
	StageGiveBack              // the call is refused after all; return the tokens taken at StageRate
)

// Clearance is a Checker's view of the current verification.
type Clearance struct {
	ctx         context.Context
	request     *Request
	revocations Revocations
	stage       Stage

	grant   *Grant
	code    capability.Code // set if the Checker misused the Clearance, which denies; or empty
	later   [3]uint64       // caveats to check again at StageHolder, StageRate, StageGiveBack: one bit each
	path    BudgetPath
	holders []capability.HolderKey // looked up and not revoked; looked up again after a wait
	devices []capability.DeviceID
	ends    int64 // earliest end from a caveat, Unix milliseconds; 0 if there is none
	bound   bool  // a caveat binds the token to this one request
	begins  int64 // see BeginsBy; 0 if no caveat sets it

	budgets  [MaxBudgets]counted
	counts   int // number of budgets in use
	reserved []reservation

	unapproved []string // see NeedApproval
}

func (cl *Clearance) reset() {
	*cl = Clearance{holders: cl.holders[:0], devices: cl.devices[:0]}
}

// Context returns the verification's context.
func (cl *Clearance) Context() context.Context { return cl.ctx }

// Request returns the request that the token is checked against.
func (cl *Clearance) Request() *Request { return cl.request }

// Stage returns the current pass over the caveats.
func (cl *Clearance) Stage() Stage { return cl.stage }

// Identity returns the token's authenticated identity.
func (cl *Clearance) Identity() *Identity { return &cl.grant.id }

// Later makes the verifier check c again at the stage s, which must come after the
// current one.
func (cl *Clearance) Later(c Caveat, s Stage) {
	if s <= cl.stage || s > StageRate {
		cl.code = capability.CodeUnavailable // the Checker would never be called again
		return
	}
	cl.later[s-StageHolder] |= 1 << c.index
}

// Branch returns the branch id of the chain at c, if c is a caveat of the root. For a
// caveat of a discharge it returns an id that no root has. That id is the same in every
// token with which the discharge is presented.
func (cl *Clearance) Branch(c Caveat) capability.BranchID {
	if c.macaroon == 0 {
		return cl.grant.branchAt(int(c.index) + 1)
	}
	return cl.grant.dischargePoint(c)
}

// Spend records a max-calls or max-units caveat of the root at StageClear. The verifier
// spends from all recorded budgets at once, as its last step. Spend returns
// CodeBudgetExhausted for a limit of 0 calls, CodeTooLarge for more than MaxBudgets in a
// chain, and CodeUnknownCaveat for an owner that the minter did not write.
func (cl *Clearance) Spend(c Caveat, b Budget) error {
	switch {
	case c.macaroon != 0 || cl.stage != StageClear, b.Owner != capability.BranchID{} && !c.Issued:
		return capability.CodeUnknownCaveat
	case b.Limit == 0 && len(b.Unit) == 0:
		return capability.CodeBudgetExhausted
	case cl.counts == MaxBudgets:
		return capability.CodeTooLarge
	}
	cl.budgets[cl.counts] = counted{b, c.index}
	cl.counts++
	return nil
}

// HolderRevoked reports whether a holder's key has been revoked.
func (cl *Clearance) HolderRevoked(k capability.HolderKey) bool {
	if cl.revocations == nil {
		return false
	}
	if cl.revocations.Holder(k) {
		return true
	}
	cl.holders = append(cl.holders, k)
	return false
}

// DeviceRevoked reports whether a device has been revoked since the token was issued.
func (cl *Clearance) DeviceRevoked(d capability.DeviceID) bool {
	if cl.revocations == nil {
		return false
	}
	if cl.revocations.Device(d, cl.grant.id.ID) {
		return true
	}
	cl.devices = append(cl.devices, d)
	return false
}

// logLevels lists the levels from the least to the most strict.
var logLevels = [...]string{"", "minimal", "metadata", "full"}

// ObligeLog records that the call must be logged at least at this level.
func (cl *Clearance) ObligeLog(level string) {
	if rankOf(level) > rankOf(cl.grant.logLevel) {
		cl.grant.logLevel = level
	}
}

// rankOf returns the strictness of a log level. An unknown level counts as the
// strictest.
func rankOf(level string) int {
	for i, l := range logLevels {
		if l == level {
			return i
		}
	}
	return len(logLevels)
}

// Declare records a fact from a discharge's declare caveat. It does nothing unless
// c.Discharge and c.Issued are set.
//
// The key "agent" is the exception: only the issued prefix of the token declares it.
func (cl *Clearance) Declare(c Caveat, key, value []byte) {
	if !c.Issued || c.Discharge == (string(key) == "agent") {
		return
	}
	g := cl.grant
	d := declaration{key: len(g.facts)}
	g.facts = append(g.facts, key...)
	d.value = len(g.facts)
	g.facts = append(g.facts, value...)
	d.end = len(g.facts)
	g.declared = append(g.declared, d)
}

// Identity is a capability.Identifier that needs no allocation. The byte slices alias
// the token; do not keep them.
type Identity struct {
	Epoch      uint32
	Generation uint32
	ID         capability.TokenID
	NotAfter   int64 // Unix milliseconds
	Issued     uint8
	Audience   []byte
	Subject    []byte
}

// Identifier returns a copy that does not alias the token.
func (id *Identity) Identifier() capability.Identifier {
	names := string(id.Audience) + string(id.Subject) // one allocation
	return capability.Identifier{
		Epoch: id.Epoch, Generation: id.Generation, ID: id.ID,
		NotAfter: time.UnixMilli(id.NotAfter).UTC(), Issued: int(id.Issued),
		Audience: names[:len(id.Audience)], Subject: names[len(id.Audience):],
	}
}
