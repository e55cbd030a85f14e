package mesh_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// pullWithRetries requests the layers at p, three at a time. It cancels each attempt after timeout, and requests the
// incomplete layers again after pause.
func (c *imageCluster) pullWithRetries(p *member, timeout, pause time.Duration) {
	const maxAttempts = 20
	isComplete := make([]bool, len(c.layers))
	for range maxAttempts {
		ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
		var requests errgroup.Group
		requests.SetLimit(3)
		for i, layer := range c.layers {
			requests.Go(func() error {
				if isComplete[i] || ctx.Err() != nil {
					return nil
				}
				_, err := p.readFor(ctx, digest.FromBytes(layer), inApp)
				isComplete[i] = err == nil
				return err
			})
		}
		if err := requests.Wait(); err != nil && ctx.Err() == nil {
			c.t.Errorf("a request at node %s failed before its timeout: %v", p.id, err)
		}
		cancel()
		if !slices.Contains(isComplete, false) {
			return
		}
		time.Sleep(pause) // simulated
	}
	c.t.Errorf("after %d attempts, node %s has served the layers %v, want all", maxAttempts, p.id, isComplete)
}

// TestRetryingClientsKeepTheQueue has clients whose timeout is shorter than their pull, as in Mirantis/cri-dockerd#105.
func TestRetryingClientsKeepTheQueue(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSlowImageCluster(t, imageSpec{})
		start := time.Now()
		var clients sync.WaitGroup
		for _, p := range c.nodes[1:] {
			clients.Go(func() { c.pullWithRetries(p, 2500*time.Millisecond, 500*time.Millisecond) })
			time.Sleep(10 * time.Millisecond) // simulated
		}
		clients.Wait()
		took := time.Since(start)

		_, most := c.countSentLayers()
		t.Logf("the pulls took %v, and a node sent %.1f layers of 12", took, most)
		if limit := slowImageTime * 5 / 4; took > limit {
			t.Errorf("the pulls took %v, want at most %v", took, limit)
		}
		if most > 13 {
			t.Errorf("a node sent %.1f layers, want at most 13", most)
		}
	})
}

// readPart requests a layer at p from off to its end, and closes the response after length bytes.
func (p *member) readPart(ctx context.Context, layer []byte, off, length int) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	d := digest.FromBytes(layer)
	read := inApp
	if off > 0 { // a range of all bytes counts as a request for the whole blob
		rest := oci.PartialRead{Size: int64(len(layer)), Ranges: oci.RangeSet{span(off, len(layer)-off)}}
		read.Partial = &rest
	}
	f, _, err := p.blobs.OpenFor(ctx, d, read)
	if err != nil {
		return err
	}
	defer f.Close()

	if _, err := f.Seek(int64(off), io.SeekStart); err != nil {
		return err
	}
	got := make([]byte, length)
	if _, err := io.ReadFull(f, got); err != nil {
		return err
	}
	if !bytes.Equal(got, layer[off:off+length]) {
		return fmt.Errorf("wrong bytes at offset %d of %s", off, d)
	}
	return nil
}

// pullInParts requests the layers at p in parts of partSize bytes, three parts at a time.
func (c *imageCluster) pullInParts(p *member, partSize int) {
	var requests errgroup.Group
	requests.SetLimit(3)
	for _, layer := range c.layers {
		for off := 0; off < len(layer); off += partSize {
			requests.Go(func() error { return p.readPart(c.t.Context(), layer, off, partSize) })
		}
	}
	if err := requests.Wait(); err != nil {
		c.t.Errorf("a part at node %s: %v", p.id, err)
	}
}

// TestMultipartClientsShareDownloads has clients with the open-ended ranges of containerd/containerd#10177. The first part
// of a layer joins the queue and leaves early, and the others do not join it. The link needs 6 s for the image.
func TestMultipartClientsShareDownloads(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const imageSize = 6 << 20
		spec := imageSpec{layers: 3, layerKiB: []int{2048, 2048, 2048}}
		c := startImageCluster(t, spec, "a", "-a", "-a", "-a", "-a")
		for _, p := range c.nodes {
			simnet.Of(t).Host(p.id).SetBandwidth(updateLinkRate, updateLinkRate)
		}

		start := time.Now()
		var clients sync.WaitGroup
		for _, p := range c.nodes[1:] {
			clients.Go(func() { c.pullInParts(p, 256<<10) })
			time.Sleep(10 * time.Millisecond) // simulated
		}
		clients.Wait()
		took := time.Since(start)

		_, most := c.countSentLayers()
		images := most * imageLayerSize / imageSize
		t.Logf("the pulls took %v, and a node sent %.2f images", took, images)
		if limit := 8 * time.Second; took > limit {
			t.Errorf("the pulls took %v, want at most %v", took, limit)
		}
		if images > 1.7 {
			t.Errorf("a node sent %.2f images, want at most 1.7 for four clients", images)
		}
	})
}

// TestSlowConfigDelaysSuccessorsBriefly has the first client of a queue keep its base, and wait long for the config. Its
// node offers the base meanwhile, and never downloads it.
func TestSlowConfigDelaysSuccessorsBriefly(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSlowImageCluster(t, imageSpec{})
		config := digest.FromString("config")
		c.nodes[0].hold(t, []byte("config"))
		c.nodes[0].setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if path.Base(r.URL.Path) == config.String() {
				time.Sleep(2500 * time.Millisecond) // simulated
			}
			next.ServeHTTP(w, r)
		})

		first := c.nodes[1]
		var client sync.WaitGroup
		client.Go(func() {
			if _, err := first.read(t.Context(), config); err != nil {
				t.Errorf("the config at node %s: %v", first.id, err)
			}
		})
		client.Go(func() { c.timePull(first, c.layers[6:]) })
		time.Sleep(10 * time.Millisecond) // simulated
		_, took := c.pullInTurn(t.Context(), c.nodes[2:], nil, keepOrder)
		client.Wait()

		_, most := c.countSentLayers()
		t.Logf("the successors took %v, and a node sent %.1f layers of 12", took, most)
		if limit := 19 * time.Second; took > limit {
			t.Errorf("the successors took %v, want at most %v", took, limit)
		}
		if most > 13 {
			t.Errorf("a node sent %.1f layers, want at most 13", most)
		}
	})
}
