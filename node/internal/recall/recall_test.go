package recall

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// fixedView has the moves of the tag stable in the repositories a and b.
type fixedView map[string][]metadata.TagMove

func (fixedView) EachRepositoryIn(_ metadata.Scope, fn func(string) error) error {
	return errors.Join(fn("a"), fn("b"))
}

func (v fixedView) MovedTags(repo string) (map[string][]metadata.TagMove, error) {
	return map[string][]metadata.TagMove{"stable": v[repo]}, nil
}

// loadScript returns the Planner after pushes such as a1, and pauses such as 5m. The moves before them are not recorded.
func loadScript(t *testing.T, script string) *Planner {
	view := fixedView{}
	now := time.Unix(0, 0)
	for i, word := range strings.Fields(script) {
		if pause, err := time.ParseDuration(word); err == nil {
			now = now.Add(pause)
			continue
		}
		view[word[:1]] = append(view[word[:1]], metadata.TagMove{Digest: digest.Digest(word), Step: uint64(i + 1), Time: now})
	}
	pin := SitePin{IsTogether: true, SelectsRepository: func([]string) bool { return true }, MatchesTag: func(Tag) bool { return true }}
	p, err := Load(view, []SitePin{pin}, "a")
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestPausesSeparateReleases(t *testing.T) {
	t.Parallel()
	checks := assumeBlocked("", func(string, digest.Digest) (bool, error) { return true, nil })
	for script, want := range map[string]string{
		"a1 b1 9h b2 40m a2":       "[a1 b1]",
		"a1 b1 9h b2 2h a2":        "[a1]",
		"a1 b1 9h a2 30m b3 1m a3": "[a2 b1]",
		"a1 5m b1 1m a2 5m b2":     "[a1 b1]",
		"a1 b1 9h a2 9h b2 9h b3":  "[a1 b1]",
		"a1 9h a2 9h b200 9h b201": "[]",
	} {
		plan, err := loadScript(t, script).PlanRollback(Tag{"a", "stable"}, checks)
		var got []digest.Digest
		for _, move := range plan.Moves {
			got = append(got, move.To)
		}
		if fmt.Sprint(got) != want || err != nil {
			t.Errorf("%s: got %+v, %v; want %s", script, plan, err, want)
		}
	}
}

func TestPreviousImagesServeTheRecallOfAnyTag(t *testing.T) {
	t.Parallel()
	p := loadScript(t, "a0 b0 9h a1 b1 9h a2 b2 9h a3 9h a4 9h a5")
	for blocked, want := range map[digest.Digest]string{"": "[a1 a4]", "a4": "[a1 a3]", "b1": "[a0 a4]"} {
		previous, err := p.ListPreviousImages("a", 1, func(_ string, d digest.Digest) (bool, error) { return d != blocked, nil })
		if got := fmt.Sprint(slices.Sorted(maps.Keys(previous))); got != want || err != nil {
			t.Errorf("with %q blocked: got %s, %v; want %s", blocked, got, err, want)
		}
	}
}

func TestInterimStatesAreOrderedByHowLongTheyLasted(t *testing.T) {
	t.Parallel()
	var all []transaction
	for step, minute := range []int64{0, 3, 4, 9, 11, 15, 21} {
		all = append(all, transaction{step: uint64(step), time: time.Unix(60*minute, 0)})
	}

	got := listInterimStates(all, []uint64{4})

	if want := []uint64{1, 3, 0, 2, 5}; !slices.Equal(got, want) {
		t.Errorf("with an end at step 4, the interim states are %v, want %v", got, want)
	}
}
