package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// EdgeStatus returns how a site follows its centre. It fails with status 404 if the mesh is no site.
func (c *Client) EdgeStatus(ctx context.Context) (admin.EdgeStatus, error) {
	return c.fetchEdgeStatus(ctx, nil)
}

// EdgeStatusFor is EdgeStatus, and has the site ask its centre whether it may pull from repo. That fetches no image.
func (c *Client) EdgeStatusFor(ctx context.Context, repo string) (admin.EdgeStatus, error) {
	return c.fetchEdgeStatus(ctx, url.Values{"repo": {repo}})
}

// EdgeLink returns whether a site's link counts as unmetered.
func (c *Client) EdgeLink(ctx context.Context) (admin.EdgeLink, error) {
	return callJSON[admin.EdgeLink](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/edge/link"})
}

// SetEdgeLink tells a site that its link is metered, or unmetered for some time from now.
func (c *Client) SetEdgeLink(ctx context.Context, change admin.EdgeLinkChange) (admin.EdgeLink, error) {
	return callJSON[admin.EdgeLink](ctx, c, request{method: http.MethodPut, path: apiPrefix + "/edge/link", json: change})
}

func (c *Client) fetchEdgeStatus(ctx context.Context, query url.Values) (admin.EdgeStatus, error) {
	status, err := callJSON[admin.EdgeStatus](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/edge/status", query: query})
	if err == nil && status.State == "" {
		err = c.notFlotillaError()
	}
	return status, err
}
