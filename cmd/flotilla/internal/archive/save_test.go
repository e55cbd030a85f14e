package archive

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// savingMesh is a SavingMesh whose blobs are words. It checks at each step that no object is marked too early.
type savingMesh struct {
	t       *testing.T
	path    string
	store   Store
	options SaveOptions

	begun   admin.BucketSave
	report  admin.BackupReport
	stepErr error

	snapshot string
	marks    map[digest.Digest]int64
	faults   map[digest.Digest]string // that a saver has reported; a disk has each of these blobs
	suspects []digest.Digest
	batches  int // steps that have set marks
	warnings int
	end      admin.BucketSaveEnd
}

func newSavingMesh(t *testing.T) *savingMesh {
	m := &savingMesh{t: t, path: t.TempDir(), marks: map[digest.Digest]int64{}, begun: admin.BucketSave{ID: "save", BeganAt: time.Now()}}
	m.faults = map[digest.Digest]string{}
	m.store = NewDiskStore(m.path)
	m.options = SaveOptions{
		Mesh: m, Status: admin.BucketStatus{Mesh: "mesh", Bucket: admin.Bucket{URL: "url"}}, Interval: time.Minute, AdoptSnapshots: true,
		OnVerified: func(_, _ int64) {}, Warn: func(string) { m.warnings++ },
	}
	return m
}

// save makes linked the blobs of the mesh, and saves them.
func (m *savingMesh) save(linked string) (Saved, error) {
	maps.DeleteFunc(m.marks, func(d digest.Digest, _ int64) bool {
		return !slices.ContainsFunc(strings.Fields(linked), func(blob string) bool { return digest.FromString(blob) == d })
	})
	m.options.Status.SavedBlobs = int64(len(m.marks))
	m.options.Fetch = func(ctx context.Context, known io.Reader) (io.ReadCloser, error) {
		list := string(must(io.ReadAll(known)))
		sent := slices.DeleteFunc(strings.Fields(linked), func(blob string) bool {
			return blob == "missing" || strings.Contains(list, fmt.Sprintln(digest.FromString(blob), len(blob)))
		})
		return fetching(archiveOf(strings.Join(sent, " "), linked, m.report))(ctx, nil)
	}
	return Save(m.t.Context(), m.store, m.options)
}

func (m *savingMesh) BeginBucketSave(ctx context.Context, start admin.BucketSaveStart) (admin.BucketSave, error) {
	hasOptions := start.URL == "url" && start.IntervalSeconds == 60 && start.AdoptSnapshots
	if !hasOptions || !slices.Equal(start.Snapshots, must(listSnapshots(ctx, m.store))) {
		m.t.Errorf("the save begins with %+v", start)
	}
	m.snapshot = start.Snapshot
	return m.begun, nil
}

func (m *savingMesh) BucketStatus(context.Context) (admin.BucketStatus, error) {
	return m.options.Status, nil
}

func (m *savingMesh) BucketBlobs(context.Context) (blobs []admin.BucketBlob, _ error) {
	for d, size := range m.marks {
		fault := m.faults[d]
		blobs = append(blobs, admin.BucketBlob{Digest: d, Size: size, Fault: fault, IsReplaceable: fault != ""})
	}
	return blobs, nil
}

func (m *savingMesh) ContinueBucketSave(ctx context.Context, step admin.BucketSaveStep) error {
	if len(step.Unreadable) > 0 { // such a step needs no ID
		maps.Copy(m.faults, step.Unreadable)
		return m.stepErr
	}

	if step.ID != m.begun.ID || len(step.Suspects)+len(step.Verified) > admin.MaxBucketBlobs {
		m.t.Errorf("the step of %q has %d suspects and %d marks", step.ID, len(step.Suspects), len(step.Verified))
	}
	for _, d := range step.Suspects {
		m.suspects = append(m.suspects, d)
		if verifyBlob(ctx, m.store, d) != nil {
			delete(m.marks, d)
		}
	}
	m.batches += min(1, len(step.Verified))
	for _, d := range step.Verified {
		content, _ := os.ReadFile(blobPath(m.path, d))
		if digest.FromBytes(content) != d || !slices.Contains(must(listSnapshots(ctx, NewDiskStore(m.path))), m.snapshot) {
			m.t.Errorf("%q is marked, but is damaged or has no snapshot", content)
		}
		m.marks[d] = int64(len(content))
		delete(m.faults, d)
	}
	if step.End != nil {
		m.end = *step.End
	}
	return m.stepErr
}

func (m *savingMesh) want(objects string, marks int) {
	m.t.Helper()
	(&testDirectory{Directory: &Directory{store: newClassRecorder(NewDiskStore(m.path))}, t: m.t}).wantBlobs(objects)
	if len(m.marks) != marks {
		m.t.Errorf("%d blobs have marks, want %d", len(m.marks), marks)
	}
}

func (m *savingMesh) pathOf(blob string) string { return blobPath(m.path, digest.FromString(blob)) }

// oddStore damages the first blobs that it stores, and edits its listings.
type oddStore struct {
	Store
	damages int
	edit    func(*storedFile) // may be nil
}

func (s *oddStore) put(ctx context.Context, name string, size int64, content io.Reader) error {
	if s.damages > 0 && strings.HasPrefix(name, "blobs/") {
		s.damages--
		content = bytes.NewReader(make([]byte, size))
	}
	return s.Store.put(ctx, name, size, content)
}

func (s *oddStore) list(ctx context.Context, folder string) iter.Seq2[storedFile, error] {
	return func(yield func(storedFile, error) bool) {
		for file, err := range s.Store.list(ctx, folder) {
			if s.edit != nil {
				s.edit(&file)
			}
			if !yield(file, err) {
				return
			}
		}
	}
}

func TestSaveCanFailAtEveryChange(t *testing.T) {
	t.Parallel()
	for failAt, err := 0, errInjected; err != nil; failAt++ {
		m := newSavingMesh(t)
		must(m.save("kept old"))
		m.store = &recordingStore{Store: m.store, failAt: failAt}
		_, err = m.save("kept new")
		if (err == nil) != m.end.IsPruned || (err == nil) != (m.end.Failure == "") {
			t.Errorf("step %d: %v is reported as %+v", failAt, err, m.end)
		}
		for d := range m.marks {
			must(0, verifyBlob(t.Context(), m.store, d))
		}
		m.store = NewDiskStore(m.path)
		must(m.save("kept new"))
		m.want("kept new", 2)
	}
}

// TestSavePrunesOnlyWhenItMay: each row but the first takes away one condition.
func TestSavePrunesOnlyWhenItMay(t *testing.T) {
	for name, row := range map[string]struct {
		change    func(*savingMesh)
		snapshots int
		isSaved   bool
	}{
		"due":                       {func(*savingMesh) {}, 1, true},
		"held":                      {func(m *savingMesh) { m.begun.PruningHeld = "a clone" }, 2, true},
		"pruned recently":           {func(m *savingMesh) { m.begun.PrunedAt = m.begun.BeganAt.Add(-time.Minute) }, 2, true},
		"the snapshot is young":     {func(m *savingMesh) { m.options.KeepFor = 2 * time.Hour }, 2, true},
		"a blob is missing":         {func(m *savingMesh) { m.report = lacking("missing") }, 2, false},
		"no leader":                 {func(m *savingMesh) { m.report.Stale = true }, 1, false},
		"another mesh has answered": {func(m *savingMesh) { m.stepErr = errInjected }, 1, false},
		"the listing lags": {func(m *savingMesh) {
			m.store = &oddStore{Store: m.store, edit: func(file *storedFile) {
				if strings.Contains(file.name, time.Now().UTC().Format(snapshotNameLayout)) {
					file.name = snapshotsDir + "/other"
				}
			}}
		}, 2, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newSavingMesh(t)
				m.options.KeepFor = time.Hour
				must(m.save("old"))
				time.Sleep(2 * time.Hour)
				row.change(m)
				saved, err := m.save("missing new")
				if saved.PruningHeld != m.begun.PruningHeld || m.end.IsPruned != (name == "due" || name == "the snapshot is young") {
					t.Errorf("got %+v and %+v", saved, m.end)
				}
				if len(m.marks) > 0 {
					must(os.Stat(m.pathOf("new")))
				}
				_, statErr := os.Stat(m.pathOf("old"))
				snapshots := must(listSnapshots(t.Context(), NewDiskStore(m.path)))
				if (statErr != nil) != (name == "due") || len(snapshots) != row.snapshots || m.end.SavedAt.IsZero() == row.isSaved {
					t.Errorf("got %v, %+v and %v; the old object: %v", err, m.end, snapshots, statErr)
				}
			})
		})
	}
}

func TestSaveReadsEachNewObjectBackOnce(t *testing.T) {
	t.Parallel()
	m := newSavingMesh(t)
	m.store = &oddStore{Store: m.store, damages: 2}
	if _, err := m.save("a"); !errors.Is(err, errDamagedObjects) {
		t.Errorf("got %v", err)
	}
	m.want("\x00", 0)
	must(m.save("a"))
	m.store = &faultyStore{Store: m.store, unreadable: blobName(digest.FromString("a"))}
	must(m.save("a b"))
	m.options.Verify = true
	if _, err := m.save("a b c"); !errors.Is(err, errInjected) {
		t.Errorf("got %v", err)
	}
	m.want("a b c", 3)
}

func TestSaveMarksTheObjectsBesideAnUnreadableOne(t *testing.T) {
	t.Parallel()
	for _, size := range []int64{1, markBatchSize} { // one batch, and one for each object
		for _, blob := range []string{"a", "b", "c"} {
			m := newSavingMesh(t)
			must(m.save("a b c"))
			clear(m.marks)
			unreadable := digest.FromString(blob)
			resized := &oddStore{Store: m.store, edit: func(file *storedFile) { file.size = size }}
			m.options.Fetch = fetching(archiveOf("", "a b c", admin.BackupReport{}))
			_, err := Save(t.Context(), &faultyStore{Store: resized, unreadable: blobName(unreadable)}, m.options)
			if _, isMarked := m.marks[unreadable]; isMarked || !errors.Is(err, errInjected) || !m.end.SavedAt.IsZero() || m.end.IsPruned {
				t.Errorf("%s of %d bytes: marked: %t; %v is reported as %+v", blob, size, isMarked, err, m.end)
			}
			m.want("a b c", 2)
		}
	}
}

// failingBlobStore lets only the first read of a blob succeed.
type failingBlobStore struct {
	Store
	reads atomic.Int64
}

func (s *failingBlobStore) open(ctx context.Context, name string) (io.ReadCloser, int64, error) {
	if strings.HasPrefix(name, "blobs/") && s.reads.Add(1) > 1 {
		time.Sleep(time.Second) // in simulated time, the previous failure takes effect meanwhile
		return nil, 0, errInjected
	}
	return s.Store.open(ctx, name)
}

func TestSaveStopsReadingBackInAnOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newSavingMesh(t)
		store := &failingBlobStore{Store: m.store}
		m.store = store
		var blobs []string
		for i := range 2 * maxUnreadableObjects {
			blobs = append(blobs, fmt.Sprint(i))
		}
		_, err := m.save(strings.Join(blobs, " "))
		if reads := int(store.reads.Load()); !errors.Is(err, errInjected) || len(m.marks) != 1 || reads == len(blobs) {
			t.Errorf("got %v, with %d marks after %d reads", err, len(m.marks), reads)
		}
	})
}

func TestSaveReportsAndReplacesFaultyObjects(t *testing.T) {
	t.Parallel()
	m := newSavingMesh(t)
	must(m.save("a b"))
	check := func(fault string, suspects, uploads, warnings int) {
		m.suspects = nil
		m.warnings = 0
		if saved := must(m.save("a b")); len(m.suspects) != suspects || saved.NewBlobs != uploads || m.warnings != warnings {
			t.Errorf("%s: %d suspects, %d uploads, %d warnings", fault, len(m.suspects), saved.NewBlobs, m.warnings)
		}
		m.want("a b", 2)
	}
	must(0, os.Remove(m.pathOf("a")))
	check("gone", 1, 1, 1)
	must(0, os.WriteFile(m.pathOf("a"), []byte("aa"), 0o600))
	check("another size", 1, 1, 1)
	m.options.Verify = true
	must(0, os.WriteFile(m.pathOf("a"), []byte("x"), 0o600))
	check("other bytes", 0, 1, 1)
	m.store = &oddStore{Store: m.store, edit: func(file *storedFile) { file.isArchived = file.name == blobName(digest.FromString("a")) }}
	check("archived, but readable", 1, 1, 0)
	clear(m.marks)
	check("archived, without marks", 0, 1, 0)
}

func TestSaveNeedsItsOwnMarker(t *testing.T) {
	t.Parallel()
	m := newSavingMesh(t)
	wantRefusal := func(text string) {
		t.Helper()
		_, err := m.save("a")
		wantError(t, err, text)
	}
	must(0, must(LockDirectory(t.Context(), m.store, "mesh")).Unlock(t.Context()))
	wantRefusal("cannot also be the mesh's bucket")
	must(0, must(TakeDirectory(t.Context(), m.store, "mesh")).Unlock(t.Context()))
	must(m.save("a"))
	_, err := LockDirectory(t.Context(), m.store, "mesh")
	wantError(t, err, "is the bucket of a mesh")

	must(0, os.Remove(filepath.Join(m.path, markerFile)))
	must(0, must(TakeDirectory(t.Context(), m.store, "new")).Unlock(t.Context()))
	m.options.RewriteMarker = true
	wantRefusal("may have taken it over")

	m.path = t.TempDir()
	m.store = NewDiskStore(m.path)
	m.options.RewriteMarker = false
	wantRefusal("add --rewrite-marker")
	m.options.RewriteMarker = true
	must(m.save("a"))
	m.want("a", 1)
}

func TestTakeOverSendsNoBlobAndNamesMissingOnes(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	must(d.Add(t.Context(), fetching(withLastCopies(archiveOf("a gone mirrored", "a deleted", admin.BackupReport{}), "mirrored", "gone")), d.now))
	must(0, os.Remove(blobPath(d.path, digest.FromString("gone"))))
	var out bytes.Buffer
	must(0, must(OpenSnapshot(t.Context(), d.store, "")).WriteTakeOver(t.Context(), &out, admin.Bucket{URL: "url"}))
	entries := tar.NewReader(&out)
	var request admin.BucketTakeOver
	for i, want := range []string{admin.BackupTakeOverEntry, admin.BackupMetadataEntry} {
		if name := must(entries.Next()).Name; name != want {
			t.Fatalf("entry %d is %s, want %s", i, name, want)
		}
		if i == 0 {
			must(0, json.NewDecoder(entries).Decode(&request))
		}
	}
	missing := []digest.Digest{digest.FromString("gone"), digest.FromString("deleted")}
	if !slices.Equal(request.Missing, missing) || request.Bucket.URL != "url" || request.SavedAt.Unix() != d.now.Unix() {
		t.Errorf("got %+v", request)
	}
}

func TestSaveSplitsLongLists(t *testing.T) {
	t.Parallel()
	m := newSavingMesh(t)
	must(m.save("0"))
	clear(m.marks)
	var blobs []string
	for i := range admin.MaxBucketBlobs + 1 {
		blob := fmt.Sprint(i)
		blobs = append(blobs, blob)
		must(0, os.WriteFile(m.pathOf(blob), []byte(blob), 0o600))
		m.marks[digest.FromString("empty and gone"+blob)] = 0
	}
	m.options.Fetch = fetching(archiveOf("", strings.Join(blobs, " "), admin.BackupReport{}))
	must(Save(t.Context(), m.store, m.options))
	if len(m.suspects) != len(blobs) || len(m.marks) != len(blobs) {
		t.Errorf("%d suspects and %d marks", len(m.suspects), len(m.marks))
	}
}

func TestSaveMarksLargeObjectsOneByOne(t *testing.T) {
	t.Parallel()
	m := newSavingMesh(t)
	must(m.save("a b"))
	clear(m.marks)
	store := &oddStore{Store: m.store, edit: func(file *storedFile) { file.size = markBatchSize }}
	m.options.Fetch = fetching(archiveOf("", "a b", admin.BackupReport{}))
	must(Save(t.Context(), store, m.options))
	if m.batches != 1+2 {
		t.Errorf("two saves have set their marks in %d steps", m.batches)
	}
}

func TestTakeOverReadsTheSectionOfTheSnapshot(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	for key, want := range map[string][]string{"bucket/id": {"a"}, "other": nil} {
		must(d.Add(t.Context(), fetching(archiveWithSetting(key, `{"zones":["a"]}`)), d.now))
		if got := must(must(OpenSnapshot(t.Context(), d.store, "")).ReadBucket(t.Context())); !slices.Equal(got.Zones, want) {
			t.Errorf("%s: got %+v", key, got)
		}
	}
}

// archiveWithSetting returns an archive whose metadata has one setting.
func archiveWithSetting(name, value string) []byte {
	key := "\x05" + name
	stream := append([]byte("flotilla\x01\x04\x00\x00\x00\x00"), byte(len(key)))
	stream = append(stream, key...)
	stream = append(stream, byte(2+len(value)), 1, byte(len(value))) // the record's length, the revision, the value's length
	stream = append(stream, value+"\x00"...)
	stream = binary.BigEndian.AppendUint64(stream, 1)
	sum := sha256.Sum256(stream)
	stream = append(stream, sum[:]...)
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	must(0, w.WriteHeader(&tar.Header{Name: admin.BackupMetadataEntry, Size: int64(len(stream))}))
	must(w.Write(stream))
	must(0, w.Close())
	return out.Bytes()
}
