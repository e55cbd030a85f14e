package mesh_test

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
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

func connectByLongFastLink(t *testing.T, from, to *peer, roundTrip time.Duration) {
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
		runOnMeasuredLink(t, fmt.Sprint("a pull over ", roundTrip), "fast 1", func(t *testing.T) *peer {
			hub, ship := hubAndShip(t, u, unmeasured)
			connectByLongFastLink(t, hub, ship, roundTrip)
			ship.mustRead(t, u.v2)
			return ship
		})
	}
	runOnMeasuredLink(t, "a prefetch", "fast 1", func(t *testing.T) *peer {
		hub, ship := hubAndShip(t, u, unmeasured)
		connectByLongFastLink(t, hub, ship, 10*time.Millisecond)
		if err := ship.blobs.Fetch(t.Context(), u.d2()); err != nil {
			t.Fatal(err)
		}
		return ship
	})
}

// The first push measures the link, and no later one is turned into a pull.
func TestPushesRememberAFastLink(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		old := bytesOf(9, 1<<20)
		c := newDeltaCluster(t, upgrade{}, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
			cfg.ZoneRate = 0
			cfg.Relatives = &pushRelatives{repo: "library/app", base: digest.FromBytes(old)}
		}}, "a", "b")
		c.surviveZone()
		home, other := c.nodes[0], c.nodes[1]
		home.hold(t, old)
		other.hold(t, old)
		connectByLongFastLink(t, home, other, 100*time.Millisecond)

		var last digest.Digest
		for i := range uint64(2) {
			content := bytesOf(i, 2<<20)
			last = digest.FromBytes(content)
			wantSize(t, 2<<20)(home.blobs.Finish(t.Context(), startUpload(t, home), 0, bytes.NewReader(content), last))
			time.Sleep(time.Minute)
		}
		if staged := other.blobs.Stats().BytesStaged; staged != 2<<20 {
			t.Errorf("%d bytes crossed during their upload; want those of %s", staged, last)
		}
	})
}
