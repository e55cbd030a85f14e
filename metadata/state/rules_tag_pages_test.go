package state

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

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
