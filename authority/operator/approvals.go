package operator

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/capability"
)

// Approvals lists the requests for approval that the caller sees, oldest first. It lists only
// pending requests, unless all is set.
func (c *Client) Approvals(ctx context.Context, all bool, cursor string) (*api.ApprovalList, error) {
	q := url.Values{"all": {strconv.FormatBool(all)}, "cursor": {cursor}}
	return client.Do[api.ApprovalList](ctx, c.Client, client.Call{Method: http.MethodGet, Path: "/v1/approvals", Query: q})
}

// Approval shows a request for approval.
func (c *Client) Approval(ctx context.Context, id capability.TokenID) (*api.ApprovalInfo, error) {
	return client.Do[api.ApprovalInfo](ctx, c.Client, client.Call{Method: http.MethodGet, Path: "/v1/approvals/" + id.String()})
}

// DecideApproval approves or denies a request. The credential must be a signed-in approver's.
func (c *Client) DecideApproval(ctx context.Context, id capability.TokenID, d api.ApprovalDecision) (*api.ApprovalStatus, error) {
	return client.Do[api.ApprovalStatus](ctx, c.Client, client.Call{Method: http.MethodPost, Path: "/v1/approvals/" + id.String() + "/decision", Body: d})
}

// RevokeApproval ends a request or an approval, and the tokens with its discharges.
func (c *Client) RevokeApproval(ctx context.Context, id capability.TokenID, r api.ApprovalRevocation) (*api.ApprovalStatus, error) {
	return client.Do[api.ApprovalStatus](ctx, c.Client, client.Call{Method: http.MethodPost, Path: "/v1/approvals/" + id.String() + "/revocation", Body: r})
}
