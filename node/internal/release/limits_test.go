package release

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/block"
)

func TestARecallMovesNoPausedTagToAnImageThatWasBlockedEarlier(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		const script = "a1+b1 a2+b2"
		blocks := block.NewSet(admin.Block{Block: sitelist.Block{Digest: f.play(script).findDigest("b2")}})
		f.blocks.Store(&blocks)
		l := f.play(script)
		class := l.addSite(l.serve("a1 b1"))
		if !slices.ContainsFunc(class.ListImages(), sitelist.Image.IsBlocked) {
			l.Fatalf("the site's list is %+v, want a marked entry", class.ListImages())
		}

		moves := listMovesPastPause(class, l.markBlocked("a1"), nil)

		if len(moves) != 1 || moves[0].To != l.findDigest("a2") {
			l.Errorf("the paused site makes the moves %+v, want only the one to a2", moves)
		}
	})
}

func TestARollbackTriesALimitedNumberOfReleases(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a0")
		for i := 1; i <= maxTriedReleases+1; i++ {
			l.runWord(fmt.Sprint("a", i))
			l.runWord(fmt.Sprint("a", i, "=blocked"))
			if i < maxTriedReleases {
				continue
			}

			plan, err := l.PlanRollback(l.Context(), l.viewer, admin.RollbackRequest{Repository: l.folder + "a", Tag: "stable"})

			if i == maxTriedReleases && (err != nil || plan.Changes[0].To != l.findDigest("a0")) {
				l.Errorf("with a good release %d back, the changes are %+v, %v; want a move to it", i, plan.Changes, err)
			}
			if i > maxTriedReleases && !errors.Is(err, oci.ErrConflict) {
				l.Errorf("with a good release %d back, the changes are %+v, %v; want %v", i, plan.Changes, err, oci.ErrConflict)
			}
		}
	})
}

func TestARollbackGoesAtLeastOneReleaseBack(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		for name, script := range map[string]string{
			"on the current line": "a1 a2",
			"beside it":           "a1+b1 a2+b1 a2+b2 a1+b1 a2+b2 a1=blocked",
		} {
			l := f.play(script)

			plan, err := l.PlanRollback(l.Context(), l.viewer, admin.RollbackRequest{Repository: l.folder + "*", Tag: "stable"})

			if err != nil || plan.Changes[0].ReleasesBack != 1 {
				l.Errorf("with a target %s, the changes are %+v, %v; want them 1 release back", name, plan.Changes, err)
			}
		}
	})
}
