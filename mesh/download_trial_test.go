package mesh_test

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// TestDeltaAfterFailedTrial: a link that was fast has dropped to 200 kB/s, and a second holder does not help. The
// stream behind the trial notices the drop, and the rest crosses as a delta.
func TestDeltaAfterFailedTrial(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, longText)
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCluster(t, u, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) { cfg.ZoneRate = 0 }}, "hub", "hub", "-ship")
		link := time.NewTicker(20 * time.Millisecond)
		defer link.Stop()
		var hasTrial atomic.Bool
		for _, hub := range c.nodes[:2] {
			hub.hold(t, u.v1)
			hub.hold(t, u.v2)
			hub.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if part := r.Header.Get("Range"); part != "" && !strings.HasSuffix(part, "-") {
					hasTrial.Store(true)
				}
				next.ServeHTTP(&trickle{w, link.C, r.Context().Done()}, r)
			})
		}
		ship := c.nodes[2]
		ship.hold(t, u.v1)
		ship.blobs.RecordFastLink("hub")
		ship.mustRead(t, u.v2)
		if received, _ := ship.receivedAndSaved(); !hasTrial.Load() || ship.deltaResults() != "made 1" {
			t.Errorf("a trial ran: %v; %d of %d bytes crossed: %s", hasTrial.Load(), received, len(u.v2), ship.deltaResults())
		}
	})
}
