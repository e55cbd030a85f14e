package web_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// confirm posts the form of a preview, with a reason unless that is empty.
func (b browser) confirm(preview reply, reason string) reply {
	b.t.Helper()
	form := preview.findForm(`class="fields" method="post"`)
	if reason != "" {
		form = form.with("reason", reason)
	}
	return b.press(form)
}

func TestAnAdministratorPausesResumesAndRecalls(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		r.operate(http.MethodPut, "policy", json.RawMessage(
			`{"rules": [{"who": ["ann"], "repositories": ["**"], "allow": ["pull", "push", "list", "delete", "audit"]}]}`))
		profile := admin.SiteEdit{SetLabels: []string{"ring=1"}, Allow: []string{"team-a/**"}}
		r.addShop("shop-1", r.url)
		r.operate(http.MethodPost, "sites", admin.NewSite{Name: "ship-1", SiteEdit: profile})
		r.operate(http.MethodPost, "site-pins", admin.SitePin{Site: "shop-*", Labels: []string{"ring=1"}, Repo: "team-a/**", Tag: "stable"})
		release := func(version string) {
			r.pushImage("root", "team-a/till", version, "")
			r.operate(http.MethodPut, "tags?repo=team-a/till&tag=stable&ref="+version, nil)
		}

		const page = "/images/team-a/till:stable"
		root, ann := r.browser(), r.browser()
		root.login("root", "rootrootroot", "/", nil).leads("/")
		ann.login("ann", "annannann", "/", nil).leads("/")
		release("v1")
		root.await(page, "complete at 1 of 1 site")

		pause := root.follow(root.get("/"), "Pause sites…").want(200, "Pause 1 site?", `value="shop-*"`, `value="ring=1"`)
		root.follow(root.get(page), "Pause sites…").want(200, "Pause 1 site?", "/sites/shop-1").lacks("ship-1")
		root.get("/rollout/pause").want(200, "Choose the sites").lacks("<button>Pause")
		root.get("/rollout/pause?site=none").want(200, "No site matches none").lacks("<button>Pause")
		root.get("/sites/shop-1").want(200).lacks("pause")
		ann.get(page).want(200, "Rollout").lacks("/rollout/")
		ann.get("/").want(200).lacks("/rollout/")
		ann.get("/rollout/pause").want(403)
		ann.confirm(pause, "").want(403)
		root.confirm(pause, "").want(200, "Requested a pause of 1 site")
		r.operate(http.MethodGet, "sites/shop-1", nil).want(200, "hold-new-tags")
		r.operate(http.MethodPost, "site-pause?site=shop-1&hold-new-tags=false", nil)
		r.operate(http.MethodGet, "sites/shop-1", nil).want(200, "paused").lacks("hold-new-tags")
		r.operate(http.MethodPost, "site-pause?site=shop-1", nil)
		r.operate(http.MethodGet, "sites/shop-1", nil).want(200, "hold-new-tags")

		release("v2")
		root.await(page, "1 staged")
		outdated := root.follow(root.get("/"), "Resume sites…").want(200, "Resume 1 site?", "v2")
		release("v3")
		root.await(page, "1 staged")
		ann.confirm(outdated, "").want(403)
		current := root.confirm(outdated, "").want(409, "have moved since the preview", "v3")
		root.get(page).want(200, "1 staged")
		root.confirm(current, "").want(200, "Resumed 1 site")
		root.await(page, "complete at 1 of 1 site")

		recall := root.follow(root.get("/"), "Recall team-a/till v3…").want(200, "Recall team-a/till v3 (", "Block and roll back", "v2")
		root.get("/blocks").want(200).lacks("team-a/till")
		ann.confirm(recall, "wrong prices").want(403)
		root.confirm(recall, " ").want(400, "reason is required")
		root.confirm(recall, strings.Repeat("é", 101)).want(400, "200 bytes", `value="`+strings.Repeat("é", 101))
		root.confirm(recall, "wrong <b>prices</b>").want(200, "The image is blocked", "1 tag was rolled back")
		root.get("/blocks").want(200, "wrong &lt;b&gt;prices")
		root.await(page, "complete at 1 of 1 site").want(200, "team-a/till:v2")
		root.get("/").want(200, "Pause sites…").lacks("/rollout/recall")
		root.get("/blocks").want(200, "1 of 1").lacks("ship-1")
		root.awaitThat("/", func(page string) bool { return !strings.Contains(page, "not confirmed a block") })
		r.operate(http.MethodGet, "audit", nil).want(200, `"addBlock"`)
	})
}
