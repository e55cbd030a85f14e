package state

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func readStableMoves(t *testing.T, r *replica) (moves []TagMove) {
	t.Helper()
	must(t, r.ViewTags(func(view *TagView) error {
		moved, err := view.MovedTags("a")
		moves = moved["stable"]
		return err
	}))
	return moves
}

// expectStack compares the images of a:stable, which have one letter each. One that was taken back is in lower case,
// and a gap is a question mark.
func expectStack(t *testing.T, r *replica, want string) {
	t.Helper()
	names := map[string]string{sha("A"): "A", sha("B"): "B", sha("C"): "C", "": "?"}
	got := ""
	for _, move := range readStableMoves(t, r) {
		name := names[move.Digest.String()]
		if move.IsTakenBack {
			name = strings.ToLower(name)
		}
		got += name
	}
	if got != want {
		t.Fatalf("the stack is %q, want %q", got, want)
	}
}

func moveStable(r *replica, images ...string) {
	for _, name := range images {
		r.must(command(1, imageOf("a", name, []string{"stable"})))
	}
}

func restoreIntoNewMesh(t *testing.T, old *replica) *replica {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(FeatureLevel)))
	stream, err := r.Rewrite(bytes.NewReader(old.stream()), Position{Term: 1, Index: 2})
	must(t, err)
	b, err := io.ReadAll(stream)
	must(t, err)
	must(t, r.restore(b))
	r.last = r.Applied()
	return r
}

func TestAStackOutlastsUpgradesRestoresAndTheHistory(t *testing.T) {
	t.Parallel()
	for _, level := range []uint32{LevelLifecycle, LevelRecall} {
		upgraded := newReplica(t)
		upgraded.must(command(0, founderOfLevel(level)))
		moveStable(upgraded, "A", "B", "B", "C", "B")
		expectStack(t, upgraded, "ABcB")
		if isStored := keysOf(t, upgraded, tagStackPrefix()...) != ""; isStored != (level == LevelRecall) {
			t.Fatalf("level %d stores stacks: %v", level, isStored)
		}
		restored := restoreIntoNewMesh(t, upgraded)
		upgraded.must(command(2, memberAtLevel(LevelRecall)))
		var others []string
		for i := range 5600 {
			others = append(others, fmt.Sprint("t", i))
		}
		for _, r := range []*replica{upgraded, restored} {
			expectStack(t, r, "ABcB")
			r.must(command(35*24*60, imageOf("b", "other", others)))
			left, _, err := r.History(t.Context(), 0, -1, func(repo string, _ []string) bool { return repo == "a" })
			if len(left) > 0 || err != nil {
				t.Fatalf("the history still has %v, %v", left, err)
			}
			moveStable(r, "C")
			expectStack(t, r, "ABcBC")
			if moves := readStableMoves(t, r); moves[4].Step <= moves[3].Step {
				t.Errorf("the steps do not rise: %+v", moves)
			}
		}
	}
}

func TestAStackGoesWithItsTag(t *testing.T) {
	t.Parallel()
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelRecall)))
	moveStable(r, "A", "B")
	r.must(command(1, untagged("a", "stable")))
	expectStack(t, r, "")
	moveStable(r, "B")
	expectStack(t, r, "AB")
	r.must(command(1, untagged("a", "stable")))
	r.must(command(3, &wire.Forget{Before: minute(2), Names: []*wire.DeletedName{{Repo: "a", Tag: "stable"}}}))
	if left := keysOf(t, r, tagStackPrefix()...); left != "" {
		t.Errorf("a forgotten tag has left %s", left)
	}
	for i := range maxStackTop + 5 {
		moveStable(r, fmt.Sprint(i))
	}
	moveStable(r, "A")
	if depth := len(readStableMoves(t, r)); depth != maxStackTop+6 {
		t.Errorf("the stack has %d images", depth)
	}
	r.must(command(3, &wire.Unmanifest{Repo: "a", Digest: sha("A"), Final: true}))
	if left := keysOf(t, r, tagStackPrefix()...); left != "" {
		t.Errorf("a final deletion has left %s", left)
	}
}

func TestABatchMovesNoTagIfOneHasMoved(t *testing.T) {
	t.Parallel()
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelRecall)), command(1, imageOf("a", "C", []string{"raced"})))
	moveStable(r, "A", "B")
	batch := retagged("a", "A", "stable", "raced")
	for _, target := range batch.Targets {
		target.MovesFrom = sha("B")
	}
	if level := Needs(command(2, batch)); level != LevelRecall {
		t.Errorf("the batch needs level %d", level)
	}
	sameError(t, "the batch", r.do(command(2, batch))[0].Err, oci.ErrConflict)
	expectStack(t, r, "AB")
}
