package mesh_test

import (
	"bytes"
	"compress/gzip"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh"
)

// readAnonymousRSS returns how much memory this process has beside files.
func readAnonymousRSS(t *testing.T) (n int64) {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := bytes.Cut(status, []byte("\nRssAnon:"))
	if _, err := fmt.Fscan(bytes.NewReader(rest), &n); err != nil {
		t.Fatalf("no RssAnon: %v", err)
	}
	return n << 10
}

// measureGrowth returns by how much this process grows while f runs. The collector rests meanwhile, so
// that it does not matter when it would have come: all counts that f ever asks for and touches.
func measureGrowth(t *testing.T, f func()) int64 {
	debug.FreeOSMemory()
	debug.FreeOSMemory() // what only a finalizer kept
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	before := readAnonymousRSS(t)
	f()
	return readAnonymousRSS(t) - before
}

// largeUpgrade returns three layers, and a fourth that is a new version of them, squashed. They are
// long enough for all that is bounded to reach its bound: the index of the old text is complete from
// 8 MiB on, and a frame of the difference has nothing but new bytes.
// FLOTILLA_LAYER_MIB makes them longer: 1024 takes some minutes.
func largeUpgrade(t *testing.T) (parts [][]byte, squashed []byte) {
	mib, _ := strconv.Atoi(os.Getenv("FLOTILLA_LAYER_MIB"))
	old := bytesOf(5, max(mib, 14)<<20)
	hex.Encode(old[8<<20:], bytesOf(6, 2<<20))
	renewed := slices.Clone(old)
	for at := 1000; at < len(renewed); at += 1 << 20 {
		copy(renewed[at:], bytesOf(uint64(at>>20), 20_000))
	}
	copy(renewed[4<<20:], bytesOf(7, 4<<20))
	// The rest is only ever a base, and compressing it would only take time.
	var rest bytes.Buffer
	rest.Grow(len(old))
	z, _ := gzip.NewWriterLevel(&rest, gzip.NoCompression) // the level is valid
	if _, err := z.Write(old[11<<20:]); err != nil || z.Close() != nil {
		t.Fatal(err)
	}
	return [][]byte{gzipOf(t, old[:2<<20]), gzipOf(t, old[2<<20:11<<20]), rest.Bytes()}, gzipAtLevel(t, gzip.DefaultCompression, renewed)
}

// TestMemoryOfDeltas: a node grows by no more than it may while it sends a difference, or makes a
// layer of one; and the next difference takes the memory of the last.
func TestMemoryOfDeltas(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	if raceDetector {
		t.Skip("the race detector takes memory itself")
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // each has buffers of its own
	parts, squashed := largeUpgrade(t)
	u, bases := upgrade{parts[1], squashed}, digestsOf(parts)
	known := &fakeRelatives{bases: map[digest.Digest][]digest.Digest{u.d2(): bases}}
	c := newDeltaCluster(t, u, option{config: func(cfg *mesh.BlobsConfig) { cfg.Relatives, cfg.AlwaysDeltas = known, true }}, "hub", "-ship")
	hub, ship := c.nodes[0], c.nodes[1]
	hub.hold(t, squashed)
	for _, part := range parts {
		hub.hold(t, part)
		ship.hold(t, part)
	}

	// The sender first, for one who keeps nothing.
	send := func(d digest.Digest, from ...digest.Digest) {
		resp := c.askSmallestDelta(ship, hub, d, from, 0)
		defer resp.Body.Close()
		n, err := io.Copy(io.Discard, resp.Body)
		if err != nil || resp.StatusCode != http.StatusIMUsed || n < 4<<20 {
			t.Fatalf("%s, %d bytes: %v", resp.Status, n, err)
		}
	}
	var sender, again int64
	sender = measureGrowth(t, func() {
		send(u.d2(), bases...)
		again = -readAnonymousRSS(t)
		send(u.d1(), u.d2())
		again += readAnonymousRSS(t)
	}) - again

	// The difference is there now.
	receiver := measureGrowth(t, func() {
		f, _, err := ship.blobs.Open(t.Context(), u.d2())
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if n, err := io.Copy(&comparingWriter{u.v2}, f); err != nil || n != int64(len(u.v2)) {
			t.Fatalf("%d of %d bytes: %v", n, len(u.v2), err)
		}
	})
	if got := ship.deltaResults(); got != "reused 1" {
		t.Errorf("results: %s", got)
	}
	const mib = 1 << 20
	t.Logf("MiB for a difference: the sender %.1f, and %.1f for the next one; the receiver %.1f",
		float64(sender)/mib, float64(again)/mib, float64(receiver)/mib)
	if sender > 64*mib || again > 16*mib || receiver > 32*mib {
		t.Error("that is too much")
	}
}

// comparingWriter is a writer that takes certain bytes alone.
type comparingWriter struct{ rest []byte }

func (e *comparingWriter) Write(p []byte) (int, error) {
	if !bytes.HasPrefix(e.rest, p) {
		return 0, io.ErrShortWrite
	}
	e.rest = e.rest[len(p):]
	return len(p), nil
}
