package mesh_test

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
)

// slowStart paces the responses of one sender as BBR does on a link without a limit: its speed doubles in each round trip.
type slowStart struct {
	roundTrip time.Duration
	sent      atomic.Int64
}

type slowStartWriter struct {
	http.ResponseWriter
	*slowStart
}

func (w slowStartWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w slowStartWriter) Write(p []byte) (written int, _ error) {
	for chunk := range slices.Chunk(p, 8<<10) {
		perRoundTrip := 15_000 + w.sent.Add(int64(len(chunk)))*6/10
		time.Sleep(w.roundTrip * time.Duration(len(chunk)) / time.Duration(perRoundTrip))
		n, err := w.ResponseWriter.Write(chunk)
		written += n
		if err != nil {
			return written, err
		}
		_ = http.NewResponseController(w.ResponseWriter).Flush()
	}
	return written, nil
}

func connectByLongFastLink(t *testing.T, from, to *member, roundTrip time.Duration) {
	simnet.Of(t).Delay(from.id, to.id, roundTrip/2)
	sender := &slowStart{roundTrip: roundTrip}
	from.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		next.ServeHTTP(slowStartWriter{w, sender}, r)
	})
}

// sizedRelatives also knows the size of the new layer, as the metadata does.
type sizedRelatives struct {
	pushRelatives
	size int64
}

func (r *sizedRelatives) DeltaBases(digest.Digest, string, int) (deltas.Candidates, error) {
	return deltas.Candidates{Size: r.size, Earlier: []digest.Digest{r.base}}, nil
}

func TestSlowStartIsNotTheLinksSpeed(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, longText)
	unmeasured := option{config: func(cfg *mesh.BlobsConfig) {
		cfg.ZoneRate = 0
		cfg.Relatives = &sizedRelatives{pushRelatives{base: u.d1()}, int64(len(u.v2))}
	}}
	for _, roundTrip := range []time.Duration{100 * time.Millisecond, 200 * time.Millisecond} {
		runOnMeasuredLink(t, fmt.Sprint("a pull over ", roundTrip), "fast 1", func(t *testing.T) *member {
			hub, ship := hubAndShip(t, u, unmeasured)
			connectByLongFastLink(t, hub, ship, roundTrip)
			ship.mustRead(t, u.v2)
			return ship
		})
	}
	runOnMeasuredLink(t, "a prefetch", "fast 1", func(t *testing.T) *member {
		hub, ship := hubAndShip(t, u, unmeasured)
		connectByLongFastLink(t, hub, ship, 10*time.Millisecond)
		if err := ship.blobs.Fetch(t.Context(), "", u.d2()); err != nil {
			t.Fatal(err)
		}
		return ship
	})
}

// A client joins a background delta whose sender crawls. Nothing has measured the link today.
func TestClientLeavesABackgroundDeltaOnALinkThatWasFast(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	simnet.RunSimulated(t, func(t *testing.T) {
		linksPath := filepath.Join(t.TempDir(), "links.json")
		yesterday := time.Now().Add(-24 * time.Hour).Format(time.RFC3339)
		if err := os.WriteFile(linksPath, []byte(`{"hub":{"bytesPerSecond":100000000,"measuredAt":"`+yesterday+`"}}`), 0o600); err != nil {
			t.Fatal(err)
		}
		sender := &deltaCentre{heldSizes: map[int]bool{len(u.v2): true}}
		_, ship := hubAndShip(t, u, option{config: func(cfg *mesh.BlobsConfig) {
			cfg.ZoneRate = 0
			cfg.Patience.Delta = 2 * time.Second
			if cfg.Zone == "hub" {
				cfg.Scratch = sender.watchScratch(cfg.ID, cfg.Scratch)
			} else {
				cfg.LinksPath = linksPath
			}
		}})

		var prefetch sync.WaitGroup
		defer prefetch.Wait()
		prefetch.Go(func() {
			if err := ship.blobs.Fetch(t.Context(), "", u.d2()); err != nil {
				t.Error(err)
			}
		})
		until(t, "the sender computes", func() bool { return len(sender.listComputations()) > 0 })
		defer time.AfterFunc(time.Minute, func() { sender.setHeld(u.v2, false) }).Stop()

		began := time.Now()
		ship.mustRead(t, u.v2)
		if took := time.Since(began); took > 10*time.Second || ship.deltaResults() != "fast 1" {
			t.Errorf("the pull took %v, with results %q; want the whole layer within 10 s", took, ship.deltaResults())
		}
	})
}

// startPushingZones returns the nodes of two zones that both have base, and must both have each push. The second keeps its
// links' speeds in linksPath.
func startPushingZones(t *testing.T, base []byte, linksPath string) (home, other *member) {
	c := newDeltaCluster(t, upgrade{}, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
		cfg.ZoneRate = 0
		cfg.Relatives = &pushRelatives{repo: "library/app", base: digest.FromBytes(base)}
		if cfg.Zone == "b" {
			cfg.LinksPath = linksPath
		}
	}}, "a", "b")
	c.surviveZone()

	home, other = c.nodes[0], c.nodes[1]
	home.hold(t, base)
	other.hold(t, base)
	return home, other
}

func uploadInOnePiece(t *testing.T, to *member, content []byte) {
	t.Helper()
	wantSize(t, int64(len(content)))(to.blobs.Finish(t.Context(), startUpload(t, to), 0, bytes.NewReader(content), digest.FromBytes(content)))
}

// Only the first push measures the link. The later runs are restarts.
func TestPushesRememberAFastLink(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, longText)
	linksPath := filepath.Join(t.TempDir(), "links.json")

	for _, wantStaged := range []int64{2 << 20, 4 << 20} {
		simnet.RunSimulated(t, func(t *testing.T) {
			home, other := startPushingZones(t, u.v1, linksPath)
			connectByLongFastLink(t, home, other, 100*time.Millisecond)
			for seed := range uint64(2) {
				uploadInOnePiece(t, home, bytesOf(seed, 2<<20))
				time.Sleep(time.Minute)
			}
			if staged := other.blobs.Stats().BytesStaged; staged != wantStaged {
				t.Errorf("of two pushes of 2 MiB, %d bytes crossed during their upload; want %d", staged, wantStaged)
			}
		})
	}

	simnet.RunSimulated(t, func(t *testing.T) {
		home, other := startPushingZones(t, u.v1, linksPath)
		for _, p := range []*member{home, other} {
			simnet.Of(t).Host(p.id).SetBandwidth(2e6, 2e6)
		}
		uploadInOnePiece(t, home, u.v2)

		received, _ := other.receivedAndSaved()
		if results := other.deltaResults(); results != "made 1" || received > 2<<20 {
			t.Errorf("over a link that has become thin, a push took %d bytes, with results %q; want a delta after 1.25 MiB", received, results)
		}
	})
}
