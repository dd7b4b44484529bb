package state

import (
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

// isRevoked reports whether a registered token, or any of these points of its chain, is
// revoked. It does not check holder keys, which are only in the record.
func (m *memory) isRevoked(e *tokenEntry, branches []capability.BranchID) bool {
	r, id := &m.revoked, capability.TokenID(e.id)
	if _, ok := r.tokens[id]; ok {
		return true
	}
	for _, b := range branches {
		if _, ok := r.branches[branchKeyOf(id, b)]; ok {
			return true
		}
	}
	if c, ok := r.subjects[e.subject]; ok && id.Millis() <= c.until {
		return true
	}
	if c, ok := r.audiences[e.audience]; ok && id.Millis() <= c.until {
		return true
	}
	_, ok := r.epochs[e.epoch]
	return ok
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
		return nil, refuse(api.CodeInvalid, "nothing lives that long")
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
