package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// hookedStore calls beforeDelete for each blob that it deletes, and takes openDelay to open the metadata of a snapshot.
type hookedStore struct {
	Store
	beforeDelete func()
	openDelay    time.Duration
}

func (s hookedStore) delete(ctx context.Context, name string) error {
	if strings.HasPrefix(name, "blobs/") {
		s.beforeDelete()
	}
	return s.Store.delete(ctx, name)
}

func (s hookedStore) open(ctx context.Context, name string) (io.ReadCloser, int64, error) {
	if strings.HasSuffix(name, metadataFile) {
		time.Sleep(s.openDelay)
	}
	return s.Store.open(ctx, name)
}

func TestPruningPausesOnlyBetweenBatchesForASaveThatIsDue(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		unused      int
		isSaveDue   bool
		searchTakes time.Duration
		wantLeft    int
		want        error
	}{
		"a save is due":               {deleteBatchSize + 1, true, 0, 1, errUpkeepPaused},
		"none is due":                 {deleteBatchSize + 1, false, 0, 0, nil},
		"nothing is left":             {deleteBatchSize, true, 0, 0, nil},
		"the search has taken longer": {deleteBatchSize + 1, true, time.Second, 0, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newTestDirectory(t)
				added := d.add("kept", "kept", admin.BackupReport{})
				for i := range row.unused {
					path := blobPath(d.path, digest.FromString(fmt.Sprint(i)))
					must(0, os.MkdirAll(filepath.Dir(path), 0o700))
					must(0, os.WriteFile(path, nil, 0o600))
				}
				store := hookedStore{Store: NewDiskStore(d.path), beforeDelete: func() {}, openDelay: row.searchTakes}
				mesh := &scriptedMesh{status: admin.BucketStatus{IsSaveDue: row.isSaveDue}}
				s := &saver{saveRun: &saveRun{SaveOptions: SaveOptions{Mesh: mesh, Interval: time.Hour}}}
				s.writer.Directory = &Directory{store: newClassRecorder(store), lock: d.lock}
				s.writer.added = added

				err := s.prune(t.Context())

				left := len(must(listBlobs(t.Context(), d.store))) - 1
				if !errors.Is(err, row.want) || left != row.wantLeft {
					t.Errorf("pruning gives %v and leaves %d unused blobs, want %v and %d", err, left, row.want, row.wantLeft)
				}
			})
		})
	}
}

func TestSaveIsReportedBeforeItPrunes(t *testing.T) {
	t.Parallel()
	m := newSavingMesh(t)
	must(m.save("old"))
	m.end = admin.BucketSaveEnd{}
	var reported admin.BucketSaveEnd
	m.store = hookedStore{Store: m.store, beforeDelete: func() { reported = m.end }}

	must(m.save("new"))

	m.want("new", 1)
	if !reported.SavedAt.Equal(m.begun.BeganAt) || reported.IsPruned {
		t.Errorf("at the first deletion the mesh knows %+v, want a save at %v that has not pruned", reported, m.begun.BeganAt)
	}
}

// deafMesh refuses the reports of a save's end.
type deafMesh struct{ *savingMesh }

func (m deafMesh) ContinueBucketSave(ctx context.Context, step admin.BucketSaveStep) error {
	if step.End != nil {
		return errInjected
	}
	return m.savingMesh.ContinueBucketSave(ctx, step)
}

func TestSaveThatCannotBeReportedPrunesNothing(t *testing.T) {
	t.Parallel()
	m := newSavingMesh(t)
	must(m.save("old"))
	m.options.Mesh = deafMesh{m}

	if _, err := m.save("new"); !errors.Is(err, errInjected) {
		t.Errorf("the save gives %v, want %v", err, errInjected)
	}
	m.want("new old", 1)
}

func TestTrimmedSnapshotExcusesOnlyTheBlobsThatItNames(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		isTrimmed             bool
		gone                  string
		wantLost, wantMissing int64
		wantWhole             bool
	}{
		"a blob that it names":      {true, "named", 1, 0, false},
		"another blob":              {true, "other", 0, 1, false},
		"deleted during the backup": {false, "named", 0, 0, true},
		"nothing is gone yet":       {true, "", 0, 0, true},
	} {
		d := newTestDirectory(t)
		s := &Snapshot{Name: d.add("named other", "named other", admin.BackupReport{}).Snapshot, store: d.store}
		info := must(s.readInfo(t.Context()))
		info.Deleted = []digest.Digest{digest.FromString("named")}
		info.IsTrimmed = row.isTrimmed
		must(0, writeJSONFile(t.Context(), d.store, snapshotFileName(s.Name, infoFile), info))
		must(0, os.RemoveAll(blobPath(d.path, digest.FromString(row.gone))))
		s.stored = must(listBlobs(t.Context(), d.store))

		must(0, s.scanBlobsAndSummarize(t.Context()))

		if int64(s.Summary.Lost) != row.wantLost || int64(s.Summary.MissingTotal) != row.wantMissing || s.isWhole() != row.wantWhole {
			t.Errorf("%s: the summary is %+v, and whole: %t; want %d lost, %d missing, and whole: %t",
				name, s.Summary, s.isWhole(), row.wantLost, row.wantMissing, row.wantWhole)
		}
		if isAbsent := s.absent[digest.FromString(row.gone)]; isAbsent == row.wantWhole {
			t.Errorf("%s: the snapshot counts the blob as absent: %t, want %t", name, isAbsent, !row.wantWhole)
		}
	}
}

func TestFullBucketGivesUpOnlyWhatNoImageAndNoYoungSnapshotNeeds(t *testing.T) {
	const old, young = 2 * time.Hour, time.Minute
	type snapshot struct {
		age    time.Duration
		linked string
	}
	for name, row := range map[string]struct {
		snapshots    []snapshot
		referenced   string
		isStale      bool
		isDamaged    bool
		refusedPuts  int
		want         string // see memoryBucket.describe
		wantPruned   Pruned
		wantWarnings int
	}{
		"nothing is unused":  {snapshots: []snapshot{{old, "a"}}, referenced: "a", want: "[a] [b]", wantWarnings: 1},
		"nor is there room":  {snapshots: []snapshot{{old, "a"}}, referenced: "a", refusedPuts: 2, want: "[a] [b]", wantWarnings: 1},
		"a replaced one":     {snapshots: []snapshot{{old, "a"}, {old, "b"}}, referenced: "b", want: "[b] [b]", wantPruned: Pruned{1, 1, 1}, wantWarnings: 1},
		"a blob in use":      {snapshots: []snapshot{{old, "a"}, {old, "b"}}, referenced: "a b", want: "[a b] [b]", wantPruned: Pruned{Snapshots: 1}, wantWarnings: 1},
		"young ones":         {snapshots: []snapshot{{old, "a"}, {young, "b"}, {young, "c"}}, want: "[b c] [b b]", wantPruned: Pruned{1, 1, 1}, wantWarnings: 1},
		"the last complete":  {snapshots: []snapshot{{old, "a"}, {young, "b missing"}}, referenced: "a", want: "[a b] [b bm]", wantWarnings: 1},
		"a young complete":   {snapshots: []snapshot{{old, "a"}, {young, "b"}, {young, "missing"}}, want: "[b] [b m]", wantPruned: Pruned{1, 1, 1}, wantWarnings: 1},
		"before a young one": {snapshots: []snapshot{{old, "a"}, {young, "missing"}, {young, "b"}}, want: "[b] [m b]", wantPruned: Pruned{1, 1, 1}, wantWarnings: 1},
		"a deleted image":    {snapshots: []snapshot{{old, "a b"}}, referenced: "a", want: "[a] [bl]", wantPruned: Pruned{0, 1, 1}, wantWarnings: 1},
		"room only later":    {snapshots: []snapshot{{old, "a b"}}, referenced: "a", refusedPuts: 1, want: "[a] [bl]", wantPruned: Pruned{0, 1, 1}, wantWarnings: 1},
		"no room to say so":  {snapshots: []snapshot{{old, "a b"}}, referenced: "a", refusedPuts: 2, want: "[a] [bm]", wantPruned: Pruned{0, 1, 1}, wantWarnings: 2},
		"stale metadata":     {snapshots: []snapshot{{old, "a"}, {old, "b"}}, isStale: true, want: "[a b] [b b]", wantWarnings: 1},
		"damaged metadata":   {snapshots: []snapshot{{old, "a"}}, referenced: "a", isDamaged: true, want: "[a] [b]", wantWarnings: 1},
		"no snapshot":        {want: "[] []", wantWarnings: 1},
	} {
		runInMemory(t, name, func(t *testing.T, b *memoryBucket) {
			for _, s := range row.snapshots {
				b.addOld(s.age, s.linked)
			}
			archive := archiveOf(row.referenced, row.referenced, admin.BackupReport{Stale: row.isStale})
			if row.isDamaged {
				archive = bytes.Replace(archive, []byte("lapp"), []byte("lapq"), 1)
			}
			open := 0
			b.FetchMetadata = func(context.Context, io.Reader) (io.ReadCloser, error) {
				open++
				return countedBody{bytes.NewReader(archive), &open}, nil
			}
			missing := strings.Count(b.describe(), "m")
			puts := 0
			b.store.before = func(operation, _ string) error {
				if operation != "put" {
					return nil
				}
				puts++
				if got := b.describe(); puts == 1 && strings.Count(got, "m") > missing {
					t.Errorf("before any record excuses a blob, the bucket has %s, want its snapshots complete", got)
				}
				if puts <= row.refusedPuts {
					return requestError{text: "over the quota", mayBeFull: true}
				}
				return nil
			}

			hasFreed := b.freeSpace(t.Context(), errInjected)

			if got := b.describe(); got != row.want || b.pruned != row.wantPruned || hasFreed != (row.wantPruned != Pruned{}) {
				t.Errorf("freeing gives %t after pruning %+v, and leaves %s; want %+v and %s", hasFreed, b.pruned, got, row.wantPruned, row.want)
			}
			folders := must(listSnapshotFolders(t.Context(), b.store))
			if len(folders) != len(row.snapshots)-b.pruned.Snapshots || open != 0 {
				t.Errorf("the folders %v are left, and %d open responses; want none of a deleted snapshot, and none", folders, open)
			}
			wantPruned := !row.isStale && !row.isDamaged
			if end := b.mesh.steps[len(b.mesh.steps)-1].End; end.IsPruned != wantPruned || len(b.warnings) != row.wantWarnings {
				t.Errorf("the save ends with %+v and the warnings %q, want it pruned: %t, and %d warnings", end, b.warnings, wantPruned, row.wantWarnings)
			}
		})
	}
}

func TestRefusedSaveIsRepeatedOnlyIfThatCanHelp(t *testing.T) {
	for name, row := range map[string]struct {
		referenced string
		wantLocks  int
	}{
		"nothing is freed":    {referenced: "a", wantLocks: 1},
		"too little is freed": {wantLocks: 2},
	} {
		runInMemory(t, name, func(t *testing.T, b *memoryBucket) {
			b.addOld(2*time.Hour, "a")
			b.QuotaTimeout = time.Minute
			b.Fetch = fetching(archiveOf("b", "b", admin.BackupReport{}))
			b.FetchMetadata = fetching(archiveOf("", row.referenced, admin.BackupReport{}))
			locks := 0
			b.store.before = func(operation, name string) error {
				if operation == "lock" {
					locks++
				}
				if operation == "put" && name == nameOf("b") {
					return requestError{text: "over the quota", mayBeFull: true}
				}
				return nil
			}

			if _, err := Save(t.Context(), b.store, b.SaveOptions); !mayBeFull(err) || locks != row.wantLocks {
				t.Errorf("the save gives %v after %d attempts, want the refusal after %d", err, locks, row.wantLocks)
			}
		})
	}
}

func TestWaitForTheQuotaEndsAtOnce(t *testing.T) {
	for name, isInterrupted := range map[string]bool{"with another error": false, "with its caller": true} {
		runInMemory(t, name, func(t *testing.T, b *memoryBucket) {
			b.QuotaTimeout = time.Hour
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			locks := 0
			b.store.before = func(operation, _ string) error {
				if operation != "lock" {
					return nil
				}
				locks++
				if isInterrupted {
					cancel()
				}
				return requestError{text: "refused", mayBeFull: isInterrupted && locks == 1}
			}

			if _, err := b.saveAfterFreeing(ctx); err == nil || locks != 1 {
				t.Errorf("the save gives %v after %d attempts, want an error after one", err, locks)
			}
		})
	}
}

func TestListingWithoutSnapshotsPrunesNothing(t *testing.T) {
	runInMemory(t, "of the blobs", func(t *testing.T, b *memoryBucket) {
		b.store.files[nameOf("a")] = []byte("a")
		if err := b.prune(t.Context()); err == nil || b.describe() != "[a] []" {
			t.Errorf("pruning gives %v and leaves %s, want an error and the blob", err, b.describe())
		}
	})
}
