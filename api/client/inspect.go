package client

import (
	"context"
	"io"
	"net/http"
	"net/url"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const inspectPath = apiPrefix + "/inspect"

// Inspect describes an image and its attachments. The platform selects the config of an index, as
// os/architecture[/variant][:version] or by digest; "" selects a default.
func (c *Client) Inspect(ctx context.Context, repo, ref, platform string) (admin.ImageDetails, error) {
	query := nonEmptyQuery(map[string]string{"repo": repo, "ref": ref, "platform": platform})
	r := request{method: http.MethodGet, path: inspectPath, query: query, tokenOptional: true}
	return callJSON[admin.ImageDetails](ctx, c, r)
}

// OpenFile returns the content of a file of a manifest, or of the manifest itself if both digests are
// equal. The caller closes it, and should verify the digest.
func (c *Client) OpenFile(ctx context.Context, repo string, manifest, file digest.Digest) (io.ReadCloser, error) {
	query := url.Values{"repo": {repo}, "ref": {manifest.String()}, "digest": {file.String()}}
	return c.callStream(ctx, request{method: http.MethodGet, path: inspectPath + "/file", query: query, tokenOptional: true})
}

// VerifyAllTags checks the existing tags against the rules that require signatures and attestations.
func (c *Client) VerifyAllTags(ctx context.Context) (admin.RequirementReport, error) {
	return callJSON[admin.RequirementReport](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/verify"})
}
