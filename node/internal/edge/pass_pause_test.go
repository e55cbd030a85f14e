package edge

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func (m *testMesh) newPausedList(images ...sitelist.Image) sitelist.List {
	list := m.newList(images...)
	list.Settings = list.Settings.WithPause()
	list.Hash = list.ComputeHash()
	return list
}

func TestAPauseMovesAndRemovesNoTag(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2 := newImage("v1"), newImage("v2")
		m.place("app", v1, v2, newReferrer("signature", v2))
		m.apply(v1.as("app:v"), v1.as("app:same"), v1.as("app:old"))
		if result := m.applyList(m.newPausedList(v1.as("app:v"), v1.as("app:same")), ApplyOptions{}); !result.IsStaged || len(result.Removed) > 0 {
			t.Fatalf("a removal alone: %+v", result)
		}
		next := append(inGroup(v2.as("app:v"), v1.as("app:same"), v2.as("app:grouped")), v1.as("app:new"))
		next[0].Referrers = "1"
		for _, isDryRun := range []bool{true, false} {
			result := m.applyList(m.newPausedList(next...), ApplyOptions{DryRun: isDryRun})
			if fmt.Sprint(result.Switched, result.Removed) != "[app:new] []" || len(result.Incomplete) != 2 || result.IsStaged == isDryRun {
				t.Fatalf("dry run %t: %+v", isDryRun, result)
			}
		}
		m.advance(2 * droppedTTL)
		_, err := m.MakeRoom(t.Context(), 100*layerSize)
		m.must(err)
		if result := m.applyList(m.newPausedList(append(next, newImage("absent").as("app:absent"))...), ApplyOptions{}); result.IsStaged {
			t.Fatalf("staged without an image: %+v", result)
		}
		m.expectTag("app:v", v1)

		result, err := m.Apply(t.Context(), m.newList(next...), ApplyOptions{}) // may not ask the centre
		m.must(err)
		if fmt.Sprint(result.Switched, result.Removed, result.Incomplete) != "[app:grouped app:v] [app:old] []" {
			t.Fatalf("after the resume: %+v", result)
		}
	})
}

func TestATagThatCannotMoveIsNotStaged(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2 := newImage("v1"), newImage("v2")
		m.place("app", v1, v2)
		m.apply(v1.as("app:fixed"))
		if result := m.applyList(m.newPausedList(v2.as("app:fixed")), ApplyOptions{}); result.IsStaged || !strings.Contains(result.Incomplete[0].Message, "immutable") {
			t.Fatalf("result: %+v", result)
		}
	})
}

func TestAPauseStopsAReleaseThatIsBeingCopied(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		v1, v2 := newImage("v1"), newImage("v2")
		m.place("app", v1, v2)
		m.apply(v1.as("app:v"))
		release, pause := m.newList(v2.as("app:v")), m.newPausedList(v2.as("app:v"))
		m.cfg.Mesh = interruptedCopier{m.cfg.Mesh, func() {
			if _, err := m.acceptList(t.Context(), pause, ApplyOptions{}, m.now()); err != nil {
				t.Error(err)
			}
		}}
		m.applyList(release, ApplyOptions{})
		m.expectTag("app:v", v1)
	})
}

func TestAPausedSiteRepairsTheImageThatItServes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		s := newTestSite(t)
		v1, v2 := newImage("v1"), newImage("v2")
		s.publish(v1, nil)
		s.start()
		s.awaitReport("")
		s.publish(v2, func(l *sitelist.List) { l.Settings = l.Settings.WithPause() })
		s.awaitReport(sitelist.ReasonStaged)
		lost := v1.Blobs[0].Digest
		s.blobs.Delete(lost)
		_, err := s.catalog.UnlinkBlob(t.Context(), "app", lost)
		s.must(err)
		s.must(s.OnLoss(t.Context(), nil))
		s.await("the repair", func() bool {
			_, err := s.catalog.BlobHere("app", lost)
			return err == nil
		})
		s.expectTag("app:v", v1)
	})
}

func TestAPausedSiteFreesTheReleasesThatItSkips(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		served, skipped, staged := newImage("served"), newImage("skipped"), newImage("staged")
		for _, image := range []testImage{served, skipped, staged} {
			m.place("app", image)
			list := m.newList(image.as("app:stable"))
			list.Settings = list.Settings.WithPause()
			list.Hash = list.ComputeHash()
			m.applyList(list, ApplyOptions{})
		}
		_, err := m.MakeRoom(t.Context(), 3*layerSize)
		m.must(err)
		m.expectTag("app:stable", served)
		m.expectStored("app", false, skipped)
		m.expectStored("app", true, served, staged)
	})
}
