package operator

import (
	"context"
	"net/url"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
)

// PushTrust replaces the trust file with this TOML text.
func (c *Client) PushTrust(ctx context.Context, text string) (*api.TrustChange, error) {
	return client.Do[api.TrustChange](ctx, c.Client, change("/v1/trust", &api.TrustRequest{Text: text}))
}

// Trust returns the trust file.
func (c *Client) Trust(ctx context.Context) (*api.TrustInfo, error) {
	return client.Do[api.TrustInfo](ctx, c.Client, get("/v1/trust", url.Values{"linearizable": {"true"}}))
}

// RegisterAgent registers an agent, or replaces it.
func (c *Client) RegisterAgent(ctx context.Context, r *api.AgentRequest) (*api.RegisteredAgent, error) {
	return client.Do[api.RegisteredAgent](ctx, c.Client, change("/v1/agents", r))
}

// Agents returns a page of the registered agents. cursor is empty, or Next of the page before.
func (c *Client) Agents(ctx context.Context, cursor string) (*api.AgentList, error) {
	return client.Do[api.AgentList](ctx, c.Client, get("/v1/agents", url.Values{"linearizable": {"true"}, "cursor": {cursor}}))
}

// Agent returns a registered agent.
func (c *Client) Agent(ctx context.Context, name string) (*api.RegisteredAgent, error) {
	return client.Do[api.RegisteredAgent](ctx, c.Client, get("/v1/agents/"+url.PathEscape(name), url.Values{"linearizable": {"true"}}))
}

// DisableAgent disables an agent, and revokes its grants and tokens.
func (c *Client) DisableAgent(ctx context.Context, name, reason string) (*api.TrustChange, error) {
	return client.Do[api.TrustChange](ctx, c.Client, change("/v1/agents/"+url.PathEscape(name)+"/disable", &api.DisableAgentRequest{Reason: reason}))
}
