package client

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// SiteUsage returns one page of what the selected sites have exchanged with this centre in a month.
func (c *Client) SiteUsage(ctx context.Context, q admin.UsageQuery) (admin.UsageReport, error) {
	query := siteQuery(q.SiteSelector, map[string]string{"month": q.Month, "after": q.After})
	return callJSON[admin.UsageReport](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/site-usage", query: query})
}

// SiteLog returns the logbook of a site, which may have been removed.
func (c *Client) SiteLog(ctx context.Context, site string) (admin.SiteLog, error) {
	query := url.Values{"site": {site}}
	return callJSON[admin.SiteLog](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/site-log", query: query})
}

// WhereAtTime returns one page of what the logbooks of the selected sites say about an image at one time.
func (c *Client) WhereAtTime(ctx context.Context, q admin.ImageAtTimeQuery) (admin.ImageAtTime, error) {
	query := siteQuery(q.SiteSelector, map[string]string{
		"repo":  q.Repository,
		"ref":   q.Reference,
		"at":    q.Time.UTC().Format(time.RFC3339),
		"after": q.After,
	})
	return callJSON[admin.ImageAtTime](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/site-history", query: query})
}
