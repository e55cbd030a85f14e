package client

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	bundlesPath = apiPrefix + "/bundles"
	importPath  = bundlesPath + "/import"
	// maxBundleResponseSize bounds a response that lists all blobs of a bundle or of an inventory.
	maxBundleResponseSize = 64 << 20
)

// ExportBundle returns a bundle as a tar archive, which the caller closes.
func (c *Client) ExportBundle(ctx context.Context, req admin.BundleRequest) (io.ReadCloser, error) {
	return c.callStream(ctx, request{method: http.MethodPost, path: bundlesPath + "/export", json: req, isResumable: true})
}

// ImportBundle sends a bundle as a tar archive. The archive may omit the blobs that the mesh has, and
// for a dry run all blobs. The transfer may take as long as it advances.
func (c *Client) ImportBundle(ctx context.Context, archive io.Reader, opts admin.ImportOptions) (admin.BundleImport, error) {
	query := url.Values{}
	for name, isSet := range map[string]bool{"dry-run": opts.DryRun, "allow-older": opts.AllowOlder} {
		if isSet {
			query.Set(name, "")
		}
	}
	body := &failureRecorder{r: archive}
	result, err := callSlowJSON[admin.BundleImport](ctx, c, request{
		method: http.MethodPost, path: importPath, query: query, body: body, waitsForCopies: true, isResumable: !opts.DryRun,
	})
	return result, body.preferBodyError(err)
}

// Inventory lists the blobs that a bundle for this mesh may omit, in the repositories that match
// pattern, or in all if that is "".
func (c *Client) Inventory(ctx context.Context, pattern string) (admin.Inventory, error) {
	return callSlowJSON[admin.Inventory](ctx, c, request{method: http.MethodGet, path: bundlesPath + "/inventory", query: nonEmptyQuery(map[string]string{"repo": pattern})})
}

// RecordInventory gives a centre the inventory that has come back from a site, as that site's report.
func (c *Client) RecordInventory(ctx context.Context, site string, inventory admin.Inventory) (admin.SitesChanged, error) {
	inventory.Blobs = inventory.Blobs[:0]
	return callJSON[admin.SitesChanged](ctx, c, request{method: http.MethodPost, path: apiPrefix + "/site-inventory", query: url.Values{"site": {site}}, json: inventory})
}

// SigningKey returns the public key of the mesh's bundles, which is created on first use. With replace
// the mesh discards its key, and makes a new one.
func (c *Client) SigningKey(ctx context.Context, replace bool) (admin.BundleKey, error) {
	return callJSON[admin.BundleKey](ctx, c, request{method: http.MethodPost, path: bundlesPath + "/key", query: boolFlagQuery("replace", replace)})
}

// TrustedKeys lists the keys whose bundles the mesh imports.
func (c *Client) TrustedKeys(ctx context.Context) (admin.TrustedKeys, error) {
	return callJSON[admin.TrustedKeys](ctx, c, request{method: http.MethodGet, path: bundlesPath + "/trust"})
}

// TrustKey lets bundles that key has signed change the repositories that match the patterns.
func (c *Client) TrustKey(ctx context.Context, key string, patterns []string) error {
	return c.callNoResult(ctx, request{method: http.MethodPut, path: bundlesPath + "/trust", json: admin.BundleKey{Key: key, Allow: patterns}})
}

// DistrustKey removes a trusted key, which is given whole or by its ID.
func (c *Client) DistrustKey(ctx context.Context, key string) error {
	return c.callNoResult(ctx, request{method: http.MethodDelete, path: bundlesPath + "/trust", query: url.Values{"key": {key}}})
}

// callSlowJSON is like callJSON, but has the timeouts of a transfer, and accepts a larger response.
func callSlowJSON[T any](ctx context.Context, c *Client, r request) (result T, _ error) {
	response, err := c.callStream(ctx, r)
	if err != nil {
		return result, err
	}
	defer response.Close()
	body, err := io.ReadAll(io.LimitReader(response, maxBundleResponseSize))
	if err == nil && json.Unmarshal(body, &result) != nil {
		err = c.notFlotillaError()
	}
	return result, err
}

// failureRecorder is a request body that remembers why it could not be read. net/http would report
// that as a failure of the connection.
type failureRecorder struct {
	r   io.Reader
	err atomic.Pointer[error] // atomic, because net/http may still be reading when the call returns
}

// Read implements io.Reader.
func (f *failureRecorder) Read(p []byte) (int, error) {
	n, err := f.r.Read(p)
	if err != nil && err != io.EOF {
		f.err.Store(&err)
	}
	return n, err
}

// preferBodyError returns the recorded error from reading the request body in place of err, if both are set.
// Otherwise it returns err.
func (f *failureRecorder) preferBodyError(err error) error {
	if cause := f.err.Load(); err != nil && cause != nil {
		return *cause
	}
	return err
}
