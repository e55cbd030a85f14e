package mesh_test

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// TestBurstOverThinLink: while the link to another zone carries nothing, pushes are
// acknowledged by the copies of their own zone, and few copies are on their way to
// the other one. It has them all once the link works again.
func TestBurstOverThinLink(t *testing.T) {
	t.Parallel()
	const pushes, size = 150, 100_000
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 3, patience: mesh.Patience{Answer: time.Minute, Stall: time.Minute}}, "a", "a", "b")
		site := c.nodes[2]
		var now, most atomic.Int64
		open := make(chan struct{})
		site.setTamper(onCopyBody(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			for n := now.Add(1); ; {
				if seen := most.Load(); n <= seen || most.CompareAndSwap(seen, n) {
					break
				}
			}
			defer now.Add(-1)
			select {
			case <-open:
			case <-c.over:
			}
			next.ServeHTTP(w, r)
		}))
		var pushed []digest.Digest
		for i := range uint64(pushes) {
			content := bytesOf(i, size)
			pushed = append(pushed, digest.FromBytes(content))
			if err := c.nodes[0].push(t.Context(), content); err != nil {
				t.Fatal(err)
			}
		}
		until(t, "the link is full", func() bool { return now.Load() == 4 })
		if n := most.Load(); n != 4 {
			t.Errorf("%d copies at once", n)
		}
		// To each of the others: a copy of each push at once in the zone, at most.
		if n := c.dials.Load(); n > 20 {
			t.Errorf("%d connections", n)
		}
		close(open)
		until(t, "the site has all copies", func() bool {
			for _, d := range pushed {
				if !site.holds(d) {
					return false
				}
			}
			return true
		})
	})
}

// TestOfferKeepsConnection: who has a blob says so without ending the connection.
func TestOfferKeepsConnection(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 2}, "a", "a")
		content := bytesOf(1, 1<<20-1) // a larger upload is also streamed, on a connection of its own
		c.nodes[1].hold(t, content)
		for range 50 {
			if err := c.nodes[0].push(t.Context(), content); err != nil {
				t.Fatal(err)
			}
		}
		if n := c.dials.Load(); n != 1 {
			t.Errorf("%d connections", n)
		}
	})
}
