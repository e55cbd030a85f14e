package state

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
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

// parseStack reads the notation of expectStack, in which a star also marks the next entry as a creation.
func parseStack(text string) (s tagStack) {
	for i, letter := range strings.Split(text, "") {
		if letter == "*" {
			continue
		}
		image := strings.ToUpper(letter)
		s = append(s, stackEntry{
			digest:      rawDigest(strings.TrimPrefix(image, "?")),
			isCreation:  strings.HasSuffix(text[:i], "*"),
			isTakenBack: letter != image,
		})
	}
	return s
}

func TestPushMarksCreationsAndWhatIsTakenBack(t *testing.T) {
	for _, row := range []struct {
		name      string
		stack     string
		old, next rawDigest
		want      string
	}{
		{"a new tag", "", "", "A", "*A"},
		{"a new image", "AB", "B", "C", "ABC"},
		{"an earlier image", "ABC", "C", "A", "AbcA"},
		{"a tag that is older than its stack", "", "A", "B", "AB"},
		{"a stack that has missed a move", "AB", "C", "B", "CB"},
		{"a deleted tag with its last image", "AB", "", "B", "AB"},
		{"a deleted tag with an earlier image", "ABC", "", "A", "AbcA"},
		{"a deleted tag with a new image", "ABcB", "", "D", "Abcb*D"},
	} {
		got := parseStack(row.stack).push(row.old, stackEntry{digest: row.next})
		if !slices.Equal(got, parseStack(row.want)) {
			t.Errorf("%s: the stack is %+v, want %s", row.name, got, row.want)
		}
	}
}

func TestOnlyAReturnToAStandingImageTakesOthersBack(t *testing.T) {
	for stack, want := range map[string]string{
		"ABCBA": "AbcbA",
		"ABACB": "AbACB",
		"aBA":   "aBA",
		"?A?B":  "?A?B",
		"AB?CA": "Ab?cA",
	} {
		got := parseStack(stack)

		got.markTakenBack()

		if !slices.Equal(got, parseStack(want)) {
			t.Errorf("%s is marked as %+v, want %s", stack, got, want)
		}
	}
}

func TestJoinKeepsOnlyTheMovesBeforeTheNewerOnes(t *testing.T) {
	first := stackEntry{at: 1, step: 9}
	second := stackEntry{at: 2, step: 1}
	third := stackEntry{at: 2, step: 2}
	for _, row := range []struct{ older, newer, want tagStack }{
		{tagStack{first, second}, tagStack{third}, tagStack{first, second, third}},
		{tagStack{first, second, third}, tagStack{second}, tagStack{first, second}},
		{tagStack{second}, tagStack{first, third}, tagStack{first, third}},
		{tagStack{first}, nil, tagStack{first}},
	} {
		if got := slices.Clone(row.older).join(row.newer); !slices.Equal(got, row.want) {
			t.Errorf("joining %+v and %+v gives %+v, want %+v", row.older, row.newer, got, row.want)
		}
	}
}

func TestAStackKeepsItsStoredForm(t *testing.T) {
	stack := tagStack{
		{digest: "A", recalled: "B", step: 3, at: 4, isCreation: true},
		{isBatch: true},
		{isTakenBack: true},
	}
	const stored = "\x01A\x01B\x03\x04\x01\x00\x00" + "\x00\x00\x00\x00\x00\x01\x00" + "\x00\x00\x00\x00\x00\x00\x01"

	if got := stack.encode(); string(got) != stored {
		t.Errorf("the stack is encoded as %q, want %q", got, stored)
	}
	if got, err := decodeTagStack([]byte(stored)); !slices.Equal(got, stack) || err != nil {
		t.Errorf("the record is decoded as %+v, %v; want %+v", got, err, stack)
	}
	if _, err := decodeTagStack([]byte(stored + "\x00")); !errors.Is(err, ErrRecord) {
		t.Errorf("decoding a trailing byte gives %v, want %v", err, ErrRecord)
	}
}

// tagChange returns the history record of a move of a tag in the repository a.
func tagChange(at int64, tag string, previous, current rawDigest) changeRecord {
	return changeRecord{tagStamp: tagStamp{at: at}, kind: TagSet, repo: "a", tags: []string{tag}, previous: previous, current: current}
}

// replayChanges returns the stacks that a history of these changes gives.
func replayChanges(t *testing.T, r *replica, history []changeRecord) map[repoTag]tagStack {
	t.Helper()
	batch := r.db.NewIndexedBatch()
	defer batch.Close()
	for i, change := range history {
		must(t, batch.Set(changeKey(uint64(i+1)), change.encode(), nil))
	}

	stacks, err := replayHistory(batch)
	must(t, err)
	return stacks
}

func TestReplayTakesAdjacentMovesOfDifferentTagsAtOneTimeForOneStep(t *testing.T) {
	history := []changeRecord{
		tagChange(10, "v", "", "A"),
		tagChange(10, "w", "", "A"),
		tagChange(10, "w", "A", "B"),
		tagChange(10, "v", "A", "B"),
		{kind: TagRemoved, repo: "a", tags: []string{"v"}, previous: "B"},
		{kind: TagSet, repo: "a", tags: []string{"v", "w"}, current: "D"},
		tagChange(20, "x", "", "C"),
	}

	got := replayChanges(t, newReplica(t), history)

	moves := tagStack{{digest: "A", step: 1, at: 10, isCreation: true}, {digest: "B", step: 3, at: 10}}
	want := map[repoTag]tagStack{
		{"a", "v"}: moves,
		{"a", "w"}: moves,
		{"a", "x"}: {{digest: "C", step: 7, at: 20, isCreation: true}},
	}
	if !maps.EqualFunc(got, want, slices.Equal) {
		t.Errorf("the history gives the stacks %+v, want %+v", got, want)
	}
}

// A push sees only the top of a stack. Replicas of different versions must agree on how far that reaches.
func TestReplayFindsAReturnBelowTheTopOfAStack(t *testing.T) {
	r := newReplica(t)
	for moves, wantCreation := range map[int]bool{101: false, 102: true} {
		var history []changeRecord
		var previous rawDigest
		for i := range moves {
			current := rawDigest(fmt.Sprint(i))
			history = append(history, tagChange(1, "v", previous, current))
			previous = current
		}
		history = append(history, tagChange(1, "v", "", "0"))

		stack := replayChanges(t, r, history)[repoTag{"a", "v"}]

		if len(stack) != moves+1 {
			t.Fatalf("%d moves and a return give %d entries, want %d", moves, len(stack), moves+1)
		}
		if !stack[1].isTakenBack || stack[moves].isCreation != wantCreation {
			t.Errorf("after %d moves, the second is %+v and the return %+v; want it taken back, and a creation: %t",
				moves, stack[1], stack[moves], wantCreation)
		}
	}
}
