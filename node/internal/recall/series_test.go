package recall

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// describeSeries gives each release as its rank, with ! if it was taken back, ? if it is a guess, and the index to which it returns.
func describeSeries(s *Series) string {
	var words []string
	for _, r := range s.Releases {
		word := fmt.Sprint(r.Rank)
		if earlier, isReturn := s.FindID(r.ReturnsTo); isReturn {
			word += fmt.Sprint("=", earlier.Index)
		}
		if r.IsTakenBack {
			word += "!"
		}
		if r.IsGuessed {
			word += "?"
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func listIndexes(releases []Release) (indexes []int) {
	for _, r := range releases {
		indexes = append(indexes, r.Index)
	}
	return indexes
}

func TestARollbackNeverUndoesAnEarlierOne(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]string{ // the releases, the targets of a rollback, and what the first of these passes
		"a1 a2 a3":                "0 1 2 [1 0] []",
		"a1 a2 a3! a2":            "0 1 2! 1=1 [0] []",
		"a1 a2 a3! a2 a4":         "0 1 2! 1=1 2 [3 0] [2]",
		"a1 a2! a1 a3! a1 a4":     "0 1! 0=0 1! 0=2 1 [4] [3 1]",
		"a1 a2! a1 a2":            "0 1 0=0 1 [2] []",
		"a1+b1 a2!+ b2+ a1+":      "0 1! 2! 3 [0] [2 1]",
		"a1+b1 a2!+b2! a1+b1 b3+": "0 1! 0=0 1 [2] [1]",
		"a0+ a1+ a2!+b1 a1+":      "0 1 2! 1=1 [0] []",
		"a1+ a2+b1 b2+ a1+b1":     "0 1 2 3 [2 1 0] []",
		"a1 b1 9h a2 b2 a3+b3":    "0? 1 2 [1 0] []",
		"a0+ a1+ a2!+b1 a1+ a3+":  "0 1 2! 1=1 2 [3 0] [2]",
		"a1+b1 a2!+ b2+ a1+ a2+":  "0 1 2 3 2=2 [3 1 0] []",
		"b1+ a1+b2 a?+b1 a2+":     "0 1 2 3 [2 1 0] []",
	} {
		s := loadGroupsOf(t, parseMoves(script), "ab").ListReleases()
		previous := s.ListPrevious(s.GetCurrent())
		if got := fmt.Sprintf("%s %v %v", describeSeries(s), listIndexes(previous), listIndexes(s.ListPassed(previous[0]))); got != want {
			t.Errorf("%s: got %q, want %q", script, got, want)
		}
	}
}

func TestAListThatReturnsTakesBackTheVersionsBetween(t *testing.T) {
	t.Parallel()
	hashes := []digest.Digest{"a", "b", "c", "b", "a", "d"}
	var times []time.Time
	for i := range hashes {
		times = append(times, time.Unix(int64(100-i), 0)) // the clock does not decide the order
	}
	if got := describeSeries(ListVersions(times, hashes)); got != "0 1! 2! 1=1! 0=0 1" {
		t.Error(got)
	}
}

func TestAReturnMovesOnlyTheTagsThatDiffer(t *testing.T) {
	t.Parallel()
	s := loadGroupsOf(t, parseMoves("a1+b1 a2 c1 d1~"), "abcd").ListReleases()
	moves, newer := s.ListMovesTo(s.Releases[0])
	if got := describePlan(Plan{Moves: moves, Newer: newer}); got != "a2>a1 d1> newer:c" {
		t.Error(got)
	}
	if first, last := s.CountPushesSince(s.Releases[0]), s.CountPushesSince(s.GetCurrent()); first != 2 || last != 0 {
		t.Errorf("%d and %d states between pushes", first, last)
	}
}

func TestOnlyALineThatAReturnReplacesIsTakenBack(t *testing.T) {
	t.Parallel()
	for versions, want := range map[string]string{ // each letter is a line, and the oldest version comes first
		"a b c":     "",
		"a b a":     "b",
		"a b c a":   "bc",
		"a b c b":   "c",
		"a b a b":   "b",
		"ax bx a":   "b",
		"a bx ax":   "b",
		"a b c ac":  "",
		"a b a c a": "bc",
		"ax bx x a": "",
	} {
		var lines []ListLine
		words := strings.Fields(versions)
		for i, word := range words {
			n := len(words) - 1 - i
			for tag := range strings.SplitSeq(word, "") {
				if at := slices.IndexFunc(lines, func(l ListLine) bool { return l.Tag == tag && l.Newest == n+1 }); at >= 0 {
					lines[at].Newest = n
				} else {
					lines = slices.Insert(lines, 0, ListLine{ImageName: admin.ImageName{Tag: tag}, Newest: n, Oldest: n})
				}
			}
		}
		oldestFirst := slices.Clone(lines)
		slices.Reverse(oldestFirst)
		MarkTakenBack(lines)
		MarkTakenBack(oldestFirst)

		slices.Reverse(oldestFirst)
		if !slices.Equal(oldestFirst, lines) {
			t.Errorf("%s: in the other order, the lines are marked as %+v, want %+v", versions, oldestFirst, lines)
		}
		got := ""
		for _, line := range slices.Backward(lines) {
			if line.IsTakenBack {
				got += line.Tag
			}
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", versions, got, want)
		}
	}
}

func TestOneRecallPassesAllVersionsWithItsImage(t *testing.T) {
	t.Parallel()
	for versions, want := range map[string]string{ // each letter is an image, and the newest version comes first
		"a b c":          "012",
		"ax bx cx cy dz": "01212",
		"a ab c":         "011",
		"ax bx bxy":      "012",
	} {
		var newer map[digest.Digest]int
		got := ""
		for word := range strings.FieldsSeq(versions) {
			version := map[admin.ImageName]digest.Digest{}
			for image := range strings.SplitSeq(word, "") {
				version[admin.ImageName{Tag: image}] = digest.Digest(image)
			}
			var recalls int
			recalls, newer = CountListRecalls(newer, version)
			got += fmt.Sprint(recalls)
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", versions, got, want)
		}
	}
}

// parseTimeline makes a version tag of each move of a script, in which ! marks a blocked one. The tag deleted goes after 5 hours.
func parseTimeline(script, deleted string) Timeline {
	line := Timeline{}
	for repo, moves := range parseMoves(script) {
		var versions []*Version
		for _, move := range moves {
			details := metadata.TagDetails{Name: move.Digest.String()[1:], Set: move.Time.Add(time.Duration(move.Step))}
			v := &Version{TagDetails: details, IsBlocked: move.IsTakenBack}
			if repo+v.Name == deleted {
				v.Deleted = time.Unix(0, 0).Add(5 * time.Hour)
			}
			versions = append(versions, v)
		}
		line.Add(repo, versions)
	}
	return line
}

func (t Timeline) listWithin(recalls int) string {
	var names []string
	for repo, versions := range t {
		for _, v := range versions {
			if v.Recalls <= recalls {
				names = append(names, repo+v.Name)
			}
		}
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func TestNewestOffersOnlyWhatMayBeTheLastGoodRelease(t *testing.T) {
	t.Parallel()
	for _, row := range []struct{ script, deleted, offered, withNextRecall string }{
		{"a1+b1 a2+b2 a3+b3", "", "a3 b3", "a2 a3 b2 b3"},
		{"a0+b0 a1+b1 a2+b2 a3!+b3", "", "a2 b2", "a1 a2 b1 b2"},
		{"a1+b1 a2+b2! a3!+b3", "", "a1 b1", "a1 b1"},
		{"a1+b1 a2+b2 a3!+b3", "b2", "a1 b1", "a1 b1"},
		{"a1+b1 a2!+b2", "a2", "a1 b1", "a1 b1"},
		{"a1+b1 a2+b2", "a2", "a1 b2", "a1 b1 b2"},
		{"a1+b1 b2 9h a2 9h a3!", "b2", "a2 b1", "a1 a2 b1"},
		{"a1+b5 b6 a2!", "", "a1 b5 b6", "a1 b5 b6"},
		{"a1+b5 b6 2h a2!", "", "a1 b6", "a1 b5 b6"},
		{"a1+b5 b6 b7 b8 a2!", "", "a1 b7 b8", "a1 b6 b7 b8"},
		{"b0 a1 b1 a2!", "", "a1 b1", "a1 b0 b1"},
		{"a1+b5 b6 a2!+b7", "", "a1 b6", "a1 b5 b6"},
		{"a1+b5+c5 b6+c6 a2!", "", "a1 b6 c6", "a1 b5 b6 c5 c6"},
	} {
		line := parseTimeline(row.script, row.deleted)
		line.CountRecalls()
		if line.listWithin(0) != row.offered || line.listWithin(1) != row.withNextRecall {
			t.Errorf("%+v: got %q and %q", row, line.listWithin(0), line.listWithin(1))
		}
	}
}

func TestAVersionBringsBackItsNeighboursUnlessNamesOrTimesDecide(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]string{
		"b4 b5 a1 b6 b7": "a1 b5 b6",
		"b5 a1 b9 b6":    "a1 b5 b6",
		"b0 a1 b1 b2":    "a1 b1",
		"b4 a1+b5 b6":    "a1 b5",
	} {
		line := parseTimeline(script, "b9")
		line.ReturnToReleaseOf(line["a"][0])
		if got := line.listWithin(0); got != want {
			t.Errorf("%s: got %q, want %q", script, got, want)
		}
	}
}

func TestABlockedNeighbourBringsBackTheTagBeforeIt(t *testing.T) {
	t.Parallel()
	line := parseTimeline("b3 9h b4 9h b5! 9h a1 9h b6", "")

	line.ReturnToReleaseOf(line["a"][0])
	line.CountRecalls()

	if got, want := line.listWithin(0), "a1 b4 b5 b6"; got != want {
		t.Errorf("without a further recall, the timeline reaches %q, want %q", got, want)
	}
}

// The images are visited in a random order, so the search is repeated.
func TestImageOfANewerSlotDoesNotHideARelease(t *testing.T) {
	t.Parallel()
	series := loadGroupsOf(t, parseMoves("a1+ a2+b1"), "ab").ListReleases()
	images := map[Tag]digest.Digest{parseTag("a"): "a1", parseTag("b"): "b1"}

	for range 200 {
		if r, isFound := series.FindImages(images); !isFound || r.Index != 0 {
			t.Fatalf("the images %v give the release %d, found: %t; want the first", images, r.Index, isFound)
		}
	}
}
