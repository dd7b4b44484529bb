package grant

import (
	"context"
	"slices"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/approve"
)

// Approve asks people to approve a call that a service refused with approval_required. binding is
// the refusal's Writ-Approval field; "" asks for the whole task. [Run.Transport] does this by itself.
//
// If the call is approved already, Approve returns the token for it. Otherwise it waits for the
// approval and returns "": repeat the call with the current token, to get a current binding.
// Errors: those of approve.Wait.
func (r *Run) Approve(ctx context.Context, audience, refused, binding string) (string, error) {
	got, err := approve.Ask(ctx, r.x.client, api.ApprovalRequest{Token: refused, Binding: binding, Reason: r.x.cfg.Reason})
	if err != nil {
		return "", err
	}
	if err := approve.Wait(ctx, r.x.client, got.Approvals, r.x.cfg.Waiting); err != nil {
		return "", err
	}
	if slices.ContainsFunc(got.Approvals, func(s api.ApprovalStatus) bool { return s.Task }) {
		// The next token comes with the task's discharge. If this fails, the next call asks again.
		if t, err := r.Token(ctx, audience); err == nil && t.Text == refused {
			_, _ = r.Renew(ctx, audience, t)
		}
	}
	return got.Token, nil
}
