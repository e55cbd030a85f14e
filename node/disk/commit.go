package disk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/opencontainers/go-digest"
)

// commit durably stores the verified file f as the blob d: it syncs the file, renames it, and syncs
// the directory, in that order. Without the file sync, a power cut could leave the name on a file of
// zeros. Without the directory sync, it could lose the name.
//
// Concurrent commits of one digest are safe: the later rename replaces the file with identical
// content.
func (s *Store) commit(f *os.File, d digest.Digest) error {
	path, err := s.blobPath(d)
	if err != nil {
		return err
	}
	if err := s.checkHealthy(); err != nil {
		return err
	}
	s.shardsInUse.RLock()
	defer s.shardsInUse.RUnlock()
	shard := filepath.Dir(path)
	if err := s.ensureShard(shard); err != nil {
		return err
	}
	// The modification time records the last use, and an upload may have been written long before it
	// is finished.
	if err := s.markUsed(f.Name()); err != nil {
		return asDiskError(err)
	}
	s.sys.beforeStep("sync file")
	s.stats.update(func(s *Stats) { s.FileSyncs++ })
	if err := s.sys.syncFile(f); err != nil {
		if isDiskFull(err) { // ENOSPC from delayed allocation; the file is discarded with its lost pages
			s.clearDerivedIfRefused(err)
			return asDiskError(err)
		}
		return s.markFailed(err)
	}
	unlock := s.locks.lock(d)
	defer unlock()
	// Set the time again under the lock. An existing copy may have been touched during the sync, and
	// its replacement must not look older to Remove.
	if err := s.markUsed(f.Name()); err != nil {
		return asDiskError(err)
	}
	s.sys.beforeStep("rename")
	if shard, err = s.renameOrRelocate(f.Name(), d, path); err != nil {
		return err
	}
	s.sys.beforeStep("sync folder")
	if err := s.dirs.sync(shard); err != nil {
		return s.markFailed(err)
	}
	s.sys.beforeStep("committed")
	s.indexFingerprint(d)
	s.stats.update(func(s *Stats) { s.BlobsStored++ })
	return nil
}

// renameToBlob moves the file from to path, where a blob is stored. The caller holds the blob's lock.
func (s *Store) renameToBlob(from, path string) error {
	defer s.trackBlobSizeChange(path)()
	err := s.sys.rename(s.cfg.Dir, from, path)
	if errors.Is(err, fs.ErrNotExist) { // the shard directory was removed by hand
		shard := filepath.Dir(path)
		s.shards.Delete(shard)
		if err := s.ensureShard(shard); err != nil {
			return err
		}
		err = s.sys.rename(s.cfg.Dir, from, path)
	}
	if err != nil {
		return asDiskError(err)
	}
	s.hidden.Delete(path)
	return nil
}

// ensureShard durably creates a shard directory. It syncs the parent even if the directory exists,
// because a concurrent commit may have created it and not yet finished its own sync.
func (s *Store) ensureShard(shard string) error {
	if _, durable := s.shards.Load(shard); durable {
		return nil
	}
	err := os.Mkdir(shard, 0o700)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return s.failMissingBlobDir(err)
	case err != nil && !errors.Is(err, fs.ErrExist):
		return asDiskError(err)
	}
	s.sys.beforeStep("sync parent")
	if err := s.dirs.sync(filepath.Dir(shard)); err != nil {
		return s.markFailed(err)
	}
	s.shards.Store(shard, true)
	return nil
}

// digestLocks is a keyed mutex with one entry for each digest in use. It makes a check of a blob
// atomic with the action that follows, such as a rename and sync, or an update of the last use.
type digestLocks struct {
	mu    sync.Mutex
	inUse map[digest.Digest]*refCountedMutex
}

type refCountedMutex struct {
	sync.Mutex
	refs int // callers that hold or wait for the mutex; guarded by digestLocks.mu
}

func (l *digestLocks) lock(d digest.Digest) (unlock func()) {
	l.mu.Lock()
	k := l.inUse[d]
	if k == nil {
		if l.inUse == nil {
			l.inUse = map[digest.Digest]*refCountedMutex{}
		}
		k = new(refCountedMutex)
		l.inUse[d] = k
	}
	k.refs++
	l.mu.Unlock()
	k.Lock()
	return func() {
		k.Unlock()
		l.mu.Lock()
		defer l.mu.Unlock()
		k.refs--
		if k.refs == 0 {
			delete(l.inUse, d)
		}
	}
}

// wait blocks until the current holder of d's lock, if any, has released it.
func (l *digestLocks) wait(d digest.Digest) {
	l.mu.Lock()
	isInUse := l.inUse[d] != nil
	l.mu.Unlock()
	if isInUse {
		l.lock(d)()
	}
}
