package web_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

func TestPagesDoNotTrustAReportThatALostNodeHasOutdated(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		hosts := simnet.Of(t)
		r := newRegistry(t, nil)
		polled := newRegistry(t, func(cfg *node.Config) {
			cfg.Name = "n2"
			cfg.Join = []string{r.gossip}
			cfg.SecretFile = r.secret
		})
		r.addUser("root")
		r.operate(http.MethodPost, "site-pins", admin.SitePin{Site: "shop-*", Repo: "team-a/**", Tag: "stable"})
		r.release("v1")
		r.addShop("shop-1", polled.url)
		root := r.logIn("root")
		root.await("/sites/shop-1", "serves v1")

		// The node stores one change of the site's state at once, and the next only minutes later.
		time.Sleep(5 * time.Minute)
		r.release("v2")
		time.Sleep(time.Minute)
		r.release("v3")
		root.await(stablePage, "complete at 1 of 1 site")
		root.get("/sites/shop-1").want(200, "serves v3")

		hosts.Cut("n1", "n2")
		defer hosts.Heal("n1", "n2")
		root.await("/sites/shop-1", "No answer from n2").want(200, "last reported v", "may be stale", "Last known contact").lacks("serves v")
		time.Sleep(7 * time.Minute)
		root.await("/", "last known contact").want(200, "last reported v").lacks("serves v")
	})
}

func TestPagesOfHeldAndClonedSites(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newFleet(t)
		r.release("v1")
		secret := sitelist.NewSecret()
		report := func(site, body string) {
			r.send(r.plainClient(), http.MethodPut, sitelist.ReportPath, basicAuth(sitelist.Credentials(site, secret)), body).want(204)
		}
		for _, name := range []string{"shop-1", "shop-2"} {
			site := admin.NewSite{Name: name, SiteEdit: admin.SiteEdit{Allow: []string{"team-a/**"}}}
			token := r.operate(http.MethodPost, "sites", site).extract(`"token":\s*"([^"]+)"`)
			body := fmt.Sprintf(`{"token":%q,"name":%q,"meshID":%[2]q,"secretHash":%q}`, token, name, sitelist.HashSecret(secret))
			r.send(r.plainClient(), http.MethodPost, sitelist.EnrolPath, nil, body).want(200)
		}
		report("shop-1", `{"instance":"a","reason":"held","message":"the centre was restored"}`)
		for _, instance := range []string{"a", "b", "a"} {
			report("shop-2", `{"instance":"`+instance+`"}`)
		}

		root := r.logIn("root")
		root.get("/").want(200, "Sites that need attention", "the centre was restored", "several machines use its credential")
		root.get("/sites?state=held").want(200, "/sites/shop-1").lacks("/sites/shop-2")
		root.get("/sites/shop-1").want(200, "Resume this held site")
		root.get("/sites/shop-2").want(200, "cloned", "enrol each as a separate site").lacks("serves v1")
		root.get(stablePage).want(200, "complete at 0 of 2 sites", "2 stuck")
		root.press(root.get("/rollout/resume?site=shop-1").findForm("resume-sites")).want(200, "Resumed 1 site")
	})
}

func TestPagesOfAnAirGappedSite(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newFleet(t)
		r.release("v1")
		root := r.logIn("root")
		allow := []string{"team-a/**"}
		r.operate(http.MethodPost, "sites", admin.NewSite{Name: "shop-1", SiteEdit: admin.SiteEdit{Allow: allow}})
		block := admin.NewBlock{Repository: "team-a/api", Digest: r.pushImage("root", "team-a/api", "bad", ""), Reason: "crashes"}
		r.operate(http.MethodPost, "blocks", block)
		root.get("/blocks").want(200).lacks("shop-1")

		// From its first bundle on, the site may have images.
		key := r.operate(http.MethodPost, "bundles/key", nil).extract(`"key":\s*"([^"]+)"`)
		bundle := r.operate(http.MethodPost, "bundles/export", admin.BundleRequest{Site: "shop-1"}).body
		root.get("/blocks").want(200, "shop-1", "it is air-gapped")
		root.get("/sites/shop-1").want(200, "no inventory has confirmed its bundle").lacks("serves v1")

		site := newRegistry(t, nil)
		site.operate(http.MethodPut, "bundles/trust", admin.BundleKey{Key: key, Allow: allow})
		token, err := node.OperatorToken(site.secret, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		site.send(site.plainClient(), http.MethodPost, "/flotilla/v1/bundles/import", map[string]string{"Authorization": "Bearer " + token}, bundle).want(200)
		site.browser().await("/", "no connection (air-gapped)")

		inventory := site.operate(http.MethodGet, "bundles/inventory", nil).body
		r.operate(http.MethodPost, "site-inventory?site=shop-1", json.RawMessage(inventory))
		root.get("/sites/shop-1").want(200, "serves v1", "from an inventory file")
		root.get("/blocks").want(200, "1 of 1")

		r.release("v2")
		root.get("/sites/shop-1").want(200, "last reported v1 (desired: v2)")
	})
}
