package client

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const gcPath = apiPrefix + "/gc"

// NoLimit makes Garbage return as many entries as the node allows.
const NoLimit = -1

// Garbage lists what a round of garbage collection would delete now, in at most limit
// entries. With limit 0 it returns only the totals.
func (c *Client) Garbage(ctx context.Context, limit int) (admin.Garbage, error) {
	query := url.Values{}
	if limit >= 0 {
		query.Set("n", strconv.Itoa(limit))
	}
	return callJSON[admin.Garbage](ctx, c, request{method: http.MethodGet, path: gcPath, query: query})
}

// CollectGarbage starts a round of garbage collection on all reachable nodes.
func (c *Client) CollectGarbage(ctx context.Context) error {
	return c.callNoResult(ctx, request{method: http.MethodPost, path: gcPath})
}

// PurgeDeleted frees the space of deleted images now, without the usual grace period.
// Pushes that are running may fail.
func (c *Client) PurgeDeleted(ctx context.Context) (admin.Dropped, error) {
	return callJSON[admin.Dropped](ctx, c, request{method: http.MethodPost, path: gcPath, query: boolFlagQuery("deleted", true)})
}

// SetUntaggedRetention sets how long the mesh keeps manifests without a tag; 0 means forever.
func (c *Client) SetUntaggedRetention(ctx context.Context, retention time.Duration) error {
	return c.callNoResult(ctx, request{method: http.MethodPut, path: gcPath + "/untagged", query: url.Values{"after": {retention.String()}}})
}

// Scrub makes this node start to verify its stored blobs now.
func (c *Client) Scrub(ctx context.Context) error {
	return c.callNoResult(ctx, request{method: http.MethodPost, path: apiPrefix + "/scrub"})
}
