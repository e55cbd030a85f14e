package node

import (
	"crypto/rand"
	"encoding/json"
	"net/http"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// newImageOfLayers returns an image of random layers.
func newImageOfLayers(t *testing.T, layers, size int) image {
	img := newImage(size)
	var manifest v1.Manifest
	if err := json.Unmarshal(img.manifest, &manifest); err != nil {
		t.Fatal(err)
	}

	for range layers - 1 {
		layer := make([]byte, size)
		rand.Read(layer)
		d := digest.FromBytes(layer)
		img.blobs[d] = layer
		manifest.Layers = append(manifest.Layers, v1.Descriptor{MediaType: v1.MediaTypeImageLayerGzip, Digest: d, Size: int64(size)})
	}
	img.manifest, _ = json.Marshal(manifest) // it has just been decoded
	img.digest = digest.FromBytes(img.manifest)
	return img
}

// The slow node is the only one of its zone that has the image, and its successor is still copying from it.
func TestPullDoesNotWaitForASlowDrainingNeighbour(t *testing.T) {
	t.Parallel()
	img := newImageOfLayers(t, 6, 8<<20)
	inZone := func(zone string) func(*Config) {
		return func(cfg *Config) {
			cfg.Zone = zone
			cfg.Replicas = 2
		}
	}
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 1, steady, inZone("a"))
		c.add(steady, inZone("b"))
		c.awaitUp()
		c.push(0, "app", "v1", img)
		c.pull(1, "app", "v1", img)

		network := simnet.Of(t)
		network.Host("n0").SetBandwidth(1e9, 1e9)
		network.Host("n1").SetBandwidth(10e6, 1e9)
		network.Host("n2").SetBandwidth(1e9, 1e9)
		c.add(steady, inZone("b"))
		c.operate(0, http.StatusAccepted, http.MethodPut, "members/n1/drain")
		time.Sleep(time.Second)

		began := time.Now()
		c.pull(2, "app", "v1", img)
		took := time.Since(began)
		t.Logf("the pull took %v", took)
		if took > 12*time.Second {
			t.Errorf("the pull took %v; want at most 12 s, where the neighbour alone needs 40", took)
		}
	})
}
