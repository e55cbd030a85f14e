package recall

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

func acceptAllBut(blocked string) imageFilter {
	return func(_ string, d digest.Digest) (bool, error) {
		return !slices.Contains(strings.Fields(blocked), d.String()), nil
	}
}

func TestOnlyGoodReleasesCountAsKept(t *testing.T) {
	t.Parallel()
	const inStep, rarelyB = "a0 b0 9h a1 b1 9h a2 b2 9h a3 b3 9h a4 b4", "a0 b0 9h a1 9h a2 b2 9h a3 9h a4 b4 9h a5 9h a6 9h a7"
	for _, row := range []struct {
		script, blocked, want string
		depth                 int
	}{
		{inStep, "", "[a2 a3]", 2},
		{inStep, "a3", "[a1 a2]", 2},
		{inStep, "b3 b2", "[a0 a1 a2 a3]", 2},
		{inStep, "a1", "[a0 a2 a3]", 100},
		{inStep + " 9h a2 b2 9h a5 b5", "", "[a1 a2 a3 a4]", 4},
		{rarelyB, "", "[a1 a3 a5 a6]", 2},
	} {
		kept, err := loadScript(t, row.script).ListPreviousImages("a", row.depth, acceptAllBut(row.blocked))
		if got := fmt.Sprint(slices.Sorted(maps.Keys(kept))); got != row.want || err != nil {
			t.Errorf("%+v: got %s, %v", row, got, err)
		}
	}
}

func TestAPauseWithinAReleaseIsTheLastResort(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]string{
		"a1 b1 9h b2 20m a2":          "[a1]",
		"a1 b1 9h b2 1m a2":           "[a1]",
		"a1 b1 9h a2 1m b2":           "[]",
		"a0 b0 9h a1 b1 9h b2 20m a2": "[a0 b0]",
	} {
		plan, err := loadScript(t, script).PlanRollback(Tag{"a", "stable"}, assumeBlocked("a2", acceptAllBut("b1")))
		var got []digest.Digest
		for _, move := range plan.Moves {
			got = append(got, move.To)
		}
		if fmt.Sprint(got) != want || err != nil {
			t.Errorf("%s: got %+v, %v; want %s", script, plan, err, want)
		}
	}
}

// fullStacks is a number of repositories, in each of which the tag stable has moved 100 times, each time as a release. Like
// those of a restored repository, the steps tell nothing about other tags.
type fullStacks int

func (n fullStacks) EachRepositoryIn(_ metadata.Scope, fn func(string) error) (err error) {
	for i := 1; i <= int(n) && err == nil; i++ {
		err = fn(strings.Repeat("a", i))
	}
	return err
}

func (n fullStacks) MovedTags(repo string) (map[string][]metadata.TagMove, error) {
	moves := make([]metadata.TagMove, 101)
	for i := range moves {
		at := time.Unix(int64(i*int(n)+len(repo)), 0)
		moves[i] = metadata.TagMove{Digest: digest.Digest(fmt.Sprint(repo, i)), Step: uint64(1000*len(repo) + i), Time: at, IsBatch: true}
	}
	return map[string][]metadata.TagMove{"stable": moves}, nil
}

func (n fullStacks) countKept(t testing.TB, depth int) int {
	pin := SitePin{IsTogether: true, SelectsRepository: func([]string) bool { return true }, MatchesTag: func(Tag) bool { return true }}
	p, err := Load(n, []SitePin{pin}, "a")
	if err != nil {
		t.Fatal(err)
	}
	kept, err := p.ListPreviousImages("a", depth, acceptAllBut(""))
	if err != nil {
		t.Fatal(err)
	}
	return len(kept)
}

func TestTheGreatestDepthKeepsAWholeStack(t *testing.T) {
	t.Parallel()
	if got := fullStacks(3).countKept(t, 100); got != 100 {
		t.Errorf("%d images are kept", got)
	}
}

func BenchmarkKeepingInAGroupOf20(b *testing.B) {
	for _, depth := range []int{1, 100} {
		b.Run(fmt.Sprint(depth), func(b *testing.B) {
			for b.Loop() {
				fullStacks(20).countKept(b, depth)
			}
		})
	}
}

func TestAMirroredTagStaysWhileOneOfItsRecallsIsInForce(t *testing.T) {
	t.Parallel()
	moves := []metadata.TagMove{
		{Digest: "db1"}, {Digest: "db2"}, {Digest: "db3"}, {Digest: "db2", Recalled: "till3"}, {Digest: "db1", Recalled: "till2"},
	}
	for _, row := range []struct{ atUpstream, blocked, want digest.Digest }{
		{"db3", "till3", "db1"},
		{"db3", "till2", "db1"},
		{"db3", "", "db3"},
		{"db2", "till2", "db1"},
		{"db2", "till3", "db2"},
		{"db4", "till2", "db4"},
	} {
		got := ChooseMirroredImage(moves, row.atUpstream, func(d digest.Digest) bool { return d == row.blocked })
		if got != row.want {
			t.Errorf("%+v: got %s", row, got)
		}
	}
}
