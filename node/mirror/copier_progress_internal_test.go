package mirror

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/tasks"
	"github.com/flotilla-registry/flotilla/mesh"
)

// transferCounter counts the requests for lists of transfers, each of which takes a round trip.
type transferCounter struct {
	Blobs
	requests atomic.Int64
}

func (c *transferCounter) TransfersTo(context.Context, []string) []mesh.Transfer {
	c.requests.Add(1)
	time.Sleep(100 * time.Millisecond)
	return []mesh.Transfer{{Received: 1}}
}

func TestWaitingBlobsShareTheRequestsForProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		counter := &transferCounter{}
		m := &Mirror{blobs: counter, background: new(tasks.Group)}
		defer m.background.Close()

		var asking sync.WaitGroup
		for i := range 200 {
			asking.Go(func() {
				time.Sleep(time.Duration(i) * 10 * time.Millisecond)
				if list := m.listTransfersTo(t.Context(), "fetcher"); len(list) != 1 {
					t.Errorf("got the transfers %v, want one", list)
				}
			})
		}
		asking.Wait()

		if n := counter.requests.Load(); n != 2 {
			t.Errorf("200 questions within two seconds took %d requests, want 2", n)
		}
	})
}
