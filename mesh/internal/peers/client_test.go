package peers_test

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

// TestOnlySilenceMakesUnresponsive: a member is tried last for a while if it gives no answer, but neither for an error
// that it sends, nor because the caller has left.
func TestOnlySilenceMakesUnresponsive(t *testing.T) {
	hang := func(_ http.ResponseWriter, r *http.Request) error {
		<-r.Context().Done()
		return nil
	}
	for name, row := range map[string]struct {
		serve         peerstest.Handler
		callerTimeout time.Duration
		want          bool
	}{
		"it hangs":               {hang, time.Hour, true},
		"it refuses connections": {nil, time.Hour, true},
		"it sends an error":      {func(http.ResponseWriter, *http.Request) error { return oci.ErrDiskFull }, time.Hour, false},
		"the caller leaves":      {hang, time.Second, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			members := peerstest.Members{{ID: "here", Zone: "a"}, {ID: "near", Zone: "a"}}
			_, client := peerstest.NewNode(t, "here", members, row.serve)
			ctx, cancel := context.WithTimeout(t.Context(), row.callerTimeout)
			defer cancel()
			err := client.Ping(ctx, "near")
			if got := client.IsUnresponsive("near"); err == nil || got != row.want || (len(client.ZonePeers()) == 0) != row.want {
				t.Errorf("%s: unresponsive: %t, after %v", name, got, err)
			}
			time.Sleep(peers.UnresponsiveTTL)
			if client.IsUnresponsive("near") {
				t.Errorf("%s: it stays unresponsive", name)
			}
		})
	}
}

func TestHoldingsRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ds []digest.Digest
		var want []bool
		for i := range 19 { // the answer ends within a byte
			ds = append(ds, []digest.Algorithm{digest.SHA256, digest.SHA512}[i%2].FromString(fmt.Sprint(i)))
			want = append(want, i%3 == 0)
		}
		const fingerprint = "a&b"
		_, client := peerstest.NewNode(t, "here", peerstest.TwoZones(), func(w http.ResponseWriter, r *http.Request) error {
			return peers.ServeHoldings(w, r, func(membership string, _ []digest.Digest) (func(digest.Digest) bool, error) {
				return func(d digest.Digest) bool { return membership == fingerprint && want[slices.Index(ds, d)] }, nil
			}, func(string) int64 { return peers.NoRoom })
		})
		got, err := client.RequestHoldingsAndRoom(t.Context(), "far", ds, fingerprint)
		if err != nil || !slices.Equal(got.Held, want) || got.Room != peers.NoRoom {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
	})
}

func TestTaskEndsWithGroupAndNotWithRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var self peers.Self
		var hasEnded atomic.Bool
		request, cancel := context.WithCancel(t.Context())
		self.Tasks.Start(request, func(ctx context.Context) {
			<-ctx.Done()
			time.Sleep(time.Second)
			hasEnded.Store(true)
		})
		cancel()
		time.Sleep(time.Minute)
		if hasEnded.Load() {
			t.Error("the task has ended with its request")
		}
		self.Tasks.Close()
		if !hasEnded.Load() || self.Tasks.Start(t.Context(), func(context.Context) {}) {
			t.Error("a task runs after Close")
		}
	})
}
