package mesh_test

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
)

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
		c := startImageCluster(t, imageSpec{layers: 4, fullDisks: []int{1}}, "a", "-a", "-a")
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
		others := slices.DeleteFunc(slices.Clone(c.nodes[1:]), func(p *member) bool { return p == head })
		head.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method == http.MethodGet {
				next = http.NotFoundHandler()
			}
			next.ServeHTTP(w, r)
		})
		c.pullLayers(others[:1], 0)
		c.pullLayers([]*member{head}, 0)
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
			c.pullLayers([]*member{p}, 0, 1, 2, 3)
			time.Sleep(time.Second) // simulated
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

func (c *imageCluster) evict(p *member, layer []byte) {
	if isRemoved, err := p.store.Remove(digest.FromBytes(layer), time.Now().Add(24*time.Hour)); !isRemoved || err != nil {
		c.t.Fatalf("node %s keeps a layer: %v", p.id, err)
	}
}

// newSlowImageCluster returns a cluster in which five nodes pull an image of twelve layers, which takes a link
// slowImageTime. Only the first node holds it.
func newSlowImageCluster(t *testing.T, spec imageSpec) *imageCluster {
	spec.layers = 12
	c := startImageCluster(t, spec, "a", "-a", "-a", "-a", "-a", "-a")
	for _, p := range c.nodes {
		simnet.Of(t).Host(p.id).SetBandwidth(slowImageRate, slowImageRate)
	}
	return c
}

const (
	slowImageTime = 12 * time.Second
	slowImageRate = 8 * imageLayerSize // bits per second
)

// pullInTurn has each of peers request the layers three at a time, as a runtime does, 10 ms after the peer before it. It
// returns the longest times until a client had the bottom layer, and all layers. The pull at victim does not count.
func (c *imageCluster) pullInTurn(ctx context.Context, peers []*member, victim *member, order func(peer, i int) int) (bottom, all time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	var counted, uncounted sync.WaitGroup
	var mu sync.Mutex
	start := time.Now()
	pullLayer := func(p *member, i int) {
		got, err := p.readFor(ctx, digest.FromBytes(c.layers[i]), inApp)
		if p == victim || ctx.Err() != nil {
			return
		}
		if err != nil || !bytes.Equal(got, c.layers[i]) {
			c.t.Errorf("layer %d at node %s: %d bytes, %v", i, p.id, len(got), err)
		}
		mu.Lock()
		defer mu.Unlock()
		if i == 0 {
			bottom = time.Since(start)
		}
	}
	for position, p := range peers {
		group := &counted
		if p == victim {
			group = &uncounted
		}
		var requests atomic.Int64
		for range 3 {
			group.Go(func() {
				for i := int(requests.Add(1)) - 1; i < len(c.layers) && ctx.Err() == nil; i = int(requests.Add(1)) - 1 {
					pullLayer(p, order(position, i))
				}
			})
		}
		time.Sleep(10 * time.Millisecond) // simulated
	}
	counted.Wait()
	all = time.Since(start)
	cancel()
	uncounted.Wait()
	return bottom, all
}

func keepOrder(_, i int) int { return i }

// countSentLayers returns what all nodes and the busiest node have sent once all downloads have ended, in layers.
func (c *imageCluster) countSentLayers() (total, most float64) {
	time.Sleep(time.Minute) // simulated
	for _, p := range c.nodes {
		sent := float64(p.blobs.Stats().BytesToPeers) / imageLayerSize
		total += sent
		most = max(most, sent)
	}
	return total, most
}

func TestQueueUsesEachLinkOnce(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		order             func(peer, i int) int
		maxBottom, maxAll time.Duration
		resent            float64 // layers that a node may send twice
	}{
		"in the manifest's order": {order: keepOrder, maxBottom: 6 * time.Second, maxAll: 15 * time.Second},
		// containerd 2 lets the requests for all layers race for its three slots. Until a client requests a low layer, it looks
		// like one that has the base, so the queue passes it by. In one of these orders, that lasts until the end. Runs take
		// 28 s, and a node sends 15 layers. Without relays, both would be 60.
		"each client in its own order": {order: func(peer, i int) int { return (i*[]int{1, 5, 7, 11}[peer%4] + 2*peer + 4) % 12 }, maxBottom: 30 * time.Second, maxAll: 30 * time.Second, resent: 3},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newSlowImageCluster(t, imageSpec{})
				bottom, all := c.pullInTurn(t.Context(), c.nodes[1:], nil, row.order)
				_, most := c.countSentLayers()
				t.Logf("the bottom layer took %v and all %v, and a node sent %.1f layers of 12", bottom, all, most)
				if bottom > row.maxBottom || all > row.maxAll || most > 13+row.resent {
					t.Errorf("want at most %v, %v and %v", row.maxBottom, row.maxAll, 13+row.resent)
				}
			})
		})
	}
}

// race describes clients whose requests for the config and four layers race for three slots.
type race struct {
	first       []int         // the layers that each client requests together, in the order of their arrival
	maxGap      time.Duration // between two of these requests
	pause       time.Duration // until the third slot is free for the other layers
	isForConfig bool          // the config takes the third slot, and pause is the time of its download
	planDelay   time.Duration // of each report
	unwanted    string        // a further reason for which no source may be chosen
}

// pull plays one client, whose gaps come from random.
func (r race) pull(c *imageCluster, p *member, random *rand.Rand) {
	var requests sync.WaitGroup
	defer requests.Wait()
	slots := make(chan struct{}, 3)
	request := func(get func()) {
		slots <- struct{}{}
		requests.Go(func() {
			get()
			<-slots
		})
	}
	request(func() {
		if !r.isForConfig {
			time.Sleep(r.pause) // simulated
		} else if _, err := p.read(c.t.Context(), digest.FromString("config")); err != nil {
			c.t.Errorf("the config at node %s: %v", p.id, err)
		}
	})
	for _, layer := range r.first {
		request(func() { c.pullLayers([]*member{p}, layer) })
		time.Sleep(r.maxGap/2 + time.Duration(random.Int64N(int64(r.maxGap/2)))) // simulated
	}
	for layer := range c.layers {
		if !slices.Contains(r.first, layer) {
			request(func() { c.pullLayers([]*member{p}, layer) })
		}
	}
}

// TestRacingRequestsKeepTheQueue has a crowd of six, for which the link needs 8 s. Every second client is in order.
func TestRacingRequestsKeepTheQueue(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	updateQueue := plan.NameUpdateQueue(digest.FromString("manifest"))
	for name, row := range map[string]race{
		"the bottom layer arrives first": {first: []int{0, 3}, maxGap: 40 * ms},
		"the top layer arrives first":    {first: []int{3, 0}, maxGap: 40 * ms},
		"a change of queue takes long":   {first: []int{3, 0}, maxGap: 150 * ms, planDelay: 300 * ms},
		"the config takes long":          {first: []int{1, 3}, maxGap: 10 * ms, pause: 1200 * ms, isForConfig: true, unwanted: "latecomer"},
		"a refusal overtakes its report": {first: []int{0, 3}, maxGap: 10 * ms, pause: 1050 * ms, planDelay: 200 * ms},
	} {
		for seed := range uint64(2) {
			t.Run(fmt.Sprintf("%s, seed %d", name, seed), func(t *testing.T) {
				t.Parallel()
				simnet.RunSimulated(t, func(t *testing.T) {
					log := &logBuffer{}
					c := startImageCluster(t, imageSpec{layers: 4, debugLog: log}, "a", "-a", "-a", "-a", "-a", "-a", "-a")
					c.nodes[0].hold(t, []byte("config"))
					c.nodes[0].setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
						switch path.Base(r.URL.Path) {
						case digest.FromString("config").String():
							time.Sleep(row.pause) // simulated
						case "plan":
							if row.maxGap < 50*ms && strings.Contains(r.URL.Path, updateQueue.String()) {
								t.Error("requests that were sent together have joined the queue of updates")
							}
							time.Sleep(row.planDelay) // simulated
						}
						next.ServeHTTP(w, r)
					})
					for _, p := range c.nodes {
						simnet.Of(t).Host(p.id).SetBandwidth(slowImageRate/2, slowImageRate/2)
					}
					start := time.Now()
					var clients sync.WaitGroup
					for i, p := range c.nodes[1:] {
						client := row
						if i%2 == 0 {
							client.first = []int{0, 1}
						}
						clients.Go(func() { client.pull(c, p, rand.New(rand.NewPCG(seed, uint64(i)))) })
						time.Sleep(5 * ms) // simulated
					}
					clients.Wait()
					took := time.Since(start)
					_, most := c.countSentLayers()
					t.Logf("the pulls took %v, and a node sent %.1f layers of 4", took, most)
					if limit := 11*time.Second + 4*row.planDelay + row.pause/2; took > limit || most > 4.4 {
						t.Errorf("want at most %v and 4.4", limit)
					}
					for _, reason := range []string{"queue of updates", "failed relay", row.unwanted} {
						if reason != "" && strings.Contains(log.String(), reason) {
							t.Errorf("a source was chosen for the reason %q", reason)
						}
					}
				})
			})
		}
	}
}

// TestQueuePassesAFaultyNode sets the bandwidth of one node after two seconds. With a tenth of it, the nodes behind that one
// would need two minutes. At worst, the last node proves its source slow only when another has finished and is idle.
func TestQueuePassesAFaultyNode(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		victim           int
		uplink, downlink float64
	}{
		"a slow first node":           {1, slowImageRate, slowImageRate / 10},
		"a slow uplink":               {3, slowImageRate / 10, slowImageRate},
		"a silent relay":              {3, 1, 1},
		"a silent planner and origin": {0, 1, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newSlowImageCluster(t, imageSpec{})
				for _, layer := range c.layers {
					c.nodes[5].hold(t, layer)
				}
				victim := c.nodes[row.victim]
				host := simnet.Of(t).Host(victim.id)
				time.AfterFunc(2*time.Second, func() { host.SetBandwidth(row.uplink, row.downlink) })
				defer host.SetBandwidth(slowImageRate, slowImageRate)
				_, all := c.pullInTurn(t.Context(), c.nodes[1:5], victim, keepOrder)
				if all > 3*slowImageTime {
					t.Errorf("the others took %v", all)
				}
			})
		})
	}
}

func TestNodesDownloadOnlyWhatClientsWant(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		pull   func(c *imageCluster)
		wanted float64 // layers, at all nodes together
	}{
		"two clients behind a balancer": {func(c *imageCluster) {
			var clients sync.WaitGroup
			for client := range 2 {
				clients.Go(func() {
					for i := range c.layers {
						c.pullLayers([]*member{c.nodes[1+(i+2*client)%5]}, i)
					}
				})
			}
			clients.Wait()
		}, 24},
		"the first file of an artifact, in turn": {func(c *imageCluster) {
			for _, p := range c.nodes[1:] {
				c.pullLayers([]*member{p}, 0)
			}
		}, 5},
		"all clients give up after three layers": {func(c *imageCluster) {
			ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
			defer cancel()
			var clients sync.WaitGroup
			for _, p := range c.nodes[1:] {
				for _, layer := range c.layers[:3] {
					clients.Go(func() {
						if f, _, err := p.blobs.OpenFor(ctx, digest.FromBytes(layer), inApp); err == nil {
							<-ctx.Done()
							_ = f.Close()
						}
					})
				}
			}
			clients.Wait()
		}, 15},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newSlowImageCluster(t, imageSpec{})
				row.pull(c)
				if total, _ := c.countSentLayers(); total > 1.1*row.wanted {
					t.Errorf("the nodes sent %.1f layers, and clients wanted %v", total, row.wanted)
				}
			})
		})
	}
}
