package node

import (
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const (
	offlineHub = "upstreams: [{host: docker.io, offline: true}]\n"
	// shortNameTemplate has one entry of each section that has repository patterns of its own.
	shortNameTemplate = `
rules:
  - {who: [ci], repositories: [docker.io/alpine], allow: [pull]}
  - {who: [ci], repositories: ["**"], allow: [pull, push]}
anonymous: {pull: [docker.io/alpine]}
immutable: [{repositories: [docker.io/alpine], tags: ["3"]}]
quotas: [{repositories: [docker.io/alpine], bytes: 1GiB}]
retention: [{repositories: [docker.io/alpine], newest: 5}]
webhooks: [{name: scan, url: "RECEIVER", repositories: [docker.io/alpine], events: [deleted]}]
teams: [{name: hub, folder: docker.io}]
`
)

func newShortNameRules(t *testing.T) string {
	receiver := simnet.Of(t).StartServer(http.NotFoundHandler())
	t.Cleanup(receiver.Close)
	return strings.Replace(shortNameTemplate, "RECEIVER", receiver.URL, 1)
}

// grantByCommands writes pattern into the rules that no document has.
func (c *cluster) grantByCommands(pattern string) {
	c.t.Helper()
	operator, ctx, rights := c.webhookClient(0), c.t.Context(), admin.SiteEdit{Allow: []string{pattern}}
	_, teamErr := operator.SetTeamRules(ctx, "hub", admin.TeamRules{Rules: []admin.TeamRule{{Who: []string{"bob"}, Repositories: rights.Allow, Allow: []string{"pull"}}}}, false)
	_, addErr := operator.AddSite(ctx, admin.NewSite{Name: "shop", SiteEdit: rights})
	_, otherErr := operator.AddSite(ctx, admin.NewSite{Name: "ship", SiteEdit: admin.SiteEdit{Allow: []string{"app"}}})
	_, editErr := operator.EditSites(ctx, admin.SiteSelector{Site: "ship"}, rights)
	_, tokenErr := operator.AddSiteToken(ctx, admin.NewSiteToken{Name: "shops", Names: "shop-*", Uses: 1, SiteEdit: rights})
	if err := errors.Join(teamErr, addErr, otherErr, editErr, tokenErr); err != nil {
		c.t.Fatal(err)
	}
}

// awaitPatternWarnings waits until the status warns of the patterns of exactly these rules.
func (c *cluster) awaitPatternWarnings(rules ...string) {
	c.t.Helper()
	c.await("the warnings about patterns", func() error {
		status, err := c.webhookClient(0).Status(c.t.Context())
		notes := strings.Join(status.Notes, "\n")
		isMissing := func(name string) bool { return !strings.Contains(notes, "some patterns of "+name) }
		if err == nil && (strings.Count(notes, "some patterns of") != len(rules) || slices.ContainsFunc(rules, isMissing)) {
			err = errors.New(notes)
		}
		return err
	})
}

func (c *cluster) applyUnchanged(document string) (warnings string) {
	c.t.Helper()
	applied := c.applyDocument(document)
	if applied.Changes != "" {
		c.t.Fatalf("the same document changes:\n%s", applied.Changes)
	}
	return strings.Join(applied.Warnings, "\n")
}

func TestNewRulesUnderstandShortNames(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, shortNameRules := newCluster(t, 1), newShortNameRules(t)
		c.applyDocument(shortNameRules + offlineHub)
		if stored := c.getDocument("?all="); strings.Count(stored, "docker.io/library/alpine") != 6 {
			t.Errorf("the document is %s", stored)
		}
		c.applyUnchanged(shortNameRules + offlineHub)
		img := newImage(100)
		c.push(0, "docker.io/alpine", "3", img)
		if err := c.tryPush(0, "docker.io/alpine", "3", newImage(100)); err == nil {
			t.Error("the immutable tag was overwritten")
		}
		c.addAnnAndCI()
		c.do(0, http.StatusForbidden, http.MethodPost, "/v2/docker.io/alpine/blobs/uploads/", nil, "Authorization", ciLogin)
		c.do(0, http.StatusAccepted, http.MethodPost, "/v2/docker.io/busybox/blobs/uploads/", nil, "Authorization", ciLogin)
		c.pull(0, "docker.io/alpine", "3", img)
		c.grantByCommands("docker.io/alpine")
		c.awaitPatternWarnings()

		const others = "upstreams: [{host: docker.io, offline: true, deny: [nginx]}]\nteams: [{name: hub, folder: index.docker.io}]"
		if changes := c.applyDocument(others).Changes; !strings.Contains(changes, "library/nginx") || strings.Contains(changes, "team") {
			t.Errorf("the changes are %s", changes)
		}
		c.applyUnchanged(others)
	})
}

func TestStoredRulesKeepTheirMeaning(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, shortNameRules := newCluster(t, 1), newShortNameRules(t)
		c.addAnnAndCI()
		c.applyDocument(shortNameRules)
		c.grantByCommands("docker.io/alpine")
		c.awaitPatternWarnings()
		c.applyDocument(offlineHub)
		if warnings := c.applyUnchanged(shortNameRules + offlineHub); !strings.Contains(warnings, "write docker.io/library/alpine") {
			t.Errorf("the warnings are %s", warnings)
		}
		c.awaitPatternWarnings("the access policy", "teams", "quotas", "retention rules", "webhooks", "the rights of sites")
		if changes := c.applyDocument(strings.Replace(shortNameRules, `["3"]`, `["4"]`, 1)).Changes; strings.Count(changes, "library/") != 1 {
			t.Errorf("editing one rule changes:\n%s", changes)
		}
		c.applyDocument(strings.ReplaceAll(shortNameRules, "/alpine", "/library/alpine"))
		c.awaitPatternWarnings("teams", "the rights of sites")
	})
}

func TestRuleForOneUpstreamNeverCoversAllRepositories(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		centre := simnet.Of(t).StartServer(http.NotFoundHandler())
		defer centre.Close()
		host := strings.ReplaceAll(centre.Listener.Addr().String(), ":", "_")
		applied := c.applyDocument(`
upstreams: [{host: "*", url: "` + centre.URL + `", offline: true, deny: ["local/**"]}]
anonymous: {pull: ["` + host + `/**", "` + host + `/app"]}`)
		if !strings.Contains(applied.Changes, "pull "+host+"/**") || !strings.Contains(applied.Changes, "pull app") {
			t.Errorf("%+v", applied)
		}
		c.awaitPatternWarnings("the access policy")
	})
}

func TestDocumentTakesTheDurationsOfFlags(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		const document = "settings: {keepUntagged: 1d12h}\nretention: [{repositories: [app], for: 1.5d, untagged: 7d}]"
		c.applyDocument(document)
		c.applyUnchanged(document)
		for _, want := range []string{"keepUntagged: 36h", "for: 36h", "untagged: 7d"} { // forms that older members read
			if stored := c.getDocument("?all="); !strings.Contains(stored, want) {
				t.Errorf("no %q in %s", want, stored)
			}
		}
	})
}
