package operator

import (
	"context"
	"net/url"
	"strconv"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
)

// PushPolicy stores the next version of the Rego policy, if its tests pass on the leader.
func (c *Client) PushPolicy(ctx context.Context, r api.PushPolicyRequest) (*api.PolicyVersion, error) {
	return client.Do[api.PolicyVersion](ctx, c.Client, change("/v1/policy", r))
}

// ShowPolicy returns a version of the Rego policy. A negative version means the newest.
func (c *Client) ShowPolicy(ctx context.Context, version int64) (*api.PolicyVersion, error) {
	q := url.Values{"linearizable": {"true"}}
	if version >= 0 {
		q.Set("version", strconv.FormatInt(version, 10))
	}
	return client.Do[api.PolicyVersion](ctx, c.Client, get("/v1/policy", q))
}

// Decisions returns a page of the decisions of the node that answers. The first cursor is 0. A
// cursor is valid for one node, so use a client with one address.
func (c *Client) Decisions(ctx context.Context, cursor uint64) (*api.PolicyDecisions, error) {
	q := url.Values{"cursor": {strconv.FormatUint(cursor, 10)}, "limit": {"500"}}
	return client.Do[api.PolicyDecisions](ctx, c.Client, get("/v1/policy/decisions", q))
}
