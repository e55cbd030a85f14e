package edge

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestCheckFindsTheShortestRequest(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for name, row := range map[string]struct {
		delays       []time.Duration // of the answers; the last repeats
		isFromProxy  bool
		status       int
		isLocal      bool
		mayBeLocal   bool
		wantRequests int64
	}{
		"a LAN":                 {delays: []time.Duration{4 * ms}, isLocal: true, mayBeLocal: true, wantRequests: 1},
		"a loaded LAN":          {delays: []time.Duration{80 * ms, 9 * ms, 30 * ms, ms}, isLocal: true, mayBeLocal: true, wantRequests: 4},
		"fibre":                 {delays: []time.Duration{6 * ms, 50 * ms}, mayBeLocal: true, wantRequests: maxDistanceRequests},
		"a mobile link":         {delays: []time.Duration{30 * ms}, wantRequests: maxDistanceRequests},
		"a satellite":           {delays: []time.Duration{600 * ms}, wantRequests: 2},
		"a silent centre":       {delays: []time.Duration{time.Minute}, wantRequests: 1},
		"a proxy that answers":  {delays: []time.Duration{0}, isFromProxy: true, wantRequests: maxDistanceRequests},
		"a centre that refuses": {delays: []time.Duration{0}, status: http.StatusServiceUnavailable, wantRequests: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				var requests atomic.Int64
				server := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if _, _, hasCredentials := r.BasicAuth(); !hasCredentials {
						w.WriteHeader(http.StatusUnauthorized)
						return
					}
					n := min(int(requests.Add(1)), len(row.delays))
					sleep(r.Context(), row.delays[n-1], nil)
					if !row.isFromProxy {
						w.Header().Set("Flotilla-Node", "centre")
					}
					w.WriteHeader(max(row.status, http.StatusOK))
				}))
				defer server.Close()
				c := newCentreClient(network.New(simnet.Of(t)), server.URL, nil, &centreClock{local: time.Now})
				defer c.connections.close()
				c.distance.recordAnswer("/before/a/failover", &http.Response{}, 0)

				c.checkDistance(t.Context(), credentials{name: "shop", secret: "secret"})

				if c.distance.isLocal() != row.isLocal || c.distance.mayBeLocal() != row.mayBeLocal || requests.Load() != row.wantRequests {
					t.Errorf("after %d requests, local: %t, perhaps local: %t; want %d requests, %t and %t",
						requests.Load(), c.distance.isLocal(), c.distance.mayBeLocal(), row.wantRequests, row.isLocal, row.mayBeLocal)
				}
			})
		})
	}
}
