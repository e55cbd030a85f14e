package mesh_test

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// delayScratch is a disk that needs so long before it takes the text of a base.
func delayScratch(write mesh.NewScratch, d time.Duration) mesh.NewScratch {
	return func(ctx context.Context, r io.Reader, most int64) (mesh.Scratch, error) {
		select {
		case <-time.After(d):
			return write(ctx, r, most)
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// TestSlowMachineDeclines: where a node takes longer for a difference than the link for the
// layer, that crosses as it is.
func TestSlowMachineDeclines(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	for zone, takes := range map[string]time.Duration{"hub": time.Hour, "ship": 2 * time.Second} {
		simulateCase(t, zone, func(t *testing.T) {
			_, ship := hubAndShip(t, u, option{config: func(cfg *mesh.BlobsConfig) {
				cfg.Patience.Delta = time.Millisecond
				if cfg.Zone == zone {
					cfg.Scratch = delayScratch(cfg.Scratch, takes)
				}
			}})
			ship.mustRead(t, u.v2)
			if got := ship.deltaResults(); got != "busy 1" {
				t.Errorf("results: %s", got)
			}
		})
	}
}

// TestAbandonedDeltaKeepsItsBound makes a receiver run out of time when it has read a frame with a tenth of
// the layer, but has rebuilt nothing from it.
func TestAbandonedDeltaKeepsItsBound(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		old := bytesOf(1, 2_000_000)
		u := upgrade{old, append(bytesOf(2, 200_000), old...)}
		_, ship := hubAndShip(t, u, option{config: func(cfg *mesh.BlobsConfig) {
			cfg.Patience.Delta = time.Millisecond
			if cfg.Zone == "ship" {
				cfg.Scratch = delayScratch(cfg.Scratch, 2*time.Second)
			}
		}})
		ship.mustRead(t, u.v2)
		until(t, "the layer is stored", func() bool { return ship.holds(u.d2()) })
		if crossed, _ := ship.receivedAndSaved(); crossed*100 > int64(len(u.v2))*102 {
			t.Errorf("%d bytes crossed for a layer of %d: %s", crossed, len(u.v2), ship.deltaResults())
		}
	})
}

// layers returns so many versions of one, whose texts have so many bytes.
func layers(t *testing.T, n, size int) (all [][]byte) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	text := textOf(100, size)
	for i := range n {
		copy(text[size/2:], bytesOf(uint64(i), 1000))
		all = append(all, gzipOf(t, text))
	}
	return all
}

// TestBusyReceiver: a node makes four layers of differences at once. A fifth crosses as it is.
func TestBusyReceiver(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		all := layers(t, 6, shortText)
		old := digest.FromBytes(all[5])
		known := &fakeRelatives{bases: map[digest.Digest][]digest.Digest{}}
		for _, b := range all[:5] {
			known.bases[digest.FromBytes(b)] = []digest.Digest{old}
		}
		c := newDeltaCluster(t, upgrade{}, option{config: func(cfg *mesh.BlobsConfig) { cfg.Relatives = known }}, "hub", "-ship")
		hub, ship := c.nodes[0], c.nodes[1]
		ship.hold(t, all[5])
		for _, b := range all {
			hub.hold(t, b)
		}
		come := make(chan struct{})
		hub.setTamper(deltaOnly(func(w http.ResponseWriter) http.ResponseWriter { return &gatedWriter{w, 0, come} }))
		read := make(chan error, 5)
		for _, b := range all[:5] {
			go func() {
				got, err := ship.read(t.Context(), digest.FromBytes(b))
				if err == nil && string(got) != string(b) {
					err = io.ErrUnexpectedEOF
				}
				read <- err
			}()
		}
		for i := range 5 {
			if err := <-read; err != nil {
				t.Error(err)
			}
			if i > 0 {
				continue
			}
			if got := ship.deltaResults(); got != "busy 1" {
				t.Errorf("results once the first layer is there: %s", got)
			}
			close(come)
		}
		if got := ship.deltaResults(); got != "made 4, busy 1" && got != "busy 1, made 4" {
			t.Errorf("results: %s", got)
		}
	})
}

// TestBusySender: 16 differences may wait for the one that is being made. Who asks for another
// one gets the layer.
func TestBusySender(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		all := layers(t, 5, 600<<10)
		c := newDeltaCluster(t, upgrade{}, option{config: func(cfg *mesh.BlobsConfig) { cfg.Scratch = delayScratch(cfg.Scratch, time.Hour) }}, "hub", "-ship")
		hub, ship := c.nodes[0], c.nodes[1]
		for _, b := range all {
			hub.hold(t, b)
		}
		for i := range 18 {
			blob, base := all[i%5], all[(i%5+i/5+1)%5]
			resp := c.askDelta(ship, hub, digest.FromBytes(blob), digest.FromBytes(base))
			defer resp.Body.Close() // a delta without a reader would leave the queue
			want, status := "made", http.StatusIMUsed
			if i == 17 {
				want, status = "busy", http.StatusOK
			}
			if got := resp.Header.Get("Flotilla-Delta"); got != want || resp.StatusCode != status {
				t.Fatalf("request %d: %s, %q", i+1, resp.Status, got)
			}
		}
	})
}

// TestDeltaExpansionLimit: the sender gives up on a layer that expands to more than 20 times its
// size, although its base is within the limit. The layer then crosses whole.
func TestDeltaExpansionLimit(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	simnet.Run(t, func(t *testing.T) {
		text := textOf(100, 600<<10)
		u := upgrade{gzipOf(t, text), gzipOf(t, append(text, bytes.Repeat([]byte{1}, 8<<20)...))}
		_, ship := hubAndShip(t, u, option{config: alwaysDeltas})
		ship.mustRead(t, u.v2)
		if got := ship.deltaResults(); got != "not_worth_it 1" {
			t.Errorf("results: %s", got)
		}
	})
}

// TestPullBypassesStalledSender: a client gets the whole layer within seconds while the sender's disk takes no
// writes, even where every byte counts.
func TestPullBypassesStalledSender(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	for name, isAlways := range map[string]bool{"thin link": false, "always deltas": true} {
		simulateCase(t, name, func(t *testing.T) {
			_, ship := hubAndShip(t, u, option{config: func(cfg *mesh.BlobsConfig) {
				cfg.AlwaysDeltas = isAlways
				cfg.Patience.Delta = time.Minute // like the budget of a large layer
				if cfg.Zone == "hub" {
					cfg.Scratch = delayScratch(cfg.Scratch, time.Hour)
				}
			}})
			began := time.Now()
			ship.mustRead(t, u.v2)
			waited := time.Since(began) - time.Duration(len(u.v2))*time.Second/thinRate
			if got := ship.deltaResults(); got != "busy 1" || waited > 8*time.Second {
				t.Errorf("results after a wait of %v: %s", waited, got)
			}
		})
	}
}

// The first pull of a layer that crosses quickly finds the stall with one keep-alive, and the next does not wait at all.
func TestCheapPullAwaitsNoStall(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	simnet.RunSimulated(t, func(t *testing.T) { // asserts durations
		c := newDeltaCluster(t, u, option{config: func(cfg *mesh.BlobsConfig) {
			cfg.Patience.Delta = time.Minute
			if cfg.Zone == "hub" {
				cfg.Scratch = delayScratch(cfg.Scratch, time.Hour)
			}
		}}, "hub", "-ship", "-boat")
		c.nodes[0].hold(t, u.v1)
		c.nodes[0].hold(t, u.v2)
		for i, limit := range []time.Duration{1500 * time.Millisecond, 500 * time.Millisecond} {
			receiver := c.nodes[i+1]
			receiver.hold(t, u.v1)
			began := time.Now()
			receiver.mustRead(t, u.v2)
			waited := time.Since(began) - time.Duration(len(u.v2))*time.Second/thinRate
			if got := receiver.deltaResults(); got != "busy 1" || waited > limit {
				t.Errorf("pull %d: results after a wait of %v: %s", i+1, waited, got)
			}
		}
	})
}
