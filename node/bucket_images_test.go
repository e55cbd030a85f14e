package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func (c *cluster) expectNoError(_ any, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// expectBucketRefusal takes the results of a call that needs a failing bucket.
func (c *cluster) expectBucketRefusal(_ any, err error) {
	c.t.Helper()
	if text := fmt.Sprint(err); client.StatusCode(err) != http.StatusServiceUnavailable || !strings.Contains(text, "bucket") || strings.Contains(text, "push") {
		c.t.Fatalf("want 503 that names the bucket, got %v", err)
	}
}

// pushAroundEvicted gives app:stable three images in turn. The one with the index evicted ends up only in the bucket, and a
// pin keeps the others on a disk.
func (c *cluster) pushAroundEvicted(b *memoryBucket, evicted int) (images []image) {
	c.pin(0, admin.Pin{Zone: defaultZone, Repo: "kept"})
	for i := range 3 {
		images = append(images, newImage(1000))
		c.push(0, "app", "stable", images[i])
		if i != evicted {
			c.push(0, "kept", fmt.Sprint("v", i), images[i])
		}
	}
	c.moveToBucket(b, images[evicted])
	return images
}

func TestWhereCountsTheBucketWhileItCanBeRead(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 3)
		img := newImage(1000)
		c.push(0, "app", "v1", img)
		c.moveToBucket(b, img)
		found := c.where(1, "app", "v1")
		layer := found.Parts[2]
		if found.Zones[0] != (admin.ZoneParts{Zone: defaultZone, Blobs: 2, Of: 2, InBucket: 2}) || layer.Bucket != admin.BucketReadable || layer.Lacking != nil {
			t.Fatalf("%+v", found)
		}
		wantText(t, []byte(c.readPage(http.StatusOK, "/images/app:v1")), "in the bucket")

		b.isDown.Store(true) // no node has noticed it yet
		found = c.where(1, "app", "v1")
		if z := found.Zones[0]; z.Blobs == z.Of || !strings.Contains(z.Why, "bucket") || found.Parts[2].Bucket != admin.BucketUnreadable {
			t.Fatalf("%+v", found)
		}
		wantText(t, []byte(c.readPage(http.StatusOK, "/images/app:v1")), "in the bucket, but unreadable")
	})
}

func TestPinnedAndRunningImagesOutlastTheBucket(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 3)
		s := c.outside(0, registrytest.Plain)
		running := s.Image("db", "amd64", []int{1000}, "1")
		c.reportRunning(0, "m1", admin.RunningImage{Name: s.Host + "/db:1", Platform: "linux/amd64"})
		c.awaitMachines(0, "1 of 1 running image")
		pinned := newImage(1000)
		c.push(0, "app", "v1", pinned)
		c.moveToBucket(b, pinned)

		c.setBucketDown(b, true, pinned.layer())
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: "app"})
		c.awaitPinReason("bucket")
		c.setBucketDown(b, false, pinned.layer())
		c.awaitPinComplete(2)

		other := newImage(1000)
		c.push(0, "other", "v1", other)
		c.moveToBucket(b, other)
		c.setBucketDown(b, true, other.layer())
		s.Break(registrytest.Fault{Down: true})
		c.awaitMachines(0, "1 of 1 running image")
		c.pull(1, "app", "v1", pinned)
		c.expectMirrored(1, s, "db", "1", running)
	})
}

func TestEvictedImagesGetNewNamesWithoutADownload(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1)
		api := c.webhookClient(0)
		img := newImage(1000)
		c.push(0, "app", "v1", img)
		c.moveToBucket(b, img)
		c.removeAsOperator(admin.DeletionTarget{Repository: "app", All: true})
		c.nodes[0].expireAndReconcile(t.Context())
		c.expectNoError(api.Undelete(t.Context(), admin.UndeleteQuery{Repository: "app", Reference: "v1"}))
		promotion := admin.Promotion{From: "app", Image: "v1", Repository: "prod", Tag: "v1"}

		c.setBucketDown(b, true, img.layer())
		c.expectBucketRefusal(api.SetTag(t.Context(), "app", "v1", "stable"))
		c.expectBucketRefusal(api.Promote(t.Context(), promotion))
		c.do(0, http.StatusAccepted, http.MethodPost, mountPath("copy", "app", img.layer()), nil)

		c.setBucketDown(b, false, img.layer())
		c.expectNoError(api.SetTag(t.Context(), "app", "v1", "stable"))
		c.expectNoError(api.Promote(t.Context(), promotion))
		c.do(0, http.StatusCreated, http.MethodPost, mountPath("copy", "app", img.layer()), nil)
		if reads := b.reads.Load(); reads > 0 {
			t.Errorf("%d objects were downloaded", reads)
		}
		c.pull(0, "prod", "v1", img)
	})
}

func TestRollbackSkipsNoReleaseForTheBucket(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1)
		api := c.webhookClient(0)
		previous := c.pushAroundEvicted(b, 1)[1]
		request := admin.RollbackRequest{Repository: "app", Tag: "stable"}
		plan, err := api.PreviewRollback(t.Context(), request)
		c.expectNoError(plan, err)
		c.setBucketDown(b, true, previous.layer())
		c.expectBucketRefusal(api.PreviewRollback(t.Context(), request))
		request.Plan = plan.Plan
		c.expectBucketRefusal(api.RollBackRelease(t.Context(), request))
		c.setBucketDown(b, false, previous.layer())
		c.expectNoError(api.RollBackRelease(t.Context(), request))
		c.pull(0, "app", "stable", previous)
	})
}

func TestRecallSkipsNoReleaseForTheBucket(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1)
		api := c.webhookClient(0)
		images := c.pushAroundEvicted(b, 1)
		c.setBucketDown(b, true, images[1].layer())
		change, err := api.AddBlock(t.Context(), admin.NewBlock{Repository: "app", Digest: images[2].digest, Reason: blockReason})
		if err != nil || change.Tags[0].LastComplete != images[1].digest {
			t.Fatalf("%+v, %v", change, err)
		}
		move := admin.Rollback{Repository: "app", Tag: "stable", From: images[2].digest, To: images[1].digest, Plan: change.Tags[0].Plan}
		c.expectBucketRefusal(nil, api.RollBack(t.Context(), move))
		c.setBucketDown(b, false, images[1].layer())
		c.expectNoError(nil, api.RollBack(t.Context(), move))
		c.pull(0, "app", "stable", images[1])
	})
}

func TestBrokenMovesNoTagForTheBucket(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1)
		api := c.webhookClient(0)
		images := c.pushAroundEvicted(b, 2)
		if list, err := api.BrokenImages(t.Context(), ""); err != nil || len(list.Images) > 0 {
			t.Fatalf("%+v, %v", list, err)
		}
		c.setBucketDown(b, true, images[2].layer())
		want := admin.BrokenImage{Repository: "app", Tag: "stable", Digest: images[2].digest, Unavailable: 2, Restriction: admin.RestrictionBucket}
		if list, err := api.BrokenImages(t.Context(), ""); err != nil || len(list.Images) != 1 || list.Images[0] != want {
			t.Fatalf("%+v, %v", list, err)
		}
		move := admin.Rollback{Repository: "app", Tag: "stable", From: images[2].digest, To: images[1].digest}
		c.expectBucketRefusal(nil, api.RollBack(t.Context(), move))

		b.objects.Delete(images[2].layer())
		c.setBucketDown(b, false, images[1].layer())
		c.where(0, "app", "stable")
		c.await("the rollback of an image whose object is lost", func() error { return api.RollBack(t.Context(), move) })
	})
}

func TestZonesFetchAnEvictedImage(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		b := &memoryBucket{}
		c := newCluster(t, 1, b.connect, func(cfg *Config) { cfg.CacheSize = "500KiB" })
		c.add(b.connect, alwaysDeltas, func(cfg *Config) { cfg.Zone, cfg.Weight = "far", 0 })
		c.applyDocument(bucketDocument + "  zones: [default]\n")
		fetch := func(tag, zone string) {
			c.expectNoError(nil, c.webhookClient(0).Prefetch(t.Context(), client.ImageQuery{Repo: "app", Ref: tag, Zone: zone}))
			c.await(tag+" on the disks of "+zone, func() error {
				if missing := c.where(0, "app", tag).MissingAt(zone); missing != nil {
					return fmt.Errorf("it lacks %v", missing)
				}
				return nil
			})
		}
		old, renewed := newUpgrade(600<<10, 100)
		c.push(0, "app", "v1", old)
		fetch("v1", "far")
		c.push(0, "app", "v2", renewed)
		c.push(0, "other", "v1", newImage(400<<10)) // fills the cache
		c.moveToBucket(b, renewed)
		if far := c.where(0, "app", "v2").Zones[1]; far.Blobs == far.Of || c.nodes[0].disk.Has(old.layer()) {
			t.Fatalf("the base is not evicted, or the bucket counts in a zone that it does not relieve: %+v", far)
		}
		before := c.crossed()
		fetch("v2", "far")
		fetch("v1", defaultZone)
		if crossed := c.crossed() - before; crossed > 10_000 {
			t.Errorf("%d bytes crossed the link", crossed)
		}
	})
}
