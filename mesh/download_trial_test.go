package mesh_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/line"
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

// TestTrialWaitsForReferral: a trial and a referral each interrupt the stream. So no trial begins while the source's zone head
// has yet to answer, or announces a referral. It begins once the head has none.
func TestTrialWaitsForReferral(t *testing.T) {
	t.Parallel()
	const waitTime = 2 * time.Second
	for name, answer := range map[string]func(w http.ResponseWriter){
		"the head is late":   func(http.ResponseWriter) { time.Sleep(waitTime) },
		"the head says wait": func(w http.ResponseWriter) { _ = json.NewEncoder(w).Encode(line.Turn{Wait: true}) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, option{replicas: 1, silence: time.Minute}, "a", "b")
				content := bytesOf(18, 12<<20)
				owner, far := c.nodes[0], c.nodes[1]
				owner.hold(t, content)

				link := time.NewTicker(50 * time.Millisecond)
				defer link.Stop()
				began := time.Now()
				var firstTrial atomic.Int64 // time since began
				owner.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					if strings.HasSuffix(r.URL.Path, "/line") && time.Since(began) < waitTime {
						answer(w)
						return
					}
					if part := r.Header.Get("Range"); part != "" && !strings.HasSuffix(part, "-") {
						firstTrial.CompareAndSwap(0, int64(time.Since(began)))
					}
					time.Sleep(20 * time.Millisecond) // the round trip of a long link
					next.ServeHTTP(&pacedWriter{w, r.Context(), link.C, new(atomic.Int64)}, r)
				})

				far.mustRead(t, content)
				if got := time.Duration(firstTrial.Load()); got < waitTime || got > 2*waitTime {
					t.Errorf("the first trial began after %v, want %v to %v", got, waitTime, 2*waitTime)
				}
			})
		})
	}
}
