package web_test

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestSitePages(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		root, ann := r.browser(), r.browser()
		root.login("root", "rootrootroot", "/", nil).leads("/")
		ann.login("ann", "annannann", "/", nil).leads("/")
		root.get("/images").want(200).lacks(`href="/sites"`)
		root.get("/sites").want(200, "flotilla edge add")

		var token admin.EnrolmentToken
		edit := admin.SiteEdit{SetLabels: []string{"ring=1"}, Allow: []string{"team-a/**"}, Window: new("22:00-06:00"), Budget: new(int64(2 << 30))}
		added := r.operate(http.MethodPost, "site-tokens", admin.NewSiteToken{Name: "shops", Names: "shop-*", Uses: 101, SiteEdit: edit})
		if err := json.Unmarshal([]byte(added.body), &token); err != nil {
			t.Fatal(err)
		}
		r.operate(http.MethodPost, "sites", admin.NewSite{Name: "ship", SiteEdit: admin.SiteEdit{Allow: edit.Allow}})
		r.operate(http.MethodPost, "site-pins", admin.SitePin{Site: "shop-*", Repo: "team-a/**", Together: true})
		secret := sitelist.NewSecret()
		var wg sync.WaitGroup
		for i := range 101 { // together, so that they share log entries
			wg.Go(func() {
				body := fmt.Sprintf(`{"token":%q,"name":"shop-%03d","meshID":"m%d","secretHash":%q}`, token.Token, i, i, sitelist.HashSecret(secret))
				resp, err := r.plainClient().Post(r.url+sitelist.EnrolPath, "application/json", strings.NewReader(body))
				if err != nil {
					t.Error(err)
					return
				}
				resp.Body.Close()
				if resp.StatusCode != http.StatusOK {
					t.Errorf("enrolment %d: %s", i, resp.Status)
				}
			})
		}
		wg.Wait()
		username, password := sitelist.Credentials("shop-007", secret)
		asSite := map[string]string{"Accept": accepts, "Authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte(username+":"+password))}
		r.send(r.plainClient(), http.MethodPut, sitelist.ReportPath, asSite, `{"instance":"i","reason":"held","message":"<script>alert(1)</script>",
		"leaving":[{"repo":"team-a/old","tag":"v0","until":"2030-01-15T12:00:00Z","digest":"sha256:`+strings.Repeat("0", 64)+`"}],
		"disk":{"total":2048,"free":1024},"incomplete":[{"repo":"team-a/api","tag":"v1","missingBytes":3072}]}`).want(204)

		const escaped = "&lt;script&gt;alert(1)"
		root.get("/images").want(200, `href="/sites"`)
		root.get("/sites").want(200, ">102</strong> total", ">1</strong> held", ">1</strong> pending", escaped, `href="/sites?after=shop-098"`).lacks("shop-099", "<script>")
		root.get("/sites?label=ring%3D1").want(200, `href="/sites?after=shop-099&amp;label=ring%3D1"`).lacks("/sites/ship")
		root.get("/sites?after=shop-098").want(200, "/sites/shop-099", "/sites/shop-100", "First page").lacks("More sites")
		root.get("/sites?site=P-00&state=held").want(200, ">10</strong> total", "/sites/shop-007").lacks("/sites/shop-008")
		root.get("/sites?site=hop-*").want(200, "No site matches")
		for _, parameter := range []string{"site", "label", "state"} {
			root.get("/sites?"+parameter+"=%22%3E%3Cscript%3Ealert(1)").want(400, escaped, `role="alert"`).lacks("<script>")
		}
		root.get("/sites/shop-007").want(200, escaped, "edge resume shop-007", "3.0 KiB", "22:00-06:00 UTC", "2.0 GiB per day", "(atomic)", `href="/images/team-a/api:v1"`).lacks("<script>")
		root.get("/sites/shop-007").want(200, "team-a/old:v0", "until 2030-01-15 12:00 UTC")
		root.get("/sites/ship").want(200, "pending", "pin add --site ship")
		r.operate(http.MethodPost, "site-pause?site=ship", nil)
		root.get("/sites/ship").want(200, "has not confirmed the pause", "edge resume ship")
		root.get("/images/team-a/api:v1").want(200, "0 of 101 sites", "1 stuck", escaped, "and 81 more sites").lacks("data-every", "<script>")
		root.get("/").want(200, "Sites that need attention", "/sites/shop-007", escaped).lacks("/sites/shop-008", "<script>", "Replication in progress")
		ann.get("/").want(200).lacks("shop-", "ring=1")
		r.browser().get("/").want(200).lacks("shop-", "ring=1", "team-a")
		root.get("/sites/none").want(404, "there is no site")

		ann.get("/images").want(200).lacks(`href="/sites"`)
		for _, path := range []string{"/sites", "/sites/shop-007", "/sites/shop-008", "/sites/none"} {
			ann.get(path).want(403).lacks("ring=1")
			r.browser().get(path).want(303)
			r.send(r.plainClient(), http.MethodGet, path, asSite, "").want(403, "may only").lacks("ring=1", `href="/sites"`)
		}
	})
}
