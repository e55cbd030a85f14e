package recall

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// scriptView has the moves of one tag in each repository.
type scriptView map[string][]metadata.TagMove

// parseTag returns the tag for a word such as a1. It is stable, except in the repositories v and s.
func parseTag(word string) Tag {
	switch word[0] {
	case 'v':
		return Tag{"v", "version"}
	case 's':
		return Tag{"s", oci.ReferrersTag(digest.FromString("image")) + ".sig"}
	}
	return Tag{word[:1], "stable"}
}

func (v scriptView) EachRepositoryIn(_ metadata.Scope, fn func(string) error) (err error) {
	for _, repo := range slices.Sorted(maps.Keys(v)) {
		err = cmp.Or(err, fn(repo))
	}
	return err
}

func (v scriptView) MovedTags(repo string) (map[string][]metadata.TagMove, error) {
	return map[string][]metadata.TagMove{parseTag(repo).Name: v[repo]}, nil
}

// parseMoves reads a script with these words:
//
//	a1     a push                   a1!    the tag was later taken back from this image
//	a1+b1  a batch, as is a1+       a1<b2  the block of b2 has caused the move
//	5m     a pause                  a1~    the tag's earlier moves are not recorded
//	a?     a move to an image that is not recorded
//	a1*    the tag had been deleted
func parseMoves(script string) scriptView {
	view := scriptView{}
	now := time.Unix(0, 0)
	for i, word := range strings.Fields(script) {
		if pause, err := time.ParseDuration(word); err == nil {
			now = now.Add(pause)
			continue
		}
		for part := range strings.FieldsSeq(strings.ReplaceAll(word, "+", " ")) {
			_, cause, _ := strings.Cut(part, "<")
			move := metadata.TagMove{
				Step: uint64(i + 1), Time: now, Recalled: digest.Digest(cause), IsBatch: strings.ContainsAny(word, "+<"),
				IsTakenBack: strings.Contains(part, "!"), IsCreation: view[part[:1]] == nil && !strings.Contains(part, "~"),
			}
			move.IsCreation = move.IsCreation || strings.Contains(part, "*")
			if part[1] != '?' {
				move.Digest = digest.Digest(part[:2])
			}
			view[part[:1]] = append(view[part[:1]], move)
		}
	}
	return view
}

// loadGroupsOf returns the Planner for the repository a. Each word of groups has the repositories of one --together pin. A
// further pin selects all tags without switching them together.
func loadGroupsOf(t *testing.T, view View, groups string) *Planner {
	matchesAll := func(Tag) bool { return true }
	pins := []SitePin{{SelectsRepository: func([]string) bool { return true }, MatchesTag: matchesAll}}
	for repos := range strings.FieldsSeq(groups) {
		selects := func(name []string) bool { return strings.Contains(repos, name[0]) }
		pins = append(pins, SitePin{IsTogether: true, SelectsRepository: selects, MatchesTag: matchesAll})
	}
	p, err := Load(view, pins, "a")
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func refuseImages(blocked string) Checks { return assumeBlocked("none", acceptAllBut(blocked)) }

func describePlan(plan Plan) string {
	var words []string
	for _, move := range plan.Moves {
		words = append(words, fmt.Sprintf("%s>%s", move.From, move.To))
	}
	for _, tag := range plan.Newer {
		words = append(words, "newer:"+tag.Repo)
	}
	if plan.Alone != "" {
		words = append(words, "alone:"+plan.Alone.String())
	}
	if len(plan.Skipped) > 0 {
		words = append(words, fmt.Sprint("skipped:", len(plan.Skipped)))
	}
	if plan.IsInterim {
		words = append(words, "interim")
	}
	if plan.Guess.IsMade {
		words = append(words, "guess")
	}
	return strings.Join(words, " ")
}

func TestARecallReturnsToTheNewestWholeGoodRelease(t *testing.T) {
	t.Parallel()
	const three = "a1+b1 a2+b2 a3+b3"
	for name, row := range map[string]struct{ script, groups, blocked, want string }{
		"no group":                      {three, "", "a3", "a3>a2"},
		"pushes without a group":        {"a1 a2", "", "a2", "a2>a1"},
		"a group":                       {three, "ab", "a3", "a3>a2 b3>b2"},
		"a signature":                   {"a1+s1 a2+s2", "as", "a2", "a2>a1"},
		"a blocked image before":        {three, "ab", "a3 a2", "a3>a1 b3>b1 skipped:1"},
		"a blocked companion":           {three, "ab", "a3 b2", "a3>a1 b3>b1 skipped:1"},
		"no whole release":              {three, "ab", "a3 b2 b1", "alone:a2 skipped:2"},
		"no good image":                 {three, "ab", "a3 a2 a1", "skipped:2"},
		"many bad images":               {"a1 a2 a3 a4 a5 a6", "", "a2 a3 a4 a5 a6", "a6>a1 skipped:3"},
		"one obstacle, twice":           {"a1+b1 a2+b2 a3+ a4+b3", "ab", "a4 b2", "a4>a1 b3>b1 skipped:1"},
		"taken back":                    {"a1 a2 a3! a2", "", "a2", "a2>a1 skipped:1"},
		"a companion taken back":        {"a1+b1 a2+b2! a3+b1", "ab", "a3", "a3>a1 skipped:1"},
		"an unrecorded image":           {"a1+b1 a2+b? a3+b3", "ab", "a3", "a3>a1 b3>b1 skipped:1"},
		"unrecorded moves":              {"a1+ a2+b1~", "ab", "a2", "alone:a1 skipped:1"},
		"a newer tag":                   {"a1+ a2+b1 b2+", "ab", "a2", "a2>a1 newer:b"},
		"releases before the tag":       {"b1+ a1+b2 a2+b3", "ab", "a2 b2", "alone:a1 skipped:1"},
		"an older bad companion":        {"a1+b1 a2+b2 a3+", "ab", "a3 b2", "a3>a1 b2>b1"},
		"a companion without a way":     {"a1+b1 a2+b2", "ab", "a2 b1 b2", "a2>a1"},
		"a chain of groups":             {"a1+b1+c1+d1 a2+b2+c2+d2", "ab bc cd", "a2", "a2>a1 b2>b1 c2>c1 d2>d1"},
		"a link that does not move":     {"a1+b1+c1 a2+c2", "ab bc", "a2", "a2>a1"},
		"two separate recalls":          {"a1+b1+c1 a2+c2", "ab bc", "a2 c2", "a2>a1"},
		"two recalls that overlap":      {"a1+b1+c1 b2+c2 a2+", "ab bc", "a2 c2", "a2>a1 b2>b1 c2>c1"},
		"a good tag of a neighbour":     {"a1+b1+c1 b2+c2 a2+", "ab bc", "a2", "a2>a1"},
		"the longest interim state":     {"a1+b1+c1 b2 5m c2 1m a2", "abc", "a2 b1", "a2>a1 c2>c1 skipped:1 interim guess"},
		"the last of long ones":         {"a1+b1+c1 b2 50m c2 20m a2", "abc", "a2 b1", "a2>a1 skipped:1 interim guess"},
		"an interim lacks a tag":        {"a1+b1 b2 a2 c1", "abc", "a2 b1", "alone:a1 skipped:1"},
		"a tag after the interim":       {"a1+b1 b2 a2 c1+", "abc", "a2 b1", "a2>a1 newer:c skipped:1 interim guess"},
		"a pause of just an hour":       {"a1+b1 b2 1h a2", "ab", "a2", "a2>a1 b2>b1 guess"},
		"the longest pause decides":     {"a1+b1+c1 a2 30m b2 20m c2 a3", "abc", "a3", "a3>a2 b2>b1 c2>c1 guess"},
		"a bad newer tag":               {"a1+ a2+b1 b2+", "ab", "a2 b2", "a2>a1 newer:b"},
		"a link ends the release":       {"a1+b1+c1 b2 c2+ a2", "ab bc", "a2", "a2>a1"},
		"an interim before old moves":   {"a1+b1 b2 a2 c1~", "abc", "a2 b1 c1", "a2>a1 skipped:1 interim guess"},
		"an interim before a new start": {"a1+b1+c0! b2 a2 c1*", "abc", "a2 b1 c1", "a2>a1 skipped:1 interim guess"},
		"pushes after the bad one":      {"a1+b1+c1 a2 b2 c2", "abc", "a2", "a2>a1 b2>b1 c2>c1"},
	} {
		plan, err := loadGroupsOf(t, parseMoves(row.script), row.groups).PlanRollback(parseTag("a"), refuseImages(row.blocked))
		if got := describePlan(plan); got != row.want || err != nil {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, row.want)
		}
	}
}

func TestOnlyTheRecallsOfBadTagsJoinAPlan(t *testing.T) {
	t.Parallel()
	const twoChains = "ab bc ad de"
	for name, row := range map[string]struct{ script, groups, blocked, want string }{
		"a good link":             {"a1+b1+c1 b2+ a2+c2", "ab bc", "a2", "a2>a1"},
		"a bad tag behind it":     {"a0+b0+c0 a2+b1+c2 b2+ a1+ a2+", "ab bc", "a2 c2", "a2>a0 b2>b0 c2>c0"},
		"two bad tags":            {"a1+b2+c1+d1+e1 d2+e2 b1+ b2+c2 a2+", twoChains, "a2 c2 e2", "a2>a1 c2>c1 d2>d1 e2>e1"},
		"no release for both":     {"a1+b1+c1+d2+e0 b2+c2 d1+e1 a2+d2", twoChains, "a2 c2 e0", "a2>a1 d2>d1"},
		"a bad tag that it moves": {"a0+b0+c0+d1+e0 a2+b2+c1+d2 c2+d1+e2", "ab bc cd de", "a2 c2", "a2>a0 b2>b0 c2>c0"},
		"a bad tag that is newer": {"a1+d3 d1+ b1 a3 d2 b0+c0", "ab bc cd", "a3 b0 d2", "a3>a1 newer:b newer:c"},
	} {
		plan, err := loadGroupsOf(t, parseMoves(row.script), row.groups).PlanRollback(parseTag("a"), refuseImages(row.blocked))
		if got := describePlan(plan); got != row.want || err != nil {
			t.Errorf("%s: the plan is %q, %v; want %q", name, got, err, row.want)
		}
	}
}

func TestAnImageWithADrawbackIsTheLastResort(t *testing.T) {
	t.Parallel()
	for blocked, want := range map[string]string{"a3": "a3>a1 skipped:1", "a3 a1": "a3>a2"} {
		checks := refuseImages(blocked)
		checks.FindDrawback = func(_ Tag, d digest.Digest) string { return map[digest.Digest]string{"a2": "it lacks a platform"}[d] }
		plan, err := loadGroupsOf(t, parseMoves("a1 a2 a3"), "").PlanRollback(parseTag("a"), checks)
		if got := describePlan(plan); got != want || err != nil {
			t.Errorf("with %s blocked: got %q, %v; want %q", blocked, got, err, want)
		}
	}
}

func TestNoPlanRestsOnAnImageThatCouldNotBeChecked(t *testing.T) {
	t.Parallel()
	p := loadGroupsOf(t, parseMoves("a0+b0+c0 a1+b1+c1 b2+c2 a2+"), "ab bc")
	for name, run := range map[string]func(imageFilter) error{
		"recall": func(isUsable imageFilter) error {
			checks := assumeBlocked("a2", isUsable)
			checks.FindDrawback = func(Tag, digest.Digest) string { return "" }
			_, err := p.PlanRollback(parseTag("a"), checks)
			return err
		},
		"retention": func(isUsable imageFilter) error {
			_, err := p.ListPreviousImages("a", 2, isUsable)
			return err
		},
	} {
		for failing := 1; ; failing++ {
			calls := 0
			err := run(func(_ string, d digest.Digest) (bool, error) {
				calls++
				if calls == failing {
					return false, io.ErrUnexpectedEOF
				}
				return d != "c2", nil
			})
			if calls < failing {
				break
			}
			if err == nil {
				t.Errorf("%s ignores the failure of check %d", name, failing)
			}
		}
	}
}

func TestTheBlockOfANewTagTakesItsGroupToTheReleaseBefore(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct{ script, blocked, want string }{
		"added by a batch":             {"a0+ a1+ a2+n1", "n1", "a2>a1"},
		"added by a push":              {"a1+ a2 n1", "n1", "a2>a1 guess"},
		"added alone":                  {"a1+ a2+ n1+", "n1", ""},
		"in the first release":         {"a1+n1 a2+", "n1", ""},
		"not known to be new":          {"a1+ a2+n1~", "n1", ""},
		"later releases":               {"a1+ a2+n1 a3+ a4+", "n1", "a4>a1"},
		"a batch of its own":           {"a1+ n1+ a2+", "n1", "a2>a1"},
		"a push of its own":            {"a1+ n1 a2+", "n1", ""},
		"pushed with another tag":      {"a1+ n1 a2 a3+", "n1", "a3>a1 guess"},
		"the latest version":           {"a1+ a2+v1", "v1", "a2>a1"},
		"an old version":               {"a1+ a2+v1 a3+", "v1", ""},
		"already recalled":             {"a1+ a2!+n1 a1<n1 a3+", "n1", ""},
		"recalled for another cause":   {"a1+ a2+n1 a3!+ a2<a3", "n1", "a2>a1"},
		"already rolled back":          {"a0+ a1+ a2!+n1 a0+", "n1", ""},
		"all its images are bad":       {"a1+ a2+n1 a3+n2", "n2 n1", "a3>a1"},
		"joined again after a recall":  {"a1+ a2!+n1 a1<n1 a3+ a4+n2", "n2 n1", "a4>a3"},
		"beside another new tag":       {"b1+ a1+b2+n1 a2+", "n1", "b2>b1 newer:a"},
		"after pushes":                 {"a0 a1 a2+n1", "n1 a1", "a2>a0 skipped:1 guess"},
		"nothing else has moved since": {"a1+ a2!+n1 a1<n1 n2+", "n2 n1", ""},
	} {
		p := loadGroupsOf(t, parseMoves(row.script), "abnv")
		plan, err := p.PlanAroundNewTag(parseTag(row.blocked), digest.Digest(row.blocked[:2]), refuseImages(row.blocked))
		if got := describePlan(plan); got != row.want || err != nil {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, row.want)
		}
	}
}

func TestOnlyARecallPastItsCreationRetiresATag(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]string{
		"a1 a2+n1 a1<a2":          "[true]",
		"a1 a2 n1 a1<a2":          "[true]",
		"a1 a2+n1 a1":             "[]",
		"a1 n1 a2 a1<a2":          "[false]",
		"a1 a2+n1~ a1<a2":         "[false]",
		"a1 a2+n1 a1<a2 n2":       "[false]",
		"a1 a2+n1 a1<a2+n2":       "[false]",
		"a1 a2+n1 a1<a2 a3":       "[false]",
		"a1 a2+n1 a1<a2 a2":       "[]",
		"a1 a2 a1<a2":             "[false]",
		"a1 a2+n1 a3 a2<a3 a1<a2": "[false true]",
	} {
		view := parseMoves(script)
		var got []bool
		for _, r := range ListReturns("stable", view["a"][len(view["a"])-1].Digest, view["a"]) {
			got = append(got, r.PrecedesNewTag("stable", view["n"]))
			if r.PrecedesNewTag("other", view["n"]) {
				t.Errorf("%s retires a tag of another name", script)
			}
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%s: got %v, want %s", script, got, want)
		}
	}
}

func TestMovingTagsFollowTheirListBackOnce(t *testing.T) {
	t.Parallel()
	to := ListReturn{Tags: []Tag{parseTag("a"), parseTag("b")}, End: time.Unix(0, 0).Add(5 * time.Hour)}
	for script, want := range map[string]string{
		"a0+b0 5h a1+b1 1h a2+ a3+b3": "a3>a1 b3>b1 guess",
		"a1+b1 6h b2+":                "b2>b1 guess",
		"a0+b0 5h a1 1m b1 9h a2+":    "a2>a1 b1>b0 guess",
		"a1+b1 a2+b2":                 "",
		"a1+b1 a2!+ 6h b2+":           "b2>b1 guess",
		"a1+b1 6h a2! a1<x1 a3":       "",
		"a1+b1 a2! a1<x1 6h a3":       "a3>a1 guess",
		"a1+b1 a2! a1+ 6h a2":         "a2>a1 guess",
		"6h a1+b1 a2+b2":              "",
		"a?+b1 6h a2+":                "skipped:1",
	} {
		plan, err := loadGroupsOf(t, parseMoves(script), "ab").PlanListReturn(to, "x1", refuseImages(""))
		if got := describePlan(plan); got != want || err != nil {
			t.Errorf("%s: got %q, %v; want %q", script, got, err, want)
		}
	}
}

func TestMovingTagsReturnToImagesFromBeforeTheHistory(t *testing.T) {
	t.Parallel()
	view := parseMoves("a1 a2 a3")
	view["a"][0] = metadata.TagMove{Digest: "a1"}
	to := ListReturn{Tags: []Tag{parseTag("a")}, End: time.Unix(-1, 0)}
	p := loadGroupsOf(t, view, "")

	plan, err := p.PlanListReturn(to, "x1", refuseImages(""))

	if got, want := describePlan(plan), "a3>a1 guess"; got != want || err != nil {
		t.Errorf("the plan is %q, %v; want %q", got, err, want)
	}
	if first := p.ListReleases().Releases[0]; first.Number != 0 {
		t.Errorf("the release from before the history has the number %d, want 0", first.Number)
	}
}

func TestRetentionKeepsWhatRecallsCanReach(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		script, groups, blocked string
		depth                   int
		want                    string
	}{
		"no whole release":              {"a1+b1 a2+b2", "ab", "b1", 1, "[a1]"},
		"taken back":                    {"a0 a1 a2 a3! a2 a4", "", "", 2, "[a1 a2]"},
		"the current image before":      {"a0 a1 a2 a3 a2", "", "", 2, "[a1 a3]"},
		"before a new tag":              {"a0+b0 a1+b1 a2+b2 a3+c1 a4+ a5+", "abc", "", 2, "[a0 a1 a3 a4]"},
		"before unrecorded moves":       {"a0+b0 a1+b1 a2+b2 a3+c1~ a4+ a5+", "abc", "", 2, "[a3 a4]"},
		"a chain of groups":             {"a0+b0+c0 a1+b1+c1 a2+b2+c2 a3+b3 a4+b4 a5+b5", "ab bc", "", 2, "[a0 a1 a3 a4]"},
		"a mix between pushes":          {"a0+b0 a1 b1 a2+ a3+b2 a4+ a5+ a6+", "ab", "", 2, "[a0 a2 a4 a5]"},
		"a group beside a bad tag":      {"a0+b0+c0 a1+b1 a2+b2 a3+ a4+ a5+", "ab bc", "c0", 2, "[a0 a1 a3 a4]"},
		"a group with a bad tag":        {"a0+b0+c0 a1+b1 a2+b2 a3+ a4+ a5+", "abc", "c0", 2, "[a1 a3 a4]"},
		"a bad detour is no release":    {"a0+b0 a1+b1 a2+b3 a3+b9 a4+b3 a5+ a6+ a7+", "ab", "b9", 2, "[a0 a1 a5 a6]"},
		"a bad detour is not kept":      {"a1+b0 a9+b1 a1+b2", "ab", "a9", 2, "[]"},
		"taken back, and current again": {"a0+b0+c1! a1+b1 a2+b2+c2 a3+c1 a4+ a5+", "abc", "", 2, "[a0 a1 a2 a3 a4]"},
	} {
		kept, err := loadGroupsOf(t, parseMoves(row.script), row.groups).ListPreviousImages("a", row.depth, acceptAllBut(row.blocked))
		if got := fmt.Sprint(slices.Sorted(maps.Keys(kept))); got != row.want || err != nil {
			t.Errorf("%s: got %s, %v; want %s", name, got, err, row.want)
		}
	}
}
