package recall

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// tagsView has any number of tags in each repository.
type tagsView map[Tag][]metadata.TagMove

func (v tagsView) EachRepositoryIn(_ metadata.Scope, fn func(string) error) (err error) {
	repos := map[string]bool{}
	for tag := range v {
		repos[tag.Repo] = true
	}
	for _, repo := range slices.Sorted(maps.Keys(repos)) {
		err = cmp.Or(err, fn(repo))
	}
	return err
}

func (v tagsView) MovedTags(repo string) (map[string][]metadata.TagMove, error) {
	moved := map[string][]metadata.TagMove{}
	for tag, moves := range v {
		if tag.Repo == repo {
			moved[tag.Name] = slices.Clone(moves)
		}
	}
	return moved, nil
}

// newPin returns a --together pin for the repositories and tags whose names are among these letters.
func newPin(sites, repos, tags string) SitePin {
	return SitePin{
		Sites:             sites,
		IsTogether:        true,
		SelectsRepository: func(name []string) bool { return strings.Contains(repos, name[0]) },
		MatchesTag:        func(tag Tag) bool { return tag.Name != "" && strings.Contains(tags, tag.Name) },
	}
}

func TestATagIsPinnedForTheSitesOfThePinsThatSelectIt(t *testing.T) {
	t.Parallel()
	pins := []SitePin{newPin("shop", "a", "x"), newPin("kiosk", "a", "x"), newPin("shop", "a", "x"), newPin("ship", "b", "x"), newPin("van", "a", "y")}
	if got, want := ListSites(pins, Tag{"a", "x"}), []string{"kiosk", "shop"}; !slices.Equal(got, want) {
		t.Errorf("a:x is pinned for %v, want %v", got, want)
	}
}

func TestAGroupHasTheMovedTagsThatItsPinSelects(t *testing.T) {
	t.Parallel()
	view := tagsView{}
	for _, tag := range []Tag{{"a", "x"}, {"a", "y"}, {"a", "z"}, {"b", "x"}, {"b", "y"}, {"c", "x"}} {
		view[tag] = parseMoves("a1 a2")["a"]
	}

	// Only the first of the repositories has a grouped tag.
	p, err := Load(view, []SitePin{newPin("", "ab", "xy")}, "a", "c")
	if err != nil {
		t.Fatal(err)
	}

	for tag, want := range map[Tag]string{{"b", "y"}: "[a:x a:y b:x b:y]", {"a", "z"}: "[a:z]", {"c", "x"}: "[c:x]"} {
		got := fmt.Sprint(p.ListRelated(tag))
		if isGrouped := strings.Contains(want, " "); got != want || p.IsGrouped(tag) != isGrouped {
			t.Errorf("%s is related to %s, and grouped: %t; want %s", tag, got, p.IsGrouped(tag), want)
		}
	}
	if pair := loadGroupsOf(t, parseMoves("a1+b1"), "ab"); !pair.IsGrouped(parseTag("a")) {
		t.Error("a tag with one companion is not grouped, want it to be")
	}
}

// damagedView cannot read the repository b.
type damagedView struct{ View }

func (v damagedView) MovedTags(repo string) (map[string][]metadata.TagMove, error) {
	if repo == "b" {
		return nil, io.ErrUnexpectedEOF
	}
	return v.View.MovedTags(repo)
}

func TestADamagedRepositoryHoldsUpOnlyThePlansOfGroups(t *testing.T) {
	t.Parallel()
	moves := parseMoves("a1 a2")["a"]
	tags := tagsView{{"a", "x"}: moves, {"b", "x"}: moves}
	view := WithNewTag{View: damagedView{tags}, Tag: Tag{"b", "new"}, Moves: moves}
	for grouped, want := range map[string]error{"ab": io.ErrUnexpectedEOF, "b": nil} {
		if _, err := Load(view, []SitePin{newPin("", grouped, "x")}, "a"); !errors.Is(err, want) {
			t.Errorf("loading a with a group of %q gives %v, want %v", grouped, err, want)
		}
	}
}

func TestANewTagAppearsOnlyInItsRepository(t *testing.T) {
	t.Parallel()
	moves := parseMoves("a1")["a"]
	view := WithNewTag{View: tagsView{{"a", "x"}: moves, {"b", "x"}: moves}, Tag: Tag{"a", "new"}, Moves: moves}
	for repo, want := range map[string]map[string][]metadata.TagMove{"a": {"new": moves, "x": moves}, "b": {"x": moves}} {
		if got, err := view.MovedTags(repo); !reflect.DeepEqual(got, want) || err != nil {
			t.Errorf("the tags of %s are %v, %v; want %v", repo, got, err, want)
		}
	}
}

// Blocks may hold in some repositories only, and an image is stored in each repository by itself.
func TestEachImageIsCheckedInItsOwnRepository(t *testing.T) {
	t.Parallel()
	verify := func(repo string, d digest.Digest) {
		if repo != string(d[:1]) {
			t.Errorf("the image %s is checked in the repository %q, want its own", d, repo)
		}
	}
	asked := map[digest.Digest]int{}
	isUsable := func(repo string, d digest.Digest) (bool, error) {
		verify(repo, d)
		asked[d]++
		return d != "c2", nil
	}
	checks := assumeBlocked("a2", isUsable)
	checks.FindDrawback = func(tag Tag, d digest.Digest) string {
		verify(tag.Repo, d)
		return ""
	}
	p := loadGroupsOf(t, parseMoves("a0+b0+c0 a1+b1+c1 b2+c2 a2+"), "ab bc")

	_, planErr := p.PlanRollback(parseTag("a"), checks)
	clear(asked)
	kept, keepErr := p.ListPreviousImages("a", 2, isUsable)

	want := map[digest.Digest][]string{"a0": {"stable"}, "a1": {"stable"}}
	if err := cmp.Or(planErr, keepErr); !reflect.DeepEqual(kept, want) || err != nil {
		t.Errorf("kept are %v, %v; want %v", kept, err, want)
	}
	if most := slices.Max(slices.Collect(maps.Values(asked))); most != 1 {
		t.Errorf("retention asked up to %d times about an image, want once: %v", most, asked)
	}
}

func TestRetentionKeepsNoEarlierSignatures(t *testing.T) {
	t.Parallel()
	p, err := Load(parseMoves("s1 s2"), nil, "s")
	if err != nil {
		t.Fatal(err)
	}
	if kept, err := p.ListPreviousImages("s", 2, acceptAllBut("")); len(kept) > 0 || err != nil {
		t.Errorf("kept are %v, %v; want none", kept, err)
	}
}

func TestRetentionExpectsABlockToHitEachTagOfItsImage(t *testing.T) {
	t.Parallel()
	view := parseMoves("a1+b1 a2+b2 a3+")
	view["b"][1].Digest = "a3"

	kept, err := loadGroupsOf(t, view, "ab").ListPreviousImages("a", 1, acceptAllBut(""))

	if got := fmt.Sprint(slices.Sorted(maps.Keys(kept))); got != "[a1]" || err != nil {
		t.Errorf("kept are %s, %v; want a1, from before both tags had the image", got, err)
	}
}

func TestAMoveSaysWhenItsImageWasReplaced(t *testing.T) {
	t.Parallel()
	plan, err := loadGroupsOf(t, parseMoves("a1 1h a2 1h a3"), "").PlanRollback(parseTag("a"), refuseImages("a2 a3"))

	want := []Move{{Tag: parseTag("a"), From: "a3", To: "a1", Replaced: time.Unix(3600, 0)}}
	if !slices.Equal(plan.Moves, want) || err != nil {
		t.Errorf("the moves are %+v, %v; want %+v", plan.Moves, err, want)
	}
}

func TestASkippedReleaseNamesItsTagAndItsObstacle(t *testing.T) {
	t.Parallel()
	for script, want := range map[string][]string{
		"a1+b1 a2+b2":   {"b:stable@b1", "obstacle"},
		"a1+b? a2+b2":   {"b:stable", "1970-01-01"},
		"a1+ a2+b2~ b3": {"b:stable", " 1 "},
	} {
		checks := refuseImages("")
		checks.FindObstacle = func(_ Tag, d digest.Digest) (string, error) {
			return map[digest.Digest]string{"b1": "obstacle"}[d], nil
		}

		plan, err := loadGroupsOf(t, parseMoves(script), "ab").PlanRollback(parseTag("a"), checks)

		want[0] = strings.Replace(want[0], "b1", admin.ShortDigest("b1"), 1)
		if got := fmt.Sprint(plan.Skipped); !strings.Contains(got, want[0]) || !strings.Contains(got, want[1]) || err != nil {
			t.Errorf("%s skips %s, %v; want it to name %q", script, got, err, want)
		}
	}
}

func TestAPlanFitsIntoOneTransaction(t *testing.T) {
	t.Parallel()
	for tags, want := range map[int]int{metadata.MaxTagsAtOnce: metadata.MaxTagsAtOnce, metadata.MaxTagsAtOnce + 1: 0} {
		view := tagsView{}
		for i := range tags {
			view[Tag{"a", fmt.Sprint(i)}] = parseMoves("a1+ a2+")["a"]
		}

		plan, err := loadGroupsOf(t, view, "a").PlanRollback(Tag{"a", "0"}, refuseImages(""))

		if len(plan.Moves) != want || err != nil {
			t.Errorf("a group of %d tags gets %d moves, %v; want %d", tags, len(plan.Moves), err, want)
		}
	}
}

func TestLimitsOfTheGuessBetweenPushes(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct{ script, groups, blocked, want string }{
		"the shortest clear pause":   {"a1+b1 a2 10m b2 a3", "ab", "a3", "a3>a2 b2>b1 guess"},
		"a shorter one":              {"a1+b1 a2 9m b2 a3", "ab", "a3", "a3>a2 guess"},
		"the first state as interim": {"a1~+b1~ b2 a2", "ab", "a2 b1", "a2>a1 skipped:1 interim guess"},
		"the later of equal ones":    {"a1+b1+c1+d1 b2 c2 d2 a2", "abcd", "a2 b1", "a2>a1 skipped:1 interim guess"},
	} {
		for range 20 { // the order of a map must not matter
			plan, err := loadGroupsOf(t, parseMoves(row.script), row.groups).PlanRollback(parseTag("a"), refuseImages(row.blocked))
			if got := describePlan(plan); got != row.want || err != nil {
				t.Fatalf("%s: the plan is %q, %v; want %q", name, got, err, row.want)
			}
		}
	}
}

func TestNoStateBeforeAPushThatCreatesOneOfItsTagsIsARelease(t *testing.T) {
	t.Parallel()
	moves := parseMoves("a1+b1+d1 b2 a2 c1 d2")
	moves["d"][1].Step = moves["c"][0].Step
	view := tagsView{parseTag("a"): moves["a"], parseTag("b"): moves["b"], {"c", "new"}: moves["c"], {"c", "old"}: moves["d"]}

	plan, err := loadGroupsOf(t, view, "abc").PlanRollback(parseTag("a"), refuseImages("a2 b1"))

	if got, want := describePlan(plan), "alone:a1 skipped:1"; got != want || err != nil {
		t.Errorf("the plan is %q, %v; want %q", got, err, want)
	}
}

func TestOnlyARecallBetweenTwoImagesOfANewTagEndsTheFirst(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct{ script, blocked, want string }{
		"the same cause before":        {"a1+ a2!+n1 a1<n1 a3+n2 a4+n1", "n1", "a4>a1"},
		"a recall after both":          {"a1+ a2+n1 a3!+n2 a2<n1 a4+", "n2 n1", "a4>a1"},
		"its creation is not recorded": {"a1+ a2!+n1~ a1<n1 a3+ a4+n2", "n2 n1", "a4>a3"},
		"no release to return to":      {"a1+ a2 n1", "n1 a1", "skipped:1"},
		"a recall before both":         {"a1+ a2!+ a1<n1 a3+n1 a4+n2", "n2 n1", "a4>a1"},
		"a recall that moved the tag":  {"a0+ a1+n0 a2!+n1! a1<n1+n0<n1", "n0 n1", "a1>a0"},
		"the first is not recorded":    {"a1+ a2+n? a3+ a4+n2", "n2", "a4>a1"},
	} {
		p := loadGroupsOf(t, parseMoves(row.script), "an")
		plan, err := p.PlanAroundNewTag(parseTag("n"), digest.Digest(row.blocked[:2]), refuseImages(row.blocked))
		if got := describePlan(plan); got != row.want || err != nil {
			t.Errorf("%s: the plan is %q, %v; want %q", name, got, err, row.want)
		}
	}
}

func TestTheLastStayOfAnImageTellsItsVersion(t *testing.T) {
	t.Parallel()
	at := func(minutes int64) time.Time { return time.Unix(60*minutes, 0) }
	applied := ListTimes{at(2000), at(1000), at(0)}
	for name, minutes := range map[string][]int64{
		"it came and went with version 1": {1000, 1010, 3000},
		"it was there twice":              {1, 500, 1500, 1990, 3000},
	} {
		var moves []metadata.TagMove
		for i, minute := range minutes {
			moves = append(moves, metadata.TagMove{Digest: []digest.Digest{"good", "bad"}[i%2], Time: at(minute)})
		}
		if got := applied.FindVersionBeside(moves); got != 1 {
			t.Errorf("%s: the image belongs to version %d, want 1", name, got)
		}
	}
	if got := applied.FindVersionBeside([]metadata.TagMove{{Digest: "good", Time: at(3000)}}); got != 0 {
		t.Errorf("an image without an earlier stay belongs to version %d, want 0", got)
	}
}

// The oldest recorded move has left no known image, so its cause holds nothing back.
func TestTheCauseOfTheOldestMoveDoesNotCount(t *testing.T) {
	t.Parallel()
	if got := ListLatestCauses(parseMoves("a2<x1 a1<x2")["a"]); !slices.Equal(got, []digest.Digest{"x2"}) {
		t.Errorf("the causes are %v, want x2", got)
	}
}

func TestWhereTheSearchUnderNewestEnds(t *testing.T) {
	t.Parallel()
	// parseTimeline adds a nanosecond for each word.
	almostAnHour := (ReleaseTimeout - 2).String()
	for script, want := range map[string]string{
		"a1 a2!":                            "a1",
		"a0 b5 a1 b6 a2!":                   "a1 b5 b6",
		"a1+b5 b6 " + almostAnHour + " a2!": "a1 b5 b6",
	} {
		line := parseTimeline(script, "")
		line.Add("empty", nil)

		line.CountRecalls()

		if got := line.listWithin(0); got != want {
			t.Errorf("%s offers %q, want %q", script, got, want)
		}
	}
}

func TestTagsOfOneMomentRankByName(t *testing.T) {
	t.Parallel()
	a, b := metadata.TagDetails{Name: "a"}, metadata.TagDetails{Name: "b"}
	if CompareNewestFirst(b, a) >= 0 || CompareNewestFirst(a, b) <= 0 {
		t.Error("b does not rank before a, want the later name first")
	}
}

func TestTimeOrdersMovesBeforeTheirSteps(t *testing.T) {
	t.Parallel()
	a, b := parseTag("a"), parseTag("b")
	move := func(d digest.Digest, step uint64, second int64) metadata.TagMove {
		return metadata.TagMove{Digest: d, Step: step, Time: time.Unix(second, 5)}
	}

	// The repository b comes from another mesh. The history of an older version does not mark the first step as a batch.
	s := NewHistory(map[Tag][]metadata.TagMove{
		a: {move("a1", 7, 1), move("a2", 8, 9000)},
		b: {move("b1", 7, 1), move("b2", 900, 2)},
	}).ListReleases()

	var numbers []uint64
	for _, r := range s.Releases {
		numbers = append(numbers, r.Number)
	}
	if want := []uint64{7, 900, 8}; !slices.Equal(numbers, want) {
		t.Errorf("the releases have the numbers %v, want %v", numbers, want)
	}

	// Users keep IDs in scripts and tickets, so they stay as released.
	want := Release{ID: digest.FromString("1 5 7").Encoded()[:10], Time: time.Unix(1, 5), Number: 7, step: 1}
	if got := s.Releases[0]; got != want {
		t.Errorf("the first release is %+v, want %+v", got, want)
	}
	if got := s.Releases[1]; !got.IsGuessed {
		t.Errorf("the release between two pushes is %+v, want a guess", got)
	}
}

func TestAReleaseIsFoundByItsIDAndByItsImages(t *testing.T) {
	t.Parallel()
	a, b, c := parseTag("a"), parseTag("b"), parseTag("c")
	s := loadGroupsOf(t, parseMoves("a0!+b0 a1+b1 a2 b2 a3!+c1 a2<a3"), "abc").ListReleases()
	pushed, recalled := s.Releases[2], s.GetCurrent()
	if pushed.Pushes != 2 || recalled.Pushes != 0 || recalled.Recalled != "a3" || s.CountPushesSince(pushed) != 0 {
		t.Errorf("the releases are %+v, want two pushes in the third only, and a3 as the cause of the last", s.Releases)
	}
	for _, want := range s.Releases {
		if got, isFound := s.FindID(want.ID); got != want || !isFound {
			t.Errorf("the ID of %+v finds %+v", want, got)
		}
	}

	for name, row := range map[string]struct {
		images map[Tag]digest.Digest
		want   Release
	}{
		"the newer of two":     {map[Tag]digest.Digest{a: "a2", b: "b2"}, recalled},
		"before a tag existed": {map[Tag]digest.Digest{c: "c9", a: "a1", b: "b1"}, s.Releases[1]},
		"only an absent tag":   {map[Tag]digest.Digest{c: "c9"}, Release{}},
		"a mix that never was": {map[Tag]digest.Digest{a: "a1", b: "b2"}, Release{}},
	} {
		for range 20 { // the order of a map must not matter
			if got, isFound := s.FindImages(row.images); got != row.want || isFound != (row.want.ID != "") {
				t.Fatalf("%s: found %+v (%t), want %+v", name, got, isFound, row.want)
			}
		}
	}
	between, _ := s.FindImages(map[Tag]digest.Digest{a: "a2", b: "b1"})
	if between.ID == pushed.ID || between.Index != pushed.Index || between.Rank != pushed.Rank {
		t.Errorf("the state between two pushes is %+v, want its own ID in the place of %+v", between, pushed)
	}

	want := []Move{{Tag: a, From: "a2", To: "a0"}}
	if got := s.ListTakenBack(s.Releases[0], recalled); !slices.Equal(got, want) {
		t.Errorf("a return to the first release brings back %+v, want %+v", got, want)
	}
	if got, _ := s.ListMovesTo(s.Releases[0]); len(got) != 2 || got[0] != want[0] {
		t.Errorf("the moves to the first release are %+v, want two that begin with %+v", got, want[0])
	}
}

// These moves have no marks, as after an upgrade, so only the order of the releases tells what a return has left.
func TestAPlanNamesTheReleasesThatItsTargetHasLeft(t *testing.T) {
	t.Parallel()
	for script, want := range map[string][]int{
		"a1 a2 a1 a3":       {1},
		"a1 a2 a3 a2 a1 a4": {2, 1},
		"a1 a2 a1 a3 a4":    {1},
	} {
		s := loadGroupsOf(t, parseMoves(script), "").ListReleases()
		target, _ := s.FindImages(map[Tag]digest.Digest{parseTag("a"): "a1"})

		if got := listIndexes(s.ListPassed(target)); !slices.Equal(got, want) {
			t.Errorf("after %s, a return to a1 passes %v, want %v", script, got, want)
		}
	}
}

func TestAPlanDoesNotPassTheImagesOfItsTarget(t *testing.T) {
	t.Parallel()
	s := loadGroupsOf(t, parseMoves("a1 a2 a1 a2! a3! a4"), "").ListReleases()

	if got, want := listIndexes(s.ListPassed(s.Releases[1])), []int{4}; !slices.Equal(got, want) {
		t.Errorf("a return to the first a2 passes %v, want %v", got, want)
	}
}

func TestAHistoryWithoutSlotsHasNoReleases(t *testing.T) {
	t.Parallel()
	if got := NewHistory(nil).ListReleases().Releases; len(got) > 0 {
		t.Errorf("the releases are %+v, want none", got)
	}
}
