package node

import (
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestNodeThatCannotReadTheBucketServesAndYields(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1)
		var images []image
		for range 6 { // so that the second node is the zone head of some blobs
			img := newImage(1000)
			c.push(0, "app", img.layer().Encoded(), img)
			images = append(images, img)
		}
		c.moveToBucket(b, images...)

		c.add(withoutCache, func(cfg *Config) {
			cfg.NewBucketReader = func(admin.Bucket) (BucketReader, error) { return nil, errBucketDown }
		})
		c.awaitPreferred(0, http.StatusOK)
		c.awaitBucketMetric(1, "up", 0)
		for _, img := range images {
			c.do(1, http.StatusOK, http.MethodHead, "/v2/app/blobs/"+img.layer().String(), nil)
			if err := c.tryPull(1, "app", img.layer().Encoded(), img); err != nil {
				t.Errorf("a pull at the node without a key: %v", err)
			}
		}
		c.awaitPreferred(1, http.StatusServiceUnavailable)
		wantText(t, c.do(1, http.StatusServiceUnavailable, http.MethodGet, preferredPath, nil).body, "cannot read the bucket")

		b.isDown.Store(true) // now no node serves better
		c.awaitPreferred(1, http.StatusOK)
		c.do(0, http.StatusOK, http.MethodGet, preferredPath, nil)
	})
}
