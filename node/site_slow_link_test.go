package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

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
