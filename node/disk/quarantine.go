package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
)

// The quarantine keeps damaged files up to these limits, and always the newest one. Operators can
// inspect them, and their bad sectors are not reused for other files.
const (
	maxQuarantined      = 100
	maxQuarantinedBytes = 1 << 30
)

// quarantineBlob takes d out of service and calls Config.Bad, so that a good copy is fetched. f is
// the open file that was found damaged; if it is no longer the file of d, nothing happens.
func (s *Store) quarantineBlob(d digest.Digest, f *os.File, reason error) (moved bool, err error) {
	moved, err = s.moveToQuarantine(d, f)
	if err != nil || !moved {
		return false, err
	}
	if errors.Is(reason, errCorrupt) {
		s.stats.update(func(s *Stats) { s.BlobsBad++ })
	} else {
		s.stats.update(func(s *Stats) { s.BlobsUnreadable++ })
	}
	s.damageLog.add(d, time.Now())
	s.log.Error("a stored blob is damaged and no longer served", "digest", d, "error", reason)
	s.trimQuarantine()
	if s.cfg.Bad != nil {
		s.cfg.Bad(d)
	}
	return true, nil
}

// moveToQuarantine moves the file of d to quarantine/ if it is still f. It may have been removed or
// replaced by a good copy; f is open, so no other file can have its inode. The directory is synced,
// so that a power cut cannot bring the damaged file back.
func (s *Store) moveToQuarantine(d digest.Digest, f *os.File) (moved bool, err error) {
	path, err := s.blobPath(d)
	if err != nil {
		return false, err
	}
	s.shardsInUse.RLock()
	defer s.shardsInUse.RUnlock()
	unlock := s.locks.lock(d)
	defer unlock()
	if err := s.checkHealthy(); err != nil {
		return false, err
	}
	if same, err := isSameFile(f, path); err != nil || !same {
		return false, err
	}
	defer s.trackBlobSizeChange(path)()
	target := s.quarantineDir + flatName(d)
	if err := s.sys.rename(s.cfg.Dir, path, target); err != nil {
		s.log.Warn("cannot keep a damaged file", "digest", d, "error", err)
		if isReadOnly(err) {
			s.hasUnusableNames.Store(true)
			s.hidden.Store(path, true)
			return true, nil
		}
		if err := os.Remove(path); err != nil {
			// The disk accepts no changes, and the damaged file would still be served.
			return false, s.markFailed(fmt.Errorf("take a damaged file away: %w", err))
		}
	}
	now := time.Now()
	_ = os.Chtimes(target, now, now) // trimQuarantine removes the oldest first
	if err := s.dirs.sync(filepath.Dir(path)); err != nil {
		return false, s.markFailed(err)
	}
	return true, nil
}

// isSameFile reports whether path names the open file f.
func isSameFile(f *os.File, path string) (bool, error) {
	opened, err := f.Stat()
	if err != nil {
		return false, err
	}
	current, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil && os.SameFile(opened, current), err
}

// trimQuarantine removes the oldest quarantined files that exceed the limits, and updates
// Stats.Quarantined.
func (s *Store) trimQuarantine() {
	s.quarantineMu.Lock()
	defer s.quarantineMu.Unlock()
	entries, err := os.ReadDir(s.quarantineDir)
	if err != nil {
		s.log.Warn("cannot read the quarantine folder", "error", err)
		return
	}
	var files []fs.FileInfo
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			files = append(files, info)
		}
	}
	slices.SortFunc(files, func(a, b fs.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	kept := int64(0)
	bytes := int64(0)
	for i, info := range files {
		bytes += info.Size()
		if i > 0 && (i >= maxQuarantined || bytes > maxQuarantinedBytes) && os.Remove(s.quarantineDir+info.Name()) == nil {
			continue
		}
		kept++
	}
	s.stats.update(func(s *Stats) { s.Quarantined = kept })
}
