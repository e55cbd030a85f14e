package mesh_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const (
	pushLinkRate    = 20e6 // bits per second
	pushedImageSize = 8 << 20
)

// imagePush is the push of an image to the first node of a cluster whose links all have pushLinkRate.
type imagePush struct {
	nodes       int
	namesDigest bool // before the bytes, as containerd does; docker names it last
	isRemote    bool // the client's link has pushLinkRate too
}

// simulate runs test as a parallel subtest, always in simulated time because it needs bandwidth.
func (p imagePush) simulate(t *testing.T, name string, test func(*testing.T, *cluster)) {
	t.Run(fmt.Sprintf("%s%+v", name, p), func(t *testing.T) {
		t.Parallel()
		simnet.RunSimulated(t, func(t *testing.T) {
			c := newCluster(t, option{replicas: 3}, slices.Repeat([]string{"a"}, p.nodes)...)
			for _, n := range c.nodes {
				simnet.Of(t).Host(n.id).SetBandwidth(pushLinkRate, pushLinkRate)
			}
			test(t, c)
		})
	})
}

// run pushes all layers at once. It returns their digests, and the duration as a multiple of the link's time.
func (p imagePush) run(t *testing.T, c *cluster) (layers []digest.Digest, took float64) {
	var uploads errgroup.Group
	began := time.Now()
	link := make(chan struct{}, 1)
	for i, percent := range []int{15, 7, 18, 52, 8} {
		content := bytesOf(uint64(i), pushedImageSize*percent/100)
		d := digest.FromBytes(content)
		layers = append(layers, d)
		body := io.Reader(bytes.NewReader(content))
		if p.isRemote {
			body = clientLinkReader{body, link}
		}
		u := startUpload(t, c.nodes[0])
		uploads.Go(func() error {
			if !p.namesDigest {
				if _, err := c.nodes[0].blobs.Append(t.Context(), u, 0, body); err != nil {
					return err
				}
			}
			time.Sleep(20 * time.Millisecond) // the client's round trip
			_, err := c.nodes[0].blobs.Finish(t.Context(), u, -1, body, d)
			if holders := c.holders(d); err == nil && len(holders) < 2 {
				return fmt.Errorf("confirmed with copies on %v", holders)
			}
			return err
		})
	}
	if err := uploads.Wait(); err != nil {
		t.Fatal(err)
	}
	return layers, time.Since(began).Seconds() * pushLinkRate / 8 / pushedImageSize
}

// clientLinkReader shares a link of pushLinkRate with other readers.
type clientLinkReader struct {
	r    io.Reader
	link chan struct{}
}

func (r clientLinkReader) Read(p []byte) (int, error) {
	r.link <- struct{}{}
	defer func() { <-r.link }()
	n, err := r.r.Read(p[:min(len(p), 16<<10)])
	time.Sleep(time.Duration(n) * 8 * time.Second / pushLinkRate)
	return n, err
}

// awaitOwnersExcept waits until all owners but the excepted one, which may be nil, hold the layers.
func (c *cluster) awaitOwnersExcept(except *member, layers []digest.Digest) {
	for _, p := range c.nodes[1:] {
		simnet.Of(c.t).Host(p.id).SetBandwidth(100*pushLinkRate, 100*pushLinkRate) // a busy link is costly to simulate
	}
	for _, d := range layers {
		for _, id := range c.owners(d) {
			until(c.t, "an owner's copy", func() bool { return c.peer(id) == except || c.peer(id).holds(d) })
		}
	}
}

func TestPushLeavesItsNodeOnce(t *testing.T) {
	t.Parallel()
	for _, push := range []imagePush{
		{nodes: 6}, {nodes: 6, namesDigest: true}, {nodes: 3},
		{nodes: 6, isRemote: true}, {nodes: 6, isRemote: true, namesDigest: true},
	} {
		push.simulate(t, "", func(t *testing.T, c *cluster) {
			layers, took := push.run(t, c)
			c.awaitOwnersExcept(nil, layers)
			sent := float64(simnet.Of(t).Host(c.nodes[0].id).Traffic().Sent()) / pushedImageSize
			t.Logf("the push took %.2f times the link's time, and its node sent %.2f images with their headers", took, sent)
			if took > 1.15 || sent > 1.1 {
				t.Error("want at most 1.15 and 1.1")
			}
		})
	}
}

// A shaper saves up the bandwidth that the copies leave unused, and then passes a short probe at once.
func TestPushTakesNoBurstForSpareUplink(t *testing.T) {
	t.Parallel()
	const burst = 256 << 10
	push := imagePush{nodes: 6}
	push.simulate(t, "", func(t *testing.T, c *cluster) {
		for _, p := range c.nodes[1:] {
			p.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.URL.Path != "/blobs/probe" || r.ContentLength > burst {
					next.ServeHTTP(w, r)
					return
				}
				w.Header().Set("Connection", "close") // the answer does not wait for the body
				w.WriteHeader(http.StatusNoContent)
			})
		}
		layers, _ := push.run(t, c)
		c.awaitOwnersExcept(nil, layers)
		if sent := float64(c.nodes[0].blobs.Stats().BytesToPeers) / pushedImageSize; sent > 1.05 {
			t.Errorf("the node sent %.2f images, want 1", sent)
		}
	})
}

func TestPushBypassesReceiver(t *testing.T) {
	t.Parallel()
	slowDown := func(network *simnet.Network, _, receiver string) {
		network.Host(receiver).SetBandwidth(pushLinkRate, pushLinkRate/20)
	}
	for _, fault := range []struct {
		name   string
		delay  time.Duration // from the receiver's first stream
		inject func(network *simnet.Network, home, receiver string)
	}{
		{"slow", 0, slowDown},
		{"slow later", time.Second, slowDown},
		{"silent", 0, (*simnet.Network).Hold},
		{"silent later", time.Second, (*simnet.Network).Hold},
	} {
		for _, push := range []imagePush{{nodes: 6}, {nodes: 3, namesDigest: true}} {
			push.simulate(t, fault.name, func(t *testing.T, c *cluster) {
				var first sync.Once
				victim := make(chan *member, 1)
				for _, p := range c.nodes[1:] {
					p.tamperWithStaging(t, http.MethodPatch, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
						first.Do(func() {
							victim <- p
							time.AfterFunc(fault.delay, func() { fault.inject(simnet.Of(t), c.nodes[0].id, p.id) })
						})
						next.ServeHTTP(w, r)
					})
				}
				layers, took := push.run(t, c)
				t.Logf("the push took %.2f times the link's time", took)
				// The bytes from before the fault are sent again, and finding it may take two seconds.
				limit := 1.15 + (fault.delay+2*time.Second).Seconds()*pushLinkRate/8/pushedImageSize
				if took > limit {
					t.Errorf("want at most %.2f", limit)
				}
				c.awaitOwnersExcept(<-victim, layers)
			})
		}
	}
}

// If all receivers are slow, further copies do not help, and must not spread to the whole mesh.
func TestPushLimitsCopiesToSlowReceivers(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // the answers must come within slowReceiverDelay
		c := newCluster(t, option{replicas: 3}, "-a", "a", "a", "a", "a", "a", "a")
		var copies atomic.Int64
		for _, p := range c.nodes {
			p.setTamper(onCopyBody(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Header.Get("X-Caller") == c.nodes[0].id {
					copies.Add(1)
				}
				time.Sleep(2 * time.Second)
				next.ServeHTTP(w, r)
			}))
		}
		content := bytesOf(1, 200<<10)
		if err := c.nodes[0].push(t.Context(), content); err != nil {
			t.Fatal(err)
		}
		if copies.Load() != 3 {
			t.Errorf("the node started %d copies, want 3", copies.Load())
		}
	})
}
