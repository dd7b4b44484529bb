package state

import (
	"cmp"
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// When a token is revoked, the tokens derived from it are revoked too. If they are few, the
// same command does that. If they are many, the command only notes where to begin in the
// registry, and Reach commands revoke them in steps. A node answers nothing while it applies a
// command, and half a million revocations take seconds.
const (
	maxReach     = 2048    // tokens that one command revokes
	maxReachScan = 1 << 15 // tokens that one Reach checks
)

// stepSize holds these two limits. Tests make them small.
type stepSize struct{ reach, scan int }

// pass is one walk through the registry, in the order of the ids. It never goes back to an earlier
// millisecond: a revocation that arrives during a pass waits for the next. So each revocation is
// complete after two passes, whatever other callers revoke. The zero pass is none.
type pass struct {
	At    capability.TokenID `cbor:"1,keyasint"` // the first token that is still to be checked
	Since int64              `cbor:"2,keyasint"` // time of the oldest revocation that waits for it, Unix ms
}

func (m *memory) reaching() bool { return m.meta.Pass != pass{} }

// schedule makes the next pass that begins check all tokens from an id on.
func (a *applier) schedule(h *Header, from capability.TokenID) {
	p := &a.meta.Pass
	if a.reaching() {
		p.Since = min(p.Since, h.now()) // a clock may have gone back
		p = &a.meta.NextPass
	}
	if *p == (pass{}) || slices.Compare(from[:], p.At[:]) < 0 {
		p.At = from
	}
	p.Since = min(cmp.Or(p.Since, h.now()), h.now())
}

// revisitChildren makes a pass repeat its millisecond, if another command revokes a token of it.
// The token's children can have lower ids, and the pass took them for children of a live token.
func (a *applier) revisitChildren(id capability.TokenID) {
	if e := a.tokens.find(id); a.reaching() && e != nil && e.child != 0 && id.Millis() == a.meta.Pass.At.Millis() {
		a.meta.Pass.At = firstOf(id)
	}
}

// Reach continues to revoke tokens that were derived from revoked ones. Result: *ReachResult.
type Reach struct{}

// ReachResult is the result of one step.
type ReachResult struct {
	Reached int
	More    bool   // there are more tokens to check
	Passes  uint64 // the number of complete passes
}

// derivedFrom returns the revoked tokens that others were derived from. If finding them takes
// more than one command may do, ok is false.
func (a *applier) derivedFrom(rec *RevocationRecord) (roots []capability.TokenID, ok bool) {
	issuedBefore := func(e *tokenEntry) bool { return capability.TokenID(e.id).Millis() <= rec.Until }
	var selected func(e *tokenEntry) bool
	switch rec.Kind {
	case revocation.Token, revocation.Branch:
		return []capability.TokenID{rec.Token}, true
	case revocation.Subject:
		name := nameHash(rec.Subject)
		selected = func(e *tokenEntry) bool { return e.subject == name && issuedBefore(e) }
	case revocation.Audience:
		name := nameHash(rec.Audience)
		selected = func(e *tokenEntry) bool { return e.audience == name && issuedBefore(e) }
	case revocation.Epoch:
		selected = func(e *tokenEntry) bool { return e.epoch == rec.Epoch }
	case revocation.Holder:
		if slices.ContainsFunc(a.tokens.slots, func(e tokenEntry) bool { return e.parentHolders }) {
			return nil, false // only the records of the derived tokens name these keys
		}
		selected = func(e *tokenEntry) bool { return e.holders && slices.Contains(a.record(e.id).Holders, rec.Holder) }
	default:
		return nil, true
	}
	if len(a.tokens.parents) > a.step.scan {
		return nil, false
	}
	return a.tokens.withChildren(selected), true
}

// reach revokes all tokens that were derived from those that rec revokes, directly or not. Each
// gets its own event. It returns their ids, and whether Reach commands have to revoke more.
func (a *applier) reach(h *Header, rec *RevocationRecord) (reached []string, more bool) {
	roots, ok := a.derivedFrom(rec)
	for first := true; ok && len(roots) > 0; first = false {
		var next []capability.TokenID
		for _, root := range roots {
			children, all := a.tokens.children(root, a.step.reach-len(reached))
			if !all {
				ok = false
				break
			}
			for _, id := range children {
				e := a.tokens.find(id)
				if _, dead := a.revoked.tokens[id]; dead {
					more = more || a.reachingBelow(e)
					continue
				}
				if first && rec.Branch != (capability.BranchID{}) && !slices.Contains(a.record(id).Parent.Branches, rec.Branch) {
					continue
				}
				a.revokeDerived(h, e, rec.Reason)
				reached = append(reached, id.String())
				next = append(next, id)
			}
		}
		roots = next
	}
	if ok {
		return reached, more
	}
	from := capability.TokenID{15: 1} // the lowest id
	if rec.Token != (capability.TokenID{}) {
		from = firstOf(rec.Token)
	}
	a.schedule(h, from)
	return reached, true
}

// reachingBelow reports whether Reach commands may still have to revoke tokens that were derived
// from a revoked token. nil stands for any token.
func (a *applier) reachingBelow(e *tokenEntry) bool {
	return a.reaching() && (e == nil || e.child != 0)
}

// firstOf returns the lowest id of a token's millisecond. Derived tokens have a later id, or
// one of the same millisecond.
func firstOf(id capability.TokenID) (first capability.TokenID) {
	copy(first[:6], id[:6])
	first[15] = 1
	return first
}

func (a *applier) revokeDerived(h *Header, e *tokenEntry, reason string) {
	a.putRevocation(&RevocationRecord{
		Revocation: revocation.Revocation{Kind: revocation.Token, Token: e.id, Reason: reason, Expires: h.endOf(e)},
		About:      a.record(e.id).Audience, By: h.Actor.Name, At: h.now(), Index: a.index,
	})
}

// reachOn revokes every token whose parent is revoked. It goes through the tokens by id, from
// the end of the last step.
func (a *applier) reachOn(h *Header, _ *Reach) (*ReachResult, error) {
	if h.Actor.Name != SystemActor {
		return nil, refuse(api.CodeInvalid, "only the authority goes on by itself")
	}
	if !a.reaching() {
		return new(ReachResult), nil
	}
	var reached []string
	c := a.w.tx.Bucket(bucketTokens).Cursor()
	from := a.meta.Pass.At
	k, _ := c.Seek(from[:])
	for scanned := 0; k != nil && scanned < a.step.scan && len(reached) < a.step.reach; scanned++ {
		id := capability.TokenID(k)
		if e := a.tokens.find(id); a.parentRevoked(e) || a.distrusted(e) || a.stopped(h, e) {
			a.revokeDerived(h, e, "its parent was revoked, its agent was stopped, or its agent, issuer or role has ended")
			reached = append(reached, id.String())
			if e.child != 0 {
				from = firstOf(id)
				k, _ = c.Seek(from[:])
				continue
			}
		}
		k, _ = c.Next()
	}
	a.endJoins()
	if k != nil {
		a.meta.Pass.At = capability.TokenID(k)
	} else {
		a.meta.Pass, a.meta.NextPass = a.meta.NextPass, pass{}
		a.meta.Passes++
	}
	if len(reached) > 0 {
		a.audit(h, auditRecord{Action: "revoke", Kind: "derived", Reached: reached})
	}
	return &ReachResult{Reached: len(reached), More: a.reaching(), Passes: a.meta.Passes}, nil
}

// parentRevoked reports whether a token's parent is revoked and the token itself is not.
func (a *applier) parentRevoked(e *tokenEntry) bool {
	if _, dead := a.revoked.tokens[e.id]; dead || e.parent == 0 {
		return false
	}
	if e.parentHolders && slices.ContainsFunc(a.record(e.id).Parent.Holders, a.holderRevoked) {
		return true
	}
	parent := &a.tokens.slots[e.parent]
	var branches []capability.BranchID
	if len(a.revoked.branches) > 0 {
		branches = a.record(e.id).Parent.Branches
	}
	return a.isRevoked(parent, branches) || parent.holders && len(a.revoked.holders) > 0 && a.anyHolderRevoked(a.record(parent.id))
}

// Reaching reports whether Reach commands have work to do.
func (m *Machine) Reaching() (more bool) {
	m.read(func(mem *memory) { more = mem.reaching() })
	return more
}

// LastPass returns the value of ReachResult.Passes at which all revocations so far are complete.
func (m *Machine) LastPass() (n uint64) {
	m.read(func(mem *memory) { n = mem.lastPass() })
	return n
}

func (m *memory) lastPass() uint64 {
	n := m.meta.Passes
	for _, p := range []pass{m.meta.Pass, m.meta.NextPass} {
		if p != (pass{}) {
			n++
		}
	}
	return n
}
