package client

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Ping checks that the node's process is alive. It needs no credentials.
func (c *Client) Ping(ctx context.Context) error {
	_, err := c.callBytes(ctx, request{method: http.MethodGet, path: "/healthz", tokenOptional: true})
	return err
}

// Status returns the state of the mesh as the node sees it. Any account may call it.
func (c *Client) Status(ctx context.Context) (admin.Status, error) {
	status, err := callJSON[admin.Status](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/status", tokenOptional: true})
	if err == nil && status.Node.ID == "" {
		err = c.notFlotillaError()
	}
	return status, err
}

// Identity tells one mesh from another. Its fields are empty if the server does not report them.
type Identity struct {
	MeshID    string
	PublicURL string // the node's --public-url

	RegistryName string // the node's --registry-name
}

// Identify returns the identity of the mesh. It sends no credentials, because nodes also
// report their identity in a refusal, so it is safe to call on a host that is not trusted.
func (c *Client) Identify(ctx context.Context) (Identity, error) {
	ctx, cancel := context.WithTimeout(ctx, c.config.Timeout)
	defer cancel()
	req, err := c.newHTTPRequest(ctx, request{method: http.MethodGet, path: imagesPath, query: url.Values{"n": {"0"}}})
	if err != nil {
		return Identity{}, err
	}
	req.URL.User = nil
	resp, err := c.send(req)
	if err != nil {
		return Identity{}, err
	}
	defer resp.Body.Close()
	return Identity{resp.Header.Get("Flotilla-Mesh-Id"), resp.Header.Get("Flotilla-Public-Url"), resp.Header.Get("Flotilla-Registry-Name")}, nil
}

func memberPath(name string) string { return apiPrefix + "/members/" + url.PathEscape(name) }

// Drain starts to remove a member, by name or ID. The member hands over its
// blobs and then leaves the mesh permanently; Status shows the progress.
func (c *Client) Drain(ctx context.Context, member string) error {
	return c.callNoResult(ctx, request{method: http.MethodPut, path: memberPath(member) + "/drain"})
}

// PreviewDrain returns what the mesh would tolerate after Drain, or its refusal. It changes nothing.
func (c *Client) PreviewDrain(ctx context.Context, member string) (admin.Drain, error) {
	return callJSON[admin.Drain](ctx, c.DryRun(), request{method: http.MethodPut, path: memberPath(member) + "/drain"})
}

// CancelDrain returns a draining member to service.
func (c *Client) CancelDrain(ctx context.Context, member string) error {
	return c.callNoResult(ctx, request{method: http.MethodDelete, path: memberPath(member) + "/drain"})
}

// RemoveMember permanently removes a member at once. Blobs that only it holds are lost.
func (c *Client) RemoveMember(ctx context.Context, member string) error {
	return c.callNoResult(ctx, request{method: http.MethodDelete, path: memberPath(member)})
}

// SetCopies sets how many copies of each blob the mesh keeps.
func (c *Client) SetCopies(ctx context.Context, copies int) error {
	return c.callNoResult(ctx, request{method: http.MethodPut, path: apiPrefix + "/settings/copies", query: url.Values{"value": {strconv.Itoa(copies)}}})
}

// SetSurvivalGoal sets the loss that a confirmed push must survive: admin.SurviveNode or
// admin.SurviveZone.
func (c *Client) SetSurvivalGoal(ctx context.Context, goal string) error {
	return c.callNoResult(ctx, request{method: http.MethodPut, path: apiPrefix + "/settings/survive", query: url.Values{"value": {goal}}})
}

// SetMainZone sets the zone that should hold the leader, or clears the setting if zone is "". The
// votes move in the background; Status shows the progress.
func (c *Client) SetMainZone(ctx context.Context, zone string) error {
	const path = apiPrefix + "/settings/main-zone"
	if zone == "" {
		return c.callNoResult(ctx, request{method: http.MethodDelete, path: path})
	}
	return c.callNoResult(ctx, request{method: http.MethodPut, path: path, query: url.Values{"value": {zone}}})
}

// StateHash returns the hash of this node's metadata.
func (c *Client) StateHash(ctx context.Context) (admin.StateHash, error) {
	return callJSON[admin.StateHash](ctx, c, request{method: http.MethodGet, path: apiPrefix + "/statehash"})
}
