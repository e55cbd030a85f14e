package mesh_test

import (
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

const fiftyMegabits = 50 * 125_000 // bytes

func limitedTo(rate int64) option {
	return option{config: func(cfg *mesh.BlobsConfig) { cfg.ZoneRate = rate }}
}

// TestBackgroundCopiesAskForSmallestDelta: two nodes prefetch a layer that their link would carry in a moment.
// Neither takes the other for a client.
func TestBackgroundCopiesAskForSmallestDelta(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCluster(t, u, limitedTo(fiftyMegabits), "hub", "-ship", "-ship")
		hub, ships := c.nodes[0], c.nodes[1:]
		hub.hold(t, u.v1)
		hub.hold(t, u.v2)
		ships[0].hold(t, u.v1)
		var asksForSmallest atomic.Bool
		hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Header.Get("Flotilla-A-IM") == "flotilla-delta-3" && r.Header.Get("Flotilla-Delta-Wait") != "" {
				asksForSmallest.Store(true)
			}
			next.ServeHTTP(w, r)
		})
		var fetching sync.WaitGroup
		for _, ship := range ships {
			fetching.Go(func() {
				if err := ship.blobs.Fetch(t.Context(), "", u.d2()); err != nil {
					t.Error(err)
				}
			})
		}
		fetching.Wait()
		for _, ship := range ships {
			ship.mustRead(t, u.v2)
			if received, _ := ship.receivedAndSaved(); received > int64(len(u.v2))/20 || !asksForSmallest.Load() {
				t.Errorf("%d bytes crossed for a layer of %d: %s; smallest: %t", received, len(u.v2), ship.deltaResults(), asksForSmallest.Load())
			}
		}
	})
}

// TestPullWeighsKindOfBlob: at 50 Mbit/s, only a blob that needs no compression is faster as a delta.
func TestPullWeighsKindOfBlob(t *testing.T) {
	t.Parallel()
	weights := bytesOf(1, fiftyMegabits)
	model := slices.Concat([]byte("a new header"), weights)
	for name, row := range map[string]struct {
		u    upgrade
		want string
	}{
		"raw":                  {upgrade{weights, model}, "made 1"},
		"compressed after raw": {upgrade{weights, gzipOf(t, model)}, "fast 1"},
	} {
		simulateCase(t, name, func(t *testing.T) {
			_, ship := hubAndShip(t, row.u, limitedTo(fiftyMegabits))
			ship.mustRead(t, row.u.v2)
			if got := ship.deltaResults(); got != row.want {
				t.Errorf("results: %q, want %q", got, row.want)
			}
		})
	}
}
