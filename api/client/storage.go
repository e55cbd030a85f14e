package client

import (
	"context"
	"encoding/json"
	"io"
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
	return callJSON[admin.Dropped](ctx, c, request{method: http.MethodPost, path: gcPath, query: switchQuery("deleted", true)})
}

// SetUntaggedRetention sets how long the mesh keeps manifests without a tag; 0 means forever.
func (c *Client) SetUntaggedRetention(ctx context.Context, retention time.Duration) error {
	return c.callNoResult(ctx, request{method: http.MethodPut, path: gcPath + "/untagged", query: url.Values{"after": {retention.String()}}})
}

// Scrub makes this node start to verify its stored blobs now.
func (c *Client) Scrub(ctx context.Context) error {
	return c.callNoResult(ctx, request{method: http.MethodPost, path: apiPrefix + "/scrub"})
}

// Backup returns a tar archive of the metadata, and optionally of the blobs. The caller
// closes it. The metadata is the last entry, so an archive without it is incomplete. Only
// ctx bounds the transfer.
func (c *Client) Backup(ctx context.Context, withBlobs bool) (io.ReadCloser, error) {
	return c.callStream(ctx, request{method: http.MethodPost, path: apiPrefix + "/backup", query: switchQuery("blobs", withBlobs)})
}

// Restore loads an archive from Backup into a mesh that has no repositories. It replaces
// the accounts too, so the client's own may stop working. Only ctx bounds the transfer.
func (c *Client) Restore(ctx context.Context, archive io.Reader) (restored admin.Restored, _ error) {
	body, err := c.callStream(ctx, request{method: http.MethodPost, path: apiPrefix + "/restore", body: io.NopCloser(archive)})
	if err != nil {
		return restored, err
	}
	defer body.Close()
	if json.NewDecoder(io.LimitReader(body, maxResponseSize)).Decode(&restored) != nil {
		return restored, c.notFlotillaError()
	}
	return restored, nil
}
