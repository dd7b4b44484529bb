package authority

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/caveats/pop"
)

// Preview returns the limits that Redeem would set now. It changes nothing. If only the policy
// refuses, it returns the other limits together with the error.
func (a *Authority) Preview(ctx context.Context, req *trust.Request) (*trust.Preview, error) {
	o, err := a.Offer(req)
	if err != nil {
		return nil, err
	}
	m, c, err := a.prepareAdmit(req)
	if err != nil {
		return nil, err
	}
	p := &trust.Preview{
		Operator: o.Operator, Role: o.Role, Agent: o.Agent, Audiences: o.Audiences, Conditions: terms.Distinct(slices.Concat(o.Limits, req.Conditions)), TTL: o.TTL,
	}
	_, d, err := a.judge(ctx, c, m)
	if err != nil {
		return p, err
	}
	form := &policy.Request{Audience: api.AdminAudience}
	if !o.Operator {
		form.Audiences = o.Audiences
	}
	p.OfPolicy = form.Fit(d.Conditions)
	p.Conditions = terms.Distinct(append(p.Conditions, p.OfPolicy...))
	p.Require, p.TTL = terms.Except(d.Require, policy.RequireHolder), d.Shorten(p.TTL)
	if req.Client != trust.CLI && !o.Operator {
		p.Require = terms.Distinct(append(p.Require, a.approvalsOfTokens(ctx, c, m, p)...))
	}
	return p, nil
}

// Redeem is Admit for a person's authorization code. The code's id is the id of the request, so
// the state accepts it once. A second call revokes the result of the first, and returns
// CodeReplayed. A grant without a holder must not leave the authority: Refresh uses it.
func (a *Authority) Redeem(ctx context.Context, subject string, code capability.TokenID, req *trust.Request) (*api.TokenResponse, error) {
	if a.machine.MadeBy(subject, code) == (capability.TokenID{}) {
		m, c, err := a.prepareAdmit(req)
		if err != nil {
			return nil, err
		}
		// With the same body, the state would take a second call for a retry.
		c.Request = code
		m.payer, err = a.allowances.Admit(&m.record, m.size())
		if err := errors.Join(err, a.random(c.Body[:])); err != nil {
			return nil, err
		}
		if t, err := a.register(ctx, propose.LaneIssue, c, m); !errors.Is(err, api.CodeConflict) {
			return t, err
		}
	}
	return nil, a.endCopied(ctx, a.machine.MadeBy(subject, code), "the authorization code was used twice")
}

// Refresh asks for the next token of a grant that the authority keeps for an OAuth client.
type Refresh struct {
	api.GrantExchangeRequest
	Grant capability.TokenID
	// Spends names a rotating refresh token: by the access token that it came with, or at first by
	// the grant. It does not count for a grant with a key.
	Spends capability.TokenID
	Proof  verify.HolderProof // nil: none
	From   netip.Addr
}

// Refresh verifies a kept grant as the API would, and exchanges it. The caller has authenticated
// the refresh token. A spent one revokes the grant, and gets CodeReplayed.
func (a *Authority) Refresh(ctx context.Context, req *Refresh) (*api.TokenResponse, error) {
	t, err := a.refresh(ctx, req)
	if errors.Is(err, capability.CodeStaleRevocations) && a.Barrier(ctx) == nil { // just after a long election
		t, err = a.refresh(ctx, req)
	}
	if errors.Is(err, api.CodeConflict) {
		err = a.endCopied(ctx, req.Grant, "a refresh token was used twice")
	}
	if err != nil {
		return nil, serviceError(err)
	}
	return &t.TokenResponse, nil
}

func (a *Authority) refresh(ctx context.Context, req *Refresh) (*api.GrantExchangeResponse, error) {
	c, err := a.AsHolder(req.Grant)
	if err != nil {
		return nil, err
	}
	r, err := a.liveRecord(req.Grant)
	if err != nil {
		return nil, err
	}
	var spends capability.TokenID
	if len(r.Holders) == 0 {
		// This comes first: a thief could otherwise hide the reuse behind another refusal.
		if err := a.machine.MayRefresh(req.Grant, req.Spends, a.now()); err != nil {
			return nil, err
		}
		spends = req.Spends
	}
	v, err := a.GrantVerifier(req.Grant)
	if err != nil {
		return nil, err
	}
	err = v.Verify(ctx, new(verify.Grant), c.Credential.Bytes(), &verify.Request{
		Now: a.Now(), Service: api.AdminAudience, Action: "exchange", Resource: []string{"audiences", req.Audience, "tokens"},
		Client: req.From, Holder: req.Proof, Context: pop.Facts(req.Proof),
	})
	if err != nil {
		return nil, err
	}
	return a.exchange(ctx, c, req.From, &req.GrantExchangeRequest, policy.FlowRefresh, spends)
}

// endCopied revokes a grant that two parties seem to hold, also if the caller has gone.
func (a *Authority) endCopied(ctx context.Context, grant capability.TokenID, reason string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	if err := a.EndGrant(ctx, grant, reason); err != nil {
		return err
	}
	return &api.Error{Code: capability.CodeReplayed, Detail: reason + ", so the grant " + grant.String() + " has ended", Hint: "sign in again"}
}

// EndGrant revokes a result of Redeem with its tokens. A second call writes nothing.
func (a *Authority) EndGrant(ctx context.Context, grant capability.TokenID, reason string) error {
	if err := a.Barrier(ctx); err != nil {
		return serviceError(err)
	}
	r, err := a.machine.Token(grant)
	switch {
	case err != nil || r == nil:
	case a.machine.IsRevoked(grant, nil):
		_, err = a.reachRest(ctx, &state.RevokeResult{More: a.machine.Reaching()})
	default:
		_, err = a.revokePaid(ctx, system(), revocation.Revocation{Kind: revocation.Token, Token: grant, Reason: reason}, grant)
	}
	return err
}

// ErrScope is the cause of a refusal to issue a token that would allow no action. Its text is
// the error code of RFC 6749 section 5.2.
var ErrScope = errors.New("invalid_scope")

// checkScope refuses such a token in the flows of the token endpoint. It runs before the change is
// proposed, so the refusal spends no refresh token and no assertion.
func (m *minting) checkScope() error {
	if !slices.Contains([]string{policy.FlowRefresh, policy.FlowTokenExchange, policy.FlowJWTBearer, policy.FlowDerive}, m.input.Origin.Flow) {
		return nil
	}
	var audiences []string
	if g := m.record.AsGrant(); g != nil {
		audiences = g.Audiences
	}
	if len(policy.Actions(slices.Concat(words(m.caveats), m.input.Request.Conditions), audiences)) == 0 {
		return &api.Error{Code: api.CodeInvalid, Detail: "none of the requested actions is allowed", Err: ErrScope}
	}
	return nil
}
