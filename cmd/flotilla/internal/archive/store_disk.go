package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"os"
	"path"
	"path/filepath"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/gofrs/flock"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/durable"
)

// diskStore is a Store on a file system. Each file is written in tempDir, synced, and then renamed.
type diskStore struct {
	root   string
	budget bulk.Budget

	mu       sync.Mutex      // guards unsynced while a put may run in the background
	unsynced map[string]bool // paths of the folders whose entries have changed since the last sync
}

// NewDiskStore returns the Store for the directory at path. The first backup creates it, but not its parent.
func NewDiskStore(path string) Store {
	return &diskStore{root: path, budget: newTransferBudget(diskTransfers), unsynced: map[string]bool{}}
}

func (s *diskStore) String() string { return s.root }

func (s *diskStore) transfers() bulk.Budget { return s.budget }

func (s *diskStore) messageTerms() messageTerms { return newBackupTerms() }

func (s *diskStore) runUnlocked(change func() error) error { return change() }

func (s *diskStore) inspectLifecycle(context.Context, digest.Digest, int64, []string) lifecycleFinding {
	return newFinding(admin.BucketRulesAbsent)
}

func (s *diskStore) pathOf(name string) string {
	return filepath.Join(s.root, filepath.FromSlash(name))
}

func (s *diskStore) list(_ context.Context, folder string) iter.Seq2[storedFile, error] {
	return func(yield func(storedFile, error) bool) { s.walkFolder(folder, yield) }
}

// walkFolder reports whether the listing goes on. It skips what another process deletes meanwhile.
func (s *diskStore) walkFolder(folder string, yield func(storedFile, error) bool) bool {
	entries, err := os.ReadDir(s.pathOf(folder))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		yield(storedFile{}, err)
		return false
	}
	for _, entry := range entries {
		if entry.IsDir() && isSystemEntry(entry.Name()) { // it may be unreadable
			continue
		}
		name := folder + entry.Name()
		switch info, err := os.Stat(s.pathOf(name)); {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			yield(storedFile{}, err)
			return false
		case info.IsDir():
			if !yield(storedFile{name: name + "/"}, nil) || !s.walkFolder(name+"/", yield) {
				return false
			}
		case !yield(storedFile{name: name, size: info.Size()}, nil):
			return false
		}
	}
	return true
}

func (s *diskStore) open(_ context.Context, name string) (io.ReadCloser, int64, error) {
	f, err := os.Open(s.pathOf(name))
	if err != nil {
		return nil, 0, err
	}
	info, err := f.Stat()
	if err != nil {
		return nil, 0, errors.Join(err, f.Close())
	}
	return f, info.Size(), nil
}

func (s *diskStore) put(_ context.Context, name string, size int64, content io.Reader) error {
	staging := s.pathOf(tempDir)
	if name == markerFile { // tempDir exists only in a directory that has the marker
		staging = s.root
	}
	f, err := os.CreateTemp(staging, path.Base(name)+".*")
	if err != nil {
		return err
	}
	return durable.WriteAndRename(f, s.pathOf(name), func(w io.Writer) error {
		if _, err := io.CopyN(w, content, size); err != nil {
			return err
		}
		return s.makeFolder(path.Dir(name))
	})
}

// makeFolder creates a folder if necessary, and has the next sync cover it and its parents.
func (s *diskStore) makeFolder(folder string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsynced[s.root] = true
	for parent := folder; parent != "."; parent = path.Dir(parent) {
		s.unsynced[s.pathOf(parent)] = true
	}
	return os.MkdirAll(s.pathOf(folder), 0o700)
}

func (s *diskStore) delete(_ context.Context, name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.unsynced, s.pathOf(name))
	s.unsynced[filepath.Dir(s.pathOf(name))] = true
	return os.RemoveAll(s.pathOf(name))
}

func (s *diskStore) lock(context.Context) (storeLock, error) {
	parent := filepath.Dir(filepath.Clean(s.root))
	err := os.Mkdir(s.root, 0o700)
	switch {
	case err == nil:
		s.unsynced[parent] = true
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%w: mount or create %s first", err, parent)
	case !errors.Is(err, fs.ErrExist):
		return nil, err
	}

	file := flock.New(s.pathOf(lockFile))
	isLocked, err := file.TryLock()
	if err != nil {
		return nil, err
	}
	if !isLocked {
		return nil, errLocked
	}
	return diskLock{s, file}, nil
}

// diskLock is a lock of the operating system, which ends with its process.
type diskLock struct {
	store *diskStore
	file  *flock.Flock
}

// prepare also has the next sync cover the blobs of an interrupted run.
func (l diskLock) prepare(context.Context) error {
	if err := os.RemoveAll(l.store.pathOf(tempDir)); err != nil {
		return err
	}
	for _, folder := range append(listBlobFolders(), tempDir, snapshotsDir) {
		if err := l.store.makeFolder(folder); err != nil {
			return err
		}
	}
	return nil
}

func (l diskLock) sync(context.Context) error {
	l.store.mu.Lock()
	defer l.store.mu.Unlock()
	for folder := range l.store.unsynced {
		if err := durable.SyncFolder(folder); err != nil {
			return err
		}
	}
	clear(l.store.unsynced)
	return nil
}

func (l diskLock) release(context.Context) error { return l.file.Unlock() }
