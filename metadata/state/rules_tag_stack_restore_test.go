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

func TestAStackFromOutsideMustBeWellFormed(t *testing.T) {
	d := rawDigestOf("A")
	gap := stackEntry{step: 200, at: 200}
	for _, row := range []struct {
		name  string
		stack tagStack
		want  bool
	}{
		{"a move at an unknown time", tagStack{{digest: d, recalled: d}, gap}, true},
		{"a negative time", tagStack{{digest: d, at: -1}, gap}, false},
		{"a truncated digest", tagStack{{digest: d[:len(d)-1]}, gap}, false},
		{"a truncated recalled digest", tagStack{{digest: d, recalled: d[:len(d)-1]}, gap}, false},
		{"two moves in one step", tagStack{{digest: d}, {digest: d}, gap}, false},
		{"no gap at the end", tagStack{{}, {digest: d, at: 1}}, false},
		{"a full top", append(listStackMoves("A", 1, 101), gap), true},
		{"one move more", append(listStackMoves("A", 1, 102), gap), false},
	} {
		if got := isValidTagStack(row.stack.encode()); got != row.want {
			t.Errorf("a stack with %s is valid: %t, want %t", row.name, got, row.want)
		}
	}
}

// prepending returns the operation that gives a:stable these moves from a backup.
func prepending(older tagStack) *wire.Tags {
	return &wire.Tags{Targets: []*wire.TagTarget{{Repo: "a", Tag: "stable", Stack: older.encode()}}}
}

func TestEarlierMovesReplaceThePagesAndTheCreationOfAStack(t *testing.T) {
	r := newLongStack(t, 1)
	own := listStackMoves("0", 10, 102)
	older := append(listStackMoves("0", 1, 1), stackEntry{step: 20, at: 20})
	want := slices.Concat(older[:1], own)
	own[0].isCreation = true
	storeStack(t, r, own)

	if openFlakyDB(t).failEachReadOfRule(t, r, "earlier moves", command(2, prepending(older))) == 0 {
		t.Error("no read has failed, want at least one")
	}
	r.applyInTurn(prepending(older))

	top, err := getStackTop(r.db, "a", "stable")
	must(t, err)
	if got, err := addStackPages(r.db, "a", "stable", top); !slices.Equal(got, want) || err != nil {
		t.Errorf("with an earlier move, the stack is %+v, %v; want %+v", got, err, want)
	}
	if got := listPageStarts(t, r); !slices.Equal(got, []uint64{1}) {
		t.Errorf("with an earlier move, the pages start at %v, want only one at 1", got)
	}
}
