package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const webhooksPath = apiPrefix + "/webhooks"

// Webhooks returns all webhooks, without their secrets and the paths of their URLs.
func (c *Client) Webhooks(ctx context.Context) (admin.WebhookList, error) {
	return callJSON[admin.WebhookList](ctx, c, request{method: http.MethodGet, path: webhooksPath, tokenOptional: true})
}

// AddWebhook adds a webhook. If one has the same name, empty fields change nothing.
func (c *Client) AddWebhook(ctx context.Context, w admin.Webhook) (admin.WebhookChange, error) {
	return callJSON[admin.WebhookChange](ctx, c, request{method: http.MethodPost, path: webhooksPath, json: w})
}

// EditWebhook is EditUpstream for a webhook.
func (c *Client) EditWebhook(ctx context.Context, name string, edit admin.WebhookEdit) (admin.Applied, error) {
	return callJSON[admin.Applied](ctx, c, request{method: http.MethodPatch, path: webhooksPath, query: url.Values{"name": {name}}, json: edit})
}

// ReplayWebhook makes the mesh send a webhook's events again, from a change in the history to its end. It
// does not wait for the deliveries.
func (c *Client) ReplayWebhook(ctx context.Context, name string, replay admin.WebhookReplay) (admin.WebhookReplayed, error) {
	return callJSON[admin.WebhookReplayed](ctx, c, request{method: http.MethodPost, path: webhooksPath + "/replay", query: url.Values{"name": {name}}, json: replay})
}

// RemoveWebhook removes a webhook. Its pending events are not sent.
func (c *Client) RemoveWebhook(ctx context.Context, name string) (admin.WebhookChange, error) {
	return callJSON[admin.WebhookChange](ctx, c, request{method: http.MethodDelete, path: webhooksPath, query: url.Values{"name": {name}}})
}

// TestWebhook makes the mesh send a test event. A failure of the receiver is in the result, not the error.
func (c *Client) TestWebhook(ctx context.Context, name string) (admin.WebhookTest, error) {
	return callJSON[admin.WebhookTest](ctx, c, request{method: http.MethodPost, path: webhooksPath + "/test", query: url.Values{"name": {name}}})
}

// WebhookStatus returns the progress and the problems of all webhooks.
func (c *Client) WebhookStatus(ctx context.Context) (admin.WebhooksStatus, error) {
	return callJSON[admin.WebhooksStatus](ctx, c, request{method: http.MethodGet, path: webhooksPath + "/status", tokenOptional: true})
}
