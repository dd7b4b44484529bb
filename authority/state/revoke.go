package state

import (
	"cmp"
	"slices"
	"strings"

	bolt "go.etcd.io/bbolt"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// RevokeResult is the result of a revocation.
type RevokeResult struct {
	Index   uint64 `cbor:"1,keyasint"`
	Reached int    `cbor:"2,keyasint"`
	More    bool   `cbor:"3,keyasint,omitempty"` // Reach commands have to revoke more derived tokens
}

// RevocationRecord is a revocation in force.
type RevocationRecord struct {
	revocation.Revocation
	About string `cbor:"32,keyasint,omitempty"` // audience of the revoked token, if known
	By    string `cbor:"34,keyasint"`
	At    int64  `cbor:"35,keyasint"` // stamp
	Index uint64 `cbor:"36,keyasint"`
}

type branchKey [32]byte // token id, branch id

type cutoff struct{ until, expires int64 } // Unix ms

// revoked indexes the revocations in force. The values are the times when they end.
type revoked struct {
	tokens    map[capability.TokenID]int64
	branches  map[branchKey]int64
	subjects  map[name16]cutoff
	audiences map[name16]cutoff
	holders   map[capability.HolderKey]int64
	devices   map[capability.DeviceID]cutoff
	epochs    map[uint32]int64
}

func newRevoked() revoked {
	return revoked{
		tokens: make(map[capability.TokenID]int64), branches: make(map[branchKey]int64),
		subjects: make(map[name16]cutoff), audiences: make(map[name16]cutoff),
		holders: make(map[capability.HolderKey]int64), devices: make(map[capability.DeviceID]cutoff),
		epochs: make(map[uint32]int64),
	}
}

func (r *revoked) len() int {
	return len(r.tokens) + len(r.branches) + len(r.subjects) + len(r.audiences) + len(r.holders) + len(r.devices) + len(r.epochs)
}

func branchKeyOf(id capability.TokenID, b capability.BranchID) (k branchKey) {
	copy(k[:16], id[:])
	copy(k[16:], b[:])
	return k
}

// add adds a checked record to the index.
func (r *revoked) add(rec *RevocationRecord) {
	switch rec.Kind {
	case revocation.Token:
		r.tokens[rec.Token] = rec.Expires
	case revocation.Branch:
		r.branches[branchKeyOf(rec.Token, rec.Branch)] = rec.Expires
	case revocation.Subject:
		r.subjects[nameHash(rec.Subject)] = cutoff{rec.Until, rec.Expires}
	case revocation.Audience:
		r.audiences[nameHash(rec.Audience)] = cutoff{rec.Until, rec.Expires}
	case revocation.Holder:
		k, _ := capability.ParseHolderKey(rec.Holder)
		r.holders[k] = rec.Expires
	case revocation.Device:
		d, _ := capability.ParseDeviceID(rec.Device)
		r.devices[d] = cutoff{rec.Until, rec.Expires}
	case revocation.Epoch:
		r.epochs[rec.Epoch] = rec.Expires
	}
}

func (r *revoked) remove(rec *RevocationRecord) {
	switch rec.Kind {
	case revocation.Token:
		delete(r.tokens, rec.Token)
	case revocation.Branch:
		delete(r.branches, branchKeyOf(rec.Token, rec.Branch))
	case revocation.Subject:
		delete(r.subjects, nameHash(rec.Subject))
	case revocation.Audience:
		delete(r.audiences, nameHash(rec.Audience))
	case revocation.Holder:
		k, _ := capability.ParseHolderKey(rec.Holder)
		delete(r.holders, k)
	case revocation.Device:
		d, _ := capability.ParseDeviceID(rec.Device)
		delete(r.devices, d)
	case revocation.Epoch:
		delete(r.epochs, rec.Epoch)
	}
}

func (a *applier) holderRevoked(holder string) bool {
	k, err := capability.ParseHolderKey(holder)
	if err != nil {
		return false
	}
	_, ok := a.revoked.holders[k]
	return ok
}

// anyHolderRevoked checks a token from which others were derived. It is unknown which of its
// holders derived them, so one revoked key is enough.
func (a *applier) anyHolderRevoked(r *TokenRecord) bool {
	return slices.ContainsFunc(r.Holders, a.holderRevoked)
}

// allHoldersRevoked checks a credential in use. Any of its other holders may still use it.
func (a *applier) allHoldersRevoked(r *TokenRecord) bool {
	return !slices.ContainsFunc(r.Holders, func(h string) bool { return !a.holderRevoked(h) })
}

// needsRevoked reports whether an actor needs a revoked device, or one of some keys that are all
// revoked. Holders and discharges add such conditions, so the credential's record lacks them.
func (a *applier) needsRevoked(actor *Actor) bool {
	return slices.ContainsFunc(actor.Needs, func(need string) bool {
		return !slices.ContainsFunc(strings.Fields(need), func(name string) bool { return !a.bindingRevoked(actor.Token, []string{name}) })
	})
}

// lostItsKey reports whether a token is a credential or a grant of an earlier incarnation. A
// restore replaces their key, and writes no revocation for them.
func (m *memory) lostItsKey(e *tokenEntry) bool {
	return m.isBygone(e.id) && e.audience == nameHash(api.AdminAudience)
}

// CheckRevoke checks a revocation that an operator or a holder requests.
func CheckRevoke(r *revocation.Revocation) error {
	if err := r.Validate(); err != nil {
		return refuse(api.CodeInvalid, err.Error())
	}
	if r.Until != 0 || r.Generation != 0 {
		return refuse(api.CodeInvalid, "the authority says which tokens a revocation reaches")
	}
	if !validText(r.Reason) {
		return refuse(api.CodeInvalid, "reason: 1 to 500 bytes without control characters")
	}
	return nil
}

// revoke applies a revocation, and revokes the tokens that were derived from the revoked ones.
func (a *applier) revoke(h *Header, b *revocation.Revocation) (*RevokeResult, error) {
	if err := CheckRevoke(b); err != nil {
		return nil, err
	}
	if b.Kind == revocation.Epoch && a.epoch(b.Epoch) == nil {
		// A future epoch would begin revoked. Revoking the admin key's epoch would lock out all
		// operators.
		return nil, refuse(api.CodeNotFound, "the master key has no such epoch")
	}
	rec := RevocationRecord{Revocation: *b, By: h.Actor.Name, At: h.now(), Index: a.index}
	kind := b.Kind
	e := a.tokens.find(b.Token)
	if e != nil {
		rec.Expires = h.endOf(e)
		rec.About = a.record(e.id).Audience
		if _, dead := a.revoked.tokens[b.Token]; dead && kind == revocation.Branch {
			return &RevokeResult{Index: a.index, More: a.reachingBelow(e)}, nil // the whole token is revoked already
		}
		if h.Actor.Token == b.Token {
			if a.isRevoked(e, h.Actor.Branches) {
				return &RevokeResult{Index: a.index, More: a.reachingBelow(e)}, nil // a wider branch is revoked already
			}
			if kind == revocation.Branch && !holdersMayRevoke(a.w.tx, b.Token, h.Actor.Branches) {
				return nil, errBranches
			}
		}
	}
	if rec.Expires > h.Stamp+2*MaxAdminTTL.Milliseconds() {
		return nil, refuse(api.CodeInvalid, "the revocation would last longer than any token")
	}
	switch kind {
	case revocation.Subject, revocation.Audience, revocation.Device:
		// Later tokens need a later stamp, so that this cut-off does not reach them.
		rec.Until, a.meta.MinStamp = h.Stamp, h.Stamp+1
		rec.About = b.Audience // services of other audiences need not know
		if kind == revocation.Audience {
			rec.Generation = a.generationAt(b.Audience, h.Stamp)
		}
	default:
		if old := a.w.get(bucketRevocations, b.Key()); old != nil {
			var was RevocationRecord
			mustDecode(old, &was)
			if was.Expires >= rec.Expires {
				return &RevokeResult{Index: was.Index, More: a.reachingBelow(e)}, nil
			}
		}
	}
	a.putRevocation(&rec)
	switch kind {
	case revocation.Epoch:
		a.endEpoch(h, b.Epoch)
	case revocation.Audience:
		if a.endGenerations(h, b.Audience); b.Audience == api.AdminAudience {
			a.voidJoins(h) // they would become credentials
		}
	case revocation.Device:
		a.endDevice(h, b)
	case revocation.Holder:
		a.endHolder(b)
	}
	reached, more := a.reach(h, &rec)
	if rec.About == "" || rec.About == api.AdminAudience { // it may have ended a credential
		a.endJoins()
	}
	a.audit(h, auditRecord{
		Action: "revoke", Kind: string(b.Kind), Token: textOf(b.Token), Branch: textOfBranch(b.Branch), Subject: b.Subject, Holder: b.Holder,
		Device: b.Device, Audience: b.Audience, Epoch: b.Epoch, Reason: b.Reason, NotAfter: rec.Expires, Reached: reached,
	})
	return &RevokeResult{Index: a.index, Reached: len(reached), More: more}, nil
}

// endOf returns when the revocation of a token ends (Unix ms): with the token. If the token has
// ended already, its revocation lasts until Reach commands have found the tokens derived from it.
func (h *Header) endOf(e *tokenEntry) int64 {
	if e.notAfter > h.now() {
		return e.notAfter
	}
	return h.now() + RequestWindow.Milliseconds()
}

// errBranches refuses a revocation beyond the number of branches that a token's holders may
// revoke.
var errBranches = refuse(api.CodeBranches, "the holders of this token have revoked as many of its branches as they may")

// holdersMayRevoke reports whether a token's holders may revoke one more branch, which is the
// last point of a chain. Each point of the chain counts as two places. So the holder of a
// narrow branch cannot use up the places that the holder of a wider one needs.
func holdersMayRevoke(tx *bolt.Tx, id capability.TokenID, chain []capability.BranchID) bool {
	places := MaxRevokedBranches - 2*len(chain)
	prefixed(tx, bucketRevocations, append(revocation.Branch.Prefix(), id[:]...), func(_, _ []byte) { places-- })
	return places > 0
}

// MayRevokeBranch returns the error that revoking a branch would return to a holder, without
// writing a log entry.
func (m *Machine) MayRevokeBranch(id capability.TokenID, chain []capability.BranchID) error {
	return m.view(func(tx *bolt.Tx) error {
		if !holdersMayRevoke(tx, id, chain) {
			return errBranches
		}
		return nil
	})
}

func (a *applier) putRevocation(rec *RevocationRecord) {
	a.w.put(bucketRevocations, rec.Key(), encoded(rec))
	a.revoked.add(rec)
	if rec.Kind == revocation.Token {
		a.revisitChildren(rec.Token)
	}
	if err := a.set.Add(&rec.Revocation); err != nil {
		panic("state: a revocation that verifiers cannot look up: " + err.Error())
	}
	a.events.add(Event{Index: a.index, Audience: rec.About, Revoke: rec.feed()})
}

// feed returns the revocation as services see it.
func (rec *RevocationRecord) feed() *revocation.Revocation {
	r := rec.Revocation
	r.Reason = ""
	return &r
}

func textOf(id capability.TokenID) string {
	if id == (capability.TokenID{}) {
		return ""
	}
	return id.String()
}

func textOfBranch(b capability.BranchID) string {
	if b == (capability.BranchID{}) {
		return ""
	}
	return b.String()
}

// scanned is the number of tokens that Matches checks under one lock. Entries can be applied
// between two such steps.
const scanned = 1 << 16

// Matches reports whether a revocation matches anything that exists, and whether it ends a
// credential of an operator or a service. It reads no clock: ended tokens count
// until they are deleted.
func (m *Machine) Matches(r *revocation.Revocation) (known, credentials bool, err error) {
	admin, subject, audience := nameHash(api.AdminAudience), nameHash(r.Subject), nameHash(r.Audience)
	privileged := func(e *tokenEntry) bool { return e.audience == admin && !e.grant && (!e.everybody || e.operators) }
	var bound []capability.TokenID // credentials whose caveats may contain a key or a device
	var match func(*tokenEntry) bool
	switch r.Kind {
	case revocation.Token, revocation.Branch:
		m.read(func(mem *memory) {
			e := mem.tokens.find(r.Token)
			known, credentials = e != nil || mem.mayMiss(r.Audience), e != nil && privileged(e)
		})
		return known, credentials, nil
	case revocation.Subject:
		match = func(e *tokenEntry) bool { return e.involves(subject) }
	case revocation.Audience:
		match = func(e *tokenEntry) bool { return e.audience == audience }
	case revocation.Holder, revocation.Device:
		known = true // any holder may have bound a token to the key, and new devices can appear
		match = func(e *tokenEntry) bool {
			if privileged(e) {
				bound = append(bound, e.id)
			}
			return false
		}
	default:
		return true, false, nil // applying the revocation checks the epoch
	}
	if r.Subject != "" { // a join secret can become a credential
		m.read(func(mem *memory) { credentials = mem.joinsOf(r.Subject) })
		known = credentials
	}
	for from, more := 0, true; more; from += scanned {
		m.read(func(mem *memory) {
			known = known || mem.mayMiss(r.Audience)
			slots := mem.tokens.slots
			end := min(from+scanned, len(slots))
			for i := from; i < end; i++ {
				if e := &slots[i]; e.used && match(e) {
					known, credentials = true, credentials || privileged(e)
				}
			}
			more = end < len(slots)
		})
	}
	for _, id := range bound {
		t, err := m.Token(id)
		if err != nil {
			return false, false, err
		}
		credentials = credentials || t != nil && m.needs(t, r)
	}
	return known, credentials, nil
}

// needs reports whether a credential needs the key or the device that a revocation names. An
// attested credential names only one of the two, and gets the other in its discharge.
func (m *Machine) needs(t *TokenRecord, r *revocation.Revocation) bool {
	attested := func(device string, keys ...string) bool {
		id, err := capability.ParseDeviceID(device)
		if err != nil || len(keys) == 0 {
			return false
		}
		d, err := m.Device(id)
		return err != nil || d != nil && slices.Contains(keys, d.Holder)
	}
	if r.Kind == revocation.Device {
		return slices.Contains(t.Devices, r.Device) || attested(r.Device, t.Holders...)
	}
	return slices.Contains(t.Holders, r.Holder) || slices.ContainsFunc(t.Devices, func(d string) bool { return attested(d, r.Holder) })
}

// mayMiss reports whether tokens may exist that the registry does not know. There are two
// causes. An epoch was kept when an older state was restored. Or a service minted tokens with
// its audience's key; if that service is gone, the audience was rekeyed.
func (m *memory) mayMiss(audience string) bool {
	return len(m.generations[audience]) > 0 || slices.ContainsFunc(m.epochs, func(e EpochRecord) bool { return !e.Revoked && e.Published < m.meta.Revived }) ||
		m.hasService(audience)
}

// hasService reports whether any service has an audience, and so its key.
func (m *memory) hasService(audience string) bool {
	return slices.ContainsFunc(sortedKeys(m.services), func(name string) bool { return slices.Contains(m.services[name].Audiences, audience) })
}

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
		for i := range a.tokens.slots {
			if e := &a.tokens.slots[i]; e.used && e.actor == actorHash(name) {
				return nil, false // it acts in tokens of other subjects: see distrusted
			}
		}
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
func (m *memory) reachingBelow(e *tokenEntry) bool {
	return m.reaching() && (e == nil || e.child != 0)
}

// ReachingBelow is Reaching for the tokens that were derived from one.
func (m *Machine) ReachingBelow(id capability.TokenID) (more bool) {
	m.read(func(mem *memory) { more = mem.reachingBelow(mem.tokens.find(id)) })
	return more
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
		return nil, refuse(api.CodeInvalid, "only the authority continues a revocation")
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
		if e := a.tokens.find(id); a.parentRevoked(e) || a.distrusted(e) || a.restrained(h, e) {
			a.revokeDerived(h, e, "its parent was revoked, its agent was stopped or slowed, or its agent, issuer or role has ended")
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
