package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	upstreamsPath = apiPrefix + "/upstreams"
	syncsPath     = apiPrefix + "/syncs"
)

// Upstreams returns the mirrored registries with their state, and without passwords.
func (c *Client) Upstreams(ctx context.Context) (admin.UpstreamList, error) {
	return callJSON[admin.UpstreamList](ctx, c, request{method: http.MethodGet, path: upstreamsPath, tokenOptional: true})
}

// Registries returns the mesh's own name and the hosts of its upstreams. It needs no administrator.
func (c *Client) Registries(ctx context.Context) (admin.RegistryList, error) {
	list, err := callJSON[admin.RegistryList](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/registries", tokenOptional: true})
	if err == nil && list.Upstreams == nil {
		err = c.notFlotillaError()
	}
	return list, err
}

// AddUpstream starts to mirror a registry, or changes the one with that host, in which empty fields change nothing.
func (c *Client) AddUpstream(ctx context.Context, upstream admin.Upstream) (admin.UpstreamChange, error) {
	return callJSON[admin.UpstreamChange](ctx, c, request{method: http.MethodPost, path: upstreamsPath, json: upstream})
}

// EditUpstream changes the fields of an upstream that edit names.
func (c *Client) EditUpstream(ctx context.Context, host string, edit admin.UpstreamEdit) (admin.Applied, error) {
	return callJSON[admin.Applied](ctx, c, request{method: http.MethodPatch, path: upstreamsPath, query: url.Values{"host": {host}}, json: edit})
}

// RemoveUpstream stops mirroring a registry. The mesh still serves the images that it holds.
func (c *Client) RemoveUpstream(ctx context.Context, host string) (admin.UpstreamChange, error) {
	return callJSON[admin.UpstreamChange](ctx, c, request{method: http.MethodDelete, path: upstreamsPath, query: url.Values{"host": {host}}})
}

// SetUpstreamOffline sets an upstream offline or online, and keeps its other settings.
func (c *Client) SetUpstreamOffline(ctx context.Context, host string, isOffline bool) (admin.UpstreamChange, error) {
	method := http.MethodDelete
	if isOffline {
		method = http.MethodPut
	}
	return callJSON[admin.UpstreamChange](ctx, c, request{method: method, path: upstreamsPath + "/offline", query: url.Values{"host": {host}}})
}

// AdmitImage ends the wait of a mirrored image for its upstream's minimum age.
func (c *Client) AdmitImage(ctx context.Context, repo string, d digest.Digest) (admin.ImageAdmission, error) {
	query := url.Values{"repo": {repo}, "digest": {d.String()}}
	return callJSON[admin.ImageAdmission](ctx, c, request{method: http.MethodPost, path: upstreamsPath + "/admit", query: query})
}

// TakeOver makes the repositories of an upstream the mesh's own, under their old names. Unless
// isForced is set, it fails if the upstream's syncs have not copied everything.
func (c *Client) TakeOver(ctx context.Context, host string, isForced bool) (admin.UpstreamChange, error) {
	query := url.Values{"host": {host}}
	if isForced {
		query.Set("force", "")
	}
	return callJSON[admin.UpstreamChange](ctx, c, request{method: http.MethodPut, path: upstreamsPath + "/takeover", query: query})
}

// UndoTakeOver makes a registry that was taken over an offline upstream again.
func (c *Client) UndoTakeOver(ctx context.Context, host string) (admin.UpstreamChange, error) {
	return callJSON[admin.UpstreamChange](ctx, c, request{method: http.MethodDelete, path: upstreamsPath + "/takeover", query: url.Values{"host": {host}}})
}

// Syncs returns all syncs.
func (c *Client) Syncs(ctx context.Context) (admin.SyncList, error) {
	return callJSON[admin.SyncList](ctx, c, request{method: http.MethodGet, path: syncsPath, tokenOptional: true})
}

// AddSync adds a sync and starts it. If one has the same Repo, empty fields change nothing.
func (c *Client) AddSync(ctx context.Context, sync admin.Sync) (admin.SyncChange, error) {
	return callJSON[admin.SyncChange](ctx, c, request{method: http.MethodPost, path: syncsPath, json: sync})
}

// EditSync is EditUpstream for the sync with this Repo. A changed sync starts a run.
func (c *Client) EditSync(ctx context.Context, repo string, edit admin.SyncEdit) (admin.Applied, error) {
	return callJSON[admin.Applied](ctx, c, request{method: http.MethodPatch, path: syncsPath, query: url.Values{"repo": {repo}}, json: edit})
}

// RemoveSync removes the sync with this Repo. The images that it copied stay.
func (c *Client) RemoveSync(ctx context.Context, repo string) (admin.SyncChange, error) {
	return callJSON[admin.SyncChange](ctx, c, request{method: http.MethodDelete, path: syncsPath, query: url.Values{"repo": {repo}}})
}

// RunSync starts the sync with this Repo now or, if it is running, again after that run. It does not wait for the end.
func (c *Client) RunSync(ctx context.Context, repo string) error {
	return c.callNoResult(ctx, request{method: http.MethodPost, path: syncsPath + "/run", query: url.Values{"repo": {repo}}})
}

// SyncStatus returns the progress of each sync's current or last run.
func (c *Client) SyncStatus(ctx context.Context) (admin.SyncsStatus, error) {
	return callJSON[admin.SyncsStatus](ctx, c, request{method: http.MethodGet, path: syncsPath + "/status", tokenOptional: true})
}
