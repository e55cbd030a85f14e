package mesh_test

import (
	"bytes"
	"context"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
)

// emptyLayer is the index of a layer of 32 bytes, which unrelated images share.
const emptyLayer = 12

// rolloutImages has the indexes of the layers of each repository's image.
var rolloutImages = map[string][]int{
	"app":     {0, 1, 2, 3, 4, 5, 6, 7, emptyLayer},
	"sibling": {0, 1, 2, 3, 8, 9, 10, 11},
	"files":   {0, 1, 2, 3, 4, 5, 6, 7}, // an artifact
	"tool":    {emptyLayer},
}

// rollout is a cluster of five nodes whose clients differ. The first node holds all layers, and plans for its zone.
type rollout struct {
	imageCluster
	t       *testing.T
	clients sync.WaitGroup
}

type rolloutCase struct {
	isLong        bool // the three bottom layers take a link 24 s each instead of 1 s
	isRemote      bool // the first node is alone in its zone
	fullDisks     []int
	hasSmallCache bool // of node 1
	run           func(r *rollout)
}

func runRollouts(t *testing.T, cases map[string]rolloutCase) {
	for name, row := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				r := startRollout(t, row)
				row.run(r)
				r.clients.Wait()
			})
		})
	}
}

func startRollout(t *testing.T, row rolloutCase) *rollout {
	r := &rollout{t: t}
	for i := range uint64(emptyLayer) {
		r.layers = append(r.layers, bytesOf(70+i, imageLayerSize))
	}
	r.layers = append(r.layers, bytesOf(1, 32))
	if row.isLong {
		for i := range 3 {
			r.layers[i] = bytes.Repeat(r.layers[i], 24)
		}
	}
	images := map[string]oci.Manifest{}
	for repo, indexes := range rolloutImages {
		blobs := []oci.Descriptor{{Digest: digest.FromString("config")}}
		if repo != "files" {
			blobs[0].MediaType = imageConfigType
		}
		for _, i := range indexes {
			blobs = append(blobs, oci.Descriptor{Digest: digest.FromBytes(r.layers[i]), Size: int64(len(r.layers[i]))})
		}
		images[repo] = oci.Manifest{Digest: digest.FromString(repo), Blobs: blobs}
	}
	zone := "-a"
	if row.isRemote {
		zone = "-b"
	}
	r.cluster = newCluster(t, option{full: row.fullDisks, config: func(cfg *mesh.BlobsConfig) {
		cfg.FindPulledImage = func(repo string, _ digest.Digest) (oci.Manifest, bool) { return images[repo], true }
		if row.hasSmallCache && cfg.ID == uuid(1) {
			cfg.CacheSize = 4 * imageLayerSize
		}
	}}, "a", zone, zone, zone, zone)
	r.holdAll(0)
	for node := range r.nodes {
		r.setLayerTime(node, time.Second)
	}
	return r
}

func (r *rollout) holdAll(node int) {
	for _, layer := range r.layers {
		r.nodes[node].hold(r.t, layer)
	}
}

func (r *rollout) setLayerTime(node int, d time.Duration) {
	rate := slowImageRate / d.Seconds()
	simnet.Of(r.t).Host(r.nodes[node].id).SetBandwidth(rate, rate)
}

// startPull starts a client with some parallel requests, which must have the layers within limit. The default is all layers.
func (r *rollout) startPull(node int, repo string, parallel int, limit time.Duration, layers ...int) {
	if layers == nil {
		layers = rolloutImages[repo]
	}
	r.clients.Go(func() {
		defer r.checkDuration(node, time.Now(), limit)
		var requests errgroup.Group
		requests.SetLimit(parallel)
		for _, i := range layers {
			requests.Go(func() error { return r.readLayer(r.t.Context(), node, repo, i) })
		}
		if err := requests.Wait(); err != nil {
			r.t.Errorf("node %d: %v", node, err)
		}
	})
	time.Sleep(10 * time.Millisecond) // simulated
}

func (r *rollout) startCrowd(parallel int, limit time.Duration, nodes ...int) {
	for _, node := range nodes {
		r.startPull(node, "app", parallel, limit)
	}
}

// openLayers requests the bottom layers for a client that the test does not wait for.
func (r *rollout) openLayers(node, count int) {
	for i := range count {
		go func() { _ = r.readLayer(r.t.Context(), node, "app", i) }()
	}
	time.Sleep(10 * time.Millisecond) // simulated
}

func (r *rollout) readLayer(ctx context.Context, node int, repo string, i int) error {
	got, err := r.nodes[node].readFor(ctx, digest.FromBytes(r.layers[i]), oci.Read{Repository: repo})
	if err == nil && !bytes.Equal(got, r.layers[i]) {
		r.t.Errorf("node %d serves wrong bytes of layer %d", node, i)
	}
	return err
}

func (r *rollout) checkDuration(node int, start time.Time, limit time.Duration) {
	if took := time.Since(start); took > limit {
		r.t.Errorf("the client of node %d took %v, want at most %v", node, took, limit)
	}
}

// checkSentLayers waits for the clients, and limits what the first node has sent.
func (r *rollout) checkSentLayers(limit float64) {
	r.clients.Wait()
	time.Sleep(time.Minute) // simulated
	sent := float64(r.nodes[0].blobs.Stats().BytesToPeers) / imageLayerSize
	if sent > limit {
		r.t.Errorf("the first node sent %.4f layers, want at most %v", sent, limit)
	}
}

func TestRolloutWithDifferentClients(t *testing.T) {
	t.Parallel()
	runRollouts(t, map[string]rolloutCase{
		"1, 2 and 16 requests": {run: func(r *rollout) {
			for i, parallel := range []int{1, 16, 2, 3} {
				r.startCrowd(parallel, 11*time.Second, 1+i)
			}
			r.checkSentLayers(9)
		}},
		"1, 2 and 16 requests for long layers": {isLong: true, run: func(r *rollout) {
			for i, parallel := range []int{1, 16, 2, 3} {
				r.startCrowd(parallel, 90*time.Second, 1+i)
			}
			r.checkSentLayers(85)
		}},
		"long layers": {isLong: true, run: func(r *rollout) {
			r.startCrowd(3, 90*time.Second, 1, 2, 3, 4)
			r.checkSentLayers(85)
		}},
		"two clients at each node": {run: func(r *rollout) {
			r.startCrowd(3, 11*time.Second, 1, 2, 3, 1, 2, 3)
			r.checkSentLayers(9)
		}},
		"two images with one base": {run: func(r *rollout) {
			for node := 1; node <= 4; node++ {
				r.startPull(node, "app", 3, 16*time.Second)
				r.startPull(5-node, "sibling", 3, 16*time.Second)
			}
			r.checkSentLayers(14)
		}},
		"three clients want one file": {run: func(r *rollout) {
			for i := range 6 {
				r.startPull(1+i%2, "app", 1, 1500*time.Millisecond, 0)
			}
			r.checkSentLayers(1.5)
		}},
		"clients want three scattered files of an artifact": {run: func(r *rollout) {
			r.startPull(1, "files", 3, 5*time.Second, 0, 4, 7)
			r.startPull(2, "files", 3, 5*time.Second, 0, 4, 7)
			r.checkSentLayers(4)
		}},
	})
}

// TestRolloutDelaysNoShortRead reads a few bytes beside a crowd whose layers take long.
func TestRolloutDelaysNoShortRead(t *testing.T) {
	t.Parallel()
	readEmptyLayer := func(parallel, node int, repo string, limit time.Duration) func(*rollout) {
		return func(r *rollout) {
			r.openLayers(1, parallel)
			r.openLayers(2, parallel)
			time.Sleep(2 * time.Second) // simulated
			r.startPull(node, repo, 1, limit, emptyLayer)
		}
	}
	readFirstByte := func(parallel int) func(*rollout) {
		return func(r *rollout) {
			r.openLayers(1, parallel)
			r.openLayers(2, 3)
			time.Sleep(2 * time.Second) // simulated
			defer r.checkDuration(2, time.Now(), 3*time.Second)
			d := digest.FromBytes(r.layers[4])
			part := oci.PartialRead{Size: imageLayerSize, Ranges: oci.RangeSet{{End: 1}}}
			f, _, err := r.nodes[2].blobs.OpenFor(r.t.Context(), d, oci.Read{Partial: &part})
			if err != nil {
				r.t.Error(err)
				return
			}
			_ = f.Close()
		}
	}
	runRollouts(t, map[string]rolloutCase{
		"another image shares the empty layer": {isLong: true, run: readEmptyLayer(3, 2, "tool", 3*time.Second)},
		"the top layer":                        {isLong: true, run: readEmptyLayer(3, 3, "app", 6*time.Second)},
		"the top layer behind serial clients":  {isLong: true, run: readEmptyLayer(1, 3, "app", 6*time.Second)},
		"the top layer behind a small cache":   {isLong: true, hasSmallCache: true, run: readEmptyLayer(3, 3, "app", 6*time.Second)},
		"a range":                              {isLong: true, run: readFirstByte(3)},
		"a range behind a serial client":       {isLong: true, run: readFirstByte(1)},
	})
}

func TestRolloutWithFaults(t *testing.T) {
	t.Parallel()
	breakRelay := func(fault func(r *rollout)) rolloutCase {
		return rolloutCase{run: func(r *rollout) {
			ctx, cancel := context.WithTimeout(r.t.Context(), 1500*time.Millisecond)
			defer cancel()
			r.startCrowd(3, 16*time.Second, 1)
			for i := range 3 {
				r.clients.Go(func() { _ = r.readLayer(ctx, 2, "app", i) })
			}
			time.Sleep(10 * time.Millisecond) // simulated
			r.startCrowd(3, 16*time.Second, 3, 4)
			<-ctx.Done()
			fault(r)
		}}
	}
	delayPlans := func(parallel int) rolloutCase {
		return rolloutCase{run: func(r *rollout) {
			busyUntil := time.Now().Add(700 * time.Millisecond)
			r.nodes[0].setTamper(func(w http.ResponseWriter, req *http.Request, next http.Handler) {
				if strings.HasSuffix(req.URL.Path, "/plan") {
					time.Sleep(time.Until(busyUntil)) // simulated
				}
				next.ServeHTTP(w, req)
			})
			r.startCrowd(parallel, 11*time.Second, 1, 2, 3, 4)
			r.checkSentLayers(9)
		}}
	}
	runRollouts(t, map[string]rolloutCase{
		"a relay's client gives up":          breakRelay(func(*rollout) {}),
		"a relay is killed":                  breakRelay(func(r *rollout) { r.nodes[2].kill() }),
		"a relay shuts down":                 breakRelay(func(r *rollout) { r.nodes[2].blobs.Close() }),
		"a relay becomes slow":               breakRelay(func(r *rollout) { r.setLayerTime(2, 10*time.Second) }),
		"late first plans":                   delayPlans(3),
		"late first plans of serial clients": delayPlans(1),
		"a full disk": {fullDisks: []int{2}, run: func(r *rollout) {
			r.startCrowd(3, 19*time.Second, 1, 2, 3, 4)
		}},
		"the last pullers have vanished": {run: func(r *rollout) {
			r.startCrowd(3, 11*time.Second, 1, 2, 3)
			r.clients.Wait()
			time.Sleep(5 * time.Second) // simulated
			for _, p := range r.nodes[1:4] {
				p.isBlackHole.Store(true)
			}
			r.startCrowd(3, 15*time.Second, 4)
		}},
	})
}

// TestRolloutWithUnreliablePeers has cases that users of other peer-to-peer registries have reported.
func TestRolloutWithUnreliablePeers(t *testing.T) {
	t.Parallel()
	// The first node keeps saying that it holds the layers, and the last has them too.
	replaceBlobs := func(limit time.Duration, serve http.HandlerFunc) rolloutCase {
		return rolloutCase{run: func(r *rollout) {
			r.holdAll(4)
			r.nodes[0].setTamper(func(w http.ResponseWriter, req *http.Request, next http.Handler) {
				if req.Method == http.MethodGet && strings.Contains(req.URL.Path, "/blobs/") {
					next = serve
				}
				next.ServeHTTP(w, req)
			})
			r.startCrowd(3, limit, 1, 2, 3)
		}}
	}
	runRollouts(t, map[string]rolloutCase{
		// k3s-io/k3s#14617
		"a holder lacks what it advertises": replaceBlobs(16*time.Second, http.NotFound),
		// spegel-org/spegel#551
		"a holder accepts requests and hangs": replaceBlobs(24*time.Second, func(_ http.ResponseWriter, req *http.Request) {
			<-req.Context().Done()
		}),
		// dragonflyoss/dragonfly#3713
		"one of two holders has a busy link": {run: func(r *rollout) {
			r.holdAll(4)
			r.setLayerTime(0, 10*time.Second)
			r.startCrowd(3, 24*time.Second, 1, 2, 3)
		}},
	})
}

func TestRolloutCrossesALinkOnce(t *testing.T) {
	t.Parallel()
	cases := map[string]rolloutCase{}
	for name, pull := range map[string]func(r *rollout){
		"in different orders": func(r *rollout) {
			r.startPull(1, "app", 3, time.Minute)
			r.startPull(2, "app", 3, time.Minute, 7, 6, 5, 4, 3, 2, 1, 0)
			r.startPull(3, "app", 1, time.Minute)
			r.startPull(4, "app", 16, time.Minute)
		},
		"one node after another": func(r *rollout) {
			r.startCrowd(3, time.Minute, 1)
			time.Sleep(2 * time.Minute) // simulated
			r.startCrowd(3, time.Minute, 2)
		},
		"the zone's holder is killed": func(r *rollout) {
			r.holdAll(4)
			r.startCrowd(3, time.Minute, 1, 2, 3)
			time.Sleep(time.Second) // simulated
			r.nodes[4].kill()
		},
		"the zone's holder evicts layers": func(r *rollout) {
			r.holdAll(4)
			r.startCrowd(3, time.Minute, 1, 2, 3)
			time.Sleep(500 * time.Millisecond) // simulated
			for _, layer := range r.layers[3:] {
				r.evict(r.nodes[4], layer)
			}
		},
	} {
		cases[name] = rolloutCase{isRemote: true, run: func(r *rollout) {
			pull(r)
			r.checkSentLayers(8.5)
			for i, layer := range r.layers[:emptyLayer] {
				if count := r.nodes[0].countResponses(http.MethodGet, digest.FromBytes(layer), http.StatusOK); count > 1 {
					r.t.Errorf("layer %d crossed %d times", i, count)
				}
			}
		}}
	}
	runRollouts(t, cases)
}
