package operator

import (
	"context"
	"net/url"
	"strconv"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/capability"
)

// UseQuery selects reported calls. Zero fields match all.
type UseQuery struct {
	Subject, Agent, Audience, Code string

	Token        string // the id of a token, or of the highest grant above it
	Text         string // a part of the subject, agent, action, resource or route, or a refusal's reference
	Refused      bool
	Since, Until time.Time
	Cursor       string // Next of the previous page
	Limit        int    // page size; 0: the node's default
}

// Uses lists one page of reported calls, newest first.
func (c *Client) Uses(ctx context.Context, q UseQuery) (*api.UseList, error) {
	v := url.Values{}
	for name, text := range map[string]string{
		"subject": q.Subject, "agent": q.Agent, "audience": q.Audience, "code": q.Code, "token": q.Token, "text": q.Text, "cursor": q.Cursor,
	} {
		setIf(v, name, text)
	}
	for name, t := range map[string]time.Time{"since": q.Since, "until": q.Until} {
		if !t.IsZero() {
			v.Set(name, strconv.FormatInt(max(1, t.UnixMilli()), 10))
		}
	}
	setLimit(v, q.Limit)
	if q.Refused {
		v.Set("refused", "true")
	}
	return client.Do[api.UseList](ctx, c.Client, get("/v1/uses", v))
}

// ForgetUses deletes a subject's reported calls on all nodes.
func (c *Client) ForgetUses(ctx context.Context, r api.ForgetUsesRequest) (*api.ForgetUsesResponse, error) {
	return client.Do[api.ForgetUsesResponse](ctx, c.Client, change("/v1/uses/forget", r))
}

// Trace returns the history of a token or a grant, also after its end.
func (c *Client) Trace(ctx context.Context, id capability.TokenID) (*api.Trace, error) {
	return client.Do[api.Trace](ctx, c.Client, get("/v1/tokens/"+id.String()+"/trace", nil))
}
