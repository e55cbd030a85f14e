package mesh_test

import (
	"bytes"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// TestRepairsCrossOnce: what several owners of a zone lack comes into it once,
// whether they fetch it at once or somebody elsewhere has to send it.
func TestRepairsCrossOnce(t *testing.T) {
	t.Parallel()
	const size = 2 << 20
	for _, row := range []struct {
		name string
		want func(names *fakeNames, d digest.Digest)
	}{
		{"fetched", func(names *fakeNames, d digest.Digest) { names.want(d, size) }},
		{"sent", func(names *fakeNames, d digest.Digest) { names.refer(d) }},
	} {
		simulateCase(t, row.name, func(t *testing.T) {
			c, names := newReconcilingCluster(t, option{replicas: 3, silence: time.Minute}, "-a", "b", "b", "b")
			content := bytesOf(4, size)
			d := digest.FromBytes(content)
			c.nodes[0].hold(t, content)
			row.want(names, d)
			// All that is asked for is held back until each owner has asked.
			asked := make(chan struct{})
			c.nodes[0].setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Method == http.MethodGet {
					<-asked
				}
				next.ServeHTTP(w, r)
			})
			var passes sync.WaitGroup
			for _, p := range c.nodes {
				passes.Go(func() {
					if err := p.blobs.Reconcile(t.Context()); err != nil {
						t.Error(err)
					}
				})
			}
			if row.name == "fetched" {
				until(t, "all download", func() bool {
					n := int64(0)
					for _, p := range c.nodes[1:] {
						n += p.store.Stats().FillsStarted
					}
					return n == 3
				})
			}
			close(asked)
			passes.Wait()
			until(t, "all owners hold it", func() bool { return len(c.holders(d)) == 4 })
			c.wantCrossings(t, size, 1)
		})
	}
}

// TestClientUnthrottlesChain: a client behind several repairs, each of which takes from
// the one before, waits for none of them.
func TestClientUnthrottlesChain(t *testing.T) {
	t.Parallel()
	const rate, size = 100_000, 40 * 100_000
	simnet.Run(t, func(t *testing.T) {
		c, names := newReconcilingCluster(t, option{replicas: 4, config: func(cfg *mesh.BlobsConfig) { cfg.RepairRate = rate }}, "-a", "b", "b", "b", "-b")
		content := bytesOf(5, size)
		d := digest.FromBytes(content)
		c.nodes[0].hold(t, content)
		names.want(d, size)
		var passes sync.WaitGroup
		for _, p := range c.nodes[1:4] {
			passes.Go(func() {
				if err := p.blobs.Reconcile(t.Context()); err != nil {
					t.Error(err)
				}
			})
		}
		until(t, "all repair", func() bool {
			for _, p := range c.nodes[1:4] {
				if p.store.Stats().BytesWritten == 0 {
					return false
				}
			}
			return true
		})
		begun := time.Now()
		c.nodes[4].mustRead(t, content)
		if took := time.Since(begun); took > size/rate/2*time.Second {
			t.Errorf("a client waited %v for repairs", took)
		}
		passes.Wait()
		c.wantCrossings(t, size, 1)
	})
}

// TestClientUnthrottlesSentCopy: a client that follows a copy which a repair sends does not
// keep to the pace of repairs.
func TestClientUnthrottlesSentCopy(t *testing.T) {
	t.Parallel()
	const rate, size = 100_000, 40 * 100_000
	simnet.Run(t, func(t *testing.T) {
		c, names := newReconcilingCluster(t, option{replicas: 1, config: func(cfg *mesh.BlobsConfig) { cfg.RepairRate = rate }}, "-a", "b", "-b")
		content := bytesOf(6, size)
		c.nodes[0].hold(t, content)
		names.refer(digest.FromBytes(content))
		done := make(chan error, 1)
		go func() { done <- c.nodes[0].blobs.Reconcile(t.Context()) }()
		until(t, "it is being sent", func() bool { return c.nodes[1].store.Stats().FillsStarted == 1 })
		begun := time.Now()
		c.nodes[2].mustRead(t, content)
		if took := time.Since(begun); took > size/rate/2*time.Second {
			t.Errorf("a client waited %v for a repair", took)
		}
		if err := <-done; err != nil {
			t.Error(err)
		}
		c.wantCrossings(t, size, 1)
	})
}

// TestStarvedRepairCrossesOnce: a rate gives a repair nothing for longer than a
// source may be silent. Who follows it waits with it.
func TestStarvedRepairCrossesOnce(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	simnet.Run(t, func(t *testing.T) {
		opt := withZoneRate(size, 4)
		opt.silence = 300 * time.Millisecond
		c, names := newReconcilingCluster(t, opt, "a", "b", "b", "b")
		inZone := c.limiterOf("a", "b")
		limiter, first, second := inZone[0], inZone[1], inZone[2]
		content, d := contentFor(t, size, func(d digest.Digest) bool { return c.Ring().Head(d, "b")[0].ID == first.id })
		c.nodes[0].hold(t, content)
		names.want(d, size)
		var strays atomic.Int64
		c.nodes[0].setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method == http.MethodGet && r.Header.Get("X-Caller") == second.id {
				strays.Add(1)
			}
			next.ServeHTTP(w, r)
		})
		open := make(chan struct{})
		var granted atomic.Int64
		var lastRefusal atomic.Pointer[time.Time]
		limiter.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.URL.Path == "/blobs/allowance" && granted.Add(1) > 4 {
				select {
				case <-open:
				case <-time.After(opt.silence / 3):
					lastRefusal.Store(new(time.Now()))
					_, _ = io.WriteString(w, `{"rate":1048576}`)
					return
				}
			}
			next.ServeHTTP(w, r)
		})
		var repairs sync.WaitGroup
		takes := func(p, from *member) {
			repairs.Go(func() { p.reconcile(t) })
			until(t, "it comes", func() bool {
				now := p.blobs.Transfers()
				return len(now) == 1 && now[0].From == from.id && now[0].Received > 0
			})
		}
		takes(first, c.nodes[0])
		takes(second, first)
		until(t, "the rate gives nothing", func() bool { return lastRefusal.Load() != nil })
		from := time.Now()
		until(t, "both had nothing for long", func() bool { return lastRefusal.Load().Sub(from) > 7*time.Second })
		close(open)
		repairs.Wait()
		if !first.holds(d) || !second.holds(d) {
			t.Error("copies are missing")
		}
		if n := strays.Load(); n > 0 {
			t.Errorf("who followed asked outside the zone %d times", n)
		}
		c.wantCrossings(t, size, 1)
	})
}

// TestRangesCrossOnce: readers of parts of a blob that the zone lacks make it
// come in once, whole.
func TestRangesCrossOnce(t *testing.T) {
	t.Parallel()
	const size = 2 << 20
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 1}, "a", "-b", "-b", "-b")
		content := bytesOf(7, size)
		d := digest.FromBytes(content)
		c.nodes[0].hold(t, content)
		var readers sync.WaitGroup
		for i, p := range c.nodes[1:] {
			readers.Go(func() {
				f, _, err := p.blobs.Open(t.Context(), d)
				if err != nil {
					t.Error(err)
					return
				}
				defer f.Close()
				part, off := make([]byte, 1000), int64(i*size/3+1)
				if _, err := f.Seek(off, io.SeekStart); err != nil {
					t.Error(err)
				}
				if _, err := io.ReadFull(f, part); err != nil || !bytes.Equal(part, content[off:off+1000]) {
					t.Errorf("node %s: other bytes at %d: %v", p.id, off, err)
				}
			})
		}
		readers.Wait()
		until(t, "all hold it", func() bool { return len(c.holders(d)) == 4 })
		c.wantCrossings(t, size, 1)
	})
}
