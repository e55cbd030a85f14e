package disk

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/opencontainers/go-digest"
)

// syncedEntries holds the entries that each directory had at its last sync. A power cut may undo every later change.
type syncedEntries struct {
	mu    sync.Mutex
	byDir map[string][]os.DirEntry
}

func (e *syncedEntries) syncDir(dir string) (err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.byDir[filepath.Clean(dir)], err = os.ReadDir(dir)
	return err
}

func (e *syncedEntries) wantDurable(t *testing.T, what string, dirs ...string) {
	t.Helper()
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, dir := range dirs {
		current, err := os.ReadDir(dir)
		must(t, err)
		if !slices.EqualFunc(current, e.byDir[filepath.Clean(dir)], func(a, b os.DirEntry) bool { return a.Name() == b.Name() }) {
			t.Errorf("%s: %s has changed since its last sync", what, dir)
		}
	}
}

func newStoreWithSyncedEntries(t *testing.T, dir string) (*Store, *syncedEntries) {
	synced := &syncedEntries{byDir: map[string][]os.DirEntry{}}
	return newStore(t, Config{Dir: dir, sys: osHooks{syncDir: synced.syncDir}}), synced
}

func TestBlobDirectoriesAreSyncedAfterEveryChange(t *testing.T) {
	s, synced := newStoreWithSyncedEntries(t, t.TempDir())
	parent := s.blobsDir + string(digest.SHA256)
	for size := 100; size < 102; size++ {
		b, d := content(size)
		shard := filepath.Join(parent, d.Encoded()[:2])
		put := func(what string) {
			must(t, s.Put(t.Context(), d, -1, bytes.NewReader(b)))
			synced.wantDurable(t, what, parent, shard)
		}
		put("a new shard")
		s.damage(t, d)
		wantErr(t, s.Check(t.Context(), d), errCorrupt)
		synced.wantDurable(t, "a quarantined blob", shard)
		put("a shard that was synced before")

		s.forget(t, d)
		s.removeEmptyShards()
		must(t, synced.syncDir(parent))
		put("a shard that was freed")

		must(t, os.RemoveAll(shard))
		must(t, synced.syncDir(parent))
		put("a shard that was removed by hand")
	}
	must(t, s.MakeShards(t.Context()))
	synced.wantDurable(t, "all shards", parent)

	for _, name := range []string{"first", "second"} {
		must(t, s.mkdirAllDurable(filepath.Join(s.cfg.Dir, name)))
		synced.wantDurable(t, "a new directory", s.cfg.Dir)
	}
	must(t, s.Close())
	s, synced = newStoreWithSyncedEntries(t, s.cfg.Dir)
	synced.wantDurable(t, "the directories of an earlier process", s.cfg.Dir, s.blobsDir, parent)
}

func TestNameOfEveryJournalIsSynced(t *testing.T) {
	s, synced := newStoreWithSyncedEntries(t, t.TempDir())
	for size := 100; size < 102; size++ {
		b, d := content(size)
		body, src := pipeSource(size)
		r, _, err := s.FillFrom(t.Context(), d, src)
		must(t, err)
		journal, err := s.Journal(d)
		must(t, err)
		must(t, journal.Append(t.Context(), b[:10]))
		synced.mu.Lock()
		entries := synced.byDir[filepath.Clean(s.fillsDir)]
		synced.mu.Unlock()
		if !slices.ContainsFunc(entries, func(e os.DirEntry) bool { return strings.Contains(e.Name(), d.Encoded()) }) {
			t.Errorf("the last sync covers only %v, and no file of %s", entries, d)
		}
		_, err = body.Write(b)
		must(t, err)
		must(t, s.ObtainFrom(t.Context(), d, src))
		must(t, r.Close())
	}
}
