package authority

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
)

// Admit gives a verified person or workload a session, a grant, a token or an operator's
// credential. The rights are the intersection of role, ceiling, request and policy. The answer
// for a session has no token text. Only the leader admits.
func (a *Authority) Admit(ctx context.Context, req *trust.Request) (*api.TokenResponse, error) {
	if req.Kind == trust.Grant && req.Holder == "" {
		return nil, checkHolder("", true) // only a grant that stays with the authority has no key
	}
	m, c, err := a.prepareAdmit(req)
	if err != nil {
		return nil, err
	}
	if m.payer, err = a.allowances.Admit(&m.record, m.size()); err != nil {
		return nil, err
	}
	t, err := a.register(ctx, propose.LaneIssue, c, m)
	if err == nil && req.Kind == trust.Session {
		t.Token = ""
	}
	return t, err
}

// Offer returns the limits that Admit would take from the trust file and the agents. It changes
// nothing, and does not ask the policy.
func (a *Authority) Offer(req *trust.Request) (*trust.Offer, error) {
	_, o, err := a.offer(*req)
	return o, err
}

// offer also returns the identity as the new record will have it.
func (a *Authority) offer(req trust.Request) (_ *trust.Identity, _ *trust.Offer, err error) {
	if req.Session != (capability.TokenID{}) {
		if req.Identity, err = a.Identity(req.Session); err != nil {
			return nil, nil, err
		}
	}
	if req.Identity == nil {
		return nil, nil, &api.Error{Code: api.CodeUnauthorized, Detail: "nobody has signed in"}
	}
	o, err := a.Trust().Offer(&req, a.Agent)
	if err != nil {
		return nil, nil, err
	}
	id := *req.Identity
	id.Role, id.Client, id.Flow = o.Role, req.Client, req.Flow
	return &id, o, nil
}

// prepareAdmit returns the token for a request, and the caller to propose it as. A grant without
// a holder must never leave the authority.
func (a *Authority) prepareAdmit(req *trust.Request) (*minting, Call, error) {
	id, o, err := a.offer(*req)
	if err != nil {
		return nil, Call{}, err
	}
	m := &minting{ttl: o.TTL, record: state.TokenRecord{
		Audience: api.AdminAudience, Subject: id.Subject, Owner: cmp.Or(id.Email, id.Subject), Purpose: cmp.Or(req.Purpose, req.Flow, "sign-in"),
	}}
	if id.Workload {
		m.record.Owner = o.Owner
	}
	if req.Address.IsValid() {
		m.record.Address = req.Address.WithZone("").String()
	}
	m.actFor(id, o)
	m.delegateToAgents(0)
	m.input.Origin.Flow, m.input.Origin.Address, m.input.Evidence.Holder = req.Flow, m.record.Address, req.Holder
	if err := cmp.Or(m.setProgram(req.Program), a.setAdmission(m, req, o), addAdmitted(m, req, o)); err != nil {
		return nil, Call{}, err
	}
	return m, Call{Caller: Caller{Name: id.Subject, Audience: state.Admitted}}, a.addThirdParties(m, req.ThirdParty)
}

// actFor names the subject's identity and its agents, in the record and for the policy.
func (m *minting) actFor(id *trust.Identity, o *trust.Offer) {
	m.identity, m.record.Agents, m.input.Agent = id, o.Agents, policy.Agent{Name: o.Agent, Owner: o.Owner, Chain: o.Agents}
	id.Describe(&m.input)
	m.input.Request.Conditions = o.Limits // a grant does not carry them
}

func (a *Authority) setAdmission(m *minting, req *trust.Request, o *trust.Offer) error {
	id, shown := m.identity, req.Evidence
	identity, err := json.Marshal(id)
	if err != nil || len(identity) > state.MaxIdentity {
		return &api.Error{
			Code: capability.CodeTooLarge, Detail: fmt.Sprintf("the groups or claims take more than %d bytes", state.MaxIdentity), Hint: "let the issuer send fewer",
		}
	}
	ad := &state.Admission{Identity: identity, Ties: o.Ties, Session: req.Session, Role: o.Role, Flow: req.Flow}
	if ad.Aliases = state.Aliases(id.Issuer, id.Names()...); ad.Aliases != nil {
		ad.SignedIn = cmp.Or(id.AuthTime, id.Issued, a.now()/1000)
	}
	ad.Operator = req.Kind == trust.Session && a.Trust().Operates(id)
	if shown != (trust.Evidence{}) {
		ad.Shown = []state.Shown{{Subject: id.Subject, Issued: shown.Issued.UnixMilli()}}
	}
	if id.Actor != nil {
		ad.Shown = append(ad.Shown, state.Shown{Subject: id.Actor.Subject, Issued: shown.ActorIssued.UnixMilli()})
	}
	if shown.Once != "" {
		ad.Once, ad.OnceUntil = sha256.Sum256([]byte(shown.Once)), shown.OnceUntil.UnixMilli()
	}
	if err := a.machine.CheckShown(ad); err != nil {
		return serviceError(err)
	}
	m.record.SetAdmission(ad)
	return nil
}

// addAdmitted adds the first-party conditions. A grant does not carry role and ceiling, because
// each exchange reads them again.
func addAdmitted(m *minting, req *trust.Request, o *trust.Offer) error {
	if req.Kind == trust.Session {
		m.unjudged = true
		return addConditions(m, []string{"action none"}, nil)
	}
	var own []string
	switch {
	case o.Operator:
		own = o.Limits
	case req.Kind == trust.Token:
		m.record.Audience, m.input.Kind, own = o.Audiences[0], policy.KindExchange, o.For(o.Audiences[0])
		for i, c := range own {
			own[i] = m.withSubjectOwner(c)
		}
	default:
		resource, err := m.setGrant(&api.GrantRequest{Audiences: o.Audiences, Holder: req.Holder, Caveats: req.Conditions, ThirdParty: req.ThirdParty})
		if err != nil {
			return err
		}
		own = []string{terms.Action, resource}
	}
	if o.Agent != "" {
		own = append(own, "agent "+o.Agent)
	}
	if req.Holder != "" || o.Operator {
		if err := checkHolder(req.Holder, req.Kind != trust.Token); err != nil {
			return err
		}
		own = append(own, "holder "+req.Holder)
	}
	m.endBy(slices.Concat(own, req.Conditions))
	return addConditions(m, own, req.Conditions)
}

// inheritAdmission passes a parent's identity and agents on to m, and returns the conditions that
// m must get from addLimits. It reads role and ceilings as they are now. agent may name one more
// agent, which acts behind the parent's.
func (a *Authority) inheritAdmission(m *minting, parent *state.TokenRecord, agent string) ([]string, error) {
	id, err := a.identityOf(parent)
	switch {
	case err != nil || id == nil && agent == "":
		return nil, err
	case id == nil:
		return nil, invalid("agent: only the grant of a person or a workload can name one")
	case agent != "" && !trust.ValidName(agent):
		return nil, invalid("agent: " + trust.NameRule)
	}
	agents := parent.Agents
	if agent != "" || len(agents) == 0 {
		agents = slices.Compact(append(slices.Clone(agents), cmp.Or(agent, trust.Unnamed)))
	}
	var audiences []string
	if m.record.Audience != api.AdminAudience {
		audiences = []string{m.record.Audience}
	}
	o, err := a.Trust().Rights(id, id.Role, agents, audiences, a.Agent)
	if err != nil {
		return nil, err
	}
	m.record.Source = parent.Admitted()
	m.actFor(id, o)
	return append(o.For(m.record.Audience), "agent "+o.Agent), nil
}

// issuedBy notes the person behind an operator's request. It refuses a subject that would pass
// for another person or workload.
func (a *Authority) issuedBy(c Call, m *minting) error {
	signedIn, subject := a.ofIssuer(c.Name), m.record.Subject
	own := signedIn && (subject == c.Name || strings.HasPrefix(subject, c.Name+":"))
	if a.ofIssuer(subject) && !own && !c.unlimited() {
		return &api.Error{Code: capability.CodeResourceDenied, Detail: "the subject belongs to a trusted issuer", Hint: "choose a name that does not begin with the issuer's"}
	}
	if !signedIn {
		return nil
	}
	r, err := a.liveRecord(c.Token)
	if err != nil {
		return err
	}
	id, err := a.identityOf(r)
	if id == nil {
		return err
	}
	m.record.IssuerPerson = id.Person
	if id.Describe(&m.input); m.record.Audience == api.AdminAudience && len(m.record.Grant) == 0 {
		m.record.Source = r.Admitted() // the policy must see the same person behind the new credential
	}
	return nil
}

// Identity returns the person or workload behind a session, credential, grant or token. It
// returns nil if an operator issued it. Errors: CodeUnregistered, CodeExpired, CodeRevoked.
func (a *Authority) Identity(id capability.TokenID) (*trust.Identity, error) {
	r, err := a.liveRecord(id)
	if err != nil {
		return nil, err
	}
	return a.identityOf(r)
}

func (a *Authority) identityOf(r *state.TokenRecord) (_ *trust.Identity, err error) {
	if r.Source != (capability.TokenID{}) {
		if r, err = a.liveRecord(r.Source); err != nil {
			return nil, err
		}
	}
	ad := r.AsAdmission()
	if ad == nil {
		return nil, nil
	}
	id := new(trust.Identity)
	if err := json.Unmarshal(ad.Identity, id); err != nil {
		return nil, serviceError(err)
	}
	return id, nil
}

// liveRecord returns the record of a token that has not ended, as far as this node knows.
func (a *Authority) liveRecord(id capability.TokenID) (*state.TokenRecord, error) {
	r, err := a.machine.Token(id)
	switch {
	case err != nil:
		return nil, serviceError(err)
	case r == nil:
		return nil, &api.Error{Code: capability.CodeUnregistered, Detail: "the session or grant is not known", Hint: "sign in again"}
	case r.NotAfter <= a.now():
		return nil, &api.Error{Code: capability.CodeExpired, Detail: "the session or grant has ended", Hint: "sign in again"}
	case a.machine.IsRevoked(id, []capability.BranchID{r.Tail}) || a.holdersRevoked(r):
		return nil, errEnded
	}
	return r, nil
}

var errEnded = &api.Error{Code: capability.CodeRevoked, Detail: "the session or grant was revoked", Hint: "sign in again"}

// AsHolder returns the caller for a session or a grant that the authority keeps for a person.
// The caller must have authenticated its owner. AsHolder checks none of its caveats. Errors: as
// for Identity.
func (a *Authority) AsHolder(id capability.TokenID) (Call, error) {
	r, err := a.liveRecord(id)
	if err != nil {
		return Call{}, err
	}
	key, _ := a.keys.Key(r.Audience, r.Epoch, r.Generation)
	if key == nil || len(r.Admission) == 0 {
		return Call{}, errEnded
	}
	t, err := minter.Remint(key, r.Unsigned)
	if err != nil {
		return Call{}, serviceError(err)
	}
	branches, err := minter.VerifyChain(t, key)
	if err != nil || t.Branch() != r.Tail || a.machine.IsRevoked(id, branches) {
		return Call{}, errEnded
	}
	return Call{Caller: Caller{Name: r.Subject, Token: id, Branches: branches, Audience: r.Audience, Credential: t}}, nil
}
