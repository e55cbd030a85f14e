package node

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// loseLayer deletes the layer of img while node 0 is stopped.
func (c *cluster) loseLayer(img image) {
	c.t.Helper()
	c.nodes[0].Stop()
	if err := os.Remove(c.blobFile(0, img.layer())); err != nil {
		c.t.Fatal(err)
	}
	c.restart(0)
}

// awaitMended waits until the site has the layer of img again or has forgotten img, and reports no loss.
func (c *cluster) awaitMended(img image) {
	c.t.Helper()
	c.await("a healthy site", func() error {
		_, err := c.nodes[0].catalog.ManifestHere("pos/till", img.digest)
		isBroken := err == nil && !c.nodes[0].disk.Has(img.layer())
		if status := c.nodes[0].Status(c.t.Context()); isBroken || status.Copies.Lost > 0 {
			return fmt.Errorf("the image is broken: %t; %+v", isBroken, status.Warnings)
		}
		return nil
	})
}

func TestSiteMendsAnEarlierImage(t *testing.T) {
	t.Parallel()
	for _, isPulled := range []bool{false, true} {
		t.Run(fmt.Sprint("pulled ", isPulled), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				h := newHeadOffice(t)
				old, current := newImage(20_000), newImage(20_000)
				shop := h.startShopWith(old)
				if isPulled {
					shop.pull(0, "pos/till", "stable", old)
				}
				h.publish("pos/till", "stable", current)
				h.awaitShop(admin.SiteComplete, "", current)
				awaitRollback := func(isFree bool) {
					t.Helper()
					h.await(fmt.Sprint("a rollback is free: ", isFree), func() error {
						if got := h.forecast("*", "pos/till@"+old.digest.String()); (got.Size == 0) != isFree {
							return fmt.Errorf("%+v", got)
						}
						return nil
					})
				}
				awaitRollback(true)
				h.closeWindow()

				shop.loseLayer(old)

				awaitRollback(false)
				if isPulled {
					h.administer(http.MethodPatch, "sites?site=shop-1", `{"window":""}`)
					awaitRollback(true)
					h.expectLocalPull(shop, "pos/till", old.digest.String(), old)
				}
				shop.awaitMended(old)
				h.expectLocalPull(shop, "pos/till", "stable", current)
			})
		})
	}
}

func TestShipForgetsABrokenEarlierImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		ship := h.addShip()
		h.administer(http.MethodPost, "site-pins", `{"site":"ship","repo":"pos/**","tag":"stable"}`)
		old, current := newImage(1000), newImage(1000)
		for _, img := range []image{old, current} {
			h.publish("pos/till", "stable", img)
			h.carryBundleTo(ship)
		}

		ship.loseLayer(old)

		ship.awaitMended(old)
		ship.pull(0, "pos/till", "stable", current)
	})
}

func TestForecastUsesOnlyBasesThatTheSiteMayPull(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		old, renewed := newUpgrade(256<<10, 100)
		shop := h.newMeteredShop(1)
		h.publish("pos/old/till", "stable", old)
		h.administer(http.MethodPost, "site-pins", stablePin)
		h.awaitShop(admin.SiteComplete, "", old)
		h.publish("pos/till", "v2", renewed)
		if got := h.forecast("*", "pos/till:v2"); got.Bytes > got.Size/10 {
			t.Fatalf("with the right to the base, the forecast is %+v, want a delta", got)
		}

		h.administer(http.MethodPatch, "sites?site=shop-1", `{"allow":["pos/till"]}`)
		forecast := h.forecast("*", "pos/till:v2")

		before := shop.received(0)
		h.publish("pos/till", "stable", renewed)
		shop.awaitImage("pos/till", "stable", renewed)
		expectWithinTenPercent(t, "the forecast", forecast.Bytes, shop.received(0)-before)
	})
}

func TestSiteDoesNotServeAnIndexWhoseOnlyPlatformIsBlocked(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		amd, arm := newImage(100), newImage(100)
		h.publish("pos/till", amd.digest.String(), amd)
		h.publish("pos/till", arm.digest.String(), arm)
		h.publishIndex("pos/till", "stable", newLinuxIndex(amd, arm))
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till","tag":"stable","platforms":["linux/amd64"]}`)
		h.newShop(1)
		h.awaitRollout("stable", 1)
		awaitServes := func(isBlocked bool) {
			t.Helper()
			h.awaitUnconfirmed()
			h.await(fmt.Sprint("the served image is blocked: ", isBlocked), func() error {
				site, err := h.webhookClient(0).Site(t.Context(), "shop-1")
				if err != nil || strings.Contains(site.Serves, "is blocked") != isBlocked {
					return fmt.Errorf("it serves %q, %v", site.Serves, err)
				}
				return nil
			})
		}
		h.blockTill(arm.digest)
		awaitServes(false)
		h.changeAnswers(func(resp *http.Response, _ int32) {
			if strings.Contains(resp.Request.URL.Path, "/blobs/") {
				resp.Body = &crawlingBody{resp.Body}
			}
		})

		h.blockTill(amd.digest)
		h.publish("pos/till", "stable", newImage(1<<20))

		awaitServes(true)
	})
}

func TestSyncCountsTheBytesOfAnUnfinishedLayer(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // the status must be read during the download
		const size = 2 << 20
		vendor, c := newCluster(t, 1), newCluster(t, 2)
		img := newImage(size)
		vendor.push(0, "app", "v1", img)
		c.mirrorMesh(vendor, func(u *admin.Upstream) { u.URL = vendor.slowRegistryURL() })

		c.sync(0, admin.Sync{Repo: "app"})

		c.await("a part of the layer in the status", func() error {
			status, err := c.syncStatus(1, "app")
			if status.Bytes < size/10 || status.Bytes >= size {
				return fmt.Errorf("%+v, %v", status, err)
			}
			return nil
		})
		if got := c.synced(0, "app").Bytes; got != img.sumBlobs() {
			t.Errorf("the sync has copied %d bytes, want %d", got, img.sumBlobs())
		}
	})
}
