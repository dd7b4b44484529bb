// Package upstream makes the calls by which a replica gets keys, leases and other data from
// the authority. Package [authority/internal/feed] has the stream of revocations.
package upstream

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"github.com/fxamacker/cbor/v2"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/report"
)

// Client makes a replica's calls with a service's credential.
type Client struct{ *client.Client }

// New returns a client that uses the addresses, the credential and the connections of c.
func New(c *client.Client) *Client { return &Client{c} }

func get(path string, query url.Values) client.Call {
	return client.Call{Method: http.MethodGet, Path: path, Query: query}
}

func ask(path string, body any) client.Call {
	return client.Call{Method: http.MethodPost, Path: path, Body: body, Reads: true}
}

func change(path string, body any) client.Call {
	return client.Call{Method: http.MethodPost, Path: path, Body: body}
}

// Keys fetches the root keys of audiences. They are secret.
func (c *Client) Keys(ctx context.Context, audiences ...string) (*api.KeySet, error) {
	return client.Do[api.KeySet](ctx, c.Client, get("/v1/keys", url.Values{"audience": audiences}))
}

// Lease requests a lease of calls.
func (c *Client) Lease(ctx context.Context, r api.LeaseRequest) (*api.LeaseResponse, error) {
	return client.Do[api.LeaseResponse](ctx, c.Client, change("/v1/leases", r))
}

// Return gives back unused calls and closes the lease.
func (c *Client) Return(ctx context.Context, lease string, r api.ReturnRequest) (*api.ReturnResponse, error) {
	return client.Do[api.ReturnResponse](ctx, c.Client, change("/v1/leases/"+url.PathEscape(lease)+"/return", r))
}

// Registered asks whether a token is registered.
func (c *Client) Registered(ctx context.Context, r api.RegisteredRequest) (*api.RegisteredResponse, error) {
	return client.Do[api.RegisteredResponse](ctx, c.Client, ask("/v1/registered", r))
}

// Verify asks whether exactly this token set (in binary form) is genuine.
func (c *Client) Verify(ctx context.Context, set []byte) (*api.VerifyResponse, error) {
	return client.Do[api.VerifyResponse](ctx, c.Client, ask("/v1/verify", api.VerifyRequest{Set: set}))
}

// Consistency returns the proof that the log of size newer begins with the log of size older.
func (c *Client) Consistency(ctx context.Context, older, newer int64) (*api.Proof, error) {
	return client.Do[api.Proof](ctx, c.Client, get("/v1/audit/consistency",
		url.Values{"old": {strconv.FormatInt(older, 10)}, "new": {strconv.FormatInt(newer, 10)}}))
}

// Report sends a batch of uses. It tries each node once.
func (c *Client) Report(ctx context.Context, audience string, b *report.Batch) error {
	body, err := cbor.Marshal(b)
	if err != nil {
		return err
	}
	k := ask("/v1/uses", report.Encoded(body))
	k.Query = url.Values{"audience": {audience}}
	_, err = client.Do[struct{}](ctx, c.Client, k)
	return err
}

// ClaimApproval takes one approved call.
func (c *Client) ClaimApproval(ctx context.Context, id capability.TokenID, r api.ApprovalClaim) error {
	_, err := client.Do[struct{}](ctx, c.Client, change("/v1/approvals/"+id.String()+"/calls", r))
	return err
}

// SignBinding asks for the MAC of a binding.
func (c *Client) SignBinding(ctx context.Context, r api.BindingRequest) (*api.BindingResponse, error) {
	return client.Do[api.BindingResponse](ctx, c.Client, ask("/v1/bindings", r))
}
