package client_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestTeamAndAuditorCalls uses a whole node, which has real upstreams, webhooks and sites with secrets.
func TestTeamAndAuditorCalls(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		operator, server := newMesh(t)
		ctx := t.Context()
		remote := simnet.Of(t).StartServer(http.NotFoundHandler())
		defer remote.Close()
		_, err := operator.ApplyPolicy(ctx, fmt.Appendf(nil, `
accounts: [{name: ann@example.org, password: hunter2-ann}, {name: eve, password: hunter2-eve, groups: [security]}]
rules: [{who: ["group:security"], repositories: ["**"], allow: [audit]}]
upstreams: [{host: a.example, url: %q, username: mesh, password: hunter2-upstream}]
webhooks: [{name: deploy, url: "%[1]s/hunter2-path?key=hunter2-query", secret: hunter2-0123456789abcdef}]
`, remote.URL), false)
		check(t, err)
		siteToken, err := operator.AddSiteToken(ctx, admin.NewSiteToken{Name: "shops", Names: "shop-*", Uses: 1, SiteEdit: admin.SiteEdit{Allow: []string{"shop/**"}}})
		check(t, err)
		applied, err := operator.PutTeam(ctx, admin.TeamEntry{Name: "hub", Folder: "a.example/hub", Admins: []string{"group:leads"}})
		expect(t, applied, err, len(applied.Warnings) == 1)
		_, err = operator.SetGroups(ctx, "ann@example.org", []string{"leads"})
		check(t, err)

		ann := newClient(t, client.Config{Server: server, Account: "ann@example.org", Password: "hunter2-ann"})
		robot, err := ann.AddAccount(ctx, admin.NewAccount{Name: "hub+ci", Kind: admin.RobotAccount})
		check(t, err)
		rule := admin.TeamRule{Who: []string{"hub+ci"}, Repositories: []string{"a.example/hub/**"}, Allow: []string{"pull", "push"}}
		_, err = ann.SetTeamRules(ctx, "hub", admin.TeamRules{Rules: []admin.TeamRule{rule}}, false)
		check(t, err)
		rotated, err := ann.RotateSecret(ctx, "hub+ci", admin.NewSecret{KeepOld: time.Hour})
		check(t, err)
		withOldSecret := newClient(t, client.Config{Server: server, Account: "hub+ci", Password: robot.Secret})
		access, err := withOldSecret.CheckAccess(ctx, "", "a.example/hub/app") // the rule allows a push, but the repository is mirrored
		expect(t, access, err, err == nil && access.Actions[0].Allowed && !access.Actions[1].Allowed)
		access, err = withOldSecret.CheckAccess(ctx, "", "a.example/other")
		expect(t, access, err, err == nil && !access.Actions[0].Allowed)
		_, err = ann.EndOldSecrets(ctx, "hub+ci")
		check(t, err)
		_, err = withOldSecret.CheckAccess(ctx, "", "a.example/hub/app")
		expectStatus(t, err, http.StatusUnauthorized)

		eve := newClient(t, client.Config{Server: server, Account: "eve", Password: "hunter2-eve"})
		document, err := eve.Policy(ctx, true)
		check(t, err)
		seen := string(document)
		read := func(result any, err error) {
			t.Helper()
			check(t, err)
			encoded, err := json.Marshal(result)
			check(t, err)
			seen += string(encoded)
		}
		read(eve.Accounts(ctx))
		read(eve.Teams(ctx))
		read(eve.Upstreams(ctx))
		read(eve.Webhooks(ctx))
		read(eve.WebhookStatus(ctx))
		read(eve.SiteTokens(ctx))
		for _, secret := range []string{"hunter2", "$2a$", siteToken.Token, rotated.Secret} {
			expect(t, seen, nil, !strings.Contains(seen, secret) && strings.Contains(seen, "lastUsed"))
		}
		applied, err = operator.ApplyPolicy(ctx, document, false)
		expect(t, applied, err, applied.Changes == "")

		_, err = eve.ChangePassword(ctx, admin.PasswordChange{Old: "hunter2-eve", New: "another password"})
		check(t, err)
		applied, err = operator.RemoveTeam(ctx, "hub")
		expect(t, applied, err, strings.Contains(applied.Changes, "- robot: hub+ci"))
	})
}
