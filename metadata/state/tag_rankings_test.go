package state

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// newLargeRepository returns a replica whose repository app has the tags t0, t1 and so on, a hundred on each image.
func newLargeRepository(t *testing.T, images int) *replica {
	r := newReplica(t)
	r.applyInTurn(founderOfLevel(FeatureLevel))
	for i := range images {
		var tags []string
		for j := range 100 {
			tags = append(tags, fmt.Sprint("t", 100*i+j))
		}
		r.applyInTurn(imageOf("app", fmt.Sprint("m", i), tags))
	}
	return r
}

func TestNewestTagsOfALargeRepositoryNeedNoScanAfterAPush(t *testing.T) {
	r := newLargeRepository(t, 30)
	read := func() {
		_, _, _, err := r.NewestTags(t.Context(), "app", TagQuery{N: 10, TiesAscend: true})
		must(t, err)
		_, _, err = r.Summaries(t.Context(), Page{N: 1}, nil)
		must(t, err)
	}

	// A scan allocates for each tag. The first run, which ranks them, does not count.
	allocations := testing.AllocsPerRun(5, func() {
		r.applyInTurn(imageOf("app", fmt.Sprint("new", r.last), []string{"latest"}))
		read()
	})
	if allocations > 1000 {
		t.Errorf("a push and two short lists of 3000 tags take %.0f allocations, want at most 1000", allocations)
	}
}

func TestRankingsFollowEveryChangeOfTags(t *testing.T) {
	const images = 16
	r := newLargeRepository(t, images)
	random := rand.New(rand.NewPCG(1, 2))

	for step := range 60 {
		all, _, err := r.TagDetails("app", Page{N: maxPageSize})
		must(t, err)
		checkNewestTags(t, r, all)

		name := fmt.Sprint("new", step)
		some := all[random.IntN(len(all))].Name
		newest := slices.MinFunc(all, compareNewestFirst).Name
		switch step % 6 {
		case 0:
			r.applyInTurn(imageOf("app", name, []string{some, name}))
		case 1:
			r.applyInTurn(imageOf("app", name, signatureTag(name+"subject")))
		case 2:
			r.applyInTurn(untagged("app", some))
		case 3:
			r.applyInTurn(untagged("app", newest))
		case 4: // one batch sets and removes a tag, and moves another twice
			now := int(r.last)
			r.must(command(now, imageOf("app", name, []string{name, some})), command(now, untagged("app", name)),
				command(now, imageOf("app", name+"b", []string{some})))
		case 5: // after three of these, too few of the ranked tags are left
			if step < 24 {
				r.applyInTurn(dropped("app", fmt.Sprint("m", images-1-step/6)))
			}
		}
	}
}

// checkNewestTags compares the answers about the repository app with a list of all its tags.
func checkNewestTags(t *testing.T, r *replica, all []TagDetails) {
	t.Helper()
	own := slices.DeleteFunc(slices.Clone(all), func(tag TagDetails) bool { return oci.AttachedTo(tag.Name) != "" })
	wantCounts := TagCounts{Tags: len(all), AttachmentTags: len(all) - len(own)}

	for _, q := range []TagQuery{{N: 3}, {N: 120, TiesAscend: true}, {N: 20, WithAttachments: true}} {
		want := own
		if q.WithAttachments {
			want = all
		}
		want = slices.SortedFunc(slices.Values(want), (&tagRanking{tiesAscend: q.TiesAscend}).compare)[:q.N]

		got, more, counts, err := r.NewestTags(t.Context(), "app", q)
		if err != nil || !more || counts != wantCounts || !slices.Equal(got, want) {
			t.Fatalf("after entry %d, %+v gives %v, %v, %+v, %v; want %v and %+v", r.last, q, got, more, counts, err, want, wantCounts)
		}
	}

	want := RepositorySummary{
		Name: "app", Tags: len(all), AttachmentTags: wantCounts.AttachmentTags, Newest: slices.MinFunc(own, compareNewestFirst),
	}
	if got, _, err := r.Summaries(t.Context(), Page{N: 1}, nil); err != nil || got[0] != want {
		t.Fatalf("after entry %d, the summary is %+v, %v; want %+v", r.last, got, err, want)
	}
}

func TestRankingOfAScanThatOverlapsACommitIsNotKept(t *testing.T) {
	r := newLargeRepository(t, 1)
	ranking := &tagRanking{}

	r.space.rankings.beginScan("app", ranking)
	r.applyInTurn(untagged("app", "t1"))
	r.space.rankings.endScan(rankingID{repo: "app"}, ranking, true)

	if !r.space.rankings.isEmpty() {
		t.Error("a ranking that has missed a deletion is kept")
	}
}

func TestEachTagFindsTheSameAsTags(t *testing.T) {
	r := newLargeRepository(t, 25)
	match := func(tag string) bool { return tag != "t11" }

	must(t, r.ViewTags(func(view *TagView) error {
		for _, prefix := range []string{"", "t", "t1", "x"} {
			want, err := view.Tags("app", prefix, match)
			must(t, err)

			var got []TagDetails
			must(t, view.EachTag("app", prefix, match, func(tag TagDetails) error {
				got = append(got, tag)
				return nil
			}))

			slices.SortFunc(got, compareNewestFirst)
			slices.SortFunc(want, compareNewestFirst)
			if !slices.Equal(got, want) {
				t.Errorf("with the prefix %q, EachTag finds %d tags that differ from the %d of Tags", prefix, len(got), len(want))
			}
		}
		return nil
	}))
}
