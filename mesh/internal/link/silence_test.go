package link

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

// TestSilenceNeedsReference: zone b is silent only if zone c answers much sooner. The whole zone a then learns of it.
func TestSilenceNeedsReference(t *testing.T) {
	const never = time.Hour
	for name, row := range map[string]struct {
		suspect, reference time.Duration // until each answers
		want               bool
	}{
		"it has vanished":      {never, 0, true},
		"it answers":           {SilenceProbeDelay / 2, 0, false},
		"all links are slow":   {2 * time.Second, time.Second, false},
		"this zone is cut off": {never, never, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			members := peerstest.Members{{ID: "here", Zone: "a"}, {ID: "near", Zone: "a"}, {ID: "far", Zone: "b"}, {ID: "third", Zone: "c"}}
			delays := map[string]time.Duration{"far": row.suspect, "third": row.reference}
			near := NewSilentZones(peerstest.NewNode(t, "near", members, nil))
			here := NewSilentZones(peerstest.NewNode(t, "here", members, func(w http.ResponseWriter, r *http.Request) error {
				if r.Host == "near" {
					return near.ServeNotice(w, r)
				}
				select {
				case <-time.After(delays[r.Host]):
				case <-r.Context().Done():
				}
				return nil
			}))
			here.CheckZoneOf("far")
			time.Sleep(silentZoneTTL / 2)
			if here.HasNode("far") != row.want || near.Has("b") != row.want || here.Has("c") {
				t.Errorf("%s: silent here: %t, and at the neighbour: %t", name, here.HasNode("far"), near.Has("b"))
			}
			time.Sleep(silentZoneTTL)
			if here.Has("b") {
				t.Errorf("%s: the zone stays silent", name)
			}
		})
	}
}
