package client

import (
	"context"
	"encoding/json"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// AddOrEditUpstream is AddUpstream for a caller that also clears fields, which an admin.Upstream cannot express.
func (c *Client) AddOrEditUpstream(ctx context.Context, host string, edit admin.UpstreamEdit) (admin.UpstreamChange, error) {
	return postEdit[admin.UpstreamChange](ctx, c, request{path: upstreamsPath}, admin.Upstream{Host: host}, edit)
}

// AddOrEditSync is AddOrEditUpstream for the sync with this Repo.
func (c *Client) AddOrEditSync(ctx context.Context, repo string, edit admin.SyncEdit) (admin.SyncChange, error) {
	return postEdit[admin.SyncChange](ctx, c, request{path: syncsPath}, admin.Sync{Repo: repo}, edit)
}

// AddOrEditWebhook is AddOrEditUpstream for a webhook.
func (c *Client) AddOrEditWebhook(ctx context.Context, name string, edit admin.WebhookEdit) (admin.WebhookChange, error) {
	return postEdit[admin.WebhookChange](ctx, c, request{path: webhooksPath}, admin.Webhook{Name: name}, edit)
}

// AddOrEditPin is AddOrEditUpstream for a pin.
func (c *Client) AddOrEditPin(ctx context.Context, pin admin.Pin, edit admin.PinEdit) (admin.PinChange, error) {
	return postEdit[admin.PinChange](ctx, c, request{path: pinsPath}, pin, edit)
}

// AddOrEditSitePin is AddOrEditUpstream for a pin for sites.
func (c *Client) AddOrEditSitePin(ctx context.Context, pin admin.SitePin, edit admin.SitePinEdit) (admin.PinChange, error) {
	req := request{path: sitePinsPath, query: boolFlagQuery("allow-incomplete", edit.AllowsIncomplete)}
	return postEdit[admin.PinChange](ctx, c, req, pin, edit)
}

// AddOrEditTeam is AddOrEditUpstream for a team.
func (c *Client) AddOrEditTeam(ctx context.Context, name string, edit admin.TeamEdit) (admin.Applied, error) {
	return postEdit[admin.Applied](ctx, c, request{path: teamsPath}, admin.TeamEntry{Name: name}, edit)
}

// postEdit sends one object with the fields of entry and of edit. Those of edit take precedence.
func postEdit[R, T any](ctx context.Context, c *Client, req request, entry T, edit admin.Edit[T]) (result R, _ error) {
	var fields map[string]json.RawMessage
	for _, part := range []any{entry, edit} {
		text, err := json.Marshal(part)
		if err != nil {
			return result, err
		}
		if err := json.Unmarshal(text, &fields); err != nil {
			return result, err
		}
	}

	req.method = http.MethodPost
	req.json = fields
	return callJSON[R](ctx, c, req)
}
