package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

const cachedLayerSize = 200 << 10

// cacheLayers pulls n new layers through the mirror of node 0, and waits until they are old enough to be evicted.
func (c *cluster) cacheLayers(upstream *registrytest.Server, name string, n int) {
	c.t.Helper()
	for i := range n {
		repo := fmt.Sprint(name, i)
		img := upstream.Image(repo, "amd64", []int{cachedLayerSize + i}, "v1")
		c.mustPull(upstream, repo, "v1", img.Digest)
	}
	time.Sleep(11 * time.Second)
}

func withCapacity(size string) func(*Config) {
	return func(cfg *Config) { cfg.Capacity = size }
}

func TestFullCachesComputeADeltaOnce(t *testing.T) {
	t.Parallel()
	old, renewed := newUpgrade(1<<20, 20_000) // the base is larger than the headroom
	for name, limit := range map[string]func(*Config){
		"capacity": withCapacity("6MiB"),
		// An empty file system is above any lower floor, until other tests fill it.
		"min-free": func(cfg *Config) { cfg.MinFree = "100%" },
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) { // cached layers must age
				h := newHeadOffice(t, limit)
				h.administer(http.MethodPut, "policy", `{"anonymous":{"pull":["**"]},"rules":[{"who":["ci"],"repositories":["pos/**"],"allow":["pull","push"]}]}`)
				upstream := h.outside(0, registrytest.Plain)
				h.publish("pos/till", "stable", old)
				h.publish("pos/till", "v2", renewed)
				h.cacheLayers(upstream, "cold", 20)
				h.startShopWith(old)
				h.addMeteredSite("shop-2")
				h.addMeteredSite("shop-3")
				h.awaitRollout("stable", 3)

				forecast := h.forecast("*", "pos/till:v2")
				h.cacheLayers(upstream, "warm", 8)
				for i := 1; i <= 3; i++ {
					h.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"shop-%d","repo":"pos/till","tag":"v2"}`, i))
					h.awaitRollout("v2", i)
				}

				if forecast.Bytes > forecast.Size/10 || len(forecast.Notes) > 0 {
					t.Errorf("the forecast is %+v, want a small delta and no note", forecast)
				}
				if n := h.nodes[0].blobs.DeltaWorkload().Computed; n != 1 {
					t.Errorf("a forecast and three sites caused %d computations, want 1", n)
				}
			})
		})
	}
}

func TestForecastSaysThatItsDeltaIsNotKept(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const shared, fresh = 200 << 10, 700 << 10 // the delta exceeds a tenth of the disk
		content, _ := random(shared + fresh)
		h := newHeadOffice(t, withCapacity("6MiB"))
		h.startShopWith(imageOf(content[:shared]))
		h.publish("pos/till", "v2", imageOf(content))

		forecast := h.forecast("*", "pos/till:v2")

		wantText(t, []byte(strings.Join(forecast.Notes, "\n")), "no room to keep a delta of pos/till:v2")
	})
}

func TestDeltaWithoutRoomIsNotComputedAgain(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const shared, fresh = 300 << 10, 1200 << 10 // the disk has room for the base, but not for the delta
		content, _ := random(shared + fresh)
		h := newHeadOffice(t, withCapacity("4MiB"))
		h.startShopWith(imageOf(content[:shared]))
		h.publish("pos/till", "v2", imageOf(content))

		for range 3 {
			if got := h.forecast("*", "pos/till:v2"); len(got.Whole) != 1 || got.Whole[0].Reason != "disk_full" {
				t.Errorf("the forecast is %+v, want the reason disk_full", got)
			}
		}
		if n := h.nodes[0].blobs.DeltaWorkload().Computed; n != 1 {
			t.Errorf("the centre began the delta %d times, want 1", n)
		}
	})
}

// awaitPart waits until so many bytes of an image's layer have arrived.
func (c *cluster) awaitPart(img image, bytes int64) {
	c.t.Helper()
	c.await("a part of the layer", func() error {
		var arrived int64
		for _, n := range c.nodes {
			arrived = max(arrived, n.disk.PartialSizes()[img.layer()])
		}
		if arrived < bytes {
			return fmt.Errorf("%d bytes have arrived", arrived)
		}
		return nil
	})
}

func TestWithdrawnPartGivesWayToItsFix(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	for name, site := range map[string]struct {
		nodes    int
		restarts bool
	}{
		"one node":    {nodes: 1},
		"a restart":   {nodes: 1, restarts: true},
		"three nodes": {nodes: 3},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) { // the fix must come during the download
				h := newHeadOffice(t)
				h.administer(http.MethodPost, "site-pins", stablePin)
				shop := h.newShop(site.nodes, alwaysDeltas, withRoom(2*size))
				shop.awaitEdgeState(0, admin.EdgeComplete)
				previous, withdrawn, fix := newImage(size*2/3), newImage(size), newImage(size)
				for _, img := range []image{previous, newImage(100)} {
					h.publish("pos/till", "stable", img)
					h.awaitShop(admin.SiteComplete, "", img)
				}
				h.administer(http.MethodPatch, "sites?site=shop-1", `{"rate":262144}`)
				h.publish("pos/till", "stable", withdrawn)
				shop.awaitPart(withdrawn, size*2/3)

				if site.restarts {
					shop.nodes[0].Stop()
				}
				h.publish("pos/till", "stable", fix)
				if site.restarts {
					shop.restart(0)
				}

				shop.awaitImage("pos/till", "stable", fix)
				h.expectLocalPull(shop, "pos/till", previous.digest.String(), previous)
			})
		})
	}
}

// Neither the cache nor the previous image alone is large enough.
func TestSiteGivesUpItsCacheAndThenAnEarlierImage(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // cached layers must age
		const size = 512 << 10
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", stablePin)
		shop := h.newShopWithRoom(size * 5 / 2)
		for _, img := range []image{newImage(size), newImage(100)} {
			h.publish("pos/till", "stable", img)
			h.awaitShop(admin.SiteComplete, "", img)
		}
		cached := newImage(size)
		h.publish("pos/tools", "v1", cached)
		shop.pullAndStore(0, "pos/tools", "v1", cached)
		time.Sleep(11 * time.Second)

		large := newImage(2 * size)
		h.publish("pos/till", "stable", large)

		shop.awaitImage("pos/till", "stable", large)
	})
}

// Each of the new layers fits alone, so both downloads start, and run out of room together.
func TestPartsThatRunOutOfRoomOutlastEarlierImages(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	for _, hasEarlierImage := range []bool{true, false} {
		t.Run(fmt.Sprint("an earlier image ", hasEarlierImage), func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) { // the downloads must overlap
				h := newHeadOffice(t)
				h.administer(http.MethodPost, "site-pins", stablePin)
				shop := h.newShopWithRoom(size * 5 / 2)
				for _, img := range []image{newImage(size), newImage(100)} {
					repo := "pos/old"
					if !hasEarlierImage {
						repo += img.digest.Encoded()
					}
					h.publish(repo, "stable", img)
					shop.awaitImage(repo, "stable", img)
				}
				h.administer(http.MethodPatch, "sites?site=shop-1", `{"rate":131072}`)
				before := shop.received(0)

				till, scale := newImage(size), newImage(size)
				h.publish("pos/till", "stable", till)
				h.publish("pos/scale", "stable", scale)

				if hasEarlierImage {
					shop.awaitImage("pos/till", "stable", till)
					shop.awaitImage("pos/scale", "stable", scale)
					expectWithinTenPercent(t, "the bytes on the link", shop.received(0)-before, 2*size)
					return
				}
				time.Sleep(time.Minute)
				store := shop.nodes[0].disk
				if store.Has(till.layer()) == store.Has(scale.layer()) || len(store.PartialSizes()) > 0 {
					t.Errorf("the site has the parts %v, want one whole layer and no part", store.PartialSizes())
				}
				if crossed := shop.received(0) - before; crossed > 5*size/2 {
					t.Errorf("%d bytes have crossed, want no layer twice", crossed)
				}
			})
		})
	}
}
