package state

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// newLongStack returns a replica in which a:stable has named the images 0 to n-1.
func newLongStack(t *testing.T, n int) *replica {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelRecall)))
	for i := range n {
		moveStable(r, fmt.Sprint(i))
	}
	return r
}

func TestAReturnTakesBackTheImagesOfAllPages(t *testing.T) {
	t.Parallel()
	const n = 260
	r := newLongStack(t, n)
	moveStable(r, "3")
	for _, r := range []*replica{r, restoreIntoNewMesh(t, r)} {
		for i, move := range readStableMoves(t, r)[:n] {
			if move.Digest.String() != sha(fmt.Sprint(i)) || move.IsTakenBack != (i > 3) {
				t.Fatalf("move %d is %+v", i, move)
			}
		}
	}
}

func TestAPageWithoutImagesBecomesAGap(t *testing.T) {
	t.Parallel()
	r := newLongStack(t, 2*stackPageSize+maxStackTop)
	want := readStableMoves(t, r)
	for i := 1; i < 2*stackPageSize; i++ {
		r.must(command(1, &wire.Unmanifest{Repo: "a", Digest: sha(fmt.Sprint(i)), Final: true}))
	}
	moveStable(r, "A")
	want[stackPageSize].Digest = ""
	want = slices.Delete(want, stackPageSize+1, 2*stackPageSize)
	if got := readStableMoves(t, r); !slices.Equal(got[:len(got)-1], want) {
		t.Errorf("got %d moves with %+v, want %d and one more", len(got), got[stackPageSize], len(want))
	}
}

func TestAStackIsBounded(t *testing.T) {
	t.Parallel()
	r := newLongStack(t, 1)
	const limit = maxStackPages*stackPageSize + maxStackTop
	d, _ := parseDigest(sha("0"))
	long := make(tagStack, limit+3*stackPageSize)
	for i := range long {
		long[i] = stackEntry{digest: d, step: uint64(i)}
	}
	writer := &tx{batch: r.db.NewIndexedBatch()}
	defer writer.batch.Close()
	must(t, writer.putTagStack("a", "stable", long))
	got, err := addStackPages(writer.batch, "a", "stable", long[len(long)-maxStackTop:])
	if err != nil || !slices.Equal(got, long[len(long)-limit:]) {
		t.Errorf("got %d moves, %v; want the last %d", len(got), err, limit)
	}
}

func TestARestoredTagGetsAllPages(t *testing.T) {
	t.Parallel()
	const n = 260
	old := newLongStack(t, n)
	r := newReplica(t)
	r.must(command(5, founderOfLevel(LevelRecall)))
	for i := range n {
		r.must(command(5, imageOf("a", fmt.Sprint(i), nil)))
	}
	moveStable(r, fmt.Sprint(n-1))
	for range 2 {
		must(t, VisitBackupTagStacks(bytes.NewReader(old.stream()), func(repo, tag string, part []byte) {
			r.must(command(6, &wire.Tags{Targets: []*wire.TagTarget{{Repo: repo, Tag: tag, Stack: part}}}))
		}))
		got := readStableMoves(t, r)
		if len(got) != n+2 || !slices.Equal(got[:n], readStableMoves(t, old)) || got[n].Digest != "" {
			t.Fatalf("got %d moves, want those of the backup, a gap and the restore", len(got))
		}
	}
}

func TestUpgradesAndRestoresKeepWhetherAMeshPredatesRecalls(t *testing.T) {
	t.Parallel()
	for level, want := range map[uint32]bool{LevelLifecycle: true, LevelRecall: false} {
		upgraded := newReplica(t)
		upgraded.must(command(0, founderOfLevel(level)))
		restored := restoreIntoNewMesh(t, upgraded)
		upgraded.must(command(1, memberAtLevel(LevelRecall)))
		for _, r := range []*replica{upgraded, restored} {
			moveStable(r, "A")
			must(t, r.ViewTags(func(view *TagView) error {
				got, err := view.PredatesRecalls()
				if got != want {
					t.Errorf("founded at level %d: got %v", level, got)
				}
				return err
			}))
		}
	}
}

// listStackMoves returns n moves to one image, whose steps and times count from first.
func listStackMoves(image string, first, n int) (s tagStack) {
	d := rawDigestOf(image)
	for i := first; i < first+n; i++ {
		s = append(s, stackEntry{digest: d, step: uint64(i), at: int64(i)})
	}
	return s
}

// storeStack writes moves of a:stable to the database of r.
func storeStack(t *testing.T, r *replica, s tagStack) {
	t.Helper()
	writer := r.beginTx(r.db)
	defer writer.batch.Close()
	must(t, writer.putTagStack("a", "stable", s))
	must(t, r.db.Apply(writer.batch, pebble.NoSync))
}

// listPageStarts returns the first step of each page of a:stable, newest first.
func listPageStarts(t *testing.T, r *replica) (steps []uint64) {
	t.Helper()
	pages, err := listStackPages(r.db, "a", "stable")
	must(t, err)
	for _, page := range pages {
		steps = append(steps, page.moves[0].step)
	}
	return steps
}

func TestAPageEndsWithAGapAtTheFirstMoveOfTheTop(t *testing.T) {
	r := newLongStack(t, 1)
	moves := listStackMoves("0", 1, 102)
	moves[50].isBatch = true
	wantTop := slices.Clone(moves[50:])
	wantPage := append(slices.Clone(moves[:50]), stackEntry{step: 51, at: 51, isBatch: true})
	moves[50].isCreation = true

	storeStack(t, r, moves)

	if top, err := getStackTop(r.db, "a", "stable"); !slices.Equal(top, wantTop) || err != nil {
		t.Errorf("102 moves leave the top %+v, %v; want %+v", top, err, wantTop)
	}
	want := []stackPage{{stackPageKey("a", "stable", moves[0]), wantPage}}
	if pages, err := listStackPages(r.db, "a", "stable"); !reflect.DeepEqual(pages, want) || err != nil {
		t.Errorf("102 moves give the pages %+v, %v; want %+v", pages, err, want)
	}
}

func TestOnlyANewPageTrimsThePagesWithoutImages(t *testing.T) {
	final := &wire.Unmanifest{Repo: "a", Digest: sha("old"), Final: true}
	r := newReplica(t)
	for _, row := range []struct {
		name     string
		deletion *wire.Unmanifest
		moves    int
		want     []uint64
	}{
		{"a full top", final, 101, []uint64{1}},
		{"a new page", final, 102, []uint64{200}},
		{"an image that can be undeleted", dropped("a", "old"), 102, []uint64{200, 1}},
	} {
		r.wipe()
		r.applyInTurn(founderOfLevel(LevelRecall), imageOf("a", "old", nil), imageOf("b", "old", nil), imageOf("a", "new", nil))
		storeStack(t, r, listStackMoves("old", 1, 102))
		r.applyInTurn(row.deletion)

		storeStack(t, r, listStackMoves("new", 200, row.moves))

		if got := listPageStarts(t, r); !slices.Equal(got, row.want) {
			t.Errorf("%s leaves pages that start at %v, want %v", row.name, got, row.want)
		}
	}
}

func TestPagesPrecedeOnlyATopThatContinuesThem(t *testing.T) {
	r := newLongStack(t, 1)
	storeStack(t, r, listStackMoves("0", 1, 102))
	for _, row := range []struct {
		name      string
		tag       string
		top       tagStack
		wantMoves int
	}{
		{"the next move", "stable", tagStack{{step: 51, at: 51}}, 51},
		{"a creation", "stable", tagStack{{step: 51, at: 51, isCreation: true}}, 1},
		{"no move", "stable", nil, 0},
		{"a prefix of the tag", "stab", tagStack{{step: 51, at: 51}}, 1},
	} {
		if got, err := addStackPages(r.db, "a", row.tag, row.top); len(got) != row.wantMoves || err != nil {
			t.Errorf("adding the pages to %s gives %d moves, %v; want %d", row.name, len(got), err, row.wantMoves)
		}
	}
}
