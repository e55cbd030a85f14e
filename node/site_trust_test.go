package node

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// newSelfSigned returns the TLS settings of a door, and the authority that verifies them.
func newSelfSigned(t *testing.T) (*tls.Config, string) {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: rand.Text()}, NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}, SessionTicketsDisabled: true},
		string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func (h *headOffice) offer(field, value string) {
	h.t.Helper()
	h.administer(http.MethodPatch, "site-trust", fmt.Sprintf(`{%q:%q}`, field, value))
}

// awaitTrust waits until the only site has the state, with a reason that contains why.
func (h *headOffice) awaitTrust(state, why string) {
	h.t.Helper()
	h.await("the trust is "+state+" "+why, func() error {
		var trust admin.SiteTrust
		body := h.administer(http.MethodGet, "site-trust", "")
		if json.Unmarshal(body, &trust) != nil || trust.Counts[state] != 1 || !strings.Contains(fmt.Sprint(trust.Unconfirmed), why) {
			return fmt.Errorf("%s", body)
		}
		return nil
	})
}

// deliver releases a new pos/till:stable, and waits until the shop has it.
func (h *headOffice) deliver() image {
	h.t.Helper()
	img := newImage(100)
	h.publish("pos/till", "stable", img)
	h.awaitShop(admin.SiteComplete, "", img)
	return img
}

// newShopBehindDoor returns a complete shop whose --edge-of is the door.
func (h *headOffice) newShopBehindDoor() (*cluster, *door) {
	h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"**","tag":"stable"}`)
	shop, d := h.newShop(1), h.openDoor()
	shop.restartAsSiteOf(d.URL)
	h.deliver()
	return shop, d
}

func (c *cluster) restartAsSiteOf(url string) {
	c.nodes[0].Stop()
	c.cfgs[0].EdgeOf = url
	c.restart(0)
}

func (c *cluster) importBundle(status int, bundle string) {
	c.t.Helper()
	c.operate(0, status, http.MethodPost, "bundles/import", []byte(bundle)...)
}

func TestANewURLRenamesNoImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t, func(cfg *Config) { cfg.RegistryName = "registry.example" })
		img := newImage(100)
		h.publish("pos/till", "stable", img)
		ship, enrol := h.newShip()
		ship.importBundle(http.StatusOK, h.exportForShop())
		ship.expectText(http.StatusOK, "/v2/pos/till/manifests/stable?ns=registry.example", string(img.manifest))
		ship.expectText(http.StatusNotFound, "/v2/pos/till/manifests/stable?ns=other.example", "does not mirror")
		ship.expectText(http.StatusOK, "/flotilla/v1/registries", `"name":"registry.example"`)

		h.administer(http.MethodPatch, "site-trust", `{"names":["alias.example"]}`)
		enrol()
		h.awaitTrust(admin.TrustConfirmed, "")
		first := sitelist.NameOfURL(ship.cfgs[0].EdgeOf)
		ship.restartAsSiteOf(strings.Replace(ship.cfgs[0].EdgeOf, "127.0.0.1", "localhost", 1))
		img = h.deliver()
		h.nodes[0].Stop()
		for _, name := range []string{"registry.example", "alias.example", first, sitelist.NameOfURL(h.proxy.URL)} {
			ship.expectText(http.StatusOK, "/v2/pos/till/manifests/stable?ns="+name, string(img.manifest))
		}
		ship.pull(0, "registry.example/pos/till", "stable", img)

		ship.nodes[0].Stop()
		ship.cfgs[0].RegistryName = "registry.example"
		ship.restart(0)
		ship.expectText(http.StatusOK, "/flotilla/v1/registries", `"nameIsCentre":true`)
	})
}

func TestSiteTakesANewURLOnlyOnceItsCentreAnswersThere(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		shop, old := h.newShopBehindDoor()
		h.do(0, http.StatusForbidden, http.MethodPatch, "/flotilla/v1/site-trust", []byte(`{}`), "Authorization", ciLogin)
		for _, edit := range []string{`{"url":"registry.example"}`, `{"url":"https://a:b@127.0.0.1"}`, `{"ca":"text"}`, `{"names":["pos"]}`} {
			h.operate(0, http.StatusBadRequest, http.MethodPatch, "site-trust", []byte(edit)...)
		}
		stranger, dead, next := newHeadOffice(t).openDoor(), h.openDoor(), h.openDoor()
		dead.shut("/")
		next.shut("/v2/")
		for url, why := range map[string]string{
			stranger.URL: "not this site's centre", dead.URL: "502", next.URL: "/v2/", h.target.Load().String(): "from https to http",
		} {
			h.offer("url", url)
			h.awaitTrust(admin.TrustFailing, why)
		}
		if n := stranger.logins.Load() + dead.logins.Load(); n > 0 {
			t.Errorf("the site sent its secret %d times to a wrong URL", n)
		}
		h.noted(0, "have not applied the centre's new URL", true)
		h.expectText(http.StatusOK, "/metrics", `flotilla_sites_trust{state="failing"} 1`)
		shop.restartAsSiteOf(old.URL)
		h.deliver()
		h.offer("url", "")
		h.awaitTrust(admin.TrustConfirmed, "")

		t.Log("the move outlasts its offer, and a restart with the old flag")
		next.shutPrefix.Store(nil)
		h.offer("url", next.URL+"/")
		h.awaitTrust(admin.TrustConfirmed, "")
		old.shut("/")
		h.offer("url", "")
		h.awaitTrust(admin.TrustConfirmed, "")
		logins := old.logins.Load()
		shop.restartAsSiteOf(old.URL)
		h.deliver()
		if status := shop.awaitEdgeState(0, admin.EdgeComplete); status.Centre != next.URL || old.logins.Load() != logins {
			t.Errorf("the site follows %s, and sent %d requests to the old URL", status.Centre, old.logins.Load()-logins)
		}

		t.Log("a changed flag prevails")
		next.shut("/")
		shop.restartAsSiteOf(h.proxy.URL)
		h.deliver()
	})
}

func TestSiteTakesNewAuthorities(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		shop, d := h.newShopBehindDoor()
		present := func(certificate *tls.Config) {
			d.tls.Store(certificate)
			d.CloseClientConnections()
		}
		second, secondCA := newSelfSigned(t)
		h.offer("ca", secondCA)
		h.awaitTrust(admin.TrustFailing, "another CA")
		h.deliver()
		present(second)
		h.awaitTrust(admin.TrustConfirmed, "")
		shop.restartAsSiteOf(d.URL)
		h.deliver()

		t.Log("the replaced authority is refused")
		present(nil)
		shop.noted(0, "unknown CA", true)

		t.Log("a new file needs no restart, and may hold several authorities")
		third, thirdCA := newSelfSigned(t)
		present(third)
		if err := os.WriteFile(shop.cfgs[0].EdgeCA, []byte(secondCA+thirdCA), 0o600); err != nil {
			t.Fatal(err)
		}
		h.deliver()
		present(second)
		h.deliver()
	})
}

func TestSiteRefusesAReplacedKey(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		shop, d := h.newShopBehindDoor()
		ship := &headOffice{cluster: newCluster(t, 1)}
		ship.trustKeyOf(h)
		h.awaitTrust(admin.TrustConfirmed, "")
		withOldKey := h.exportForShop()
		shop.importBundle(http.StatusOK, withOldKey)
		ship.importBundle(http.StatusOK, withOldKey)

		d.shut("/")
		h.administer(http.MethodPost, "bundles/key?replace=true", "")
		h.awaitTrust(admin.TrustRequested, "shop-1")
		h.noted(0, "or bundle key: 1", true)
		d.shutPrefix.Store(nil)
		h.awaitTrust(admin.TrustConfirmed, "")
		shop.importBundle(http.StatusForbidden, withOldKey)
		withNewKey := h.exportForShop()
		shop.importBundle(http.StatusOK, withNewKey)

		ship.importBundle(http.StatusForbidden, withNewKey)
		ship.trustKeyOf(h)
		ship.importBundle(http.StatusOK, withNewKey)
		ship.importBundle(http.StatusForbidden, withOldKey)
	})
}

func TestEnrolledShipTakesANewFolderAndURLFromItsBundle(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, menu := newHeadOffice(t), newImage(100)
		ship, d := h.newShopBehindDoor()
		d.shut("/")
		h.allowAllPushes()
		h.publish("menu/board", "stable", menu)
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"allow":["pos/**","menu/**"]}`)
		h.offer("url", h.openDoor().URL)
		ship.importBundle(http.StatusForbidden, string(h.administer(http.MethodPost, "bundles/export", `{"repos":["menu/**"]}`)))
		ship.importBundle(http.StatusOK, h.exportForShop())
		ship.pull(0, "menu/board", "stable", menu)
		h.awaitTrust(admin.TrustConfirmed, "")
	})
}

func TestAKeyTrustedByHandMovesNoURL(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		shop, d := h.newShopBehindDoor()
		h.awaitTrust(admin.TrustConfirmed, "")
		d.shut("/")
		(&headOffice{cluster: shop}).trustKeyOf(h)
		h.administer(http.MethodPatch, "site-trust", fmt.Sprintf(`{"names":["alias.example"],"url":%q}`, h.proxy.URL+"/elsewhere"))
		shop.importBundle(http.StatusOK, h.exportForShop())
		stored, err := shop.nodes[0].catalog.Settings("edge-centre/")
		if err != nil || len(stored) != 1 {
			t.Fatal(stored, err)
		}
		if text := string(stored[0].Value); !strings.Contains(text, "alias.example") || strings.Contains(text, "elsewhere") {
			t.Errorf("the site has stored %s", text)
		}
	})
}

func TestShipConfirmsANewKeyWithItsInventory(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.publish("pos/till", "stable", newImage(100))
		ship, _ := h.newShip()
		for range 2 {
			h.administer(http.MethodPost, "bundles/key?replace=true", "")
			h.awaitTrust(admin.TrustRequested, "shop-1")
			ship.trustKeyOf(h)
			ship.importBundle(http.StatusOK, h.exportForShop())
			h.administer(http.MethodPost, "site-inventory?site=shop-1", string(ship.administer(http.MethodGet, "bundles/inventory", "")))
			h.awaitTrust(admin.TrustConfirmed, "")
		}
	})
}

// listReadablePaths returns every path of the API and of the pages that takes GET, with arguments that name pos/app:stable.
func listReadablePaths(img image) (routes, pages []string) {
	query := "?repo=pos/app&ref=stable&tag=stable&image=pos/app:stable&was=" + img.digest.String()
	for _, operation := range slices.Sorted(maps.Keys(openapi.Operations())) {
		if path, isGet := strings.CutPrefix(operation, "GET "); isGet {
			routes = append(routes, strings.ReplaceAll(path, "{site}", "shop-1")+query+"&site=*")
		}
	}
	routes = append(routes, "/flotilla/v1/tags?repo=pos/app", "/flotilla/v1/history", "/metrics", "/readyz", "/v2/_flotilla/mesh/status")
	pages = strings.Fields(`/ /images /images/pos/app /images/pos/app:stable /images/pos/app:next /activity /space /space/pos/app /pins /blocks
		/retention /releases /sites /upstreams /webhooks /access /account /audit /teams /vulnerabilities`)
	return routes, append(pages, "/tags/delete/preview"+query, "/tags/set/preview"+query)
}

func TestOnlyAuditorsLearnTheNamesOfSites(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPut, "policy", `{scanning: {robot: scanner}, retention: [{repositories: ["pos/**"], newest: 1}],
			rules: [{who: [ci], repositories: ["pos/**"], allow: [pull, push, list, delete]}]}`)
		img := newImage(100)
		untagged := newImage(99)
		h.publish("pos/app", "stable", untagged)
		h.publish("pos/app", "stable", img)
		h.administer(http.MethodPost, "site-pins", `{"site":"branch-zurich-3","repo":"pos/app","tag":"`+untagged.digest.String()+`"}`)
		time.Sleep(time.Second) // retention then keeps stable only for its pin
		h.publish("pos/app", "next", newImage(101))
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-1","repo":"pos/**","tag":"stable"}`)
		h.administer(http.MethodPost, "sites", `{"name":"branch-zurich","allow":["bank/**"]}`)
		h.administer(http.MethodPost, "site-pins", `{"site":"branch-zurich","repo":"bank/absent","tag":"v1"}`)
		h.administer(http.MethodPost, "site-pins", `{"site":"branch-zurich-2","repo":"pos/app","tag":"stable"}`)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", img)
		shop.nodes[0].Stop()
		time.Sleep(10 * time.Minute) // the shop counts as offline

		var namedToAdmin []string
		check := func(method, path, body, accept string) {
			namesSite := func(login string) bool {
				a, err := h.try(0, method, path, []byte(body), "Authorization", login, "Accept", accept)
				if err != nil {
					t.Fatal(path, err)
				}
				return strings.Contains(string(a.body), "shop-1") || strings.Contains(string(a.body), "branch-zurich")
			}
			if namesSite(ciLogin) {
				t.Errorf("%s %s names a site to an account that may push", method, path)
			}
			if namesSite(annLogin) {
				path, _, _ := strings.Cut(path, "?")
				namedToAdmin = append(namedToAdmin, path)
			}
		}
		routes, pages := listReadablePaths(img)
		for _, path := range routes {
			check(http.MethodGet, path, "", "application/json")
		}
		for _, path := range pages {
			check(http.MethodGet, path, "", "text/html")
		}
		check(http.MethodPost, "/flotilla/v1/deletions", `{"targets":[{"repository":"pos/app","tag":"stable"}]}`, "application/json")
		for path := range strings.FieldsSeq(`/flotilla/v1/vulnerabilities /flotilla/v1/site-where /flotilla/v1/inspect /flotilla/v1/tags
			/flotilla/v1/deletions /flotilla/v1/space/untagged /space/pos/app /vulnerabilities /images/pos/app:stable /tags/delete/preview`) {
			if !slices.Contains(namedToAdmin, path) {
				t.Errorf("%s names no site to an administrator; these do: %s", path, namedToAdmin)
			}
		}
		counted := h.do(0, http.StatusOK, http.MethodGet, "/flotilla/v1/vulnerabilities", nil, "Authorization", ciLogin)
		wantText(t, counted.body, `"servedAt":{"count":1}`)
	})
}
