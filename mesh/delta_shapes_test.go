package mesh_test

import (
	"bytes"
	"context"
	"encoding/hex"
	"io"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

func digestsOf(blobs [][]byte) (ds []digest.Digest) {
	for _, b := range blobs {
		ds = append(ds, digest.FromBytes(b))
	}
	return ds
}

// askSmallestDelta is askDelta for a requester that knows the newest format, and has the blob up to
// offset.
func (c *cluster) askSmallestDelta(p, other *member, d digest.Digest, bases []digest.Digest, offset int) *http.Response {
	c.t.Helper()
	r, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet, "https://"+other.id+"/blobs/"+d.String(), nil)
	if err != nil {
		c.t.Fatal(err)
	}
	r.Header.Set("A-IM", "flotilla-delta-1")
	r.Header.Set("Flotilla-A-IM", "flotilla-delta-3")
	r.Header.Set("Flotilla-Least", "0")
	r.Header.Set("Range", "bytes="+strconv.Itoa(offset)+"-")
	var list string // in one line, as a site sends it; members send a line for each
	for _, base := range bases {
		list += ", " + strconv.Quote(base.String())
	}
	r.Header.Set("If-None-Match", list[len(", "):])
	resp, err := c.client(p.id).Do(r)
	if err != nil {
		c.t.Fatal(err)
	}
	return resp
}

// fileOf returns n bytes that gzip compresses a little, and quickly.
func fileOf(seed uint64, n int) []byte {
	b := bytesOf(seed, n)
	hex.Encode(b, bytesOf(seed+1000, n/16))
	return b
}

// TestShapesOfUpgrades: only the new bytes of a layer cross, wherever the old ones are, and the
// temporary file of the base stays about as small as the layer.
func TestShapesOfUpgrades(t *testing.T) {
	t.Parallel()
	const kib = 1 << 10
	simnet.Run(t, func(t *testing.T) {
		known := &fakeRelatives{bases: map[digest.Digest][]digest.Digest{}}
		var scratchBytes atomic.Int64
		c := newDeltaCluster(t, upgrade{}, option{config: func(cfg *mesh.BlobsConfig) {
			cfg.Relatives, cfg.ZoneRate, cfg.AlwaysDeltas = known, 0, true
			if write := cfg.Scratch; cfg.Zone == "ship" {
				cfg.Scratch = func(ctx context.Context, r io.Reader, most int64) (mesh.Scratch, error) {
					f, err := write(ctx, r, most)
					if err == nil {
						scratchBytes.Store(max(scratchBytes.Load(), f.Size()))
					}
					return f, err
				}
			}
		}}, "hub", "-ship")
		hub, ship := c.nodes[0], c.nodes[1]
		a, b, small, unrelated := fileOf(1, 400*kib), fileOf(2, 300*kib), fileOf(3, 40*kib), fileOf(4, 6<<20)
		zeros := make([]byte, 6<<20)
		for _, row := range []struct {
			name        string
			old         [][]byte
			renewed     []byte
			most        int64 // bytes over the link
			mostScratch int64
		}{
			{name: "squashed", old: [][]byte{a, fileOf(5, 300*kib), b, small}, renewed: slices.Concat(b, small, a), most: 2 * kib, mostScratch: 740 * kib},
			{name: "a part of a large layer", old: [][]byte{slices.Concat(unrelated[:3<<20], a, unrelated[3<<20:])}, renewed: a[1:], most: 2 * kib, mostScratch: 700 * kib},
			{name: "new files at the front", old: [][]byte{unrelated[:3<<20]}, renewed: slices.Concat(bytesOf(6, 8<<20), unrelated[:3<<20]), most: 8<<20 + 8*kib, mostScratch: 3 << 20},
			{name: "a mostly empty disk image", old: [][]byte{slices.Concat(a, zeros, b, zeros, zeros)}, renewed: slices.Concat(a, zeros, zeros, b, zeros), most: 8 * kib, mostScratch: 2 << 20},
		} {
			var old [][]byte
			for _, text := range row.old {
				layer := gzipOf(t, text)
				hub.hold(t, layer)
				ship.hold(t, layer)
				old = append(old, layer)
			}
			layer := gzipOf(t, row.renewed)
			hub.hold(t, layer)
			known.mu.Lock()
			known.bases[digest.FromBytes(layer)] = digestsOf(old)
			known.mu.Unlock()
			before, _ := ship.receivedAndSaved()
			scratchBytes.Store(0)
			ship.mustRead(t, layer)
			if after, _ := ship.receivedAndSaved(); after-before > row.most || scratchBytes.Load() > row.mostScratch {
				t.Errorf("%s: %d bytes crossed for a layer of %d, with a base of %d: %s", row.name, after-before, len(layer), scratchBytes.Load(), ship.deltaResults())
			}
		}
	})
}

// noRelatives is metadata that relates no layer to any other.
type noRelatives struct {
	fakeRelatives
	sizes map[digest.Digest]int64
}

func (r *noRelatives) DeltaBases(d digest.Digest, _ string, _ int) (none struct {
	Size    int64
	Earlier []digest.Digest
	Nearby  []digest.Digest
	Foreign []digest.Digest
}, err error) {
	none.Size = r.sizes[d]
	return none, nil
}

// TestSmallBlobsSkipBaseSearch: only a blob that is large enough for a delta waits for the zone's other
// nodes to list their layers.
func TestSmallBlobsSkipBaseSearch(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		small, large := bytesOf(1, 1000), bytesOf(2, 300<<10)
		sizes := map[digest.Digest]int64{digest.FromBytes(small): int64(len(small)), digest.FromBytes(large): int64(len(large))}
		c := newDeltaCluster(t, upgrade{}, option{config: func(cfg *mesh.BlobsConfig) {
			cfg.Relatives, cfg.ZoneRate, cfg.AlwaysDeltas = &noRelatives{sizes: sizes}, 0, true
		}}, "hub", "-ship", "-ship")
		hub, ships := c.nodes[0], c.nodes[1:]
		var searches atomic.Int64
		for _, ship := range ships {
			ship.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.URL.Path == "/blobs/recent" {
					searches.Add(1)
				}
				next.ServeHTTP(w, r)
			})
		}
		for want, blob := range [][]byte{small, large} {
			hub.hold(t, blob)
			ships[0].mustRead(t, blob)
			if got := searches.Load(); got != int64(want) {
				t.Errorf("%d searches after a blob of %d bytes, want %d", got, len(blob), want)
			}
		}
	})
}

// TestRecentLayersAsBases: without a hint from the metadata, the base is a layer that any node of the
// zone fetched or stored lately. If none is similar, the attempt costs a few bytes.
func TestRecentLayersAsBases(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCluster(t, upgrade{}, option{config: func(cfg *mesh.BlobsConfig) {
			cfg.Relatives, cfg.ZoneRate, cfg.AlwaysDeltas = &noRelatives{}, 0, true
		}}, "hub", "-ship", "-ship")
		hub, ships := c.nodes[0], c.nodes[1:]
		stored, fetched := fileOf(1, 400<<10), fileOf(2, 400<<10)
		hub.hold(t, gzipOf(t, stored))
		ships[1].hold(t, gzipOf(t, stored))
		var before int64
		for i, row := range []struct {
			text    []byte
			percent int64
		}{{fetched, 101}, {stored[1:], 1}, {fetched[1:], 1}} {
			layer := gzipOf(t, row.text)
			hub.hold(t, layer)
			ships[0].mustRead(t, layer)
			until(t, "it is stored", func() bool { return ships[0].holds(digest.FromBytes(layer)) })
			first, _ := ships[0].receivedAndSaved()
			second, _ := ships[1].receivedAndSaved()
			if crossed := first + second - before; crossed*100 > row.percent*int64(len(layer)) {
				t.Errorf("layer %d: %d of %d bytes crossed: %s; %s", i, crossed, len(layer), ships[0].deltaResults(), ships[1].deltaResults())
			}
			before = first + second
		}
	})
}

// TestPushedCopiesAreRecentLayers: a layer that a push has brought to the zone, whole or as a delta, is a
// base for the next push too.
func TestPushedCopiesAreRecentLayers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCluster(t, upgrade{}, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
			cfg.Relatives, cfg.ZoneRate, cfg.AlwaysDeltas = &noRelatives{}, 0, true
		}}, "hub", "ship")
		hub, ship := c.nodes[0], c.nodes[1]
		a, b := bytesOf(1, 300<<10), bytesOf(2, 300<<10)
		for _, layer := range [][]byte{a, slices.Concat(a, b), b} {
			d := digest.FromBytes(layer)
			if err := hub.blobs.Put(t.Context(), d, int64(len(layer)), bytes.NewReader(layer)); err != nil {
				t.Fatal(err)
			}
			until(t, "the other zone has its copy", func() bool { return ship.holds(d) })
		}
		if received, _ := ship.receivedAndSaved(); received > int64(len(a)+len(b))*11/10 {
			t.Errorf("%d bytes crossed: %s", received, ship.deltaResults())
		}
	})
}

// TestOffersShareADelta: a requester that offers more bases does not get the cached delta from fewer,
// but offers that lead to the same base are encoded once. A requester that has a part of the layer
// gets no delta that is longer than the rest.
func TestOffersShareADelta(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		var basesWritten atomic.Int32
		c := newDeltaCluster(t, upgrade{}, option{config: func(cfg *mesh.BlobsConfig) {
			write := cfg.Scratch
			cfg.Scratch = func(ctx context.Context, r io.Reader, most int64) (mesh.Scratch, error) {
				if most > 1<<20 { // not a part of a spool
					basesWritten.Add(1)
				}
				return write(ctx, r, most)
			}
		}}, "hub", "-ship")
		hub, ship := c.nodes[0], c.nodes[1]
		a, b := fileOf(1, 300<<10), fileOf(2, 400<<10)
		layers := [][]byte{gzipOf(t, slices.Concat(a, b)), gzipOf(t, a), gzipOf(t, b), gzipOf(t, fileOf(3, 200<<10))}
		for _, layer := range layers {
			hub.hold(t, layer)
		}
		ds := digestsOf(layers)
		var bodies [][]byte
		for _, row := range []struct{ bases, offset int }{{1, 0}, {2, 0}, {3, 0}, {1, 350 << 10}, {2, 350 << 10}} {
			resp := c.askSmallestDelta(ship, hub, ds[0], ds[1:1+row.bases], row.offset)
			body, err := io.ReadAll(resp.Body)
			_ = resp.Body.Close()
			if err != nil || resp.Header.Get("IM") != "flotilla-delta-3" {
				t.Fatalf("%s, %v: %v", resp.Status, resp.Header, err)
			}
			bodies = append(bodies, body)
		}
		if len(bodies[0]) < 100<<10 || len(bodies[1]) > 2<<10 || len(bodies[2]) > 2<<10 || basesWritten.Load() != 2 {
			t.Errorf("deltas of %d, %d and %d bytes from %d encodings", len(bodies[0]), len(bodies[1]), len(bodies[2]), basesWritten.Load())
		}
		if len(bodies[3]) > 100 || !bytes.HasSuffix(bodies[3], []byte("not_worth_it")) || !bytes.Contains(bodies[4], []byte(ds[2])) {
			t.Errorf("deltas of %d and %d bytes for the second half of the layer", len(bodies[3]), len(bodies[4]))
		}
		if bytes.Contains(bodies[2], []byte(ds[3])) {
			t.Error("the delta needs an unrelated layer")
		}
	})
}
