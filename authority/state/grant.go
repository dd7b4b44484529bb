package state

import (
	"cmp"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

// GrantRecord is the part of a token's record that makes the token a grant.
type GrantRecord struct {
	Audiences []string `cbor:"1,keyasint"`
	Depth     uint8    `cbor:"2,keyasint,omitempty"` // number of grants above it; not 0 for a run grant
	Single    bool     `cbor:"3,keyasint,omitempty"` // a new run revokes the runs before it
	// ThirdParty is the JSON of []api.ThirdPartyRequest. The caveats themselves are sealed to
	// their dischargers, and each run grant needs them anew.
	ThirdParty []byte `cbor:"4,keyasint,omitempty"`
}

// SetGrant makes the record that of a grant.
func (r *TokenRecord) SetGrant(g *GrantRecord) { r.Grant = encoded(g) }

// AsGrant returns the record's grant, or nil if the token is not a grant.
func (r *TokenRecord) AsGrant() *GrantRecord {
	g := new(GrantRecord)
	if len(r.Grant) == 0 || r.Audience != api.AdminAudience || decode(r.Grant, g) != nil {
		return nil
	}
	return g
}

// exchange registers a token or a run grant whose parent is the actor's grant.
func (a *applier) exchange(h *Header, b *Issue) (*TokenRecord, error) {
	var grant *GrantRecord
	if p := b.Record.Parent; p != nil && p.Token == h.Actor.Token && a.tokens.find(p.Token) != nil {
		grant = a.record(p.Token).AsGrant()
	}
	if grant == nil || b.Record.Audience == api.AdminAudience && b.Record.AsGrant() == nil {
		return nil, refuse(capability.CodeActionDenied, "only a grant is exchanged, for a token or a run grant")
	}
	r, err := a.refresh(h, b)
	if err == nil && grant.Single {
		a.endOtherRuns(h, r)
	}
	return r, err
}

// endOtherRuns revokes the siblings of a new run. Each run does this, so at most one is live.
func (a *applier) endOtherRuns(h *Header, run *TokenRecord) {
	var live []capability.TokenID
	for c := a.tokens.find(run.Parent.Token).child; c != 0; c = a.tokens.slots[c].next {
		e := &a.tokens.slots[c]
		if _, dead := a.revoked.tokens[e.id]; !dead && e.id != run.ID && e.notAfter > h.now() {
			live = append(live, e.id)
		}
	}
	reason := "the grant allows a single run, and run " + run.ID.String() + " began"
	for _, id := range sortedIDs(live) {
		a.revokeDerived(h, a.tokens.find(id), reason)
		reached, _ := a.reach(h, &RevocationRecord{Revocation: revocation.Revocation{Kind: revocation.Token, Token: id, Reason: reason}})
		a.audit(h, auditRecord{Action: "revoke", Kind: string(revocation.Token), Token: id.String(), Reason: reason, Reached: reached})
		a.endJoins()
	}
}

// Origin names the grant that a token came from, if any, and the token's payer.
type Origin struct {
	Grant capability.TokenID // as its issuer made it; may be the token itself
	Run   capability.TokenID // the run grant directly below Grant; zero: none
	// Places in the registry: of all exchanges below Grant, and of Grant's issuer, which has these too.
	OfGrant, OfIssuer int
	// Payer is the key of the allowance that the token's holders use. Every registered token has one,
	// and no holder can get a new one. It stands for the first of these that exists: the purse of a
	// person or workload (then OfGrant does too), Grant, a credential's subject, the token that an
	// operator issued.
	Payer capability.TokenID
	// Part is the key of the quarter of that allowance that the holders use, or zero for all of it.
	Part   capability.TokenID
	Maker  IssuerID // has the token's place in the registry, and can make new payers
	Issuer IssuerID // of Grant; zero for the root token as it was issued, and for the broker
}

// IssuerID is the hash of an issuer's Account.
type IssuerID [16]byte

var adminHash = nameHash(api.AdminAudience)

// Origin returns the origin of a registered token.
func (m *Machine) Origin(id capability.TokenID) (o Origin) {
	m.read(func(mem *memory) {
		t := &mem.tokens
		top := t.find(id)
		if top == nil {
			return
		}
		o.Maker = IssuerID(t.issuers[top.issuer].name)
		if grant, run := t.origin(t.byID[id]); grant != 0 {
			top = &t.slots[grant]
			o.Grant, o.Run, o.OfGrant, o.OfIssuer = top.id, t.slots[run].id, int(top.exchanged), t.issuers[top.issuer].tokens
			if top.parent != 0 && !top.admitted {
				o.Issuer = IssuerID(t.issuers[top.issuer].name)
			}
		}
		for top.audience != adminHash && top.parent != 0 {
			top = &t.slots[top.parent]
		}
		purse := top.purse
		if top.grant {
			purse = top.purseBelow()
		}
		o.Payer, o.Part = top.id, o.Run
		if purse != 0 || top.audience == adminHash && !top.grant {
			key := purseKey(top.subject, purse)
			o.Payer, o.Part, o.OfGrant = capability.TokenID(key), cmp.Or(o.Run, top.id), t.admitted[key]
		}
	})
	return o
}

// origin returns the slots of the two highest grants among a token and its ancestors, or 0.
func (t *tokenIndex) origin(slot uint32) (grant, run uint32) {
	for ; slot != 0 && (grant == 0 || t.slots[slot].grant); slot = t.slots[slot].parent {
		if t.slots[slot].grant {
			grant, run = slot, grant
		}
	}
	return grant, run
}

// exchangedFrom returns the highest grant above a token, or nil if no exchange made the token.
func (t *tokenIndex) exchangedFrom(e *tokenEntry) *tokenEntry {
	if !t.slots[e.parent].grant {
		return nil
	}
	grant, _ := t.origin(e.parent)
	return &t.slots[grant]
}

// countExchange counts the result of an exchange for its grant and the grant's issuer, instead of
// its subject: an issuer can choose any subject. The token's ancestors must be linked.
func (t *tokenIndex) countExchange(id capability.TokenID) {
	e := t.find(id)
	if g := t.exchangedFrom(e); g != nil {
		g.exchanged++
		t.place(e, g.purseBelow())
		t.issuers[g.issuer].tokens++
		t.ended(e.issuer)
		e.issuer = g.issuer
	}
}
