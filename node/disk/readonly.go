package disk

import (
	"errors"
	"os"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// ErrReadOnly is the cause of every write error on a read-only file system. Such errors are also
// ErrDiskFull, so that callers treat both alike: they refuse pushes, and pass pulls through.
var ErrReadOnly = errors.New("repair its file system or replace it")

func readOnlyError() error {
	return oci.ErrDiskFull.Because("the registry's disk is read-only").Wrap(ErrReadOnly)
}

// checkReadOnly returns an error if the file system is read-only. Ext4 may refuse writes after an
// error without changing its mount flags, so a refused write counts too, until one succeeds.
func (s *Store) checkReadOnly() error {
	if s.sys.isMountedReadOnly(s.cfg.Dir) || (s.sawReadOnly.Load() && errors.Is(s.probeCreate(s.fillsDir), ErrReadOnly)) {
		return readOnlyError()
	}
	return nil
}

// probeCreate creates and removes an empty file in dir.
func (s *Store) probeCreate(dir string) error {
	f, err := s.createFile(dir + "probe-" + randomID())
	if err != nil {
		return err
	}
	_ = f.Close()
	_ = os.Remove(f.Name())
	return nil
}

// CanCreateFiles reports whether uploads and downloads can create their files, whatever might prevent it. It probes
// only from a failed change until a probe succeeds.
func (s *Store) CanCreateFiles() bool {
	if !s.hasFailedWrite.Swap(false) {
		return true
	}
	return s.probeCreate(s.fillsDir) == nil && s.probeCreate(s.uploadsDir) == nil
}

// noteWriteResult records for checkReadOnly, checkPermitted and CanCreateFiles whether a change to the file system was
// refused, and returns err.
func (s *Store) noteWriteResult(err error) error {
	if err == nil || isReadOnly(err) {
		s.sawReadOnly.Store(err != nil)
	}
	if err != nil {
		s.hasFailedWrite.Store(true)
	}
	if isForbidden(err) {
		s.isPermissionProven.Store(false)
	}
	return err
}

// ignoreReadOnly returns err, or nil if err only says that the file system is read-only. On such a file
// system nothing is left to sync, and nothing can be cleaned up.
func ignoreReadOnly(err error) error {
	if isReadOnly(err) {
		return nil
	}
	return err
}

// isDamagedButUnremovable reports whether the blob at path is damaged, and could not be removed because the
// file system is read-only. Such a blob is hidden: it counts as absent.
func (s *Store) isDamagedButUnremovable(path string) bool {
	if !s.hasUnusableNames.Load() { // saves the lookup for every HEAD
		return false
	}
	_, hidden := s.hidden.Load(path)
	return hidden
}
