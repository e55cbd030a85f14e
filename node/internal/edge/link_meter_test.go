package edge

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestBytesThatAreSampledLateCountForTheLinkThatCarriedThem(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		s := newTestSite(t)
		s.start()
		s.awaitReport("")
		s.site.mu.Lock()
		f := s.site.follower
		s.site.mu.Unlock()

		s.unsampled.Add(1 * blobCost)
		s.setLink(admin.EdgeLinkChange{Unmetered: true, For: time.Hour})
		s.unsampled.Add(10 * blobCost)
		s.setLink(admin.EdgeLinkChange{})
		s.unsampled.Add(100 * blobCost)
		s.setLink(admin.EdgeLinkChange{Unmetered: true, For: time.Hour})
		s.unsampled.Add(1000 * blobCost)
		s.advance(time.Hour + time.Minute) // this lease runs out

		metered, unmetered := f.takeTraffic()
		if metered.Pins/blobCost != 101 || unmetered.Pins/blobCost != 1010 {
			t.Errorf("the logbook gets %+v metered and %+v unmetered, want 101 and 1010 times %d", metered, unmetered, blobCost)
		}
		if used := f.usedToday(); used/blobCost != 101 {
			t.Errorf("%d bytes count against the budget, want 101 times %d", used, blobCost)
		}
	})
}
