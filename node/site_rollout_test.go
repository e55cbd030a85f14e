package node

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func (h *headOffice) closeWindow() {
	opens := time.Now().UTC().Add(2 * time.Hour)
	h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"window":"%s-%s"}`, opens.Format("15:04"), opens.Add(time.Hour).Format("15:04")))
}

func TestSiteRollsBackOutsideItsWindow(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		printer := newImage(1000)
		h.publish("pos/printer", "stable", printer)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable","together":true}`)
		shop := h.newShop(1)
		var tills []image
		for i := range 3 {
			tills = append(tills, h.releaseSigned())
			h.awaitShop(admin.SiteComplete, "", tills[i])
		}
		h.closeWindow()
		rollBack := func(to image, state string, reason sitelist.Reason) {
			t.Helper()
			h.publish("pos/till", "stable", to)
			h.awaitShop(state, reason, to)
			shop.await("the switch", func() error { return shop.tryPull(0, "pos/till", "stable", to) })
			h.expectLocalPull(shop, "pos/till", "stable", to)
		}

		t.Log("two releases back")
		rollBack(tills[0], admin.SiteComplete, "")

		t.Log("the image and another of its group have been scanned since")
		tillScan, printerScan := h.attach("pos/till", tills[2], 100), h.attach("pos/printer", printer, 100)
		rollBack(tills[2], admin.SiteComplete, "")
		h.expectLocalPull(shop, "pos/till", tillScan.digest.String(), tillScan)
		h.expectLocalPull(shop, "pos/printer", printerScan.digest.String(), printerScan)

		t.Log("a large report waits for the window, and so does a new image, however small")
		large := h.attach("pos/till", tills[1], 300<<10)
		rollBack(tills[1], admin.SiteWaiting, sitelist.ReasonWindow)
		next := h.releaseSigned()
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonWindow, next)
		if disk := shop.nodes[0].disk; disk.Has(large.layer()) || disk.Has(next.layer()) {
			t.Error("a layer has crossed outside the window")
		}
		h.publish("pos/till", "stable", tills[1])
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"window":""}`)
		h.awaitShop(admin.SiteComplete, "", tills[1])
		h.expectLocalPull(shop, "pos/till", large.digest.String(), large)
	})
}

func TestPausedSiteStagesAndSwitchesWhenResumed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		first, shop := h.releaseSigned(), h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", first)
		h.do(0, http.StatusForbidden, http.MethodPost, "/flotilla/v1/site-pause?site=*", nil, "Authorization", ciLogin)
		h.administer(http.MethodPost, "site-pause?site=shop-*", "")
		second := h.releaseSigned()
		h.awaitShop(admin.SiteStaged, sitelist.ReasonStaged, second)
		found, err := h.webhookClient(0).WhereAtSites(t.Context(), "pos/till", "stable", admin.SiteSelector{Site: "*"})
		if err != nil || found.Complete != 0 || found.Staged != 1 || found.Lacking[0].LastServed != first.digest {
			t.Fatalf("%+v, %v", found, err)
		}
		metrics := h.do(0, http.StatusOK, http.MethodGet, "/metrics", nil, "Authorization", "Bearer "+h.token(time.Now())).body
		if !bytes.Contains(metrics, []byte(`flotilla_sites_paused{pause="confirmed"} 1`)) {
			t.Error("the metrics do not show the pause")
		}

		t.Log("the pause outlasts other settings and a crash; staying staged and switching need no download")
		h.closeWindow()
		h.awaitShop(admin.SiteStaged, sitelist.ReasonStaged, second)
		requests := h.requests.Load()
		shop.nodes[0].crash()
		shop.restart(0)
		shop.awaitEdgeState(0, admin.EdgeStaged)
		h.expectLocalPull(shop, "pos/till", "stable", first)
		h.administer(http.MethodPost, "site-resume?site=shop-*", "")
		h.awaitShop(admin.SiteComplete, "", second)
		h.expectLocalPull(shop, "pos/till", "stable", second)
		if n := h.requests.Load() - requests; n > 0 {
			t.Errorf("the site sent %d requests for content", n)
		}
	})
}

func TestPipelineCountsSites(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.publish("pos/till", "stable", newImage(64))
		h.administer(http.MethodPost, "sites", `{"name":"shop-9","allow":["pos/**"]}`)
		const query = "site-where?site=shop-*&ref=stable&repo="
		counts := string(h.do(0, http.StatusOK, http.MethodGet, "/flotilla/v1/"+query+"pos/till", nil, "Authorization", ciLogin).body)
		all := string(h.administer(http.MethodGet, query+"pos/till", ""))
		if !strings.Contains(counts, `"sites":1`) || strings.Contains(counts, "shop-9") || !strings.Contains(all, "shop-9") {
			t.Errorf("the pipeline gets %s, and an administrator %s", counts, all)
		}
		h.do(0, http.StatusForbidden, http.MethodGet, "/flotilla/v1/"+query+"other/app", nil, "Authorization", ciLogin)
		h.do(0, http.StatusUnauthorized, http.MethodGet, "/flotilla/v1/"+query+"pos/till", nil)
	})
}

// slowLayerSize takes about a minute at the rate of newSlowShop.
const slowLayerSize = 2 << 20

// newSlowShop returns a site that has two tags of pos/pay and one of pos/menu, and has begun to download pos/menu:stable.
func newSlowShop(t *testing.T) (h *headOffice, shop *cluster, menu image) {
	h = newHeadOffice(t)
	pay := newImage(100)
	h.publish("pos/pay", "stable", pay)
	h.publish("pos/pay", "beta", pay)
	h.publish("pos/menu", "old", pay)
	h.administer(http.MethodPost, "site-pins", `{"site":"shop-1","repo":"pos/**"}`)
	shop = h.newShop(1)
	h.awaitShop(admin.SiteComplete, "", pay)
	h.administer(http.MethodPatch, "sites?site=shop-1", `{"rate":32768}`)
	menu = newImage(slowLayerSize)
	h.publish("pos/menu", "stable", menu)
	h.awaitShop(admin.SiteCopying, "", menu)
	return h, shop, menu
}

func TestADeletedTagWaitsOnlyForItsOwnRepository(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, shop, menu := newSlowShop(t)
		for _, name := range []sitelist.Name{{Repo: "pos/pay", Tag: "beta"}, {Repo: "pos/menu", Tag: "old"}} {
			if _, err := h.nodes[0].catalog.DeleteTag(t.Context(), name.Repo, name.Tag); err != nil {
				t.Fatal(err)
			}
		}
		shop.awaitLeaving("old", func(tag sitelist.LeavingTag) bool { return tag.Withdrawn })
		shop.do(0, http.StatusNotFound, http.MethodGet, "/v2/pos/pay/manifests/beta", nil)
		shop.do(0, http.StatusOK, http.MethodGet, "/v2/pos/menu/manifests/old", nil)
		if shop.nodes[0].disk.Has(menu.layer()) {
			t.Error("the tag went only after the download")
		}
	})
}

func TestASiteReportsTheProgressOfALayer(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, shop, _ := newSlowShop(t)
		checkPartlyMissing := func(r sitelist.Report) error {
			if r.MissingBytes < slowLayerSize/4 || r.MissingBytes > slowLayerSize*7/8 || r.Incomplete[0].MissingBytes != r.MissingBytes {
				return fmt.Errorf("the report is %+v", r)
			}
			return nil
		}
		h.await("the centre to see progress", func() error {
			var site admin.SiteDetails
			if err := json.Unmarshal(h.administer(http.MethodGet, "sites/shop-1", ""), &site); err != nil {
				return err
			}
			return checkPartlyMissing(site.Report)
		})
		h.closeWindow()
		shop.awaitEdgeState(0, admin.EdgeWaiting)
		shop.nodes[0].Stop()
		shop.restart(0)
		if err := checkPartlyMissing(shop.awaitEdgeState(0, admin.EdgeWaiting).Report); err != nil {
			t.Errorf("of an interrupted download, %v", err)
		}
	})
}

// copyWhileStopped replaces one directory with a copy of another, between a stop and a start of the centre.
func (h *headOffice) copyWhileStopped(to, from string) {
	h.nodes[0].Stop()
	if err := errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from))); err != nil {
		h.t.Fatal(err)
	}
	h.restart(0)
	h.target.Store(&url.URL{Scheme: "http", Host: h.nodes[0].Addr()})
}

// The lost change is a rollback, so that the centre knows the hash of the shop's list, and only the lineage tells.
func TestACentreThatReturnsToASnapshotDowngradesNobody(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, snapshot := newHeadOffice(t), t.TempDir()
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop, ship := h.newShop(1), &headOffice{cluster: newCluster(t, 1)}
		ship.trustKeyOf(h)
		carryBundle := func() admin.BundleImport {
			archive := string(h.administer(http.MethodPost, "bundles/export", `{"repos":["pos/till"]}`))
			result, err := ship.webhookClient(0).ImportBundle(t.Context(), strings.NewReader(archive), admin.ImportOptions{})
			if err != nil {
				t.Fatal(err)
			}
			return result
		}
		release := func(img image) {
			h.publish("pos/till", "stable", img)
			h.awaitShop(admin.SiteComplete, "", img)
			if result := carryBundle(); len(result.Switched) != 1 {
				t.Fatalf("%+v", result)
			}
		}
		good, bad := newImage(100), newImage(100)
		release(good)
		h.administer(http.MethodPost, "site-resume?site=*", "") // it must not release the later hold
		h.awaitShop(admin.SiteComplete, "", good)
		release(bad)
		h.copyWhileStopped(snapshot, h.cfgs[0].Data)
		release(good)
		shop.nodes[0].Stop()
		lostIndex := h.nodes[0].catalog.Status().Applied
		h.copyWhileStopped(h.cfgs[0].Data, snapshot)
		for i := 0; h.nodes[0].catalog.Status().Applied <= lostIndex; i++ {
			h.publish("pos/other", fmt.Sprint(i), good)
		}

		if result := carryBundle(); result.Held == "" {
			t.Errorf("the bundle is not held: %+v", result)
		}
		h.expectLocalPull(ship.cluster, "pos/till", "stable", good)
		shop.restart(0)
		h.awaitShop(admin.SiteHeld, sitelist.ReasonHeld, bad)
		h.expectLocalPull(shop, "pos/till", "stable", good)
		preview, err := h.webhookClient(0).AddBlock(t.Context(), admin.NewBlock{Repository: "pos/till", Digest: good.digest, Reason: blockReason, DryRun: true})
		if !strings.Contains(fmt.Sprint(preview.Warnings), "held sites: 1; after a restore, connected ones that serve the image switch") {
			t.Errorf("a block does not say that it passes the hold: %q, %v", preview.Warnings, err)
		}
		h.administer(http.MethodPost, "site-resume?site=*", "")
		h.awaitShop(admin.SiteComplete, "", bad)
		h.expectLocalPull(shop, "pos/till", "stable", bad)
	})
}
