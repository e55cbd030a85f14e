package node

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// door is another proxy of a centre.
type door struct {
	*httptest.Server
	shutPrefix atomic.Pointer[string]     // of the paths that get 502; nil for none
	tls        atomic.Pointer[tls.Config] // nil for the certificate of the first proxy
	logins     atomic.Int64               // requests with credentials
}

func (d *door) shut(prefix string) {
	d.shutPrefix.Store(&prefix)
	d.CloseClientConnections()
}

func (h *headOffice) openDoor() *door {
	d := &door{}
	d.Server = simnet.Of(h.t).NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" {
			d.logins.Add(1)
		}
		if prefix := d.shutPrefix.Load(); prefix != nil && strings.HasPrefix(r.URL.Path, *prefix) {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		h.proxy.Config.Handler.ServeHTTP(w, r)
	}))
	d.Config.ErrorLog = log.New(io.Discard, "", 0)
	d.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return d.tls.Load(), nil }}
	d.TLS.SessionTicketsDisabled = true // a resumed session would hide a change of the certificate
	d.StartTLS()
	h.t.Cleanup(func() {
		d.shut("/")
		d.Close()
	})
	return d
}

// newShip starts a mesh that trusts the centre's key, and adds it there as shop-1. enrol restarts it with a link.
func (h *headOffice) newShip() (ship *headOffice, enrol func()) {
	token := filepath.Join(h.dir, "token")
	h.issueToken(token, "sites", `{"name":"shop-1","allow":["**"]}`)
	h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"**","tag":"stable"}`)
	ship = &headOffice{cluster: newCluster(h.t, 1)}
	ship.trustKeyOf(h)
	return ship, func() {
		ship.nodes[0].Stop()
		ship.cfgs[0].EdgeOf, ship.cfgs[0].EdgeTokenFile = h.target.Load().String(), token
		ship.restart(0)
	}
}

func (h *headOffice) exportForShop() string {
	return string(h.administer(http.MethodPost, "bundles/export", `{"site":"shop-1"}`))
}

func (h *headOffice) allowAllPushes() {
	h.administer(http.MethodPut, "policy", `{"anonymous":{"pull":[]},"rules":[{"who":["ci"],"repositories":["**"],"allow":["pull","push"]}]}`)
}

func (c *cluster) expectText(status int, path, text string) {
	c.t.Helper()
	if body := c.do(0, status, http.MethodGet, path, nil).body; !strings.Contains(string(body), text) {
		c.t.Errorf("%s lacks %s: %s", path, text, body)
	}
}

func TestSiteListsOnlyTheTagsThatItHolds(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		pinned, newer := newImage(100), newImage(100)
		h.publish("pos/chart", "1.0.0", pinned)
		h.publish("pos/chart", "1.1.0", newer)
		h.publish("pos/unpinned", "2", newer)
		report, newerReport := h.attach("pos/chart", pinned, 100), h.attach("pos/chart", newer, 100)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/chart","tag":"1.0.*"}`)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", pinned)

		shop.pull(0, "pos/chart", "1.1.0", newer)
		shop.expectText(http.StatusOK, "/v2/pos/chart/referrers/"+newer.digest.String(), newerReport.digest.String())
		shop.expectText(http.StatusOK, "/v2/pos/unpinned/tags/list", `["2"]`)

		h.asked.Clear()
		shop.expectText(http.StatusOK, "/v2/pos/chart/tags/list", `["1.0.0"]`)
		shop.expectText(http.StatusOK, "/v2/pos/chart/referrers/"+pinned.digest.String(), report.digest.String())
		shop.expectText(http.StatusOK, "/v2/pos/chart/referrers/"+report.digest.String(), `[]`)
		for _, name := range []string{"list", pinned.digest.String(), report.digest.String()} {
			if _, wasAsked := h.asked.Load(name); wasAsked {
				t.Errorf("the site asked its centre for %s", name)
			}
		}
	})
}

func TestShipServesMirroredNamesBeforeAndAfterItEnrols(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const repo, asMirrored = "vendor.example/app", "/v2/app/manifests/stable?ns=vendor.example"
		h, first, second := newHeadOffice(t), newImage(100), newImage(100)
		h.allowAllPushes()
		h.publish(repo, "stable", first)
		ship, enrol := h.newShip()
		ship.administer(http.MethodPost, "bundles/import", h.exportForShop())
		ship.addUpstream(0, admin.Upstream{Host: "vendor.example", URL: h.proxy.URL, Offline: true})
		ship.expectText(http.StatusOK, asMirrored, string(first.manifest))

		h.publish(repo, "stable", second)
		enrol()
		h.awaitShop(admin.SiteComplete, "", second)
		h.nodes[0].Stop()
		ship.expectText(http.StatusOK, asMirrored, string(second.manifest))
		ship.pull(0, repo, "stable", second)
	})
}

func TestPreloadedBoxFollowsItsList(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, preloaded, release := newHeadOffice(t), newImage(100), newImage(100)
		h.publish("pos/till", "stable", release)
		box, enrol := h.newShip()
		box.push(0, "pos/till", "stable", preloaded)
		box.push(0, "pos/till", "factory", preloaded)
		box.push(0, "pos/own", "1", preloaded)
		enrol()
		h.awaitShop(admin.SiteComplete, "", release)
		box.pull(0, "pos/till", "factory", preloaded)
		h.nodes[0].Stop()
		box.pull(0, "pos/till", "stable", release)
		box.push(0, "pos/own", "2", release)
		box.do(0, http.StatusForbidden, http.MethodPost, "/v2/pos/till/blobs/uploads/", nil)
	})
}

func TestPollerWithoutAnUplinkIsRelieved(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, img := newHeadOffice(t), newImage(100)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(3)
		shop.awaitEdgeState(0, admin.EdgeComplete)
		lowest := 0
		for i, n := range shop.nodes {
			if n.id() < shop.nodes[lowest].id() {
				lowest = i
			}
		}
		awaitRole := func(isWanted bool) {
			shop.await("one poller", func() error {
				for i, n := range shop.nodes {
					if _, isPoller := n.site.LocalStatus(); (i == lowest && isPoller != isWanted) || (i != lowest && isPoller && isWanted) {
						return fmt.Errorf("node %d polls: %v", i, isPoller)
					}
				}
				return nil
			})
		}
		uplink := h.openDoor()
		shop.nodes[lowest].Stop()
		shop.cfgs[lowest].EdgeOf = uplink.URL
		shop.restart(lowest)
		awaitRole(true)
		uplink.shut("/")
		h.publish("pos/till", "stable", img)
		awaitRole(false)
		shop.await("the release", func() error {
			if !shop.nodes[lowest].siteLedger.IsCurrentImage("pos/till", img.digest) {
				return os.ErrNotExist
			}
			return nil
		})
		h.awaitShop(admin.SiteComplete, "", img)
	})
}

func TestWipedBoxSaysThatItHasNoImages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, img := newHeadOffice(t), newImage(100)
		h.publish("pos/till", "stable", img)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", img)
		shop.expectText(http.StatusOK, "/readyz?site", `"site":"ok"`)
		h.expectText(http.StatusOK, "/readyz", `{"read":"ok"}`)

		shop.nodes[0].Stop()
		shop.cfgs[0].Data = filepath.Join(shop.dir, "wiped")
		shop.restart(0)
		shop.noted(0, "this site is enrolling: the centre answers", true)
		shop.expectText(http.StatusOK, "/readyz", "not received its desired tags")
		shop.expectText(http.StatusServiceUnavailable, "/readyz?site", "not received its desired tags")
	})
}
