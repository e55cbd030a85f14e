package client

import (
	"context"
	"net/http"
	"strconv"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const releasesPath = apiPrefix + "/releases"

// Releases returns one page of the releases that the client may list.
func (c *Client) Releases(ctx context.Context, q admin.ReleaseQuery) (admin.ReleaseList, error) {
	query := nonEmptyQuery(map[string]string{"repo": q.Repository, "tag": q.Tag, "list": q.List, "before": q.Before})
	if q.Limit > 0 {
		query.Set("n", strconv.Itoa(q.Limit))
	}
	return callJSON[admin.ReleaseList](ctx, c, request{method: http.MethodGet, path: releasesPath, query: query, tokenOptional: true})
}

// PreviewRollback returns what RollBackRelease would change.
func (c *Client) PreviewRollback(ctx context.Context, r admin.RollbackRequest) (admin.RollbackPlan, error) {
	query := nonEmptyQuery(map[string]string{"repo": r.Repository, "tag": r.Tag, "to": r.To})
	if r.Change > 0 {
		query.Set("change", strconv.FormatUint(r.Change, 10))
	}
	return callJSON[admin.RollbackPlan](ctx, c, request{method: http.MethodGet, path: releasesPath + "/rollback", query: query, tokenOptional: true})
}

// RollBackRelease returns tags to an earlier release in one transaction. r must have the Plan of its preview.
func (c *Client) RollBackRelease(ctx context.Context, r admin.RollbackRequest) (admin.RollbackPlan, error) {
	return callJSON[admin.RollbackPlan](ctx, c, request{method: http.MethodPost, path: releasesPath + "/rollback", json: r, tokenOptional: true})
}

// PreviewResume returns which tags ResumeSites would switch.
func (c *Client) PreviewResume(ctx context.Context, sites admin.SiteSelector) (admin.ResumePreview, error) {
	return callJSON[admin.ResumePreview](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/site-resume", query: siteQuery(sites, nil)})
}
