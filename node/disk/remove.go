package disk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// lastUse returns the latest time at which the blob may have been used. Some file systems round
// modification times down to one or two seconds, so a time without a fraction gets two seconds
// added.
func lastUse(info fs.FileInfo) time.Time {
	used := info.ModTime()
	if used.Nanosecond() == 0 {
		used = used.Add(2 * time.Second)
	}
	return used
}

// markUsed sets the last use of the file at path to now.
func (s *Store) markUsed(path string) error {
	return s.noteWriteResult(s.sys.setTimes(path, time.Time{}, s.Now()))
}

// Backdate corrects a last use of d that a wrong clock has put more than margin into the future. It
// sets it to margin before now, so that d does not outrank the blobs that are in use, and returns
// that time. ok is false if nothing was changed.
func (s *Store) Backdate(d digest.Digest, margin time.Duration) (used time.Time, ok bool) {
	path, err := s.blobPath(d)
	if err != nil {
		return used, false
	}
	unlock := s.locks.lock(d)
	defer unlock()
	info, err := s.statDurableLocked(d, path)
	now := s.Now()
	if err != nil || info.ModTime().Sub(now) <= margin {
		return used, false
	}
	used = now.Add(-margin)
	return used, os.Chtimes(path, time.Time{}, used) == nil
}

// Renew updates the last use of d, which Put stored earlier. It returns ErrOverdue if d has been
// removed since.
func (s *Store) Renew(_ context.Context, d digest.Digest) error {
	if err := s.checkHealthy(); err != nil {
		return fmt.Errorf("renew blob: %w", err)
	}
	if _, held := s.Touch(d); !held {
		return fmt.Errorf("renew blob: %w", oci.ErrOverdue)
	}
	return nil
}

// Remove deletes the blob d unless it was used at or after cutoff. The check and the deletion happen
// under the blob's lock, so a Touch or commit either prevents the removal or runs after it. Open
// readers and a running download of d are not affected.
//
// Remove does not sync. After a power cut the blob may reappear, intact and with its old time of
// last use, because the file system reuses the blocks only once the removal is durable.
func (s *Store) Remove(d digest.Digest, cutoff time.Time) (removed bool, err error) {
	removed, err = s.removeIfUnused(d, cutoff)
	if err != nil {
		return false, fmt.Errorf("remove blob: %w", err)
	}
	return removed, nil
}

func (s *Store) removeIfUnused(d digest.Digest, cutoff time.Time) (bool, error) {
	path, err := s.blobPath(d)
	if err != nil {
		return false, err
	}
	unlock := s.locks.lock(d)
	defer unlock()
	info, err := s.statDurableLocked(d, path)
	if errors.Is(err, oci.ErrBlobUnknown) {
		return false, nil
	}
	if err != nil || !lastUse(info).Before(cutoff) {
		return false, err
	}
	defer s.trackBlobSizeChange(path)()
	if err := s.noteWriteResult(os.Remove(path)); err != nil {
		return false, oci.ErrUnavailable.Wrap(err)
	}
	s.evictions.noteVictim(info.ModTime())
	return true, nil
}
