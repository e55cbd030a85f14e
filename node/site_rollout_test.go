package node

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

func (h *headOffice) closeWindow() {
	opens := time.Now().UTC().Add(2 * time.Hour)
	h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"window":"%s-%s"}`, opens.Format("15:04"), opens.Add(time.Hour).Format("15:04")))
}

// attach pushes a referrer with a layer of the given size.
func (h *headOffice) attach(repo string, subject image, size int) image {
	artifact := attachImageTo(subject, newImage(size))
	h.publish(repo, artifact.digest.String(), artifact)
	return artifact
}

// releaseSigned makes a new image with both forms of signatures pos/till:stable.
func (h *headOffice) releaseSigned() image {
	img := newImage(1000)
	h.publish("pos/till", img.digest.String(), img)
	h.publish("pos/till", strings.Replace(img.digest.String(), ":", "-", 1)+".sig", newImage(100))
	h.attach("pos/till", img, 100)
	h.publish("pos/till", "stable", img)
	return img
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
