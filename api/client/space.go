package client

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	spacePath  = apiPrefix + "/space"
	quotasPath = apiPrefix + "/quotas"
)

// Space returns the space of the repositories that match a pattern, with their quotas. The pattern ""
// matches all repositories that the caller may list.
func (c *Client) Space(ctx context.Context, pattern string) (admin.SpaceList, error) {
	all := admin.SpaceList{Repositories: []admin.RepositorySpace{}}
	for query := (url.Values{"repo": {pattern}}); ; {
		page, err := callJSON[admin.SpaceList](ctx, c, request{method: http.MethodGet, path: spacePath, query: query, tokenOptional: true})
		all.Repositories = append(all.Repositories, page.Repositories...)
		all.IdleUploadBytes += page.IdleUploadBytes
		all.Bucket = cmp.Or(all.Bucket, page.Bucket)
		for _, q := range page.Quotas {
			if !slices.ContainsFunc(all.Quotas, func(known admin.QuotaUsage) bool { return known.Name() == q.Name() }) {
				all.Quotas = append(all.Quotas, q)
			}
		}
		if err != nil || !page.More || len(page.Repositories) == 0 {
			return all, err
		}
		query.Set("last", page.Repositories[len(page.Repositories)-1].Repository)
	}
}

// UntaggedImages returns the untagged images of a repository, newest first.
func (c *Client) UntaggedImages(ctx context.Context, repo string) (admin.UntaggedList, error) {
	all := admin.UntaggedList{Images: []admin.UntaggedImage{}}
	for query := (url.Values{"repo": {repo}}); ; {
		page, err := callJSON[admin.UntaggedList](ctx, c, request{method: http.MethodGet, path: spacePath + "/untagged", query: query, tokenOptional: true})
		all.RepositorySpace, all.Images = page.RepositorySpace, append(all.Images, page.Images...)
		if err != nil || !page.More || len(page.Images) == 0 {
			return all, err
		}
		query.Set("last", page.Images[len(page.Images)-1].Digest.String())
	}
}

// Quotas returns all quotas with their usage.
func (c *Client) Quotas(ctx context.Context) (admin.QuotaList, error) {
	return callJSON[admin.QuotaList](ctx, c, request{method: http.MethodGet, path: quotasPath, tokenOptional: true})
}

// SetQuota adds a quota, or replaces the one with the same patterns.
func (c *Client) SetQuota(ctx context.Context, q admin.Quota) (admin.QuotaChange, error) {
	return callJSON[admin.QuotaChange](ctx, c, request{method: http.MethodPut, path: quotasPath, json: q})
}

// RemoveQuota removes the quota that has exactly these patterns.
func (c *Client) RemoveQuota(ctx context.Context, patterns []string) (admin.QuotaChange, error) {
	return callJSON[admin.QuotaChange](ctx, c, request{method: http.MethodDelete, path: quotasPath, query: url.Values{"repo": patterns}})
}
