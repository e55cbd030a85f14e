package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const pinsPath = apiPrefix + "/pins"

// Pins returns all pins.
func (c *Client) Pins(ctx context.Context) (admin.PinList, error) {
	return callJSON[admin.PinList](ctx, c, request{method: http.MethodGet, path: pinsPath, tokenOptional: true})
}

// AddPin makes a zone hold the matching images permanently. If the pin exists, empty fields change nothing.
func (c *Client) AddPin(ctx context.Context, pin admin.Pin) (admin.PinChange, error) {
	return callJSON[admin.PinChange](ctx, c, request{method: http.MethodPost, path: pinsPath, json: pin})
}

// RemovePin removes the pin that has the same zone and patterns.
func (c *Client) RemovePin(ctx context.Context, pin admin.Pin) (admin.PinChange, error) {
	query := url.Values{"zone": {pin.Zone}, "repo": {pin.Repo}, "tag": {pin.Tag}}
	if pin.List != "" {
		query.Set("list", pin.List)
	}
	return callJSON[admin.PinChange](ctx, c, request{method: http.MethodDelete, path: pinsPath, query: query})
}

// PinStatus returns how much of each pin its zone holds.
func (c *Client) PinStatus(ctx context.Context) (admin.PinsStatus, error) {
	return callJSON[admin.PinsStatus](ctx, c, request{method: http.MethodGet, path: pinsPath + "/status", tokenOptional: true})
}
