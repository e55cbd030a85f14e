package web_test

import (
	"encoding/json"
	"html"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

// confirm posts the form of a preview with its hidden fields, and with a reason unless that is empty. It ticks the named boxes.
func (b browser) confirm(preview reply, reason string) reply {
	b.t.Helper()
	fields := url.Values{}
	for _, match := range regexp.MustCompile(`type="hidden" name="(\w+)" value="([^"]*)"`).FindAllStringSubmatch(preview.body, -1) {
		fields.Set(match[1], html.UnescapeString(match[2]))
	}
	if reason != "" {
		fields.Set("reason", reason)
	}

	header := map[string]string{"Accept": accepts, "Content-Type": "application/x-www-form-urlencoded", "Origin": b.url, "Sec-Fetch-Site": "same-origin"}
	return b.send(b.client, http.MethodPost, preview.extract(`class="fields" method="post" action="([^"]*)"`), header, fields.Encode())
}

func TestAnAdministratorPausesResumesAndRecalls(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		r.operate(http.MethodPut, "policy", json.RawMessage(
			`{"rules": [{"who": ["ann"], "repositories": ["**"], "allow": ["pull", "push", "list", "delete", "audit"]}]}`))
		profile := admin.SiteEdit{SetLabels: []string{"ring=1"}, Allow: []string{"team-a/**"}}
		token := r.operate(http.MethodPost, "sites", admin.NewSite{Name: "shop-1", SiteEdit: profile}).extract(`"token":\s*"([^"]+)"`)
		r.operate(http.MethodPost, "sites", admin.NewSite{Name: "ship-1", SiteEdit: profile})
		r.operate(http.MethodPost, "site-pins", admin.SitePin{Site: "shop-*", Labels: []string{"ring=1"}, Repo: "team-a/**", Tag: "stable"})
		tokenFile := filepath.Join(t.TempDir(), "token")
		if err := os.WriteFile(tokenFile, []byte(token), 0o600); err != nil {
			t.Fatal(err)
		}
		newRegistry(t, func(cfg *node.Config) {
			cfg.EdgeOf = r.url
			cfg.EdgeTokenFile = tokenFile
		})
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
		root.follow(root.get(page), "Pause sites…").want(200, "Pause 2 sites?")
		root.get("/rollout/pause?site=none").want(200, "No site matches none").lacks(`method="post" action="/rollout`)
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

		recall := root.follow(root.get("/"), "Recall team-a/till v3…").want(200, "Block and roll back", "v2")
		root.get("/blocks").want(200).lacks("team-a/till")
		ann.confirm(recall, "wrong prices").want(403)
		root.confirm(recall, " ").want(400, "reason is required")
		root.confirm(recall, "wrong <b>prices</b>").want(200, "The image is blocked", "1 tag was rolled back")
		root.get("/blocks").want(200, "wrong &lt;b&gt;prices")
		root.await(page, "complete at 1 of 1 site").want(200, "team-a/till:v2")
		r.operate(http.MethodGet, "audit", nil).want(200, `"addBlock"`)
	})
}
