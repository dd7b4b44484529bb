package authority

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
)

type remoteKey struct{}

// WithRemote adds the caller's address to the context of a call, for the policy.
func WithRemote(ctx context.Context, from netip.Addr) context.Context {
	return context.WithValue(ctx, remoteKey{}, from)
}

func (a *Authority) decide(ctx context.Context, in *policy.Input, apply func(*policy.Decision) error) (*policy.Verdict, error) {
	in.Now = a.now() / 1000
	if from, _ := ctx.Value(remoteKey{}).(netip.Addr); from.IsValid() && in.Origin.Address == "" {
		in.Origin.Address = from.WithZone("").String()
	}
	v, err := a.policy.Decide(ctx, in, apply)
	if err != nil {
		return nil, serviceError(err)
	}
	return v, nil
}

// askAgain repeats a decision and its proposal, if a new version of the policy came between them.
func askAgain(change func() error) (err error) {
	for range 3 {
		if err = change(); !errors.Is(err, api.CodePolicyChanged) {
			break
		}
	}
	return err
}

// judge asks the policy about a token or a grant, and returns a copy of m with the policy's
// limits. It proposes nothing. The root token as it was issued is not judged, so that a broken
// policy locks nobody out.
func (a *Authority) judge(ctx context.Context, c Call, m *minting) (*minting, *policy.Decision, error) {
	if m.unjudged || c.Name == state.RootSubject && c.unlimited() {
		return m, &policy.Decision{Allow: true}, nil
	}
	in, err := a.policyInput(c, m)
	if err != nil {
		return nil, nil, serviceError(err)
	}
	n := *m // narrow only appends to the lists, and so leaves those of m as they are
	v, err := a.decide(ctx, in, func(d *policy.Decision) error { return a.narrow(&n, in, d) })
	if err != nil {
		return nil, nil, err
	}
	n.record.Decision = v.Record()
	return &n, &v.Decision, nil
}

// policyInput completes m.input.
func (a *Authority) policyInput(c Call, m *minting) (*policy.Input, error) {
	in, r := m.input, &m.record
	in.Origin.Flow, in.Origin.Address = cmp.Or(in.Origin.Flow, policy.FlowAPI), cmp.Or(in.Origin.Address, r.Address)
	if c.Name != state.SystemActor {
		in.Caller = c.Name
	}
	ttl := m.ttl
	if m.notPast != 0 {
		ttl = min(ttl, time.Duration(m.notPast-a.now()+999)*time.Millisecond)
	}
	in.Request = policy.Request{Audience: r.Audience, Subject: r.Subject, TTLSeconds: int64(ttl / time.Second)}
	in.Request.Require = slices.Clone(r.Approvals)
	for _, caveat := range m.caveats {
		if caveat.ThirdParty == nil {
			in.Request.Conditions = append(in.Request.Conditions, caveat.Condition)
		} else if caveat.Location == OwnLocation {
			in.Request.Require = append(in.Request.Require, caveat.ThirdParty.Condition)
		}
	}
	switch g := r.AsGrant(); {
	case g != nil:
		in.Kind, in.Request.Audiences = policy.KindGrant, g.Audiences
		in.Request.Conditions = append(in.Request.Conditions, m.input.Request.Conditions...)
	case in.Kind != "":
	case in.Origin.Flow == policy.FlowAPI || r.Audience == api.AdminAudience:
		in.Kind = policy.KindIssue
	default:
		in.Kind = policy.KindExchange
	}
	in.Request.Actions = policy.Actions(in.Request.Conditions, in.Request.Audiences)
	in.Evidence.Holder = cmp.Or(in.Evidence.Holder, terms.BoundKey(in.Request.Conditions))
	if err := describeProgram(&in, r); err != nil || m.kind != state.KindExchange {
		return &in, err
	}
	in.Share = a.machine.Origin(c.Token).Payer.String() // an issuer can choose any subject
	parent, err := a.machine.Token(c.Token)
	if err != nil || parent == nil {
		return &in, err
	}
	// The grant was verified, and so was a discharge for each of these caveats.
	shown, err := thirdPartiesOf(parent.AsGrant())
	for _, tp := range shown {
		if name, ok := strings.CutPrefix(tp.Condition, "attested "); ok && tp.Discharger == OwnDischarger {
			in.Evidence.Attested = append(in.Evidence.Attested, name)
		}
	}
	return &in, err
}

func thirdPartiesOf(g *state.GrantRecord) (all []api.ThirdPartyRequest, err error) {
	if g != nil && len(g.ThirdParty) > 0 {
		err = json.Unmarshal(g.ThirdParty, &all)
	}
	return all, err
}

// narrow adds the limits of a decision to a token or a grant.
func (a *Authority) narrow(m *minting, in *policy.Input, d *policy.Decision) error {
	m.ttl = d.Shorten(m.ttl)
	conditions, err := a.notInherited(m, d.Conditions)
	if err != nil {
		return err
	}
	conditions = in.Request.Fit(conditions)
	for _, r := range d.Require {
		if r == policy.RequireHolder {
			if len(m.record.Holders) == 0 {
				conditions = append(conditions, "holder "+in.Evidence.Holder)
			}
		} else if err := a.require(m, in, r); err != nil {
			return err
		}
	}
	if len(terms.Only(conditions, "agent")) > 0 {
		return errors.New("only the authority writes an agent condition")
	}
	return a.addLimits(m, conditions)
}

// notInherited leaves out the conditions that the policy has put into the top grant of an
// exchange. The result inherits them, and has room for only a few budgets.
func (a *Authority) notInherited(m *minting, conditions []string) ([]string, error) {
	if m.kind != state.KindExchange || len(conditions) == 0 {
		return conditions, nil
	}
	top, err := a.machine.Token(a.machine.Origin(m.record.Parent.Token).Grant)
	if err != nil || top == nil || len(top.Decision) == 0 {
		return conditions, err
	}
	var v policy.Verdict
	err = json.Unmarshal(top.Decision, &v)
	return slices.DeleteFunc(slices.Clone(conditions), func(c string) bool {
		_, inner, _ := terms.Cut(c)
		return slices.Contains(v.Conditions, c) && !m.isSubjectRate(c) && !m.isSubjectRate(inner)
	}), err
}

// require adds a third-party caveat that the policy demands.
func (a *Authority) require(m *minting, in *policy.Input, condition string) error {
	tp := api.ThirdPartyRequest{Discharger: OwnDischarger, Condition: condition}
	name, attested := strings.CutPrefix(condition, "attested ")
	if !attested {
		return a.addThirdParties(m, []api.ThirdPartyRequest{tp})
	}
	tp.Holder = in.Evidence.Holder
	if slices.Contains(in.Evidence.Attested, name) || slices.ContainsFunc(m.caveats, func(c minter.Caveat) bool {
		return c.Location == OwnLocation && c.ThirdParty.Condition == condition && c.ThirdParty.Holder != nil && c.ThirdParty.Holder.String() == tp.Holder
	}) {
		return nil
	}
	if g := m.record.AsGrant(); g != nil { // each run grant gets the caveat too
		all, err := thirdPartiesOf(g)
		if err == nil {
			g.ThirdParty, err = json.Marshal(append(all, tp))
		}
		if err != nil {
			return err
		}
		m.record.SetGrant(g)
	}
	return a.addThirdParties(m, []api.ThirdPartyRequest{tp})
}

// judgeDischarge asks the policy about a discharge for a token. The caller adds the verdict's
// conditions, shortens the lifetime, and proposes the verdict's record with its command.
func (a *Authority) judgeDischarge(ctx context.Context, token capability.TokenID, condition, flow string, evidence policy.Evidence, ttl time.Duration, conditions []string) (*policy.Verdict, error) {
	in := &policy.Input{Kind: policy.KindDischarge, Evidence: evidence}
	in.Origin.Flow = flow
	in.Request = policy.Request{TTLSeconds: int64(ttl / time.Second), Conditions: conditions, Discharge: condition}
	r, err := a.machine.Token(token)
	if err != nil {
		return nil, serviceError(err)
	}
	if r != nil { // a holder's own caveat can name any token
		if err := a.describeToken(in, r); err != nil {
			return nil, serviceError(err)
		}
	}
	in.Request.Actions = policy.Actions(in.Request.Conditions, in.Request.Audiences)
	return a.decide(ctx, in, func(d *policy.Decision) error { return d.FitsDischarge(&in.Request) })
}

// describeToken adds a registered token to an input, with its person, workload and agent.
func (a *Authority) describeToken(in *policy.Input, r *state.TokenRecord) error {
	info, err := a.tokenInfo(r)
	if err != nil {
		return err
	}
	in.Caller, in.Request.Audience, in.Request.Subject = r.Subject, r.Audience, r.Subject
	in.Request.Conditions = append(terms.Except(info.Caveats, "third-party"), in.Request.Conditions...)
	in.Evidence.Holder = cmp.Or(in.Evidence.Holder, terms.BoundKey(in.Request.Conditions))
	in.Request.Require = r.Approvals
	if info.Grant != nil {
		in.Request.Audiences = info.Grant.Audiences
	}
	if in.Agent.Name, in.Agent.Chain = cmp.Or(r.Agents...), r.Agents; in.Agent.Name != "" {
		if agent, _ := a.Agent(in.Agent.Name); agent != nil { // a client is not registered
			in.Agent.Owner = agent.Owner
		}
	}
	id, err := a.identityOf(r)
	if id != nil {
		id.Describe(in)
	}
	return err
}

// nextLogin returns the request with which the caller would sign in again now. It returns nil if
// the caller did not sign in.
func (a *Authority) nextLogin(c Call) (*policy.Input, error) {
	r, err := a.machine.Token(c.Token)
	if err == nil && r != nil {
		r, err = a.machine.Token(r.Admitted())
	}
	if err != nil || r == nil {
		return nil, err
	}
	in := &policy.Input{Kind: policy.KindIssue, Now: a.now() / 1000, Origin: policy.Origin{Flow: r.AsAdmission().Flow, Address: r.Address}}
	err = cmp.Or(a.describeToken(in, r), describeProgram(in, r))
	in.Person.AuthTime = in.Now
	in.Request.TTLSeconds, in.Request.Actions = (r.NotAfter-r.ID.Millis())/1000, policy.Actions(in.Request.Conditions, nil)
	return in, err
}

func describeProgram(in *policy.Input, r *state.TokenRecord) error {
	if len(r.Agent) == 0 {
		return nil
	}
	var program api.Agent
	err := json.Unmarshal(r.Agent, &program)
	in.Origin.Host, in.Origin.Executable = program.Host, program.ProcessHash
	return err
}

// PushPolicy tests a policy, and stores it as the next version. The policy does not judge this.
func (a *Authority) PushPolicy(ctx context.Context, c Call, req *api.PushPolicyRequest) (*api.PolicyVersion, error) {
	if req.BuiltIn == (len(req.Files) > 0) {
		return nil, invalid("give either files or built_in")
	}
	if !req.BuiltIn {
		login, err := a.nextLogin(c)
		if err == nil {
			err = a.policy.Vet(ctx, req.Files, login)
		}
		if err != nil {
			return nil, serviceError(err)
		}
	}
	value, err := a.proposer.Propose(ctx, &propose.Change{Header: header(state.KindPushPolicy, c), Body: &state.PushPolicy{Files: req.Files}})
	if err != nil {
		return nil, err
	}
	return value.(*state.PolicyPushed).Info(), nil
}

// ShowPolicy returns a version of the policy with its files, or the newest one.
func (a *Authority) ShowPolicy(version uint64, newest bool) (v *api.PolicyVersion, err error) {
	if newest {
		if version, _, err = a.machine.PolicyHead(); err != nil {
			return nil, serviceError(err)
		}
	}
	switch v, err = a.machine.PolicyVersion(version); {
	case err != nil:
		return nil, serviceError(err)
	case v == nil:
		return nil, &api.Error{Code: api.CodeNotFound, Detail: "no such version of the policy; the last 16 are kept"}
	case len(v.Files) == 0:
		v.BuiltIn, v.Files, err = policy.BuiltInFiles(a.cfg.LaxPolicy)
	}
	return v, err
}

// Decisions lists this node's last decisions from a cursor on. A limit of 0 means 100.
func (a *Authority) Decisions(cursor uint64, limit int) (*api.PolicyDecisions, error) {
	limit, err := state.PageSize(limit)
	if err != nil {
		return nil, err
	}
	page := &api.PolicyDecisions{Node: a.cfg.NodeID}
	page.Decisions, page.Next, err = a.policy.Decisions(cursor, limit)
	return page, err
}
