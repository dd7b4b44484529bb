package authority

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/approvals"
	"github.com/writ-dev/writ/authority/internal/budget"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
	"github.com/writ-dev/writ/internal/approval"
)

// Approvals returns the desk that handles requests for approval.
func (a *Authority) Approvals() *approvals.Desk { return a.approvals }

// Approver returns the caller as the desk takes it.
func (c Call) Approver() *approvals.Caller { return &approvals.Caller{Header: header(0, c)} }

// SignBinding signs a binding for a service without keys.
func (a *Authority) SignBinding(c Caller, r *api.BindingRequest) (*api.BindingResponse, error) {
	if _, ok := a.service(c); !ok {
		return nil, &api.Error{Code: capability.CodeActionDenied, Detail: "only a service describes a call for approvers"}
	}
	if err := a.Entitled(c, r.Audience); err != nil {
		return nil, err
	}
	key, _ := a.keys.Key(r.Audience, r.Epoch, r.Generation)
	if key == nil {
		return nil, &api.Error{Code: capability.CodeUnknownKey}
	}
	return &api.BindingResponse{MAC: minter.BindingMAC(key, r.Binding)}, nil
}

// ClaimApproval gives an approved call to the first process that asks. Errors: CodeReplayed,
// CodeRevoked.
func (a *Authority) ClaimApproval(ctx context.Context, c Call, id capability.TokenID, req *api.ApprovalClaim) error {
	if err := a.Entitled(c.Caller, req.Audience); err != nil {
		return err
	}
	if req.Nonce == "" {
		return invalid("nonce: a random text is required")
	}
	r, _, err := a.machine.Approval(id, a.now())
	if err != nil && !errors.Is(err, state.ErrNoApproval) {
		return serviceError(err)
	}
	// Refusals and retries write no log entry.
	b := &state.ClaimApproval{ID: id, Audience: req.Audience, Call: req.Call, Nonce: sha256.Sum256([]byte(req.Nonce))}
	if retry, err := b.Check(r); err != nil {
		return serviceError(err)
	} else if retry {
		return nil
	}
	_, err = a.proposer.Propose(ctx, &propose.Change{Lane: propose.LaneLease, Header: header(state.KindClaimApproval, c), Body: b})
	return err
}

// isApproval reports whether people discharge the caveat.
func isApproval(r api.ThirdPartyRequest) bool {
	return r.Discharger == OwnDischarger && approval.Is(r.Condition)
}

// withoutApprovals returns the caveats that a grant itself needs discharges for.
func withoutApprovals(all []api.ThirdPartyRequest) []api.ThirdPartyRequest {
	return slices.DeleteFunc(slices.Clone(all), isApproval)
}

// demandApproval notes a condition in the record. addApprovals makes its caveat.
func (m *minting) demandApproval(condition string) error {
	if _, err := approval.Parse(condition); err != nil {
		return invalid(err.Error())
	}
	if strings.ContainsFunc(condition, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return invalid("the reason of an approval must be printable")
	}
	m.record.Approvals = append(slices.Clip(m.record.Approvals), condition)
	return nil
}

// addApprovals gives a record the approvals that its parent needs, and returns their caveats. It
// reads the parent's record, because a service can forge the discharges of its own audience.
func (a *Authority) addApprovals(r *state.TokenRecord) (caveats []minter.Caveat, err error) {
	if r.Parent != nil {
		parent, err := a.machine.Token(r.Parent.Token)
		if err != nil || parent == nil {
			return nil, serviceError(cmp.Or(err, error(capability.CodeUnregistered)))
		}
		r.Approvals = append(parent.Approvals, r.Approvals...)
	}
	if r.Approvals = terms.Distinct(r.Approvals); len(r.Approvals) > maxThirdParty {
		return nil, &api.Error{Code: capability.CodeTooLarge, Detail: fmt.Sprintf("more than %d approvals", maxThirdParty)}
	}
	for _, condition := range r.Approvals {
		s, err := a.discharger()
		if err != nil {
			return nil, err
		}
		caveats = append(caveats, minter.Caveat{ThirdParty: &minter.ThirdParty{Condition: condition}, To: s.Public(), Location: approval.Location})
	}
	return caveats, nil
}

// approvalsOfTokens returns the approvals that the policy would demand now for the tokens of an
// OAuth client's grant. The client cannot ask for them later. Refusals are left to the exchange.
func (a *Authority) approvalsOfTokens(ctx context.Context, c Call, grant *minting, p *trust.Preview) (all []string) {
	for _, audience := range p.Audiences {
		in, err := a.policyInput(c, grant)
		if err != nil {
			return nil
		}
		in.Kind, in.Origin.Flow = policy.KindExchange, policy.FlowRefresh
		in.Request = policy.Request{Audience: audience, Subject: in.Request.Subject, TTLSeconds: int64(min(p.TTL, state.MaxTTL) / time.Second)}
		in.Request.Conditions = in.Request.Fit(p.Conditions)
		in.Request.Actions = policy.Actions(in.Request.Conditions, nil)
		if v, err := a.decide(ctx, in, func(*policy.Decision) error { return nil }); err == nil {
			all = append(all, terms.Only(v.Require, "approved", "when")...)
		}
	}
	return all
}

// approvalNode implements approvals.Node.
type approvalNode struct{ *Authority }

// Holder implements approvals.Node.
func (a approvalNode) Holder(t *capability.Token) (*approvals.Holder, error) {
	in, err := t.Inspect()
	if err != nil {
		return nil, err
	}
	id := &in.Identifier
	branches, err := a.verifyChain(t, id)
	if err != nil {
		return nil, err
	}
	r, err := a.registered(id, branches)
	switch key, _ := a.keys.Key(id.Audience, id.Epoch, id.Generation); {
	case err != nil:
		return nil, err
	case r.NotAfter <= a.now():
		return nil, &api.Error{Code: capability.CodeExpired, Detail: "the token has expired"}
	case key == nil || a.machine.IsRevoked(r.ID, branches) || a.holdersRevoked(r):
		return nil, &api.Error{Code: capability.CodeRevoked, Detail: "the token was revoked"}
	default:
		holder := Call{Caller: Caller{Name: r.Subject, Token: r.ID, Branches: branches, Audience: r.Audience}}
		return &approvals.Holder{Token: t, Record: r, Key: key, Actor: header(0, holder).Actor, Budgets: budget.Issued(in, branches)}, nil
	}
}

// OpenCaveat implements approvals.Node.
func (a approvalNode) OpenCaveat(id []byte) (*minter.OpenedCaveat, error) {
	s, err := a.discharger()
	if err != nil {
		return nil, err
	}
	return s.OpenCaveat(id)
}

// Judge implements approvals.Node.
func (a approvalNode) Judge(ctx context.Context, token capability.TokenID, condition, group string, ttl time.Duration) (*policy.Verdict, error) {
	return a.judgeDischarge(ctx, token, condition, policy.FlowApproval, policy.Evidence{Approved: []string{group}}, ttl, nil)
}

// Propose implements approvals.Node.
func (a approvalNode) Propose(ctx context.Context, h state.Header, body any, cost int) (_ any, err error) {
	change := &propose.Change{Lane: propose.LaneIssue, Header: h, Body: body}
	if cost > 0 {
		if change.Payer, err = a.allowances.Approval(h.Actor.Token, cost); err != nil {
			return nil, err
		}
	}
	if state.Revokes(h.Kind) {
		change.Lane = propose.LaneRevoke
	}
	result, err := a.proposer.Propose(ctx, change)
	if revoked, ok := result.(*state.RevokeResult); ok && err == nil {
		_, err = a.reachRest(ctx, revoked)
	}
	return result, err
}
