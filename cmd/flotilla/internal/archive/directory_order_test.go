package archive

import (
	"context"
	"errors"
	"io"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

var errInjected = errors.New("injected failure")

// recordingStore is a Store and its lock. It lists the changes, and makes the one at the index failAt fail.
type recordingStore struct {
	Store
	storeLock
	failAt int
	steps  []string // needs no mutex while each backup brings one blob
}

func (s *recordingStore) record(verb, name string, change func() error) error {
	if strings.HasPrefix(name, "blobs/") {
		name = "blob"
	}
	_, file := path.Split(name)
	s.steps = append(s.steps, strings.TrimSpace(verb+" "+file))
	if len(s.steps)-1 == s.failAt {
		return errInjected
	}
	return change()
}

func (s *recordingStore) lock(ctx context.Context) (_ storeLock, err error) {
	s.storeLock, err = s.Store.lock(ctx)
	return s, err
}

func (s *recordingStore) put(ctx context.Context, name string, size int64, content io.Reader) error {
	return s.record("put", name, func() error { return s.Store.put(ctx, name, size, content) })
}

func (s *recordingStore) delete(ctx context.Context, name string) error {
	return s.record("delete", name, func() error { return s.Store.delete(ctx, name) })
}

func (s *recordingStore) sync(context.Context) error {
	return s.record("sync", "", func() error { return nil })
}

// A snapshot exists while its infoFile does, so a sync must separate that file from all that the snapshot needs.
func TestSnapshotIsCommittedLastAndDeletedFirst(t *testing.T) {
	t.Parallel()
	order := []string{
		"put blob", "sync", "put " + metadataFile, "sync", "put " + infoFile, "sync",
		"delete " + infoFile, "sync", "delete " + metadataFile, "delete", "delete blob",
	}
	for failAt := range len(order) + 1 {
		store := &recordingStore{Store: NewDiskStore(t.TempDir()), failAt: -1}
		d := lockTestDirectory(t, store)
		if !slices.Equal(store.steps, []string{"put " + markerFile, "sync"}) {
			t.Fatalf("a new directory begins with %q", store.steps)
		}
		d.add("old", "old", admin.BackupReport{})
		store.steps = nil
		store.failAt = failAt
		_, err := d.Add(t.Context(), fetching(archiveOf("new", "new", admin.BackupReport{})), d.now)
		if err == nil {
			_, err = d.Prune(t.Context(), 1)
		}
		if want := order[:min(failAt+1, len(order))]; !slices.Equal(store.steps, want) || errors.Is(err, errInjected) != (failAt < len(order)) {
			t.Errorf("got %q and %v, want %q", store.steps, err, want)
		}
		if !must(OpenSnapshot(t.Context(), store, "")).isWhole() {
			t.Errorf("after %q, the newest snapshot is not whole", store.steps)
		}
	}
}

func TestSyncCoversEachChangedFolder(t *testing.T) {
	t.Parallel()
	parent := t.TempDir()
	store := NewDiskStore(filepath.Join(parent, "root")).(*diskStore)
	lock := must(store.lock(t.Context()))
	defer lock.release(t.Context())
	wantSynced := func(folders ...string) {
		t.Helper()
		for _, folder := range folders {
			if !store.unsynced[store.pathOf(folder)] {
				t.Errorf("the next sync omits %q", folder)
			}
		}
		must(0, lock.sync(t.Context()))
	}
	wantSynced("..")
	must(0, lock.prepare(t.Context()))
	wantSynced(path.Dir(blobName(digest.FromString("of an interrupted run"))))
	must(0, store.put(t.Context(), "a/b/file", 1, strings.NewReader("x")))
	wantSynced(".", "a", "a/b")
	must(0, store.delete(t.Context(), "a/b/file"))
	must(0, os.Rename(store.pathOf("a"), store.pathOf("away")))
	if err := lock.sync(t.Context()); err == nil && runtime.GOOS != "windows" {
		t.Error("the sync has not opened the folder")
	}
	must(0, os.Rename(store.pathOf("away"), store.pathOf("a")))
	wantSynced("a/b")
}

func TestDirectoryWithoutItsMarkerIsNotUsed(t *testing.T) {
	for failAt := range 2 {
		if _, err := LockDirectory(t.Context(), &recordingStore{Store: NewDiskStore(t.TempDir()), failAt: failAt}, "mesh"); !errors.Is(err, errInjected) {
			t.Errorf("step %d: got %v", failAt, err)
		}
	}
}
