package client

import (
	"context"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const retentionPath = apiPrefix + "/retention"

// Delete previews a deletion, or carries it out if the request has the plan of a preview. It fails with
// status 412 if that plan is outdated. It follows the access policy, and needs no administrator.
func (c *Client) Delete(ctx context.Context, r admin.DeletionRequest) (admin.Deletion, error) {
	return callJSON[admin.Deletion](ctx, c, request{method: http.MethodPost, path: apiPrefix + "/deletions", json: r, tokenOptional: true})
}

// RetentionStatus returns the retention rules, and what they would remove now.
func (c *Client) RetentionStatus(ctx context.Context) (admin.RetentionStatus, error) {
	return callJSON[admin.RetentionStatus](ctx, c, request{method: http.MethodGet, path: retentionPath, tokenOptional: true})
}

// ConfirmRetention lets the retention rules remove this many tags, which must be RetentionStatus.Due.
func (c *Client) ConfirmRetention(ctx context.Context, tags int) (admin.RetentionConfirmation, error) {
	return callJSON[admin.RetentionConfirmation](ctx, c, request{method: http.MethodPost, path: retentionPath + "/confirm", json: admin.RetentionConfirmation{Tags: tags}})
}
