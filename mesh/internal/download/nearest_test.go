package download

import (
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// fixedMembers builds its ring once.
type fixedMembers struct {
	peerstest.Members
	ring *ring.Ring
}

func (m fixedMembers) Ring() *ring.Ring { return m.ring }

func TestLargeZoneGetsFewQuestions(t *testing.T) {
	t.Parallel()
	members := peerstest.Members{{ID: "here", Zone: "a"}, {ID: "far", Zone: "b", Weight: 1}}
	for i := range 99 {
		members = append(members, ring.Node{ID: fmt.Sprint("n", i), Zone: "a"})
	}
	for name, row := range map[string]struct {
		blobs       int
		size        int64
		holder      string
		maxRequests int64
	}{
		"a small blob":         {blobs: 1, size: 1 << 10, maxRequests: likelyNeighbours},
		"many small blobs":     {blobs: 64, size: 1 << 10, maxRequests: 2 * 99},
		"layers in some cache": {blobs: 32, size: 1 << 20, holder: "n42", maxRequests: 5 * 99},
	} {
		synctest.Test(t, func(t *testing.T) {
			var requests atomic.Int64
			svc := newLoneService(t, members)
			svc.self, svc.peers = peerstest.NewNode(t, "here", fixedMembers{members, members.Ring()}, func(w http.ResponseWriter, r *http.Request) error {
				requests.Add(1)
				time.Sleep(time.Millisecond)
				holds := func(digest.Digest) bool { return r.Host == row.holder }
				return peers.ServeHoldings(w, r, func(string, []digest.Digest) (func(digest.Digest) bool, error) { return holds, nil }, nil)
			})

			var searches sync.WaitGroup
			for i := range row.blobs {
				dl := svc.newDownload(digest.FromString(fmt.Sprint(i)), purpose{kind: forRepair})
				searches.Go(func() {
					if holder, _ := dl.findHolderInZone(t.Context(), row.size); holder != row.holder {
						t.Errorf("%s: the holder is %q; want %q", name, holder, row.holder)
					}
				})
			}
			searches.Wait()
			time.Sleep(time.Second) // the questions that nothing waits for
			if got := requests.Load(); got > row.maxRequests {
				t.Errorf("%s: %d requests; want at most %d", name, got, row.maxRequests)
			}
		})
	}
}
