package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const failoverPath = apiPrefix + "/failover"

// Failover returns the preview of a failover to zone, or its progress once it has begun. without names the lost nodes
// of zones that survive. It needs the mesh's secret, and fails with status 409 if the failover would be refused.
func (c *Client) Failover(ctx context.Context, zone string, without []string) (admin.Failover, error) {
	query := url.Values{"zone": {zone}, "without": without}
	return callJSON[admin.Failover](ctx, c, request{method: http.MethodGet, path: failoverPath, query: query})
}

// StartFailover begins a previewed failover, which then completes or expires within a minute without the client.
func (c *Client) StartFailover(ctx context.Context, failover admin.FailoverRequest) (admin.Failover, error) {
	return callJSON[admin.Failover](ctx, c, request{method: http.MethodPost, path: failoverPath, json: failover})
}
