package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// releaseTogether moves the tag stable of the repositories to new images in one step.
func (h *headOffice) releaseTogether(repos ...string) (images []image) {
	var moves []string
	for _, repo := range repos {
		img := newImage(100)
		h.publish(repo, "next", img)
		images = append(images, img)
		moves = append(moves, fmt.Sprintf(`{"repository":%q,"image":"next","tag":"stable"}`, repo))
	}
	h.administer(http.MethodPost, "tags/batch", `{"tags":[`+strings.Join(moves, ",")+`]}`)
	return images
}

func TestARecallReachesTheSitesOfASite(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const pin = `{"site":"*","repo":"pos/**","tag":"stable","together":true}`
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", pin)
		good := h.releaseTogether("pos/till")[0]
		bad := h.releaseTogether("pos/till", "pos/menu")
		region := &headOffice{cluster: h.newShop(1)}
		shop := newCluster(t, 1, region.inviteSite())
		region.administer(http.MethodPost, "site-pins", pin)
		region.awaitShop(admin.SiteComplete, "", bad[1])
		for _, centre := range []*headOffice{h, region} {
			centre.closeWindow()
			centre.administer(http.MethodPost, "site-pause?site=*", "")
		}
		region.blockTill(newImage(100).digest)
		region.awaitUnconfirmed()
		shop.nodes[0].Stop()

		h.recallMenu(bad[1])
		h.awaitShop(admin.SiteComplete, "", good)
		h.awaitUnconfirmed("shop-1")
		region.awaitUnconfirmed("shop-1")
		shop.restart(0)
		h.awaitUnconfirmed()
		shop.do(0, http.StatusForbidden, http.MethodGet, "/v2/pos/menu/manifests/stable", nil)
		shop.await("the rollback", func() error { return shop.tryPull(0, "pos/till", "stable", good) })
		if list, err := region.webhookClient(0).Blocks(t.Context()); err != nil || len(list.Blocks) != 2 || list.Blocks[1].From != "centre" {
			t.Errorf("the region must list each block once: %+v, %v", list, err)
		}

		t.Log("only the top centre can lift its block, and the region's own stays")
		region.operate(0, http.StatusForbidden, http.MethodDelete, "blocks?digest="+bad[1].digest.String())
		h.administer(http.MethodDelete, "blocks?digest="+bad[1].digest.String(), "")
		shop.await("the lift", func() error { return shop.tryPull(0, "pos/menu", "stable", bad[1]) })
		if n := shop.nodes[0].blocks.CountBlocks(); n != 1 {
			t.Errorf("the shop has %d blocks", n)
		}
	})
}

func TestAnEarlierVersionCrossesOutsideTheWindow(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","newest":1}`)
		good := newImage(300 << 10) // more than an attachment may have there
		bad := newImage(100)
		h.publish("pos/till", "v1", good)
		h.publish("pos/till", "v2", bad)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", bad)
		h.closeWindow()
		h.blockTill(bad.digest)
		h.awaitShop(admin.SiteComplete, "", good)
		if status := shop.awaitEdgeState(0, admin.SiteComplete); status.Report.BytesToday < 300<<10 {
			t.Errorf("the copy does not count against the budget: %+v", status)
		}
		h.nodes[0].Stop()
		shop.pull(0, "pos/till", "v1", good)
	})
}
