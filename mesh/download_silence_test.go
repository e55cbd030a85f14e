package mesh_test

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// TestPullLeavesVanishedZone checks that a pull turns to another zone without a timeout or gossip,
// and that no node of its zone asks the silent one for later layers.
func TestPullLeavesVanishedZone(t *testing.T) {
	t.Parallel()
	for name, sent := range map[string]int{"before the response": 0, "in the middle of the body": 50_000} {
		simulateCase(t, name, func(t *testing.T) {
			c := newCluster(t, option{replicas: 2, patience: noTimeouts, silence: time.Hour}, "-a", "-a", "b", "c")
			vanished, other := c.nodes[2], c.nodes[3]
			layerFor := func(head *member, size int) []byte {
				content, _ := contentFor(t, size, func(d digest.Digest) bool {
					return c.Ring().Rank(d)[0].ID == vanished.id && c.Ring().Head(d, "a")[0].ID == head.id
				})
				vanished.hold(t, content)
				other.hold(t, content)
				return content
			}
			vanished.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Method == http.MethodGet && sent > 0 {
					next.ServeHTTP(&gatedWriter{w, sent, c.over}, r)
				}
				<-c.over
			})
			c.nodes[0].mustRead(t, layerFor(c.nodes[0], 200_000))
			neighbour := c.nodes[1]
			until(t, "the zone is told", func() bool {
				neighbour.mu.Lock()
				defer neighbour.mu.Unlock()
				return slices.Contains(neighbour.responses, "POST /blobs/silence 204")
			})
			vanished.setTamper(func(_ http.ResponseWriter, r *http.Request, _ http.Handler) {
				if r.Method == http.MethodGet {
					t.Error("the silent zone was asked for another layer")
				}
				panic(http.ErrAbortHandler)
			})
			c.nodes[0].mustRead(t, layerFor(c.nodes[0], 1000))
			c.nodes[0].mustRead(t, layerFor(neighbour, 2000))
		})
	}
}

// TestCheckZoneOf checks that a zone which a client has waited for, such as the leader's, is asked
// last for blobs by the whole zone, but is still asked for a blob that only it holds.
func TestCheckZoneOf(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 2, patience: noTimeouts, silence: time.Hour}, "-a", "-a", "b", "c")
		neighbour, vanished, other := c.nodes[1], c.nodes[2], c.nodes[3]
		vanished.setTamper(func(http.ResponseWriter, *http.Request, http.Handler) { <-c.over })
		c.nodes[0].blobs.CheckZoneOf(vanished.id)
		until(t, "the zone is told", func() bool {
			neighbour.mu.Lock()
			defer neighbour.mu.Unlock()
			return slices.Contains(neighbour.responses, "POST /blobs/silence 204")
		})
		vanished.setTamper(func(_ http.ResponseWriter, r *http.Request, _ http.Handler) {
			if r.Method == http.MethodGet {
				t.Error("the silent zone was asked first")
			}
			panic(http.ErrAbortHandler)
		})
		for i, head := range c.nodes[:2] {
			content, _ := contentFor(t, 1000+i, func(d digest.Digest) bool {
				return c.Ring().Rank(d)[0].ID == vanished.id && c.Ring().Head(d, "a")[0].ID == head.id
			})
			vanished.hold(t, content)
			other.hold(t, content)
			c.nodes[0].mustRead(t, content)
		}

		vanished.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) { next.ServeHTTP(w, r) })
		only := []byte("only in the silent zone")
		vanished.hold(t, only)
		c.nodes[0].mustRead(t, only)
	})
}

// TestStrandedDownload covers a blob that had partly crossed the link when its only holder died.
func TestStrandedDownload(t *testing.T) {
	t.Parallel()
	begin := func(t *testing.T, patience mesh.Patience) (*cluster, []byte, io.Reader) {
		c := newCluster(t, option{replicas: 2, patience: patience}, "a", "a", "b")
		holder := c.nodes[2]
		content, d := contentFor(t, 300_000, func(d digest.Digest) bool { return c.Ring().Head(d, "a")[0].ID == uuid(0) })
		holder.hold(t, content)
		holder.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			next.ServeHTTP(&gatedWriter{w, 100_000, c.over}, r)
		})
		f, _, err := c.nodes[0].blobs.Open(t.Context(), d)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = f.Close() })
		if _, err := io.ReadFull(f, make([]byte, 1000)); err != nil {
			t.Fatal(err)
		}
		holder.kill()
		c.setDown(holder, true)
		return c, content, f
	}
	simulateCase(t, "new pulls fail, and a push repairs", func(t *testing.T) {
		c, content, running := begin(t, noTimeouts)
		open := func(p *member) error {
			f, _, err := p.blobs.Open(t.Context(), digest.FromBytes(content))
			if err == nil {
				_ = f.Close()
			}
			return err
		}
		until(t, "a new pull is refused", func() bool { return errors.Is(open(c.nodes[0]), oci.ErrUnavailable) })
		if err := open(c.nodes[1]); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("a pull through the neighbour: %v", err)
		}
		if err := c.nodes[1].push(t.Context(), content); err != nil {
			t.Fatal(err)
		}
		if _, err := io.Copy(io.Discard, running); err != nil {
			t.Errorf("the running pull: %v", err)
		}
		c.nodes[0].mustRead(t, content)
	})
	for name, isRemoved := range map[string]bool{"the running pull ends": false, "the running pull ends after a removal": true} {
		simulateCase(t, name, func(t *testing.T) {
			patience := mesh.Patience{Answer: time.Second, Link: 200 * time.Millisecond, Persist: time.Hour, Pause: 10 * time.Millisecond}
			if isRemoved {
				patience.Link = time.Hour
			}
			c, _, running := begin(t, patience)
			if isRemoved {
				c.change(func(members []ring.Node) []ring.Node { return members[:2] })
			}
			if _, err := io.Copy(io.Discard, running); err == nil || !strings.Contains(err.Error(), "push the image again") {
				t.Errorf("the running pull: %v", err)
			}
		})
	}
}

// The nodes of a zone take turns to search for the rest of a blob, and each must still notice that no node has it.
func TestStrandedDownloadsOfSeveralNodesEndInTime(t *testing.T) {
	t.Parallel()
	patience := mesh.Patience{Link: 30 * time.Second, Persist: 5 * time.Minute}
	// A node first waits for its neighbour or another zone, and then for the holder to return.
	limit := 3 * patience.Link

	for _, zones := range [][]string{
		{"a", "a", "b"},
		{"a", "a", "a"},
		append(slices.Repeat([]string{"a"}, 16), "b"),
		{"a", "a", "b", "b", "c"},
	} {
		t.Run(strings.Join(zones, ","), func(t *testing.T) {
			t.Parallel()
			// Minutes pass.
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newCluster(t, option{replicas: 2, patience: patience}, zones...)
				holder, pullers := c.nodes[len(zones)-1], c.nodes[:len(zones)-1]
				content, d := contentFor(t, 300_000, func(digest.Digest) bool { return true })
				holder.hold(t, content)
				holder.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					next.ServeHTTP(&gatedWriter{w, 100_000, c.over}, r)
				})

				var pulls []io.Reader
				for _, p := range pullers {
					f, _, err := p.blobs.Open(t.Context(), d)
					if err != nil {
						t.Fatal(err)
					}
					defer f.Close()
					if _, err := io.ReadFull(f, make([]byte, 1000)); err != nil {
						t.Fatal(err)
					}
					pulls = append(pulls, f)
				}
				synctest.Wait()

				holder.kill()
				c.setDown(holder, true)
				diedAt := time.Now()

				for i, pull := range pulls {
					_, err := io.Copy(io.Discard, pull)
					took := time.Since(diedAt)
					if err == nil || !strings.Contains(err.Error(), "push the image again") || took > limit {
						t.Errorf("the pull at node %d ended after %s with %v; want the lack of a holder within %s", i, took, err, limit)
					}
				}
			})
		})
	}
}
