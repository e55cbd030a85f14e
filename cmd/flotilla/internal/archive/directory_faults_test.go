package archive

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// faultyStore cannot open one file, and loses another while it stores the metadata of a snapshot.
type faultyStore struct {
	Store
	unreadable, lost string
}

func (s *faultyStore) open(ctx context.Context, name string) (io.ReadCloser, int64, error) {
	if name == s.unreadable {
		return nil, 0, errInjected
	}
	return s.Store.open(ctx, name)
}

func (s *faultyStore) put(ctx context.Context, name string, size int64, content io.Reader) error {
	if s.lost != "" && strings.HasSuffix(name, metadataFile) {
		must(0, s.delete(ctx, s.lost))
	}
	return s.Store.put(ctx, name, size, content)
}

func TestNothingIsDeletedBecauseOfAReadError(t *testing.T) {
	t.Parallel()
	store := &faultyStore{Store: NewDiskStore(t.TempDir())}
	d := lockTestDirectory(t, store)
	older := d.add("a", "a", admin.BackupReport{})
	newer := d.add("b", "b", admin.BackupReport{})
	for _, file := range []string{infoFile, metadataFile} {
		store.unreadable = snapshotFileName(newer.Snapshot, file)
		if _, err := d.Prune(t.Context(), 1); !errors.Is(err, errInjected) {
			t.Errorf("without %s: got %v", file, err)
		}
	}
	store.unreadable = blobName(digest.FromString("a"))
	if _, err := d.RemoveDamaged(t.Context(), func(_, _ int64) {}); !errors.Is(err, errInjected) {
		t.Errorf("without a blob: got %v", err)
	}
	store.unreadable = ""
	d.wantSnapshots(older, newer)
	d.wantBlobs("a b")

	store.unreadable = snapshotFileName(older.Snapshot, metadataFile)
	if got := must(d.Prune(t.Context(), 1)); got != (Pruned{Snapshots: 1, Blobs: 1, Bytes: 1}) {
		t.Errorf("an unreadable snapshot that is replaced: %+v", got)
	}
}

func TestBlobThatVanishesDuringABackupIsMissing(t *testing.T) {
	t.Parallel()
	for _, lost := range []string{"linked", "mirrored"} {
		d := lockTestDirectory(t, &faultyStore{Store: NewDiskStore(t.TempDir()), lost: blobName(digest.FromString(lost))})
		archive := withLastCopies(archiveOf("linked mirrored", "linked", admin.BackupReport{}), "mirrored")
		added := must(d.Add(t.Context(), fetching(archive), d.now))
		if added.IsComplete() || must(OpenSnapshot(t.Context(), d.store, "")).Summary.IsComplete() {
			t.Errorf("the backup is complete without the %s blob", lost)
		}
	}
}

func TestDamagedBlobThatCannotBeDeletedIsAnError(t *testing.T) {
	t.Parallel()
	store := &recordingStore{Store: NewDiskStore(t.TempDir()), failAt: -1}
	d := lockTestDirectory(t, store)
	must(0, store.put(t.Context(), blobName(digest.FromString("ab")), 2, strings.NewReader("AB")))
	store.failAt = len(store.steps)
	var read []int64
	removed, err := d.RemoveDamaged(t.Context(), func(blobs, size int64) { read = []int64{blobs, size} })
	if len(removed) > 0 || !errors.Is(err, errInjected) || !slices.Equal(read, []int64{1, 2}) {
		t.Errorf("removed %v, with the progress %v: %v", removed, read, err)
	}
}

func TestLastByteOfADamagedBlobIsWithheld(t *testing.T) {
	r := &verifyingReader{iotest.OneByteReader(strings.NewReader("AB")), digest.FromString("ab").Verifier(), 2}
	if _, err := io.CopyN(io.Discard, r, 2); !errors.Is(err, errDamaged) {
		t.Errorf("got %v", err)
	}
}

func TestListingSkipsAFileThatVanishes(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"a", "b", "c"} {
		must(0, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	var names []string
	for file, err := range NewDiskStore(dir).list(t.Context(), "") {
		names = append(names, must(file, err).name)
		must(0, os.RemoveAll(filepath.Join(dir, "b")))
	}
	if !slices.Equal(names, []string{"a", "c"}) {
		t.Errorf("listed %q", names)
	}
}

// Prune would take the blobs of a snapshot that a listing omits for unneeded.
func TestListingReportsWhatItCannotRead(t *testing.T) {
	dir := t.TempDir()
	for _, folder := range []string{"a", "b"} {
		must(0, os.Mkdir(filepath.Join(dir, folder), 0o700))
	}
	if err := os.Symlink("loop", filepath.Join(dir, "a", "loop")); err != nil {
		t.Skip(err)
	}
	for _, folder := range []string{"", "a/loop/"} {
		var last error
		for _, err := range NewDiskStore(dir).list(t.Context(), folder) {
			last = err
		}
		if last == nil {
			t.Errorf("the listing of %q has no error", folder)
		}
	}
}

func TestBackupsOfOneSecondDoNotOverwriteEachOther(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	var all []Added
	for _, later := range []time.Duration{0, 0, time.Hour} {
		all = append(all, must(d.Add(t.Context(), fetching(archiveOf("", "", admin.BackupReport{})), d.now.Add(later))))
	}
	d.wantSnapshots(all...)
	if want := d.now.Add(time.Hour).UTC().Format(snapshotNameLayout); all[2].Snapshot != want {
		t.Errorf("the last snapshot is %s, want %s", all[2].Snapshot, want)
	}
}

func TestBrokenStreamIsRequestedAgainWhileItAdvances(t *testing.T) {
	t.Parallel()
	d := newTestDirectory(t)
	archive := archiveOf("a", "a", admin.BackupReport{})
	cuts := []int{100, 200, 1100, 50, 50} // the third stream brings the blob
	_, err := d.Add(t.Context(), func(context.Context, io.Reader) (io.ReadCloser, error) {
		if len(cuts) == 0 {
			t.Fatal("a request follows one that got no further")
		}
		head := bytes.NewReader(archive[:cuts[0]])
		cuts = cuts[1:]
		return io.NopCloser(io.MultiReader(head, iotest.ErrReader(errInjected))), nil
	}, d.now)
	if err == nil || len(cuts) > 0 {
		t.Errorf("got %v with %d streams left", err, len(cuts))
	}
}
