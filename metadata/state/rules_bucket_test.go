package state

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

const (
	testBucket  = BucketSettingPrefix + "test"
	otherBucket = BucketSettingPrefix + "other"
)

func saveStep(id string, blobs ...string) *wire.BucketSave {
	op := &wire.BucketSave{Id: id}
	for _, blob := range blobs {
		op.Blobs = append(op.Blobs, sha(blob))
	}
	return op
}

// afterSave returns ops behind a log in which the save "1" marks the blob x, but not y.
func afterSave(ops ...any) []any {
	begin := &wire.BucketSave{Id: "1", BeginsIn: testBucket, AddSnapshots: []string{"s1"}, Result: []byte("result")}
	log := []any{founderOfLevel(LevelBucket), changes(setTo(testBucket, "url")), pushed("a", "x"), pushed("a", "y"), begin, saveStep("1", "x")}
	return append(log, ops...)
}

// wantBucket compares the marked blobs, the snapshots and the result.
func (r *replica) wantBucket(t *testing.T, want string) {
	t.Helper()
	saved := slices.DeleteFunc([]string{"m", "x", "y"}, func(name string) bool {
		isSaved, err := r.IsInBucket(digest.FromString(name))
		must(t, err)
		return !isSaved
	})
	snapshots, result, err := r.BucketSaves()
	if got := fmt.Sprintf("%v %v [%s]", saved, snapshots, result); got != want || err != nil {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}

func TestBucketMarks(t *testing.T) {
	const unchanged, unmarked, empty = "[x] [s1] [result]", "[] [s1] [result]", "[] [] []"
	markIndex := uint64(len(afterSave()))
	deleteX := &wire.Unlink{Repo: "a", Digest: sha("x"), Undoable: true}
	forgetX := &wire.Forget{Before: minute(100), Names: []*wire.DeletedName{{Repo: "a", Blob: sha("x")}}}
	large := placed(imageOf("a", "m", nil))
	r := newReplica(t)
	for name, row := range map[string]struct {
		ops  []any
		want string
	}{
		"an unwanted blob":         {[]any{saveStep("1", "m", "y")}, "[x y] [s1] [result]"},
		"a manifest's body":        {[]any{large, saveStep("1", "m")}, "[m x] [s1] [result]"},
		"that manifest goes":       {[]any{large, saveStep("1", "m"), &wire.Unmanifest{Repo: "a", Digest: sha("m"), Final: true}}, unchanged},
		"it can come back":         {[]any{large, saveStep("1", "m"), dropped("a", "m")}, "[m x] [s1] [result]"},
		"the last link goes":       {[]any{unlinked("a", "x")}, unmarked},
		"it expires":               {[]any{&wire.Expire{LinksBefore: minute(100), Links: namesOf("a", "x")}}, unmarked},
		"another link stays":       {[]any{pushed("b", "x"), unlinked("a", "x")}, unchanged},
		"deleted and pushed again": {[]any{unlinked("a", "x"), pushed("a", "x")}, unmarked},
		"a deletion is undone":     {[]any{deleteX, &wire.Undelete{Repo: "a", Blobs: []string{sha("x")}}}, unchanged},
		"a deletion is forgotten":  {[]any{deleteX, forgetX}, unmarked},
		"a loss":                   {[]any{&wire.BucketLoss{Blobs: []string{sha("y"), sha("x")}, AsOf: markIndex}}, unmarked},
		"a loss before the mark":   {[]any{&wire.BucketLoss{Blobs: []string{sha("x")}, AsOf: markIndex - 1}}, unchanged},
		"the setting changes":      {[]any{changes(setTo(testBucket, "zones"))}, unchanged},
		"another setting goes":     {[]any{changes(setTo("s", "v")), changes(unset("s"))}, unchanged},
		"the setting goes":         {[]any{changes(unset(testBucket))}, empty},
		"another bucket":           {[]any{changes(setTo(otherBucket, "url"), unset(testBucket))}, empty},
		"a name is used again":     {[]any{&wire.BucketSave{Id: "1", AddSnapshots: []string{"s1"}, DropSnapshots: []string{"s1"}}}, unchanged},
		"the next save": {
			[]any{&wire.BucketSave{Id: "2", BeginsIn: testBucket, AddSnapshots: []string{"s2"}, DropSnapshots: []string{"s1"}, Result: []byte("next")}},
			"[x] [s2] [next]",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var batch []*wire.Command // a mark must go with its entry, and not at the end of the batch
			for _, op := range afterSave(row.ops...) {
				batch = append(batch, command(0, op))
			}
			r.wipe()
			r.must(batch...)
			r.wantBucket(t, row.want)
		})
	}
}

func TestBucketFaultsAndUnlinkedBlobs(t *testing.T) {
	markIndex := uint64(len(afterSave()))
	find := func(blob, finding string, asOf uint64) *wire.BucketFaults {
		return &wire.BucketFaults{Faults: []*wire.BucketFault{{Blob: sha(blob), Finding: []byte(finding)}}, AsOf: asOf}
	}
	fault := find("x", "cut", markIndex)
	image := imageOf("a", "m", nil, "x")

	r := newReplica(t)
	for name, row := range map[string]struct {
		ops    []any
		marks  string
		faults int
	}{
		"a fault":                    {[]any{fault}, "[x]", 1},
		"of an earlier object":       {[]any{find("x", "cut", markIndex-1)}, "[x]", 0},
		"without a mark":             {[]any{find("y", "cut", markIndex)}, "[x]", 0},
		"a later read succeeds":      {[]any{fault, find("x", "", markIndex+1)}, "[x]", 0},
		"an earlier read succeeds":   {[]any{fault, find("x", "", markIndex)}, "[x]", 1},
		"another blob is saved":      {[]any{fault, saveStep("1", "y")}, "[x y]", 1},
		"it is saved again":          {[]any{fault, saveStep("1", "x")}, "[x]", 0},
		"it proves to be gone":       {[]any{fault, &wire.BucketLoss{Blobs: []string{sha("x")}, AsOf: markIndex}}, "[]", 0},
		"its last link goes":         {[]any{fault, unlinked("a", "x")}, "[]", 0},
		"but a manifest has it":      {[]any{fault, image, unlinked("a", "x")}, "[x]", 1},
		"until that goes too":        {[]any{fault, image, unlinked("a", "x"), &wire.Unmanifest{Repo: "a", Digest: sha("m"), Final: true}}, "[]", 0},
		"an unlinked blob is marked": {[]any{imageOf("a", "m", nil, "y"), unlinked("a", "y"), saveStep("1", "y")}, "[x y]", 0},
	} {
		t.Run(name, func(t *testing.T) {
			log := afterSave(row.ops...)
			log[0] = founderOfLevel(LevelBucketFaults)
			r.wipe()
			for _, op := range log {
				r.must(command(0, op))
			}

			r.wantBucket(t, row.marks+" [s1] [result]")
			if faults, err := r.BucketFaults(); len(faults) != row.faults {
				t.Errorf("the faults are %q, %v; want %d", faults, err, row.faults)
			}
		})
	}
}

func TestBucketRefusals(t *testing.T) {
	upgrade := joined("1", "n1", "k1")
	upgrade.Level = LevelBucket
	withTwoBuckets := []any{founderOfLevel(LevelBucket - 1), changes(setTo(testBucket, "a"), setTo(otherBucket, "b")), upgrade}

	r := newReplica(t)
	for name, row := range map[string]struct {
		before []any
		op     any
		want   *oci.Error
	}{
		"another save has begun":        {afterSave(&wire.BucketSave{Id: "2", BeginsIn: testBucket}), saveStep("1", "y"), oci.ErrConflict},
		"the bucket was left meanwhile": {afterSave(changes(unset(testBucket)), changes(setTo(testBucket, "url"))), saveStep("1", "y"), oci.ErrConflict},
		"a save into another bucket":    {afterSave(), &wire.BucketSave{Id: "2", BeginsIn: otherBucket}, oci.ErrConflict},
		"a second bucket":               {afterSave(), changes(ifAt(0, setTo(otherBucket, "url"))), oci.ErrConflict},
		"but not below the level":       {[]any{founderOfLevel(LevelBucket - 1)}, changes(setTo(testBucket, "a"), setTo(otherBucket, "b")), nil},
		"two from below the level":      {withTwoBuckets, changes(setTo(otherBucket, "c")), oci.ErrConflict},
		"a saved blob is not lost":      {afterSave(), lost("x", 100), oci.ErrDenied},
		"a mark ends a loss":            {afterSave(lost("y", 100), saveStep("1", "y")), imageOf("a", "m", nil, "y"), nil},
		"a bad digest in a save":        {afterSave(), &wire.BucketSave{Id: "1", Blobs: []string{sha("y"), "y"}}, oci.ErrDigestInvalid},
		"a bad digest in a loss":        {afterSave(), &wire.BucketLoss{Blobs: []string{sha("x"), "y"}, AsOf: 99}, oci.ErrDigestInvalid},
		"no ID":                         {afterSave(), &wire.BucketSave{BeginsIn: testBucket}, oci.ErrDenied},
		"a snapshot without a name":     {afterSave(), &wire.BucketSave{Id: "1", AddSnapshots: []string{""}}, oci.ErrDenied},
		"the largest result":            {afterSave(), &wire.BucketSave{Id: "1", Result: make([]byte, maxBucketResultSize)}, nil},
		"a larger one":                  {afterSave(), &wire.BucketSave{Id: "1", Result: make([]byte, maxBucketResultSize+1)}, oci.ErrDenied},
	} {
		t.Run(name, func(t *testing.T) { r.check(t, row.before, row.op, row.want, 0) })
	}
}

func TestBucketOperationsNeedTheirLevelAndReportTheirBlobs(t *testing.T) {
	for _, op := range []any{saveStep("1", "x"), &wire.BucketLoss{Blobs: []string{sha("x")}}} {
		cmd := command(0, op)
		if changed := appendChangedBlobs(nil, cmd); Needs(cmd) != LevelBucket || !slices.Contains(changed, digest.FromString("x")) {
			t.Errorf("%v needs level %d, and changes %v", op, Needs(cmd), changed)
		}
	}
}

func TestOnlyATakeOverRestoresTheBucket(t *testing.T) {
	r := newReplica(t)
	r.applyInTurn(afterSave(placed(imageOf("a", "m", []string{"v1"})), lost("y", 100), changes(setTo("a", "v"), setTo("z", "v")))...)
	backup := r.stream()
	for name, row := range map[string]struct {
		own           []any
		isTakeOver    bool
		setting, want string
	}{
		"restore":                   {[]any{founderOfLevel(LevelBucket)}, false, "", "[] [] []"},
		"restore beside a bucket":   {afterSave(changes(setTo(testBucket, "own"))), false, "own", "[] [] []"},
		"take-over":                 {[]any{founderOfLevel(LevelBucket)}, true, "taken", "[m x] [s1] [new]"},
		"take-over beside a bucket": {afterSave(), true, "taken", "[m x] [s1] [new]"},
	} {
		t.Run(name, func(t *testing.T) {
			r.wipe()
			r.applyInTurn(row.own...)
			at := Position{Term: 9, Index: 99}
			stream, err := r.Rewrite(bytes.NewReader(backup), at)
			if row.isTakeOver {
				stream, err = r.RewriteForTakeOver(bytes.NewReader(backup), at, BucketTakeOver{otherBucket, []byte("taken"), []byte("new")})
			}
			must(t, err)
			rewritten, err := io.ReadAll(stream)
			must(t, err)
			must(t, r.restore(rewritten))
			r.wantBucket(t, row.want)
			if setting, err := ReadBackupBucket(bytes.NewReader(rewritten)); string(setting) != row.setting || err != nil {
				t.Errorf("the setting is %q, %v", setting, err)
			}
			r.last = r.Applied()
			sameError(t, "a save from before", r.do(command(0, saveStep("1", "x")))[0].Err, oci.ErrConflict)
		})
	}
}

// An ordinary backup may have no settings, and no record that sorts after those of the bucket.
func TestTakeOverOfAnEmptyBackupReplacesOnlyTheBucket(t *testing.T) {
	r := newReplica(t)
	r.applyInTurn(founderOfLevel(LevelHealing))
	backup := r.stream()
	r.wipe()
	r.applyInTurn(afterSave(changes(setTo("user/own", "v")))...)
	stream, err := r.RewriteForTakeOver(bytes.NewReader(backup), Position{Term: 9, Index: 99}, BucketTakeOver{otherBucket, []byte("taken"), []byte("new")})
	must(t, err)
	must(t, r.Restore(stream))
	r.wantBucket(t, "[] [] [new]")
	if all, err := r.Settings(""); len(all) != 2 || all[0].Key != otherBucket || all[0].Revision != 99 || all[1].Key != "user/own" {
		t.Errorf("the settings are %v, %v", all, err)
	}
}
