package authority

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/budget"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
)

const (
	maxGrantDepth  = 8   // run grants below each other
	maxProgramText = 200 // bytes of each fact about a program
)

// Grant issues a grant. The server has checked that the caller may issue for its audiences.
//
// The grant ends with the caller's credential, is revoked with it, and carries its device and
// max-rate conditions. These rules do not apply to the root token as it was issued.
func (a *Authority) Grant(ctx context.Context, c Call, req *api.GrantRequest) (*api.TokenResponse, error) {
	m, err := a.prepareGrant(c, req)
	if err != nil {
		return nil, err
	}
	return a.register(ctx, propose.LaneIssue, c, m)
}

func (a *Authority) prepareGrant(c Call, req *api.GrantRequest) (*minting, error) {
	m, err := newMinting(&api.IssueRequest{
		Audience: api.AdminAudience, Subject: req.Subject, Owner: req.Owner, Purpose: req.Purpose, Auditor: req.Auditor,
		Agent: req.Agent, TTLSeconds: cmp.Or(req.TTLSeconds, int64(state.MaxAdminTTL/time.Second)),
	})
	if err != nil {
		return nil, err
	}
	resource, err := m.setGrant(req)
	if err := cmp.Or(err, checkHolder(req.Holder, true), a.issuedBy(c, m)); err != nil {
		return nil, err
	}
	limits, err := issuerLimits(c, m)
	if err != nil {
		return nil, err
	}
	m.endBy(req.Caveats)
	if err := addConditions(m, append([]string{terms.Action, resource, "holder " + req.Holder}, limits...), req.Caveats); err != nil {
		return nil, err
	}
	return m, a.addThirdParties(m, req.ThirdParty)
}

// setGrant checks the terms of a grant, and records them. It returns the resource condition.
func (m *minting) setGrant(req *api.GrantRequest) (string, error) {
	resource, err := terms.Resource(req.Audiences)
	if err != nil {
		return "", err
	}
	if err := terms.Check(req.Audiences, req.Caveats); err != nil {
		return "", err
	}
	for _, tp := range req.ThirdParty {
		if tp.Holder != "" && tp.Holder != req.Holder {
			return "", invalid("third-party holder: an exchange proves one key, so it must be the grant's")
		}
	}
	g := &state.GrantRecord{Audiences: req.Audiences, Single: req.Single}
	if shown := withoutApprovals(req.ThirdParty); len(shown) > 0 {
		if g.ThirdParty, err = json.Marshal(shown); err != nil {
			return "", invalid("third_party")
		}
	}
	m.record.SetGrant(g)
	return resource, nil
}

// issuerLimits makes the caller's credential the parent of a new grant, and returns the
// conditions that the grant takes from it. The end of a discharge does not end the grant.
func issuerLimits(c Call, m *minting) ([]string, error) {
	if c.unlimited() {
		return nil, nil
	}
	in, err := m.hangOn(c)
	if err != nil {
		return nil, err
	}
	// The grant has another key. Revoking a key of the issuer must still reach it.
	m.record.Parent.Holders = addedHolders(in, new(state.TokenRecord))
	limits := terms.Only(append(terms.FirstParty(in.Caveats), terms.OfDischarges(in)...), "device", "max-rate")
	// The issuer's permission may end earlier for some calls. An exchange has the resource of an issue.
	for _, when := range terms.Only(terms.FirstParty(in.Caveats), "when") {
		if strings.Contains(when, " time-before ") {
			limits = append(limits, issueAsExchange.Replace(when))
		}
	}
	return limits, nil
}

var issueAsExchange = strings.NewReplacer("when action issue ", "when "+terms.Action+" ", `when action "issue" `, "when "+terms.Action+" ")

// hangOn makes the caller's credential the parent of m, which ends with it. It returns the
// credential's content, in which each budget names its owner.
func (m *minting) hangOn(c Call) (*capability.Inspection, error) {
	if c.Credential == nil {
		return nil, &api.Error{Code: capability.CodeActionDenied, Detail: "the caller has not shown its credential"}
	}
	in, err := c.Credential.Inspect()
	if err != nil || in.Identifier.ID != c.Token {
		return nil, &api.Error{Code: api.CodeInternal, Detail: "the credential is not the caller's"}
	}
	m.record.Parent = &state.Parent{Token: c.Token, Branches: c.Branches}
	m.notPast = in.Identifier.NotAfter.UnixMilli()
	m.endBy(terms.FirstParty(in.Caveats))
	return in, budget.Own(in, c.Branches)
}

// endBy makes the token end no later than each time-before among the conditions.
func (m *minting) endBy(conditions []string) {
	for _, c := range terms.Only(conditions, "time-before") {
		if t, err := time.Parse(time.RFC3339Nano, strings.TrimPrefix(c, "time-before ")); err == nil {
			ends := max(t.UnixMilli(), 1) // 0 would mean no limit
			m.notPast = min(cmp.Or(m.notPast, ends), ends)
		}
	}
}

// Exchange issues a token from the caller's grant, or a run grant for the audience "writ". The
// server has verified the grant and its proof, for the audience in the request. from is the
// caller's address, for the record.
func (a *Authority) Exchange(ctx context.Context, c Call, from netip.Addr, req *api.GrantExchangeRequest) (*api.GrantExchangeResponse, error) {
	return a.exchange(ctx, c, from, req, policy.FlowExchange, capability.TokenID{})
}

// exchange also spends a rotating refresh token, unless spends is zero.
func (a *Authority) exchange(ctx context.Context, c Call, from netip.Addr, req *api.GrantExchangeRequest, flow string, spends capability.TokenID) (*api.GrantExchangeResponse, error) {
	arrived := a.now()
	m, grant, err := a.prepareExchange(c, req)
	if err != nil {
		return nil, err
	}
	m.input.Origin.Flow, m.record.Refreshes = flow, spends
	// A stopped agent's retries must not use up the exchanges that its other audiences need.
	if err := a.machine.CheckPaused(&m.record); err != nil {
		return nil, serviceError(err)
	}
	if m.payer, err = a.allowances.Exchange(c.Token, m.size()); err != nil {
		return nil, err
	}
	if from.IsValid() {
		m.record.Address = from.WithZone("").String()
	}
	issued, err := a.register(ctx, propose.LaneIssue, c, m)
	if err != nil {
		return nil, err
	}
	// The run before may have more tokens than one command revokes.
	if _, err := a.reachRest(ctx, &state.RevokeResult{More: grant.Single && a.machine.Reaching()}); err != nil {
		return nil, err
	}
	return &api.GrantExchangeResponse{TokenResponse: *issued, ExpiresIn: max(0, issued.NotAfter.UnixMilli()-arrived) / 1000}, nil
}

func (a *Authority) prepareExchange(c Call, req *api.GrantExchangeRequest) (*minting, *state.GrantRecord, error) {
	parent, err := a.machine.Token(c.Token)
	if err != nil {
		return nil, nil, serviceError(err)
	}
	var grant *state.GrantRecord
	if parent != nil {
		grant = parent.AsGrant()
	}
	if grant == nil {
		return nil, nil, &api.Error{Code: capability.CodeActionDenied, Detail: "the credential is not a grant", Hint: "writ grant new makes one"}
	}
	m, err := newExchange(parent, req)
	if err != nil {
		return nil, nil, err
	}
	in, err := m.hangOn(c)
	if err != nil {
		return nil, nil, err
	}
	limits, err := a.inheritAdmission(m, parent, req.Agent)
	if err != nil {
		return nil, nil, err
	}
	m.setLine(parent, in, c.Branches)
	if req.Audience == api.AdminAudience {
		err = a.copyToRun(m, in, parent, req)
	} else {
		err = a.copyToToken(m, in, grant, req)
	}
	if err == nil {
		err = a.addLimits(m, limits)
	}
	if m.endBy(req.Caveats); err == nil && m.notPast <= a.now() {
		err = &api.Error{Code: capability.CodeExpired, Detail: "a time-before for this audience has passed"}
	}
	return m, grant, err
}

// setLine records which part of its agent makes an exchange, so that a detector's act stays there. The
// steps that the caller cannot choose come first.
func (m *minting) setLine(parent *state.TokenRecord, in *capability.Inspection, branches []capability.BranchID) {
	r := &m.record
	r.Line = parent.Line
	// The holder of a person's login chooses the agent's name. A grant below a run is a subagent's.
	if parent.AsGrant().Depth > 1 {
		r.Delegate(api.StepGrant, parent.ID)
	} else if m.identity != nil && !m.identity.Workload && len(parent.Agents) == 0 {
		r.Delegate(api.StepLogin, parent.ID)
	}
	for i := in.Identifier.Issued; i < len(in.Caveats); i++ {
		if i == in.Identifier.Issued || terms.IsOneOf(in.Caveats[i].Condition, []string{"branch"}) {
			r.Delegate(api.StepBranch, branches[i+1])
		}
	}
	m.delegateToAgents(len(parent.Agents))
}

// delegateToAgents adds a step for each agent that acts for another, except for the first known ones.
func (m *minting) delegateToAgents(known int) {
	for i := max(1, known); i < len(m.record.Agents); i++ {
		m.record.DelegateToAgent(m.record.Agents[i])
	}
}

// newExchange checks a request, and begins the record of its result.
func newExchange(parent *state.TokenRecord, req *api.GrantExchangeRequest) (m *minting, err error) {
	run, most := req.Audience == api.AdminAudience, state.MaxTTL
	if run {
		most = state.MaxAdminTTL
	}
	m = &minting{kind: state.KindExchange, record: state.TokenRecord{
		Audience: req.Audience, Subject: parent.Subject, Owner: parent.Owner, Purpose: parent.Purpose, Auditor: parent.Auditor, Agent: parent.Agent,
		Issuer: parent.Watched().Issuer,
	}}
	if m.ttl, err = ttl(cmp.Or(req.TTLSeconds, int64(most/time.Second)), run); err != nil {
		return nil, err
	}
	if err := m.setProgram(req.Program); err != nil {
		return nil, err
	}
	if req.Holder == "" && !run && len(parent.Holders) == 0 {
		return m, nil // the authority keeps this grant for a client without a key
	}
	return m, checkHolder(req.Holder, run)
}

// setProgram records the holder's statement about its program. p may be nil.
func (m *minting) setProgram(p *api.Agent) (err error) {
	if p == nil {
		return nil
	}
	for _, s := range []string{p.Name, p.Version, p.Host, p.ProcessHash, p.Signature} {
		if len(s) > maxProgramText || strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
			return invalid(fmt.Sprintf("program: each text is printable, and has at most %d bytes", maxProgramText))
		}
	}
	if m.record.Agent, err = json.Marshal(p); err != nil {
		return invalid("program")
	}
	return nil
}

// copyToToken gives a token the grant's conditions for its audience, the grant's devices, and
// the conditions of the discharges.
func (a *Authority) copyToToken(m *minting, in *capability.Inspection, grant *state.GrantRecord, req *api.GrantExchangeRequest) error {
	switch {
	case !slices.Contains(grant.Audiences, req.Audience):
		return terms.NotGranted(capability.CodeResourceDenied, req.Audience, grant.Audiences)
	case grant.Single:
		return &api.Error{Code: capability.CodeResourceDenied, Detail: "a grant for a single run gives tokens only to that run", Hint: "exchange it for the audience writ first"}
	}
	own, holder := terms.FirstParty(in.Caveats), "holder "+req.Holder
	var conditions []string
	for _, c := range own {
		if audience, inner, ok := terms.Cut(c); ok && audience == req.Audience {
			conditions = append(conditions, inner)
		}
	}
	// The top grant counts, because a run grant can be newer than the revocation too.
	if err := a.checkDevices(conditions, a.machine.Origin(in.Identifier.ID).Grant); err != nil {
		return err
	}
	discharged := terms.Except(terms.OfDischarges(in), "branch", "bound", "declare")
	if commonHolder(discharged, []string{holder}) != nil {
		return errAttestedKey
	}
	if req.Holder != "" {
		discharged = append(discharged, holder)
	}
	conditions = terms.Distinct(slices.Concat(conditions, terms.Only(own, "device"), discharged))
	m.endBy(conditions)
	return addConditions(m, conditions, req.Caveats)
}

var errAttestedKey = invalid("holder: a grant with a third-party caveat keeps its key")

// copyToRun gives a run grant the grant's conditions, with another holder. Third-party caveats
// are made anew, so that the run grant needs discharges of its own.
func (a *Authority) copyToRun(m *minting, in *capability.Inspection, parent *state.TokenRecord, req *api.GrantExchangeRequest) error {
	grant := parent.AsGrant()
	var thirdParties []api.ThirdPartyRequest
	switch {
	case grant.Depth >= maxGrantDepth:
		return &api.Error{Code: capability.CodeTooLarge, Detail: fmt.Sprintf("more than %d run grants below each other", maxGrantDepth)}
	case slices.ContainsFunc(in.Caveats[in.Identifier.Issued:], func(c capability.InspectedCaveat) bool { return c.ThirdParty }):
		return &api.Error{
			Code: capability.CodeNotForwardable, Detail: "a holder added a third-party caveat, which the authority cannot copy into a run grant",
			Hint: "ask for the caveat when the grant is issued",
		}
	case len(grant.ThirdParty) > 0:
		if !slices.Contains(parent.Holders, req.Holder) {
			return errAttestedKey
		}
		if err := json.Unmarshal(grant.ThirdParty, &thirdParties); err != nil {
			return serviceError(err)
		}
	}
	if err := terms.Check(grant.Audiences, req.Caveats); err != nil {
		return err
	}
	m.record.SetGrant(&state.GrantRecord{Audiences: terms.RunAudiences(grant.Audiences, req.Caveats), Depth: grant.Depth + 1, ThirdParty: grant.ThirdParty})
	conditions := terms.Distinct(append(terms.Except(terms.FirstParty(in.Caveats), "holder", "branch"), "holder "+req.Holder))
	if err := addConditions(m, conditions, req.Caveats); err != nil {
		return err
	}
	return a.addThirdParties(m, thirdParties)
}

// checkHolder accepts exactly one key. The authority reads no client certificates, so a grant
// needs a key for DPoP.
func checkHolder(holder string, grant bool) error {
	if k, err := capability.ParseHolderKey(holder); err != nil || grant && k.Method != capability.HolderDPoP {
		return &api.Error{Code: api.CodeInvalid, Detail: "holder: one key is required, in the form jkt:…", Hint: "writ key new makes one"}
	}
	return nil
}

// recordCost is the size of a token's record in bytes, without its texts.
const recordCost = 512

// size estimates the bytes of a token's record.
func (m *minting) size() int {
	r := &m.record
	n := recordCost + len(r.Subject) + len(r.Owner) + len(r.Purpose) + len(r.Auditor) + len(r.Agent) + len(r.Grant) + len(r.Admission)
	for _, c := range words(m.caveats) {
		n += len(c)
	}
	return n
}
