package state

import (
	"crypto/sha256"
	"slices"
	"strings"

	"github.com/writ-dev/writ/capability"
)

// name16 is a short hash of a name (a subject, an audience, an actor). With hashes, the index
// holds no pointers, and the garbage collector never scans it.
type name16 [16]byte

func nameHash[S string | []byte](s S) name16 {
	sum := sha256.Sum256([]byte(s))
	return name16(sum[:16])
}

// requestKey is the hash of an actor and a request id.
func requestKey(actor string, request capability.TokenID) name16 {
	var space [256]byte
	b := append(space[:0], request[:]...)
	b = append(b, actor...)
	sum := sha256.Sum256(b)
	return name16(sum[:16])
}

// tokenEntry is the part of a registered token's record that is in memory. It has no pointers.
// The state file has the full record.
type tokenEntry struct {
	id, tail          [16]byte
	subject, audience name16
	traits
	request           name16 // of (issuer, request id); zero for none
	notAfter          int64  // Unix ms
	keep              int64  // Unix ms; when the record may be deleted
	epoch, generation uint32
	// A derived token is in its parent's list of children. These are slots; 0 is none.
	parent, child, next, prev uint32
	issuer                    uint32 // position in tokenIndex.issuers
	exchanged                 uint32 // tokens and run grants below a grant: see countExchange
	actor                     uint32 // actorHash of the workload that brought the subject's token; 0: none
	further                   uint32 // its list in tokenIndex.further; 0: none
	named                     uint32 // actorHash of TokenRecord.namedPerson; 0: none
	purse                     uint32 // of the subject, in which the token takes a place; 0: none
	budgets                   uint16
	admitted                  bool // see TokenRecord.Admitted
	everybody                 bool // a session or an approver's credential, which any person can get
	operators                 bool // see Admission.Operator
	holders, used, grant      bool
	parentHolders             bool // the record has Parent.Holders
}

// tokenIndex is the registry in memory.
type tokenIndex struct {
	slots    []tokenEntry // slots[0] is never used
	free     []uint32
	byID     map[capability.TokenID]uint32
	requests map[name16]uint32
	parents  map[uint32]struct{} // slots of tokens with children
	further  furtherTraits

	named    map[uint32]uint32 // number of tokens, by tokenEntry.named
	admitted map[name16]int    // number of tokens, by payer: see purseKey
	issuers  []issuer
	issuerOf map[name16]uint32 // positions in issuers, for issuers with tokens
}

// issuer counts the tokens in the registry that one caller issued.
type issuer struct {
	name   name16
	tokens int
}

// Account returns the name that a caller's share of the authority's resources is counted under.
// Credentials that a caller issues for itself are named NAME:…, and count for NAME.
func Account(caller string) string {
	if !strings.HasPrefix(caller, ServicePrefix) {
		caller, _, _ = strings.Cut(caller, ":")
	}
	return caller
}

// issuerHash returns the hash of an issuer's account.
func issuerHash(caller string) name16 { return nameHash(Account(caller)) }

// issued counts one more token for the caller, and returns the caller's position in issuers.
func (t *tokenIndex) issued(caller string) uint32 {
	name := issuerHash(caller)
	i, ok := t.issuerOf[name]
	if !ok {
		i = uint32(slices.IndexFunc(t.issuers, func(i issuer) bool { return i.tokens == 0 }))
		if int32(i) < 0 {
			i = uint32(len(t.issuers))
			t.issuers = append(t.issuers, issuer{})
		}
		t.issuers[i].name, t.issuerOf[name] = name, i
	}
	t.issuers[i].tokens++
	return i
}

// ended counts one token less.
func (t *tokenIndex) ended(i uint32) {
	if t.issuers[i].tokens--; t.issuers[i].tokens == 0 {
		delete(t.issuerOf, t.issuers[i].name)
	}
}

func newTokenIndex() tokenIndex {
	return tokenIndex{
		slots: make([]tokenEntry, 1), byID: make(map[capability.TokenID]uint32), admitted: make(map[name16]int), named: make(map[uint32]uint32),
		requests: make(map[name16]uint32), parents: make(map[uint32]struct{}), issuerOf: make(map[name16]uint32),
	}
}

// find returns the token's entry, or nil. The entry is valid until the next add.
func (t *tokenIndex) find(id capability.TokenID) *tokenEntry {
	if slot, ok := t.byID[id]; ok {
		return &t.slots[slot]
	}
	return nil
}

// keepUntil returns when a token's record may be deleted: when the token has ended, and its
// request can no longer be retried.
func keepUntil(r *TokenRecord) int64 {
	if r.Request == (capability.TokenID{}) {
		return r.NotAfter
	}
	return max(r.NotAfter, r.Request.Millis()+RequestWindow.Milliseconds())
}

func (t *tokenIndex) add(r *TokenRecord) {
	issuer := r.IssuedBy
	if len(r.Admission) > 0 {
		issuer = admittedAccount(r.Subject)
	}
	e := tokenEntry{
		id: r.ID, tail: r.Tail, subject: nameHash(r.Subject), audience: nameHash(r.Audience),
		notAfter: r.NotAfter, keep: keepUntil(r), epoch: r.Epoch, generation: r.Generation,
		holders: len(r.Holders) > 0, used: true, grant: len(r.Grant) > 0, issuer: t.issued(issuer),
		admitted: r.Admitted() != capability.TokenID{}, everybody: r.IsSession(),
		parentHolders: r.Parent != nil && len(r.Parent.Holders) > 0, traits: traitsOf(r), further: t.further.add(r),
	}
	if ad := r.AsAdmission(); ad != nil {
		e.everybody = e.everybody || ad.Role == "approver" // trust.Approver
		e.operators = ad.Operator
		t.place(&e, ad.purse())
		if len(ad.Shown) > 1 {
			e.actor = actorHash(nameHash(ad.Shown[1].Subject))
		}
	}
	if person, ok := r.namedPerson(); ok {
		e.named = actorHash(person)
		t.named[e.named]++
	}
	var slot uint32
	if n := len(t.free); n > 0 {
		slot, t.free = t.free[n-1], t.free[:n-1]
	} else {
		slot = uint32(len(t.slots))
		t.slots = append(t.slots, tokenEntry{})
	}
	if r.Request != (capability.TokenID{}) {
		e.request = requestKey(r.IssuedBy, r.Request)
		t.requests[e.request] = slot
	}
	t.slots[slot] = e
	t.byID[r.ID] = slot
}

// link adds a token to the children of its parent, if the parent is still in the registry.
func (t *tokenIndex) link(id, parent capability.TokenID) {
	slot, ok := t.byID[id]
	p, there := t.byID[parent]
	if !ok || !there {
		return
	}
	e := &t.slots[slot]
	e.parent, e.next = p, t.slots[p].child
	if e.next != 0 {
		t.slots[e.next].prev = slot
	}
	t.slots[p].child = slot
	t.parents[p] = struct{}{}
}

func (t *tokenIndex) remove(id capability.TokenID) {
	slot, ok := t.byID[id]
	if !ok {
		return
	}
	e := t.slots[slot]
	if g := t.exchangedFrom(&e); g != nil && g.exchanged > 0 {
		g.exchanged--
	}
	for c := e.child; c != 0; {
		next := t.slots[c].next
		t.slots[c].parent, t.slots[c].prev, t.slots[c].next = 0, 0, 0
		c = next
	}
	delete(t.parents, slot)
	if e.parent != 0 {
		if e.prev != 0 {
			t.slots[e.prev].next = e.next
		} else if t.slots[e.parent].child = e.next; e.next == 0 {
			delete(t.parents, e.parent)
		}
		if e.next != 0 {
			t.slots[e.next].prev = e.prev
		}
	}
	if e.request != (name16{}) && t.requests[e.request] == slot {
		delete(t.requests, e.request)
	}
	if key := purseKey(e.subject, e.purse); e.purse != 0 {
		if t.admitted[key]--; t.admitted[key] == 0 {
			delete(t.admitted, key)
		}
	}
	if e.named != 0 {
		if t.named[e.named]--; t.named[e.named] == 0 {
			delete(t.named, e.named)
		}
	}
	delete(t.byID, id)
	t.further.remove(e.further)
	t.ended(e.issuer)
	t.slots[slot] = tokenEntry{}
	t.free = append(t.free, slot)
}

// children returns the ids of the tokens derived from one, in order. If there are more than
// most, it returns none and false.
func (t *tokenIndex) children(id capability.TokenID, most int) (ids []capability.TokenID, ok bool) {
	slot, ok := t.byID[id]
	if !ok {
		return nil, true
	}
	for c := t.slots[slot].child; c != 0; c = t.slots[c].next {
		if len(ids) == most {
			return nil, false
		}
		ids = append(ids, t.slots[c].id)
	}
	return sortedIDs(ids), true
}

// withChildren returns the ids of the tokens that have children and that f selects, in order.
func (t *tokenIndex) withChildren(f func(e *tokenEntry) bool) []capability.TokenID {
	var ids []capability.TokenID
	for slot := range t.parents {
		if e := &t.slots[slot]; f(e) {
			ids = append(ids, e.id)
		}
	}
	return sortedIDs(ids) // sorted, so that the result does not depend on the map's order
}
