package web_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

func TestPagesFollowARelease(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		r.operate(http.MethodPut, "policy", json.RawMessage(
			`{"rules": [{"who": ["ann"], "repositories": ["team-a/**"], "allow": ["pull", "push", "list", "delete"]}]}`))
		profile := admin.SiteEdit{SetLabels: []string{"ring=1"}, Allow: []string{"team-a/**"}}
		token := r.operate(http.MethodPost, "sites", admin.NewSite{Name: "shop-1", SiteEdit: profile}).extract(`"token":\s*"([^"]+)"`)
		r.operate(http.MethodPost, "sites", admin.NewSite{Name: "shop-2", SiteEdit: profile})
		r.operate(http.MethodPost, "site-pins", admin.SitePin{Site: "shop-*", Repo: "team-a/**", Tag: "v1"})
		tokenFile := filepath.Join(t.TempDir(), "token")
		if err := os.WriteFile(tokenFile, []byte(token), 0o600); err != nil {
			t.Fatal(err)
		}
		newRegistry(t, func(cfg *node.Config) {
			cfg.EdgeOf = r.url
			cfg.EdgeTokenFile = tokenFile
		})
		root := r.browser()
		root.login("root", "rootrootroot", "/", nil).leads("/")
		ann := r.browser()
		ann.login("ann", "annannann", "/", nil).leads("/")

		const page = "/images/team-a/api:v1"
		root.await(page, "complete at 1 of 2 sites").want(200, "1 serving", "1 waiting", ">ring=1<", "/sites/shop-2").lacks("/sites/shop-1")
		root.get(page).want(200, "Site traffic for this image", "1 site downloaded ", " in full")
		root.get("/sites").want(200, "Site traffic", "1 site downloaded ", " in full")
		root.get("/sites/shop-1").want(200, "Last update", "downloaded ", " in full")
		root.get("/images/team-b/secret:v1").want(200).lacks("Rollout")
		root.get("/").want(200, ">1</strong> complete", ">1</strong> pending")
		root.follow(root.get("/pins").want(200, "team-a/**").lacks("Nothing is pinned"), "shop-*").want(200, "/sites/shop-1")
		ann.get(page).want(200).lacks("Rollout", "shop-1", "shop-2", "ring=1")
		ann.get("/").want(200).lacks("/sites")
		r.send(r.plainClient(), http.MethodGet, "/flotilla/v1/site-where?repo=team-a/api&ref=v1&site=*", basicAuth("ann", "annannann"), "").
			want(200, "serving").lacks("shop-", "ring=1")

		const loss = "1 site would lose 1 tag immediately"
		root.follow(root.get(page), "Delete the tag…").want(200, loss, "/sites/shop-1", "In use: ")
		ann.follow(ann.get(page), "Delete the tag…").want(200, loss).lacks("shop-1")

		old := root.get(page).field("ref")
		r.pushImage("root", "team-a/api", "v2", "")
		r.operate(http.MethodPost, "site-pause?site=shop-1", nil)
		ann.post(ann.previewTag("team-a/api:v2", "v1").want(200, "This tag is pinned for 2 sites").form("Move the tag"), nil).leads(page)
		root.await(page, "1 staged").want(200, "complete at 0 of 2 sites")
		root.get("/images/team-a/api@"+old).want(200, "possibly still served, at 1 site", "/sites/shop-1")
	})
}

func TestRolloutDrawsProgress(t *testing.T) {
	pages, err := web.New()
	if err != nil {
		t.Fatal(err)
	}
	var view web.Image
	view.Tag = "stable"
	view.Details.Size = 900
	view.Details.Platforms = []admin.PlatformImage{{Platform: "linux/amd64", Size: 500}, {Platform: "linux/arm64", Size: 400}}
	view.Sites.Rollout = admin.Rollout{
		All:        admin.RolloutGroup{Sites: 10_000, Phases: map[admin.RolloutPhase]int{admin.PhaseServing: 9998, admin.PhaseDownloading: 2}},
		Stragglers: []admin.Straggler{{Name: "a", MissingBytes: 100}, {Name: "b", MissingBytes: 100, Platforms: []string{"linux/arm64"}}},
	}
	w := httptest.NewRecorder()
	if err := pages.Write(w, 200, view); err != nil {
		t.Fatal(err)
	}
	reply{t, w.Code, w.Header(), w.Body.String()}.want(200, `x="98.98%" width="1.02%"`, `max="900" value="800"`, `max="400" value="300"`)
}
