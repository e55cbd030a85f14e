package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const teamsPath = apiPrefix + "/teams"

func teamPath(name string) string { return teamsPath + "/" + url.PathEscape(name) }

// Teams returns the teams that the client may see, with their rules and robots. A team's robots are
// accounts named TEAM+NAME, which AddAccount, RotateSecret and RemoveAccount manage.
func (c *Client) Teams(ctx context.Context) (admin.TeamList, error) {
	return callJSON[admin.TeamList](ctx, c, request{method: http.MethodGet, path: teamsPath})
}

// PutTeam adds a team. If it exists, empty fields change nothing, and its rules and robots stay.
func (c *Client) PutTeam(ctx context.Context, team admin.TeamEntry) (admin.Applied, error) {
	return callJSON[admin.Applied](ctx, c, request{method: http.MethodPost, path: teamsPath, json: team})
}

// RemoveTeam removes a team with its rules and robots, which the result lists. Its repositories stay.
func (c *Client) RemoveTeam(ctx context.Context, name string) (admin.Applied, error) {
	return callJSON[admin.Applied](ctx, c, request{method: http.MethodDelete, path: teamPath(name)})
}

// SetTeamRules replaces a team's rules, and returns the changes. rules.Rules must not be nil. With
// dryRun nothing is changed.
func (c *Client) SetTeamRules(ctx context.Context, name string, rules admin.TeamRules, dryRun bool) (admin.Applied, error) {
	return callJSON[admin.Applied](ctx, c, request{method: http.MethodPut, path: teamPath(name) + "/rules", query: boolFlagQuery("dry-run", dryRun), json: rules})
}
