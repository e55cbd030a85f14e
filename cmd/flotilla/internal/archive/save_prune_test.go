package archive

import (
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
