package mesh_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// TestMemberWaitsForAGrowingCopy: a zone can reach only a node that is itself still fetching the layer.
func TestMemberWaitsForAGrowingCopy(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	simnet.RunSimulated(t, func(t *testing.T) { // the relay's link must be slow
		c := newDeltaCluster(t, u, option{config: func(cfg *mesh.BlobsConfig) {
			cfg.AlwaysDeltas, cfg.ZoneRate = cfg.Zone == "ship", int64(len(u.v2))/5
		}}, "hub", "-relay", "-ship")
		hub, relay, ship := c.nodes[0], c.nodes[1], c.nodes[2]
		hub.hold(t, u.v2)
		relay.hold(t, u.v1)
		ship.hold(t, u.v1)
		relayed := make(chan error)
		go func() {
			_, err := relay.read(t.Context(), u.d2())
			relayed <- err
		}()
		until(t, "the relay has a part", func() bool {
			received, _ := relay.receivedAndSaved()
			return received > int64(len(u.v2))/4
		})
		hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Header.Get("Flotilla-Delta-Wait") != "" && strings.HasSuffix(r.URL.Path, u.d2().String()) {
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
			next.ServeHTTP(w, r)
		})
		began := time.Now()
		ship.mustRead(t, u.v2)
		if received, _ := ship.receivedAndSaved(); received > int64(len(u.v2))/20 {
			t.Errorf("%d bytes crossed in %v for a layer of %d: %s", received, time.Since(began), len(u.v2), ship.deltaResults())
		}
		if err := <-relayed; err != nil {
			t.Error(err)
		}
	})
}
