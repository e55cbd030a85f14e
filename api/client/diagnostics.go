package client

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"time"
)

// Diagnostics returns a tar archive for a bug report, which the caller must close. Each node profiles its CPU
// for cpuProfile, or not at all if that is zero.
func (c *Client) Diagnostics(ctx context.Context, cpuProfile time.Duration) (io.ReadCloser, error) {
	return c.callStream(ctx, request{method: http.MethodPost, path: apiPrefix + "/diagnostics", query: url.Values{"cpu": {cpuProfile.String()}}})
}
