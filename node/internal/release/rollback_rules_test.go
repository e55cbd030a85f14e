package release

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

func TestAGroupHasWhatItsTogetherPinsSelect(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		signature := "sha256-" + strings.Repeat("0", 64) + ".sig"
		l := f.play("a1:x+a1:y+b1:x+c1:x+d1:x+d1:v1+e1:x+f1:x a2:x+a2:y+b2:x+c2:x+d2:x a1:" + signature + " a2:" + signature)
		l.addPin(admin.SitePin{Repo: l.folder + "a", Together: true})
		l.addPin(admin.SitePin{Repo: l.folder + "d", Together: true})
		l.addPin(admin.SitePin{Repo: l.folder + "*", Tag: "x"})
		l.addPin(admin.SitePin{List: "pods", Names: admin.NameList(l.folder + "e:x\n" + l.folder + "f:y\n"), Together: true})

		// One reader answers for all, so that a wrong key of its cache shows.
		l.must(l.read(l.viewer, func(r *reader) error {
			for _, row := range [][2]string{{"a", "a:x a:y"}, {"b", "b:x"}, {"c", "c:x"}, {"d", "d:x"}, {"e", "e:x"}} {
				g, err := r.readGroupOf(recall.Tag{Repo: l.folder + row[0], Name: "x"})
				l.must(err)

				names := slices.Sorted(slices.Values(listNames(slices.Collect(maps.Keys(g.moves)))))
				if got := strings.ReplaceAll(strings.Join(names, " "), l.folder, ""); got != row[1] {
					l.Errorf("the group of %s:x is %q, want %q", row[0], got, row[1])
				}
			}
			return nil
		}))
	})
}

func TestAPlanConcernsOnlyTheReleasesSinceItsTarget(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		for name, row := range map[string]struct {
			script, change string
			releasesBack   int
			skips          int
		}{
			"pushes before it":        {"a1+b1 a2 b2 a3+b3 a4+b4", "", 1, 0},
			"the same, as an undo":    {"a1+b1 a2 b2 a3+b3 a4+b4", "a4", 1, 0},
			"a rollback before it":    {"a1 a2 a1 a3 a4", "", 1, 0},
			"a blocked release since": {"a1 a2 a3 a2=blocked", "", 2, 1},
		} {
			l := f.play(row.script)
			request := admin.RollbackRequest{Repository: l.folder + "*", Tag: "stable"}
			if row.change != "" {
				request = admin.RollbackRequest{Change: l.changes[row.change]}
			}

			plan, err := l.PlanRollback(l.Context(), l.viewer, request)

			l.must(err)
			if plan.Guessed || len(plan.Warnings) != row.skips || plan.Changes[0].ReleasesBack != row.releasesBack {
				l.Errorf("%s: the plan is %+v; want no guess, %d warnings, and %d releases back", name, plan, row.skips, row.releasesBack)
			}
		}
	})
}

func TestASkippedReleaseIsNamedWithItsCause(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a1+c1 a2+c2 a3+c3 b1 a2=blocked")
		list, err := l.ListReleases(l.Context(), l.viewer, admin.ReleaseQuery{Repository: l.folder + "*", Tag: "stable"})
		l.must(err)
		releases := list.Groups[0].Releases

		plan, err := l.PlanRollback(l.Context(), l.viewer, admin.RollbackRequest{Repository: l.folder + "*", Tag: "stable"})

		l.must(err)
		for i, names := range [][]string{{releases[1].ID, l.folder + "b:stable"}, {releases[2].ID, admin.ShortDigest(l.findDigest("a2"))}} {
			if !strings.Contains(plan.Warnings[i], names[0]) || !strings.Contains(plan.Warnings[i], names[1]) {
				l.Errorf("warning %d is %q, want it to name %q", i, plan.Warnings[i], names)
			}
		}
	})
}

func TestTheTagStarNamesThePinWithThatPattern(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a1+b1:dev a2+b2:dev")
		l.addPin(admin.SitePin{Repo: l.folder + "*", Tag: "*"})

		l.expectPlan("beside the pin of stable", admin.RollbackRequest{Repository: l.folder + "*", Tag: "*"}, "a2>a1 b2>b1")
	})
}

// laggingCatalog cannot catch up with the leader.
type laggingCatalog struct{ Catalog }

func (laggingCatalog) Sync(context.Context) error { return oci.ErrUnavailable }

func TestWhyThereIsNoPlan(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a1 a2")
		for name, row := range map[string]struct {
			catalog Catalog
			request admin.RollbackRequest
			want    error
		}{
			"a lagging replica":   {laggingCatalog{l.catalog}, admin.RollbackRequest{Repository: l.folder + "a", Tag: "stable"}, oci.ErrUnavailable},
			"the first change":    {l.catalog, admin.RollbackRequest{Change: 1}, oci.ErrConflict},
			"a malformed pattern": {l.catalog, admin.RollbackRequest{Repository: "A B"}, oci.ErrNameInvalid},
			"a malformed tag":     {l.catalog, admin.RollbackRequest{Repository: l.folder + "a", Tag: "a b"}, oci.ErrNameInvalid},
		} {
			l.Catalog = row.catalog
			if plan, err := l.PlanRollback(l.Context(), l.viewer, row.request); !errors.Is(err, row.want) {
				l.Errorf("%s gives %+v, %v; want %v", name, plan, err, row.want)
			}
		}
	})
}

func TestAnImageThatIsNotRecordedIsAnObstacle(t *testing.T) {
	t.Parallel()
	if describeObstacle([]admin.ReleaseChange{{Repository: "a", Tag: "stable", From: "a2"}}) == "" {
		t.Error("a change without a target has no obstacle, want one")
	}
}

func TestTheLargestBatchIsUndoneWholeFromEitherEndAndOfferedOnce(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a1:x a2:y a3:z")
		for _, image := range []string{"a1", "a2", "a3"} {
			var targets []metadata.TagTarget
			for i := range metadata.MaxTagsAtOnce {
				targets = append(targets, metadata.TagTarget{Repo: l.folder + "a", Tag: fmt.Sprint("t", i), Digest: l.findDigest(image)})
			}
			l.must(l.catalog.SetTags(l.Context(), targets))
		}
		_, newest, err := l.catalog.HistoryAfter(0, 1)
		l.must(err)
		batch, _, err := l.catalog.HistoryAfter(newest-metadata.MaxTagsAtOnce, metadata.MaxTagsAtOnce)
		l.must(err)

		for _, number := range []uint64{batch[0].Number, newest} {
			plan, err := l.PlanRollback(l.Context(), l.viewer, admin.RollbackRequest{Change: number})
			if len(plan.Changes) != len(batch) || err != nil {
				l.Errorf("undoing change %d moves %d tags, %v; want %d", number, len(plan.Changes), err, len(batch))
			}
		}
		if offered, err := l.FindUndoable(l.viewer, batch); len(offered) != 1 || err != nil {
			l.Errorf("the history offers %d changes to undo, %v; want one", len(offered), err)
		}
	})
}

// A repository that was restored from another mesh has the steps of that mesh, so a step alone names no transaction.
func TestAnUndoKnowsItsTransactionByImageTimeAndStep(t *testing.T) {
	t.Parallel()
	now := time.Unix(9000, 0)
	before := now.Add(-time.Second)
	change := metadata.NameChange{Number: 7, Kind: metadata.TagSet, Time: now, Repository: "a", Tags: []string{"x"}, Before: "old", Digest: "new"}
	sibling := change
	sibling.Repository = "b"
	same := metadata.TagMove{Digest: "new", Step: 7, Time: now}
	for name, row := range map[string]struct {
		own, other metadata.TagMove
		want       string
	}{
		"one transaction":    {own: same, other: same, want: "a:x b:x"},
		"the sibling's time": {own: same, other: metadata.TagMove{Digest: "new", Step: 7, Time: before}, want: "a:x"},
		"another time":       {own: metadata.TagMove{Digest: "new", Step: 7, Time: before}, other: same},
		"another image":      {own: metadata.TagMove{Digest: "other", Step: 7, Time: now}, other: same},
	} {
		r := &reader{viewer: newAuditor(), byPins: map[string]tagGroup{}}
		for tag, last := range map[recall.Tag]metadata.TagMove{tagOf(change): row.own, tagOf(sibling): row.other} {
			moves := tagMoves{tag: {{Digest: "old"}, last}}
			r.byPins[tag.String()] = tagGroup{moves: moves, getSeries: moves.listReleases}
		}

		series, err := r.readUndoneTags(change, []metadata.NameChange{change, sibling})

		got := ""
		if series != nil {
			got = strings.Join(listNames(series.Slots), " ")
		}
		if got != row.want || err != nil {
			t.Errorf("%s: the undo has the tags %q, %v; want %q", name, got, err, row.want)
		}
	}
}

func TestAnUndoOnlyWarnsOfTheFurtherGroupsOfItsGroup(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a1+b1+b7:y a2+b2 b8:y")
		l.addPin(admin.SitePin{Repo: l.folder + "b", Together: true})

		l.expectPlan("b:y has moved on", admin.RollbackRequest{Change: l.changes["a2"]}, "a2>a1 b2>b1; b:y, which would not move")
	})
}

func TestTheHistoryOffersNoUndoForADeletedImage(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a1 a2")
		_, err := l.catalog.DeleteManifest(l.Context(), l.folder+"a", l.findDigest("a1"))
		l.must(err)
		deletion, _, err := l.catalog.HistoryAfter(l.changes["a2"], 1)
		l.must(err)

		offered, err := l.FindUndoable(l.viewer, deletion)

		if len(deletion) != 1 || len(offered) > 0 || err != nil {
			l.Errorf("for the changes %+v, the history offers to undo %v, %v; want nothing", deletion, offered, err)
		}
	})
}

// damagedCatalog reads a copy of the metadata.
type damagedCatalog struct{ *state.State }

func (damagedCatalog) Sync(context.Context) error { return nil }

func TestNoUndoIsOfferedForAGroupThatCannotBeReadWhole(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a1+a1:y a2+a2:y")
		l.addPin(admin.SitePin{Repo: l.folder + "a", Together: true})
		change, _ := l.findChange(l.changes["a2"])
		movesKey := "\x0c\x00s" + l.folder + "a\x00stable"
		l.Catalog = damagedCatalog{catalogtest.CopyWithDamage(l.TB, l.catalog, movesKey)}

		err := l.read(l.viewer, func(r *reader) error {
			_, err := r.readUndoneTags(change, nil)
			return err
		})

		if !errors.Is(err, state.ErrRecord) {
			l.Errorf("reading the tags of %+v gives %v, want %v", change, err, state.ErrRecord)
		}
	})
}

func TestOnlyTheChangeOfOneExistingTagIsAMove(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		change metadata.NameChange
		want   bool
	}{
		"a move":      {metadata.NameChange{Kind: metadata.TagSet, Before: "old", Tags: []string{"x"}}, true},
		"a removal":   {metadata.NameChange{Kind: metadata.TagRemoved, Before: "old", Tags: []string{"x"}}, false},
		"without tag": {metadata.NameChange{Kind: metadata.TagSet, Before: "old"}, false},
	} {
		if got := isMove(row.change); got != row.want {
			t.Errorf("%s is a move: %t, want %t", name, got, row.want)
		}
	}
}

func TestATagWhoseEarlierMovesAreNotRecordedCannotBeUndone(t *testing.T) {
	t.Parallel()
	now := time.Unix(9000, 0)
	change := metadata.NameChange{Number: 7, Kind: metadata.TagSet, Time: now, Repository: "a", Tags: []string{"x"}, Before: "old", Digest: "new"}
	last := metadata.TagMove{Digest: "new", Step: 7, Time: now}
	moves := tagMoves{tagOf(change): {last}, {Repo: "b", Name: "x"}: {{Digest: "old"}, last}}
	r := &reader{viewer: newAuditor(), byPins: map[string]tagGroup{"a:x": {moves: moves, getSeries: moves.listReleases}}}

	if series, err := r.readUndoneTags(change, nil); series != nil || err != nil {
		t.Errorf("the undo has the releases %+v, %v; want none", series, err)
	}
}

// The moves of a tag outlast its repository, in which the search for its group then finds nothing.
func TestDamagedMovesOfARemovedRepositoryAreAnError(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		l := f.play("a1 a2")
		repo := l.folder + "a"
		for _, image := range []string{"a1", "a2"} {
			_, err := l.catalog.DeleteManifest(l.Context(), repo, l.findDigest(image))
			l.must(err)
		}
		l.Catalog = damagedCatalog{catalogtest.CopyWithDamage(l.TB, l.catalog, "\x0c\x00s"+repo+"\x00stable")}

		if warnings, err := l.WarnOfSplit(l.viewer, repo, "stable"); !errors.Is(err, state.ErrRecord) {
			l.Errorf("reading the tag's group gives %q, %v; want %v", warnings, err, state.ErrRecord)
		}
	})
}
