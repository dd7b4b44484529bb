package approvals

import (
	"context"
	"slices"
	"strings"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/policy"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/approval"
)

// AskAtConsent asks for the approvals of a grant that a person has allowed, and that does not
// exist yet. The requests belong to the person's session until Attach. It returns their ids, which
// may be none. Errors: api.CodeNotRequestable, capability.CodeRateLimited.
func (d *Desk) AskAtConsent(ctx context.Context, session *Caller, p *trust.Preview, purpose string) (ids []capability.TokenID, err error) {
	actor := session.Header.Actor
	coming, err := d.state.Token(actor.Token)
	if err != nil || coming == nil {
		return nil, &api.Error{Code: capability.CodeUnregistered, Detail: "the session is not known", Err: err}
	}
	actions := policy.Actions(p.Conditions, p.Audiences)
	for _, c := range p.Require {
		if approval.Is(c) && mayApply(parsed(c), actions) {
			coming.Approvals = append(coming.Approvals, c)
		}
	}
	coming.Purpose, coming.Agents = purpose, strings.Fields(p.Agent)
	coming.SetGrant(&state.GrantRecord{Audiences: p.Audiences})
	q := &request{
		Holder: &Holder{Record: coming, Actor: actor}, conditions: p.Conditions, chain: []*state.TokenRecord{coming},
		ends:     d.now() + p.TTL.Milliseconds(),
		template: state.ApprovalRecord{Task: actor.Token, Subject: actor.Name, Call: digest(p, purpose), AtConsent: true},
	}
	if q.known, err = d.records(actor.Token); err != nil {
		return nil, err
	}
	records, err := d.gather(ctx, q, "")
	for _, r := range records {
		ids = append(ids, r.ID)
	}
	return ids, err
}

// mayApply reports whether a call with one of the actions can need the approval.
func mayApply(c approval.Condition, actions []string) bool {
	for when := range slices.Chunk(strings.Split(c.When, " "), 3) {
		if len(when) == 3 && when[1] == "action" && !slices.Contains(actions, when[2]) && !slices.Contains(actions, "*") {
			return false
		}
	}
	return true
}

// Attach moves approvals from AskAtConsent to their grant. This works once. Errors:
// api.CodeConflict, api.CodeNotFound.
func (d *Desk) Attach(ctx context.Context, ids []capability.TokenID, grant capability.TokenID) error {
	for _, id := range ids {
		h := state.Header{Kind: state.KindAttachApproval, Actor: state.Actor{Name: state.SystemActor}}
		if _, err := d.node.Propose(ctx, h, &state.AttachApproval{ID: id, Grant: grant}, 0); err != nil {
			return err
		}
	}
	return nil
}
