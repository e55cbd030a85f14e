package node

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
)

// leaveBaseToBucket pulls an image, pushes another with its layer, evicts that, deletes the pushed image, and takes the
// upstream offline. It returns the layer and its path in the mirrored repository.
func (c *cluster) leaveBaseToBucket(b *memoryBucket) (layer digest.Digest, path string) {
	c.t.Helper()
	api := c.webhookClient(0)
	s := c.outside(0, registrytest.Plain)
	base := s.Image("base", "amd64", []int{1000}, "v")
	c.mustPull(s, "base", "v", base.Digest)
	blobs := c.parts(0, asNamed(s.Host, "base"), base.Digest)
	layer = blobs[len(blobs)-1].Digest
	path = asNamed(s.Host, "base")("/blobs/" + layer.String())

	c.push(0, "app", "v", imageOf(c.do(0, http.StatusOK, http.MethodGet, path, nil).body))
	c.saveToBucket(b)
	c.awaitEvicted(layer)
	c.deleteAsRm(admin.DeletionTarget{All: true})
	c.expectNoError(api.PurgeDeleted(c.t.Context()))
	c.expectNoError(api.SetUpstreamOffline(c.t.Context(), s.Host, true))
	return layer, path
}

// In the data of 0.8.0, at level 11, the mark has ended with the last link.
func TestMirroredLayerOutlastsItsLastLink(t *testing.T) {
	t.Parallel()
	for _, level := range []int{11, metadata.FeatureLevel} {
		for name, use := range map[string]func(c *cluster, b *memoryBucket, layer digest.Digest){
			"a pull": func(*cluster, *memoryBucket, digest.Digest) {},
			"a backup": func(c *cluster, _ *memoryBucket, layer digest.Digest) {
				if !bytes.Contains(c.backup(0, "?blobs=true"), []byte("blobs/sha256/"+layer.Encoded())) {
					c.t.Error("the backup lacks the layer")
				}
			},
			"leaving": func(c *cluster, b *memoryBucket, layer digest.Digest) {
				leave := func() error {
					_, err := c.webhookClient(0).ApplyPolicy(c.t.Context(), []byte("bucket: {}"), false)
					return err
				}
				content, _ := b.objects.Swap(layer, errBucketDown)
				c.applyDocument(bucketDocument + "  zones: []\n")
				if leave() == nil {
					c.t.Fatal("the mesh has left the bucket without the layer")
				}
				b.objects.Store(layer, content)
				c.await("leaving the bucket", leave)
			},
		} {
			t.Run(fmt.Sprint(name, " at level ", level), func(t *testing.T) {
				simnet.RunSimulated(t, func(t *testing.T) {
					c, b := newBucketCluster(t, 1, atLevel(level))
					layer, path := c.leaveBaseToBucket(b)
					if level < metadata.MinLevel {
						c.upgradeAll()
					}
					use(c, b, layer)
					c.do(0, http.StatusOK, http.MethodGet, path, nil)
				})
			})
		}
	}
}

func TestLossOfAMirroredLayerIsNotOK(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1)
		layer, path := c.leaveBaseToBucket(b)
		b.objects.Delete(layer)
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, path, nil)
		c.await("the record of the fault", func() error {
			if faults, err := c.nodes[0].catalog.BucketFaults(); len(faults) == 0 {
				return errors.Join(err, errors.New("there is none"))
			}
			return nil
		})

		list, err := c.webhookClient(0).BrokenImages(t.Context(), "")
		if len(list.Images) != 1 || c.nodes[0].bucket.Metrics().IsUp {
			t.Errorf("broken lists %+v, %v; want the mirrored image, and the bucket's alert", list.Images, err)
		}
	})
}

func TestSavedMirroredLayerHoldsUpNoDrain(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 2)
		layer, path := c.leaveBaseToBucket(b)
		c.add(b.connect, func(cfg *Config) { cfg.CacheSize = "1GiB" })
		c.expectNoError(nil, c.nodes[2].blobs.Fetch(t.Context(), "", layer))

		c.drainAndWait(2)
		c.do(0, http.StatusOK, http.MethodGet, path, nil)
	})
}
