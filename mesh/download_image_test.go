package mesh_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
)

const (
	imageLayerSize  = 256 << 10
	imageConfigType = "application/vnd.oci.image.config.v1+json"
)

// imageCluster is a cluster whose clients pull one image. Its first node owns them.
type imageCluster struct {
	*cluster
	layers [][]byte
}

type imageSpec struct {
	layers    int
	layerKiB  []int // the default is imageLayerSize for each
	owners    int   // the first nodes; the default is one
	cacheSize int64
	fullDisks []int
	debugLog  *logBuffer // of all nodes; may be nil
}

// newImageCluster returns a cluster with an image of four layers.
func newImageCluster(t *testing.T, cacheSize int64, zones ...string) *imageCluster {
	return startImageCluster(t, imageSpec{layers: 4, cacheSize: cacheSize}, zones...)
}

func startImageCluster(t *testing.T, spec imageSpec, zones ...string) *imageCluster {
	c := &imageCluster{}
	image := oci.Manifest{Digest: digest.FromString("manifest"), Blobs: []oci.Descriptor{{MediaType: imageConfigType, Digest: digest.FromString("config")}}}
	for i := range uint64(spec.layers) {
		size := imageLayerSize
		if spec.layerKiB != nil {
			size = spec.layerKiB[i] << 10
		}
		layer := bytesOf(70+i, size)
		c.layers = append(c.layers, layer)
		image.Blobs = append(image.Blobs, oci.Descriptor{Digest: digest.FromBytes(layer), Size: int64(size)})
	}
	owners := max(1, spec.owners)
	c.cluster = newCluster(t, option{replicas: owners, full: spec.fullDisks, config: func(cfg *mesh.BlobsConfig) {
		cfg.CacheSize = spec.cacheSize
		if spec.debugLog != nil {
			cfg.Log = slog.New(slog.NewTextHandler(spec.debugLog, &slog.HandlerOptions{Level: slog.LevelDebug}))
		}
		cfg.FindPulledImage = func(string, digest.Digest) (oci.Manifest, bool) { return image, true }
	}}, zones...)
	for _, layer := range c.layers {
		for _, p := range c.nodes[:owners] {
			p.hold(t, layer)
		}
	}
	return c
}

// pullLayers has each of peers request the layers at the given indexes, one after another.
func (c *imageCluster) pullLayers(peers []*member, indexes ...int) {
	var pulling sync.WaitGroup
	for _, p := range peers {
		pulling.Go(func() {
			for _, i := range indexes {
				got, err := p.readFor(c.t.Context(), digest.FromBytes(c.layers[i]), inApp)
				if err != nil || !bytes.Equal(got, c.layers[i]) {
					c.t.Errorf("layer %d at node %s: %d bytes, %v", i, p.id, len(got), err)
				}
			}
		})
	}
	pulling.Wait()
}

// listHeldLayers returns the indexes of the layers that p stores once all downloads have ended.
func (c *imageCluster) listHeldLayers(p *member) string {
	time.Sleep(time.Minute) // simulated
	var held string
	for i, layer := range c.layers {
		if p.holds(digest.FromBytes(layer)) {
			held += fmt.Sprint(i)
		}
	}
	return held
}

func TestReadAhead(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name        string
		zones       []string
		cacheSize   int64
		pullers     int
		least, most string // the layers at each puller, whose client has requested only the layers 1 and 2
	}{
		{"a crowd gets the next layers", []string{"a", "-a", "-a", "-a"}, 0, 3, "123", "12345"},
		{"a lone client gets what it asks for", []string{"a", "-a", "-a", "-a"}, 0, 1, "12", "12"},
		{"nothing crosses a link unasked", []string{"a", "-b", "-b", "-b"}, 0, 3, "12", "12"},
		{"nothing that the cache cannot hold", []string{"a", "-a", "-a", "-a"}, imageLayerSize, 3, "12", "12"},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c := startImageCluster(t, imageSpec{layers: 8, cacheSize: row.cacheSize}, row.zones...)
				for _, p := range c.nodes {
					simnet.Of(t).Host(p.id).SetBandwidth(4*slowImageRate, 4*slowImageRate)
				}
				pullers := c.nodes[1:][:row.pullers]
				c.pullLayers(pullers, 1, 2)
				for _, p := range pullers {
					if got := c.listHeldLayers(p); !strings.HasPrefix(got, row.least) || !strings.HasPrefix(row.most, got) {
						t.Errorf("node %s holds the layers %q, want from %q to %q", p.id, got, row.least, row.most)
					}
				}
			})
		})
	}
}

func TestArrivingLayerJoinsNoQueue(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newImageCluster(t, 0, "a", "-a", "-a")
		for _, p := range c.nodes[1:] {
			arriving := oci.Read{Repository: "app", IsArriving: true}
			if _, err := p.readFor(t.Context(), digest.FromBytes(c.layers[1]), arriving); err != nil {
				t.Fatal(err)
			}
		}
		if got := c.listHeldLayers(c.nodes[2]); got != "1" {
			t.Errorf("the second node holds the layers %q, want only the one that it was asked for", got)
		}
	})
}

// TestImageCrossesALinkOnce has a zone without owners pull all layers. Each layer has a head of its own there.
func TestImageCrossesALinkOnce(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newImageCluster(t, 0, "a", "-b", "-b", "-b", "-b", "-b")
		c.pullLayers(c.nodes[1:], 0, 1, 2, 3)
		if crossed, size := c.crossZoneBytes.Load(), int64(len(c.layers)*imageLayerSize); crossed > size*11/10 {
			t.Errorf("%d bytes crossed for an image of %d", crossed, size)
		}
	})
}

// TestQueueWithFaultyNodes has a node pull after another, and breaks what the queue relies on.
func TestQueueWithFaultyNodes(t *testing.T) {
	t.Parallel()
	onQueue := func(c *imageCluster, answer http.HandlerFunc) {
		c.nodes[0].setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if strings.HasSuffix(r.URL.Path, "/plan") {
				next = answer
			}
			next.ServeHTTP(w, r)
		})
	}
	for name, breakQueue := range map[string]func(c *imageCluster){
		"the predecessor is gone": func(c *imageCluster) { c.nodes[1].kill() },
		"the predecessor is silent": func(c *imageCluster) {
			c.nodes[1].setTamper(func(_ http.ResponseWriter, r *http.Request, _ http.Handler) { <-r.Context().Done() })
		},
		"the predecessor skips layers": func(*imageCluster) {},
		"the planner refuses":          func(c *imageCluster) { onQueue(c, http.NotFound) },
		"the planner names a stranger": func(c *imageCluster) {
			onQueue(c, func(w http.ResponseWriter, _ *http.Request) {
				fmt.Fprint(w, `{"place":7,"sources":[{"node":"nobody","layers":"Dw=="}],"inZone":"Dw=="}`)
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newImageCluster(t, 0, "a", "-a", "-a")
				c.pullLayers(c.nodes[1:2], 3)
				breakQueue(c)
				start := time.Now()
				c.pullLayers(c.nodes[2:], 0, 1, 2, 3)
				if took := time.Since(start); took > 5*time.Second {
					t.Errorf("the pull took %v", took)
				}
			})
		})
	}
}
