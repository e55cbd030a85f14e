package state

import (
	"bytes"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func TestARestoredTagLearnsItsEarlierImages(t *testing.T) {
	t.Parallel()
	old := newReplica(t)
	old.must(command(0, founderOfLevel(FeatureLevel)))
	moveStable(old, "A", "B")
	var saved []byte
	must(t, VisitBackupTagStacks(bytes.NewReader(old.stream()), func(_, _ string, stack []byte) { saved = stack }))
	for own, want := range map[string]string{"": "", "B": "AB?B", "C": "AB?C", "CB": "AB?cB"} {
		r := newReplica(t)
		r.must(command(5, founderOfLevel(FeatureLevel)))
		for _, name := range own {
			moveStable(r, string(name))
		}
		for range 2 {
			r.must(command(6, &wire.Tags{Targets: []*wire.TagTarget{{Repo: "a", Tag: "stable", Stack: saved}}}))
			expectStack(t, r, want)
		}
	}
	for _, malformed := range [][]byte{saved[:len(saved)-1], slices.Concat(saved, saved), tagStack{{digest: "x"}}.encode()} {
		if isValidTagStack(malformed) {
			t.Errorf("%x is accepted", malformed)
		}
	}
}

func TestATagThatIsRestoredWithAnEarlierImageKeepsItsStack(t *testing.T) {
	t.Parallel()
	r := newReplica(t)
	r.must(command(0, founderOfLevel(FeatureLevel)))
	moveStable(r, "A", "B", "C")
	r.must(command(2, &wire.Untag{Repo: "a", Tag: "stable"}))
	restored := imageOf("a", "B", []string{"stable"})
	restored.TagsSet = 1
	r.must(command(3, restored))
	expectStack(t, r, "ABcB")
}
