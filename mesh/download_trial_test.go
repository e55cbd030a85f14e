package mesh_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/line"
)

// isTrialFetch reports whether r asks for a range with an end, which a stream does not.
func isTrialFetch(r *http.Request) bool {
	part := r.Header.Get("Range")
	return part != "" && !strings.HasSuffix(part, "-")
}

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
				if isTrialFetch(r) {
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

// TestTrialWaitsForReferral: a trial and a referral each interrupt the stream. So a trial waits while the source's zone head has
// yet to answer, or announces a referral, but not for long.
func TestTrialWaitsForReferral(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name             string
		replyDelay       time.Duration
		reply            line.Turn
		earliest, latest time.Duration // of the first trial
	}{
		{"the head has no referral", 0, line.Turn{}, 1, time.Second},
		{"the head is late", 3 * time.Second, line.Turn{}, time.Second, 2 * time.Second},
		{"the head always says wait", 0, line.Turn{Wait: true}, 2 * time.Second, 6 * time.Second},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			// The test compares durations of less than a second.
			simnet.RunSimulated(t, func(t *testing.T) {
				c := newCluster(t, option{replicas: 1, silence: time.Minute}, "a", "b")
				content := bytesOf(18, 16<<20)
				owner, far := c.nodes[0], c.nodes[1]
				owner.hold(t, content)

				link := time.NewTicker(50 * time.Millisecond)
				defer link.Stop()
				began := time.Now()
				var firstTrial atomic.Int64 // time since began
				owner.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
					if strings.HasSuffix(r.URL.Path, "/line") {
						time.Sleep(row.replyDelay)
						_ = json.NewEncoder(w).Encode(row.reply)
						return
					}
					if isTrialFetch(r) {
						firstTrial.CompareAndSwap(0, int64(time.Since(began)))
					}
					time.Sleep(20 * time.Millisecond) // the round trip of a long link
					next.ServeHTTP(&pacedWriter{w, r.Context(), link.C, new(atomic.Int64)}, r)
				})

				far.mustRead(t, content)
				if got := time.Duration(firstTrial.Load()); got < row.earliest || got > row.latest {
					t.Errorf("the first trial began after %v, want %v to %v", got, row.earliest, row.latest)
				}
			})
		})
	}
}
