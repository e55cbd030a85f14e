package edge

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func (m *testMesh) applyWithGrace(image sitelist.Image, withdrawn ...string) {
	m.t.Helper()
	m.advance(time.Hour)
	list := m.newList(image)
	list.Grace = &sitelist.Grace{Period: sitelist.DefaultGrace, Withdrawn: withdrawn}
	m.applyList(list, ApplyOptions{})
}

// releaseInTurn gives each tag of app a list of its own, with an image of that name.
func (m *testMesh) releaseInTurn(tags ...string) {
	for _, tag := range tags {
		m.place("app", newImage(tag))
		m.applyWithGrace(newImage(tag).as("app:" + tag))
	}
}

func TestAnUnlistedTagStaysForItsGracePeriodUnlessWithdrawn(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.releaseInTurn("v1", "v2", "v3", "v4", "v5")
		m.applyWithGrace(newImage("v5").as("app:v5"), "app:v3", "app:v5", "app@"+newImage("v4").Digest.String())
		m.expectTag("app:v3", testImage{})
		m.expectTag("app:v4", testImage{})
		m.advance(6 * 24 * time.Hour)
		m.releaseInTurn("v2", "v5") // the period of v2 begins again
		m.expectTag("app:v1", newImage("v1"))
		m.advance(24 * time.Hour)
		m.releaseInTurn("v5")
		m.expectTag("app:v1", testImage{})
		m.expectTag("app:v2", newImage("v2"))
		var report sitelist.Report
		m.addLeaving(&report)
		if report.LeavingCount != 1 || report.Leaving[0].Tag != "v2" || !report.Leaving[0].Until.After(m.now()) {
			t.Errorf("reported: %+v", report)
		}
	})
}

func TestAGracePeriodGivesWayOnlyIfThatMakesRoom(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.releaseInTurn("v1", "v2", "v3")
		m.applyWithGrace(newImage("absent").as("app:v4")) // v3 waits for its replacement
		if isFreed, err := m.MakeRoom(t.Context(), 3*layerSize); isFreed || err != nil {
			t.Fatalf("freed: %t, %v", isFreed, err)
		}
		m.expectTag("app:v1", newImage("v1"))
		_, err := m.MakeRoom(t.Context(), layerSize)
		m.must(err)
		m.expectStored("app", false, newImage("v1"))
		m.expectTag("app:v2", newImage("v2"))
		m.expectTag("app:v3", newImage("v3"))
	})
}

func TestAGracePeriodDoesNotEndForRoomIfItsImageIsGone(t *testing.T) {
	runRows(t, map[string]string{"beside a previous image": "a:x=1; a:v=2 grace; a:v=3 grace"}, func(m *testMesh, script string) {
		m.applyInTurn(script)
		_, err := m.catalog.DeleteManifest(m.t.Context(), "a", digestOf("1"))
		m.must(err)

		m.must(m.endGraceForRoom(m.t.Context(), layerSize, roomOptions{mayDeletePrevious: true}))

		if !m.cfg.Ledger.HasTag("a", "x") {
			m.t.Error("the ledger has forgotten a:x, want it kept because its removal frees nothing")
		}
	})
}
