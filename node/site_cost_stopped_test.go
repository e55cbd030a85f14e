package node

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// startShopWith starts a metered shop, and waits until it serves img as pos/till:stable.
func (h *headOffice) startShopWith(img image) *cluster {
	shop := h.newMeteredShop(1)
	h.publish("pos/till", "stable", img)
	h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"stable"}`)
	h.awaitRollout("stable", 1)
	return shop
}

func TestADeltaThatSavesLittleIsNamed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		var versions []image
		random := make([]byte, 1<<19)
		for _, changed := range []int{len(random), len(random) * 83 / 100} {
			rand.Read(random[len(random)-changed:])
			var layer bytes.Buffer
			z := gzip.NewWriter(&layer)
			_, _ = z.Write([]byte(hex.EncodeToString(random))) // to memory
			_ = z.Close()
			versions = append(versions, imageOf(layer.Bytes()))
		}
		h := newHeadOffice(t)
		h.startShopWith(versions[0])
		h.publish("pos/till", "v2", versions[1])
		forecast := h.forecast("*", "pos/till:v2")
		h.publish("pos/till", "stable", versions[1])
		cost := h.awaitRollout("stable", 1)
		for _, named := range [][]admin.WholeLayer{forecast.Whole, cost.Whole} {
			if len(named) != 1 || named[0].Reason != "not_worth_it" || named[0].Bytes >= named[0].Size {
				t.Errorf("%s: %+v", cost.Summarize(), named)
			}
		}
	})
}

func TestCostAndForecastAfterAStoppedRollout(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		good, staged, stopped := newImage(20_000), newImage(100_000), newImage(1<<20)
		shop := h.startShopWith(good)
		h.administer(http.MethodPost, "site-pause?site=shop-1", "")
		h.publish("pos/till", "stable", staged)
		h.awaitShop(admin.SiteStaged, sitelist.ReasonStaged, staged)
		h.publish("pos/till", "stable", good)
		h.awaitRollout("stable", 1)
		if got := h.forecast("*", "pos/till@"+staged.digest.String()); got.Size != 0 {
			t.Errorf("the site still stores what it has staged: %+v", got)
		}

		used := shop.awaitEdgeState(0, admin.EdgeComplete).Report.BytesToday
		h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"budget":%d,"rate":%d}`, used+256<<10, 64<<10))
		h.publish("pos/till", "stable", stopped)
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonBudget, stopped)
		h.publish("pos/till", "stable", good)
		h.awaitRollout("stable", 1)
		if got := h.readLastUpdate("shop-1").Summarize(); !strings.HasSuffix(got, "of it for stopped downloads") {
			t.Errorf("after the rollback: %s", got)
		}

		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":100000000,"rate":0}`)
		h.publish("pos/till", "stable", stopped)
		h.awaitShop(admin.SiteStaged, sitelist.ReasonStaged, stopped)
		if got := h.readLastUpdate("shop-1").Summarize(); !strings.Contains(got, "crossed for 1.0 MiB") {
			t.Errorf("after the download was resumed: %s", got)
		}
	})
}
