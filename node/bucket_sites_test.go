package node

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// deltaInputTTL is how long the inputs of a delta may exceed the cache afterwards.
const deltaInputTTL = 2 * time.Minute

func newBucketOffice(t *testing.T) (*headOffice, *memoryBucket) {
	b := &memoryBucket{}
	h := newHeadOffice(t, b.connect, withoutCache)
	h.applyDocument(bucketDocument)
	return h, b
}

func TestSiteReleasesKeepTheirHomesBesideABucket(t *testing.T) {
	t.Parallel()
	for name, selection := range map[string]string{"a moving tag": `"tag":"stable"`, "the newest version": `"tag":"v*","newest":1`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				h, b := newBucketOffice(t)
				images := []image{newImage(1000), newImage(1000), newImage(1000)}
				for i, img := range images {
					h.publish("pos/till", fmt.Sprint("v", i), img)
					h.publish("pos/till", "stable", img)
				}
				signature := h.attach("pos/till", images[2], 1000)
				h.moveToBucket(b, append(images, signature)...)

				h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**",`+selection+`}`)
				for _, img := range []image{images[1], images[2], signature} {
					h.awaitCopies(img.layer(), 1)
				}
				h.nodes[0].Stop()
				h.restart(0)
				h.awaitEvicted(images[0].layer())
				if reads := b.reads.Load(); reads != 6 {
					t.Errorf("%d downloads for the 6 blobs that have homes", reads)
				}

				h.setBucketDown(b, true, images[0].layer())
				h.recallImage("pos/till", images[2])
				h.do(0, http.StatusOK, http.MethodGet, "/v2/pos/till/blobs/"+images[1].layer().String(), nil, "Authorization", ciLogin)
				h.setBucketDown(b, false, images[0].layer())
				h.awaitCopies(images[0].layer(), 1) // for the next recall
			})
		})
	}
}

func TestEvictionSeesANewPinForSitesAtOnce(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		h, b := newBucketOffice(t)
		img := newImage(1000)
		h.publish("pos/till", "stable", img)
		h.moveToBucket(b, img)
		h.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"*","repo":"pos/till","tag":%q}`, img.digest))
		h.nodes[0].bucket.ConfirmObjects(t.Context(), []digest.Digest{img.layer()})
		if zones := h.nodes[0].bucket.RelievedZones(img.layer()); zones != nil {
			t.Errorf("the layer has no homes in %v", zones)
		}
	})
}

func TestSiteGetsADeltaFromAnEvictedBase(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		h, b := newBucketOffice(t)
		versions := newSuccessiveVersions(3)
		shop := h.startShopWith(versions[0])
		h.publish("pos/till", "next", versions[2])
		h.moveToBucket(b, versions[2])
		if forecast := h.forecast("*", "pos/till:next"); forecast.Bytes == 0 || forecast.Bytes > forecast.Size/3 {
			t.Errorf("the forecast for an evicted image: %+v", forecast)
		}
		shop.nodes[0].Stop()
		h.publish("pos/till", "stable", versions[1])
		h.publish("pos/till", "stable", versions[2])
		time.Sleep(deltaInputTTL)
		h.moveToBucket(b, versions[0])
		shop.restart(0)
		if cost := h.awaitRollout("stable", 1); cost.Bytes == 0 || cost.Bytes > cost.Size/3 {
			t.Errorf("%+v", cost)
		}
	})
}

func TestDeltasBetweenTwoEvictedLayers(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 2)
		centre := &headOffice{cluster: c}
		old, renewed := newUpgrade(600<<10, 100)
		c.push(0, "app", "v1", old)
		c.push(0, "app", "v2", renewed)
		shop := newCluster(t, 1, alwaysDeltas)
		shop.mirrorMesh(c)
		shop.pullAndStore(0, "app", "v1", old)
		c.moveToBucket(b, old, renewed)
		shop.expectShare("a pull", 3, renewed, func() { shop.pullAndStore(0, "app", "v2", renewed) })

		shop.stopAll()
		ship := &headOffice{cluster: newCluster(t, 1)}
		ship.trustKeyOf(centre)
		whole := centre.carryBundle(ship, "app", "v1")
		time.Sleep(deltaInputTTL)
		c.awaitEvicted(old.layer(), renewed.layer())
		if size := centre.carryBundle(ship, "app", "v2"); size > whole/10 {
			t.Errorf("the bundle has %d bytes, and the first had %d", size, whole)
		}
	})
}
