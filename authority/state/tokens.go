package state

import (
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
)

// Limits of a record's lists.
const (
	maxActors  = 16
	maxHolders = 64
	maxAgent   = 2 << 10 // bytes
)

// requestRecord stores the result of a request that created no record of its own.
type requestRecord struct {
	Actor  string `cbor:"1,keyasint"`
	Body   Digest `cbor:"2,keyasint"`
	Kind   Kind   `cbor:"3,keyasint"`
	Result []byte `cbor:"4,keyasint"`
}

// requestRecordKey returns the key of a request's record. The keys sort by the request's time.
func requestRecordKey(h *Header) []byte {
	actor := nameHash(h.Actor.Name)
	return join(h.Request[:], actor[:])
}

// inWindow reports whether the request id's time is in the window in which requests are
// remembered.
func (h *Header) inWindow() bool {
	t := h.Request.Millis()
	return t >= h.now()-RequestWindow.Milliseconds() && t <= h.now()+RequestAhead.Milliseconds()
}

// Revokes reports whether a command only revokes. No clock, of a node or of a caller, may delay
// such a command.
func Revokes(k Kind) bool {
	return k == KindRevoke || k == KindReach || k == KindRemoveService || k == KindDisableAgent || k == KindRevokeApproval || k == KindSignal
}

// TokenRecord is a token's entry in the registry. It also remembers the request that made the
// token, for retries.
type TokenRecord struct {
	ID         capability.TokenID  `cbor:"1,keyasint"` // its time is the command's stamp
	Audience   string              `cbor:"2,keyasint"`
	Subject    string              `cbor:"3,keyasint"`
	Owner      string              `cbor:"4,keyasint"`
	Purpose    string              `cbor:"5,keyasint"`
	Auditor    string              `cbor:"6,keyasint,omitempty"`
	Agent      []byte              `cbor:"7,keyasint,omitempty"` // JSON of api.Agent
	NotAfter   int64               `cbor:"8,keyasint"`           // Unix ms
	Epoch      uint32              `cbor:"9,keyasint"`
	Generation uint32              `cbor:"10,keyasint"`
	Unsigned   []byte              `cbor:"11,keyasint"` // the macaroon without its signature (capability.Token.Unsigned)
	Tail       capability.BranchID `cbor:"12,keyasint"` // branch id of the issued tail
	Parent     *Parent             `cbor:"13,keyasint,omitempty"`
	Actors     []string            `cbor:"14,keyasint,omitempty"`
	Holders    []string            `cbor:"15,keyasint,omitempty"` // of holder caveats, for revocation reach
	// Set when the command is applied:
	IssuedBy string             `cbor:"16,keyasint,omitempty"`
	Request  capability.TokenID `cbor:"17,keyasint,omitzero"`
	Body     Digest             `cbor:"18,keyasint,omitzero"`
	Index    uint64             `cbor:"19,keyasint,omitempty"`
	// All devices in its caveats, sealed or not.
	Devices []string `cbor:"20,keyasint,omitempty"`
	// The budgets of earlier tokens that this token spends from, in the order of its caveats.
	Budgets []OwnedBudget `cbor:"21,keyasint,omitempty"`
	Grant   []byte        `cbor:"22,keyasint,omitempty"` // an encoded GrantRecord: see AsGrant
	Address string        `cbor:"23,keyasint,omitempty"` // of the caller of an exchange

	// For the tokens of people and workloads:
	Admission []byte             `cbor:"24,keyasint,omitempty"` // an encoded Admission, in the first record of a chain
	Agents    []string           `cbor:"25,keyasint,omitempty"` // that act for the subject; the first is in the agent condition
	Source    capability.TokenID `cbor:"26,keyasint,omitzero"`  // the ancestor that has the Admission
	Refreshes capability.TokenID `cbor:"30,keyasint,omitzero"`  // the refresh token that was spent for it: see rotation

	Decision []byte `cbor:"34,keyasint,omitempty"` // of the policy: see checkDecision
	// Approvals are the conditions that people discharge. A grant only passes them on to its tokens.
	Approvals []string `cbor:"37,keyasint,omitempty"`
	// IssuerPerson is the person claim of the operator who issued it. That person cannot approve.
	IssuerPerson string `cbor:"38,keyasint,omitempty"`
	// Issuer is the parent's Watched().Issuer, in an exchanged or derived token.
	Issuer string `cbor:"44,keyasint,omitempty"`
	Line   string `cbor:"50,keyasint,omitempty"` // the part of the agent that got the token: see LineStep
	Slowed uint64 `cbor:"51,keyasint,omitempty"` // the finding whose SlowCondition it has
}

// Parent identifies the token from which another was derived.
type Parent struct {
	Token    capability.TokenID    `cbor:"1,keyasint"`
	Branches []capability.BranchID `cbor:"2,keyasint"` // every point of the presented chain
	// Holders are the keys that a holder or a discharge added to the presented token.
	Holders []string `cbor:"3,keyasint,omitempty"`
}

// Issue registers a token. Result: *TokenRecord (on a retry, the earlier one).
type Issue struct {
	Record  TokenRecord `cbor:"1,keyasint"`
	Caveats []string    `cbor:"2,keyasint,omitempty"` // in words, for the audit record
}

// issue registers a token.
func (a *applier) issue(h *Header, b *Issue) (*TokenRecord, error) {
	r := &b.Record
	if err := a.checkRecord(h, r); err != nil {
		return nil, err
	}
	if err := a.checkDecision(r.Decision); err != nil {
		return nil, err
	}
	if r.Parent != nil {
		if err := a.checkParent(h, r); err != nil {
			return nil, err
		}
	}
	if err := a.checkAdmission(h, r); err != nil {
		return nil, err
	}
	r.IssuedBy = h.Actor.Name
	if err := a.checkPaused(r); err != nil {
		return nil, err
	}
	if r.Slowed == 0 && a.findings.inForce(r, api.WatchSlow, h.now()) != nil {
		return nil, refuse(api.CodePolicyChanged, "a detector has just slowed this agent")
	}
	a.register(h, r)
	detail := auditRecord{
		Action: "issue", Token: r.ID.String(), Audience: r.Audience, Subject: r.Subject, Owner: r.Owner, Purpose: r.Purpose,
		Auditor: r.Auditor, Agent: r.Agent, NotAfter: r.NotAfter, Branch: r.Tail.String(), Caveats: b.Caveats, Actors: r.Actors,
		Decision: r.Decision,
	}
	if r.Parent != nil {
		detail.Action, detail.Parent = "derive", r.Parent.Token.String()
	}
	if h.Kind == KindExchange {
		detail.Action, detail.Address = "exchange", r.Address
	} else if g := r.AsGrant(); g != nil {
		detail.Action, detail.Audiences = "grant", g.Audiences
	}
	a.admit(r, &detail)
	a.audit(h, detail)
	return r, nil
}

// register adds a checked record to the registry and to the feed.
func (a *applier) register(h *Header, r *TokenRecord) {
	r.IssuedBy, r.Request, r.Body, r.Index = h.Actor.Name, h.Request, h.Body, a.index
	a.w.add(bucketTokens, r.ID[:], encoded(r))
	a.tokens.add(r)
	a.openOwned(r)
	if r.Parent != nil {
		a.tokens.link(r.ID, r.Parent.Token)
		a.tokens.countExchange(r.ID)
	}
	a.events.add(Event{
		Index: a.index, Audience: r.Audience,
		Issued: api.FeedIssued{Branch: r.Tail, Expires: r.NotAfter},
	})
}

// checkRecord checks the record of a new token.
func (a *applier) checkRecord(h *Header, r *TokenRecord) error {
	invalid := func(what string) error { return refuse(api.CodeInvalid, what) }
	ttl := MaxTTL
	if r.Audience == api.AdminAudience {
		ttl = MaxAdminTTL
	}
	switch {
	case r.ID.Millis() != h.Stamp:
		return invalid("the token's id is not of the command's stamp")
	case a.tokens.find(r.ID) != nil:
		return refuse(api.CodeConflict, "the token id is taken")
	case !capability.ValidName(r.Audience, capability.MaxAudience):
		return invalid("audience: 1 to 100 bytes of visible ASCII")
	case !capability.ValidName(r.Subject, capability.MaxSubject):
		return invalid("subject: 1 to 200 bytes of visible ASCII")
	case !validText(r.Owner) || !validText(r.Purpose):
		return invalid("owner and purpose are required, and at most 500 bytes each")
	case r.Auditor != "" && !validText(r.Auditor):
		return invalid("auditor: at most 500 bytes")
	case len(r.Agent) > maxAgent || len(r.Actors) > maxActors || len(r.Holders) > maxHolders || len(r.Devices) > maxHolders:
		return invalid("agent, actors, holders or devices are too long")
	case len(r.Grant) > MaxUnsigned || len(r.Grant) > 0 && r.AsGrant() == nil || len(r.Address) > MaxText || !validLine(r.Line):
		return invalid("the grant, the address or the line is malformed")
	case r.NotAfter <= h.now() || r.NotAfter > h.now()+ttl.Milliseconds():
		return invalid("lifetime: more than nothing, and at most 15 minutes (30 days for the audience writ)")
	case len(r.Budgets) > capability.MaxCaveats || len(r.Budgets) > 0 && r.Parent == nil:
		return invalid("budgets: too many, or no parent that they come from")
	case len(r.Unsigned) == 0 || len(r.Unsigned) > MaxUnsigned:
		return invalid("the macaroon is missing or too large")
	case slices.ContainsFunc(r.Devices, a.deviceEnded):
		// The proposer cannot see a revocation in the same log entry, and its cut-off misses this token.
		return refuse(capability.CodeRevoked, "the token's device was revoked")
	case slices.ContainsFunc(r.Holders, a.holderRevoked): // the token could outlive that revocation
		return refuse(capability.CodeRevoked, "the token's key was revoked")
	}
	return a.checkMints(h, r)
}

// checkMints checks that the token's keys mint at the stamp. If a clock goes back, replaced
// keys must not mint again.
func (a *applier) checkMints(h *Header, r *TokenRecord) error {
	dead := refuse(capability.CodeUnknownKey, "the key does not mint at this time")
	if r.Generation != a.generationAt(r.Audience, h.Stamp) {
		return dead
	}
	if r.Audience == api.AdminAudience {
		if _, ok := a.keys[keyName{PurposeAdmin, r.Epoch}]; !ok {
			return dead
		}
		return nil
	}
	e := a.epoch(r.Epoch)
	if e == nil || e.Revoked || e.MintsFrom > h.Stamp || e.Until != 0 && r.NotAfter > e.Until {
		return dead
	}
	return nil
}

// checkParent checks that the parent of a derived token is valid now. A revocation that is
// earlier in the log wins.
func (a *applier) checkParent(h *Header, r *TokenRecord) error {
	if n := len(r.Parent.Branches); n == 0 || n > capability.MaxCaveats+1 || len(r.Parent.Holders) > maxHolders {
		return refuse(api.CodeInvalid, "the parent's chain is missing or too long")
	}
	p := a.tokens.find(r.Parent.Token)
	switch {
	case p == nil:
		return refuse(capability.CodeUnregistered, "the token that it is derived from is not registered")
	case p.notAfter <= h.now():
		return refuse(capability.CodeExpired, "the token that it is derived from has expired")
	case r.NotAfter > p.notAfter:
		return refuse(api.CodeInvalid, "a derived token cannot outlive the one it is derived from")
	case a.isRevoked(p, r.Parent.Branches) || p.holders && a.anyHolderRevoked(a.record(p.id)),
		slices.ContainsFunc(r.Parent.Holders, a.holderRevoked), a.lostItsKey(p),
		// The new token would be newer than the cut-off of a forgotten device. checkActor covers an actor's own devices.
		p.id != h.Actor.Token && a.bindingRevoked(p.id, r.Devices):
		return refuse(capability.CodeRevoked, "the token that it is derived from was revoked")
	}
	return a.checkOwned(r)
}

// validText accepts a short text for people: 1 to MaxText bytes, without control characters.
func validText(s string) bool {
	if s == "" || len(s) > MaxText {
		return false
	}
	for _, r := range s {
		if r < ' ' || r == 0x7f || r == '\uFFFD' {
			return false
		}
	}
	return true
}
