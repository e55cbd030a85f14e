package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// pinWithWait pins the tag stable of repo for the shops.
func (h *headOffice) pinWithWait(repo string, wait time.Duration, together bool) admin.PinChange {
	h.t.Helper()
	pin := admin.SitePin{Site: "shop-*", Repo: repo, Tag: "stable"}
	done, err := h.webhookClient(0).AddOrEditSitePin(h.t.Context(), pin, admin.SitePinEdit{WaitForUnmetered: &wait, Together: &together})
	if err != nil {
		h.t.Fatalf("pinning %s: %v", repo, err)
	}
	return done
}

func (c *cluster) setLink(i int, unmeteredFor time.Duration) {
	c.t.Helper()
	if _, err := c.webhookClient(i).SetEdgeLink(c.t.Context(), admin.EdgeLinkChange{Unmetered: unmeteredFor > 0, For: unmeteredFor}); err != nil {
		c.t.Fatalf("setting the link: %v", err)
	}
}

func (h *headOffice) expectNotAsked(images ...image) {
	h.t.Helper()
	for i, img := range images {
		if _, wasAsked := h.asked.Load(img.layer().String()); wasAsked {
			h.t.Fatalf("the site has asked for the layer of image %d, which should wait", i)
		}
	}
}

// expectDeferred waits until the centre and the shop export the value that silences their alerts if it is 1.
func (h *headOffice) expectDeferred(shop *cluster, want int) {
	h.t.Helper()
	for name, c := range map[string]*cluster{"flotilla_sites_deferred": h.cluster, "flotilla_edge_deferred": shop} {
		c.await(name, func() error {
			for i := range c.nodes {
				metrics := c.do(i, http.StatusOK, http.MethodGet, "/metrics", nil, "Authorization", "Bearer "+c.token(time.Now())).body
				if strings.Contains(string(metrics), fmt.Sprintf("\n%s %d\n", name, want)) {
					return nil
				}
			}
			return fmt.Errorf("it is not %d", want)
		})
	}
}

func TestUsageAndBudgetSplitTheBytesOfAllNodesAtALease(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const atSea, inPort = 100_000, 500_000
		h := newSmallHeadOffice(t, withProductionTiming)
		h.pinWithWait("pos/model", time.Hour, false)
		model := newImage(inPort)
		h.publish("pos/model", "stable", model)
		shop := h.newShop(2, withProductionTiming)
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonMetered, model)
		time.Sleep(10 * time.Second) // the poller reads the other node's counters for the first time

		poller := slices.IndexFunc(shop.nodes, func(n *Node) bool {
			_, isPoller := n.site.LocalStatus()
			return isPoller
		})
		pullAtEachNode := func(size int) {
			for i := range shop.nodes {
				img := newImage(size)
				h.publish("pos/tools", img.digest.Encoded(), img)
				shop.pull(i, "pos/tools", img.digest.Encoded(), img)
			}
		}
		pullAtEachNode(atSea)
		shop.setLink(poller, time.Hour)
		h.awaitShop(admin.SiteComplete, "", model)
		pullAtEachNode(inPort)
		shop.setLink(poller, 0)
		time.Sleep(70 * time.Second) // the poller stores its logbook, because another node may write the inventory

		if err := h.carryInventory(shop); err != nil {
			t.Fatal(err)
		}
		log, err := h.webhookClient(0).SiteLog(t.Context(), "shop-1")
		if err != nil || len(log.Days) != 1 {
			t.Fatalf("the logbook is %+v, %v", log, err)
		}
		for name, row := range map[string]struct{ got, least int64 }{
			"metered":   {log.Days[0].Metered.Bytes, 2 * atSea},
			"unmetered": {log.Days[0].Unmetered.Bytes, 3 * inPort},
			"budgeted":  {shop.awaitEdgeState(poller, admin.EdgeComplete).Report.BytesToday, 2 * atSea},
		} {
			if row.got < row.least || row.got >= row.least+atSea {
				t.Errorf("%d bytes are %s, want a little more than %d", row.got, name, row.least)
			}
		}
	})
}

func TestImagesWaitForAnUnmeteredLink(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newSmallHeadOffice(t)
		model, weights, shared, fix := newImage(5000), newImage(1000), newImage(1000), newImage(100)
		h.pinWithWait("pos/ml/**", 24*time.Hour, true)
		h.pinWithWait("pos/ml/shared", 0, false)
		h.pinWithWait("pos/web", 0, false)
		h.publish("pos/ml/model", "stable", model)
		h.publish("pos/ml/weights", "stable", weights)
		h.publish("pos/ml/shared", "stable", shared)
		h.publish("pos/web", "stable", fix)
		signature := newImage(100)
		h.publish("pos/ml/model", strings.Replace(model.digest.String(), ":", "-", 1)+".sig", signature)
		shop := h.newShop(3)

		t.Log("at sea, only the images of pins without a wait cross, and the group stays whole")
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonMetered, model)
		h.expectDeferred(shop, 1)
		h.expectNotAsked(model, weights, signature)
		h.expectLocalPull(shop, "pos/web", "stable", fix)
		h.expectLocalPull(shop, "pos/ml/shared", shared.digest.String(), shared)
		shop.expectTagHere("pos/ml/shared", "stable", image{})

		query := admin.ForecastQuery{SiteSelector: admin.SiteSelector{Site: "*"}, Images: []string{"pos/ml/model:stable", "pos/ml/shared:stable"}}
		forecast, err := h.webhookClient(0).Forecast(t.Context(), query)
		if err != nil || forecast.WaitingBytes < 5000 || forecast.Bytes-forecast.WaitingBytes < 1000 {
			t.Errorf("the forecast is %+v, %v; want only the model's bytes to wait", forecast, err)
		}

		t.Log("in port, no limit applies, whichever node hears of it")
		opens := time.Now().UTC().Add(3 * time.Hour)
		window := opens.Format("15:04") + "-" + opens.Add(time.Hour).Format("15:04")
		h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"budget":1,"window":%q}`, window))
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonMetered, model)
		for i, n := range shop.nodes {
			if _, isPoller := n.site.LocalStatus(); !isPoller {
				shop.setLink(i, time.Hour)
			}
		}
		h.awaitShop(admin.SiteComplete, "", model)
		h.expectLocalPull(shop, "pos/ml/shared", "stable", shared)
		if trail := shop.operate(0, http.StatusOK, http.MethodGet, "audit").body; strings.Contains(string(trail), "setEdgeLink") {
			t.Errorf("the leases are in the audit trail: %s", trail)
		}

		t.Log("a wait that is taken from the pin ends, although the list's hash stays")
		shop.setLink(0, 0)
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":0,"window":""}`)
		next := newImage(1000)
		h.publish("pos/ml/model", "stable", next)
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonMetered, next)
		h.pinWithWait("pos/ml/**", 0, true)
		h.awaitShop(admin.SiteComplete, "", next)
	})
}

func TestCentreNamesSitesThatIgnoreLinkRules(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newSmallHeadOffice(t)
		h.hidesFromReports.Store(new("linkRules"))
		till := newImage(100)
		h.publish("pos/till", "stable", till)
		h.pinWithWait("pos/till", 0, false)
		h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", till)
		h.noted(0, "ignores --wait-for-unmetered", false)

		ofPin := h.pinWithWait("pos/till", time.Hour, false).Warnings
		ofBudget := h.administer(http.MethodPatch, "sites?site=shop-1", `{"monthlyBudget":31000000,"budgetDay":31}`)
		for _, warnings := range []string{fmt.Sprint(ofPin), string(ofBudget)} {
			if !strings.Contains(warnings, "upgrade shop-1") {
				t.Errorf("the response does not name the site: %s", warnings)
			}
		}
		h.noted(0, "ignores --wait-for-unmetered", true)
		if status := h.administer(http.MethodGet, "status", ""); !strings.Contains(string(status), "budget: 1 (shop-1)") {
			t.Errorf("the status does not name the site: %s", status)
		}

		var site admin.SiteDetails
		if err := json.Unmarshal(h.administer(http.MethodGet, "sites/shop-1", ""), &site); err != nil {
			t.Fatal(err)
		}
		if site.Settings.Budget != 1_000_000 || !strings.Contains(site.Why, "upgrade it") {
			t.Errorf("the site has a daily share of %d, and the details %q", site.Settings.Budget, site.Why)
		}
		if document := h.getDocument("?all"); !strings.Contains(document, "waitForUnmetered: 1h") {
			t.Errorf("the document lacks the wait: %s", document)
		}
	})
}

func TestLinkRulesNeedTheirFeatureLevel(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newSmallHeadOffice(t, func(cfg *Config) { cfg.FeatureLevel = metadata.LevelWaiting - 1 })
		for path, body := range map[string]string{
			"site-pins":   `{"site":"*","repo":"ml","waitForUnmetered":3600000000000}`,
			"sites":       `{"name":"ship","allow":["ml"],"monthlyBudget":1000}`,
			"site-tokens": `{"name":"ships","names":"*","uses":1,"allow":["ml"],"monthlyBudget":1000}`,
		} {
			refusal := h.operate(0, http.StatusBadRequest, http.MethodPost, path, []byte(body)...).body
			if !strings.Contains(string(refusal), "upgrade "+h.cfgs[0].Name) {
				t.Errorf("POST %s does not name the member to upgrade: %s", path, refusal)
			}
		}
	})
}
