package prefetch

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
)

// TestHoldingsPace: a page that stays open asks for one blob a second at most, for new
// images first, and for no more than a question holds.
func TestHoldingsPace(t *testing.T) {
	image := func(i int) api.ImageID { return api.ImageID{Repository: fmt.Sprint("app", i)} }
	parts := map[api.ImageID]int{image(1): 60, image(2): 60, image(3): 40, image(4): maxBlobsPerQuery + 1}
	walk := func(one api.ImageID) *partList {
		w := &partList{}
		for range parts[one] {
			w.parts = append(w.parts, admin.ImagePart{State: admin.PartPlaced})
		}
		return w
	}
	h := locationCache{entries: map[api.ImageID]cachedLocation{image(1): {queriedAt: time.Now().Add(-2 * locationTTL)}}}
	images := []api.ImageID{image(1), image(2), image(3), image(4)}
	asked := h.reserveQuery(images, walk)
	if len(asked) != 2 || asked[image(2)] == nil || asked[image(3)] == nil {
		t.Errorf("asks for %v", asked)
	}
	if pause := time.Until(h.nextQuery); pause < 90*time.Second || pause > 100*time.Second {
		t.Errorf("asks again after %v", pause)
	}
	if again := h.reserveQuery(images, walk); len(again) > 0 {
		t.Errorf("asks at once for %v", again)
	}
}
