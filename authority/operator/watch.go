package operator

import (
	"context"
	"net/url"
	"strconv"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
)

// Findings returns a page of the detectors' findings, newest first.
func (c *Client) Findings(ctx context.Context, q api.FindingQuery) (*api.FindingList, error) {
	query := url.Values{"linearizable": {"true"}, "all": {strconv.FormatBool(q.All)}, "before": {strconv.FormatUint(q.Before, 10)}}
	if q.Subject != "" {
		query.Set("subject", q.Subject)
	}
	return client.Do[api.FindingList](ctx, c.Client, get("/v1/findings", query))
}

// Resume lets the agent of a finding go on. Its revoked tokens stay revoked.
func (c *Client) Resume(ctx context.Context, r api.ResumeRequest) error {
	_, err := client.Do[struct{}](ctx, c.Client, change("/v1/findings/resume", r))
	return err
}

// Detectors returns the detectors' settings.
func (c *Client) Detectors(ctx context.Context) (*api.WatchSettings, error) {
	return client.Do[api.WatchSettings](ctx, c.Client, get("/v1/detectors", url.Values{"linearizable": {"true"}}))
}

// SetDetectors replaces the detectors' settings.
func (c *Client) SetDetectors(ctx context.Context, s api.WatchSettings) error {
	s.Rules = append([]api.WatchRule{}, s.Rules...) // the authority refuses an empty object
	_, err := client.Do[struct{}](ctx, c.Client, change("/v1/detectors", s))
	return err
}

// TryDetectors replays stored uses with other settings. It changes nothing.
func (c *Client) TryDetectors(ctx context.Context, r api.WatchTryRequest) (*api.WatchTryResponse, error) {
	return client.Do[api.WatchTryResponse](ctx, c.Client, change("/v1/detectors/try", r))
}
