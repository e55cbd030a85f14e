package mesh_test

import (
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// pullAsRing queues the nodes 1, 3, 0 and 2 in this order, so that the owner stands between the first and the last node. Each
// link carries about one layer a second. pullAsRing returns when the first node first asked the last for each layer.
func (c *imageCluster) pullAsRing(ofFirst, ofLast []int) (askedAfter map[digest.Digest]time.Duration) {
	owner, first, last := c.nodes[0], c.nodes[1], c.nodes[2]
	c.evict(owner, c.layers[3])
	last.hold(c.t, c.layers[3]) // only a node that lacks a layer joins the queue
	for _, p := range c.nodes {
		simnet.Of(c.t).Host(p.id).SetBandwidth(2e6, 2e6)
	}
	var mu sync.Mutex
	askedAfter = map[digest.Digest]time.Duration{}
	start := time.Now()
	last.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		d := digest.Digest(strings.TrimPrefix(r.URL.Path, "/blobs/"))
		mu.Lock()
		if _, wasAsked := askedAfter[d]; !wasAsked && r.Header.Get("X-Caller") == first.id && r.Header.Get("Flotilla-Place") != "" {
			askedAfter[d] = time.Since(start)
		}
		mu.Unlock()
		next.ServeHTTP(w, r)
	})
	var pulling sync.WaitGroup
	pulling.Go(func() { c.pullLayers([]*peer{first}, ofFirst...) })
	time.Sleep(50 * time.Millisecond) // simulated
	pulling.Go(func() { c.pullLayers(c.nodes[3:], 0) })
	time.Sleep(50 * time.Millisecond)
	pulling.Go(func() { c.pullLayers([]*peer{owner}, 3) })
	time.Sleep(50 * time.Millisecond)
	pulling.Go(func() { c.pullLayers([]*peer{last}, ofLast...) })
	pulling.Wait()
	return askedAfter
}

func TestQueueClosesToARing(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newImageCluster(t, 0, "a", "-a", "-a", "-a")
		askedAfter := c.pullAsRing([]int{0, 1, 2}, []int{0, 1, 2})
		for i, layer := range c.layers[:3] {
			d := digest.FromBytes(layer)
			// The head of a layer would move the first node too, but later.
			if after, wasAsked := askedAfter[d]; !wasAsked || after > 1250*time.Millisecond {
				t.Errorf("layer %d: the first node asked the last: %v, after %v", i, wasAsked, after)
			}
			if c.nodes[2].countResponses(http.MethodGet, d, http.StatusOK)+c.nodes[2].countResponses(http.MethodGet, d, http.StatusPartialContent) == 0 {
				t.Errorf("layer %d: the last node sent nothing", i)
			}
		}
	})
}

func TestRingIsGivenUpIfItsLastNodeSkipsLayers(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newImageCluster(t, imageLayerSize, "a", "-a", "-a", "-a") // too small a cache to read ahead
		askedAfter := c.pullAsRing([]int{0, 1}, []int{2})
		if len(askedAfter) != 1 {
			t.Errorf("the first node waited for %d layers that the last does not download, want 1", len(askedAfter))
		}
	})
}

func TestNoWaitForAClientThatHasLeft(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newImageCluster(t, imageLayerSize, "a", "-a", "-a") // too small a cache to read ahead
		c.pullLayers(c.nodes[1:2], 0)
		start := time.Now()
		c.pullLayers(c.nodes[2:], 0, 1, 2, 3)
		if took := time.Since(start); took > 500*time.Millisecond {
			t.Errorf("the pull took %v", took)
		}
	})
}

func TestFullDiskStaysOutOfTheQueue(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newImageClusterWithFullDisks(t, 0, []int{1}, "a", "-a", "-a")
		var isAsked atomic.Bool
		c.nodes[1].setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			isAsked.Store(true)
			next.ServeHTTP(w, r)
		})
		c.pullLayers(c.nodes[1:2], 0, 1, 2, 3)
		c.pullLayers(c.nodes[2:], 0, 1, 2, 3)
		if isAsked.Load() {
			t.Error("the next node asked the one that stores nothing")
		}
	})
}

// TestPredecessorThatIsTheHeadRefuses checks that its successor looks in the zone before it uses the link.
func TestPredecessorThatIsTheHeadRefuses(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newImageCluster(t, 0, "a", "-b", "-b", "-b")
		head := c.peer(c.Ring().Head(digest.FromBytes(c.layers[0]), "b")[0].ID)
		others := slices.DeleteFunc(slices.Clone(c.nodes[1:]), func(p *peer) bool { return p == head })
		head.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method == http.MethodGet {
				next = http.NotFoundHandler()
			}
			next.ServeHTTP(w, r)
		})
		c.pullLayers(others[:1], 0)
		c.pullLayers([]*peer{head}, 0)
		before := c.crossZoneBytes.Load()
		c.pullLayers(others[1:], 0)
		if crossed := c.crossZoneBytes.Load() - before; crossed > imageLayerSize/10 {
			t.Errorf("%d bytes crossed for a layer that the zone has", crossed)
		}
	})
}

// TestPullAgainAfterEviction checks that nodes with a recent pull, whose copies are gone, keep no neighbour waiting.
func TestPullAgainAfterEviction(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newImageCluster(t, 0, "a", "-a", "-a", "-a")
		for _, p := range c.nodes[1:] {
			c.pullLayers([]*peer{p}, 0, 1, 2, 3)
			time.Sleep(time.Second) // simulated; the queue stays open
		}
		for _, p := range c.nodes[1:] {
			for _, layer := range c.layers {
				c.evict(p, layer)
			}
		}
		start := time.Now()
		c.pullLayers(c.nodes[3:], 0, 1, 2, 3)
		if took := time.Since(start); took > 500*time.Millisecond {
			t.Errorf("the second pull took %v", took)
		}
	})
}

func (c *imageCluster) evict(p *peer, layer []byte) {
	if isRemoved, err := p.store.Remove(digest.FromBytes(layer), time.Now().Add(24*time.Hour)); !isRemoved || err != nil {
		c.t.Fatalf("node %s keeps a layer: %v", p.id, err)
	}
}
