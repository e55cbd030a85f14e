package client

import (
	"context"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// EdgeStatus returns how a site follows its centre. It fails with status 404 if the mesh is no site.
func (c *Client) EdgeStatus(ctx context.Context) (admin.EdgeStatus, error) {
	status, err := callJSON[admin.EdgeStatus](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/edge/status"})
	if err == nil && status.State == "" {
		err = c.notFlotillaError()
	}
	return status, err
}
