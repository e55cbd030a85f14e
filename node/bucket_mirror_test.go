package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// evictMirrored waits until only the bucket has the blobs of the linked image app of s, and returns one of them.
func (c *cluster) evictMirrored(b *memoryBucket, s *registrytest.Server, img oci.Descriptor) digest.Digest {
	c.t.Helper()
	c.saveToBucket(b)
	blobs := c.parts(0, asNamed(s.Host, "app"), img.Digest)
	for _, blob := range blobs {
		c.awaitEvicted(blob.Digest)
	}
	return blobs[0].Digest
}

func TestSyncLeavesEvictedBlobsInTheBucket(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		repo := s.Host + "/app"
		img := s.Image("app", "amd64", []int{100_000}, "v1")
		c.sync(0, admin.Sync{Repo: repo})
		c.synced(0, repo)
		blob := c.evictMirrored(b, s, img)
		received := c.received(0)
		b.probes.Store(0)
		if status := c.again(0, repo); status.State != admin.SyncCurrent || b.probes.Load()+b.reads.Load() > 0 {
			t.Fatalf("%d probes and %d reads: %+v", b.probes.Load(), b.reads.Load(), status)
		}
		c.mustPull(s, "app", "v1", img.Digest)
		c.evictMirrored(b, s, img)

		c.setBucketDown(b, true, blob)
		if status := c.again(0, repo); status.State != admin.SyncBehind || !strings.Contains(fmt.Sprint(status.Failures), "bucket") {
			t.Fatalf("%#v", status)
		}
		if more := c.received(0) - received; more > 0 {
			t.Errorf("%d bytes were downloaded again", more)
		}
		c.mustPull(s, "app", "v1", img.Digest)
		c.setBucketDown(b, false, blob)
		if status := c.again(0, repo); status.State != admin.SyncCurrent {
			t.Fatalf("%#v", status)
		}
	})
}

// A mark lasts as long as a link, and a link is released only after its upstream has confirmed the blob.
func TestEvictedLastCopiesOutlastTheirSyncAndPin(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1)
		api := c.webhookClient(0)
		s := c.outside(0, registrytest.Plain)
		repo := s.Host + "/app"
		images := map[string]oci.Descriptor{}
		for i, tag := range []string{"synced", "pinned"} {
			images[tag] = s.Image("app", "amd64", []int{1000 + i}, tag)
		}
		c.sync(0, admin.Sync{Repo: repo, Tags: []string{"synced"}})
		c.synced(0, repo)
		pin := admin.Pin{Zone: defaultZone, Repo: repo, Tag: "pinned"}
		c.pin(0, pin)
		c.awaitPinComplete(2)
		c.evictMirrored(b, s, images["synced"])

		s.Break(registrytest.Fault{Down: true})
		c.expectNoError(api.SetUpstreamOffline(t.Context(), s.Host, true))
		c.expectNoError(api.RemoveSync(t.Context(), repo))
		c.unpin(0, pin)
		c.expectNoError(nil, c.nodes[0].mirror.ReleaseUnrequired(t.Context(), repo))
		for tag, img := range images {
			c.evictMirrored(b, s, img)
			c.mustPull(s, "app", tag, img.Digest)
			c.evictMirrored(b, s, img)
		}
		c.expectNoError(api.RemoveUpstream(t.Context(), s.Host))
		c.expectNoError(nil, c.nodes[0].mirror.ReleaseUnrequired(t.Context(), repo))
		c.nodes[0].expireAndReconcile(t.Context())
		for tag, img := range images {
			c.expectNoError(nil, c.pullMirrored(0, func(rest string) string { return "/v2/" + repo + rest }, tag, img.Digest))
		}
	})
}

func TestBucketIsNoProofForAnUpstream(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1)
		restricted := newImage(10_000)
		c.push(0, "hr/pay", "v", restricted)
		c.moveToBucket(b, restricted)
		c.lyingUpstream("portal.test", restricted)
		c.restrictTo("portal.test/**")
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, "/v2/portal.test/a/blobs/"+restricted.layer().String(), nil)
	})
}
