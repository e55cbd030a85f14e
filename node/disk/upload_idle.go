package disk

import (
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// idleUploadDelay is the pause between two chunks after which an upload counts as idle. One whose last
	// request broke is idle at once. An idle upload gives way to a write that would otherwise be refused.
	idleUploadDelay = time.Minute
	// abandonedUploadDelay is the pause after which an upload is worth less than a cached blob.
	abandonedUploadDelay = time.Hour
)

// listIdleLocked returns the idle uploads that have had no request for minPause. The caller holds u.mu.
func (u *uploadTable) listIdleLocked(minPause time.Duration) (idle []*upload) {
	now := time.Now()
	for _, up := range u.byID {
		if up.busy != nil || up.isClosed() || up.size.Load() == 0 {
			continue
		}
		if pause := now.Sub(up.lastUsed); pause >= minPause && (pause >= idleUploadDelay || up.acknowledged < up.size.Load()) {
			idle = append(idle, up)
		}
	}
	return idle
}

// IdleUploadBytes returns the size of the unfinished uploads that broke off or have paused for a minute.
func (s *Store) IdleUploadBytes() (bytes int64) {
	s.uploads.mu.Lock()
	defer s.uploads.mu.Unlock()
	for _, up := range s.uploads.listIdleLocked(0) {
		bytes += up.size.Load()
	}
	return bytes
}

// RemoveIdleUploads deletes the uploads that IdleUploadBytes counts, and returns their size.
func (s *Store) RemoveIdleUploads() int64 { return s.removeIdleUploads(0, unlimited) }

// RemoveAbandonedUploads deletes the uploads that have been idle for an hour, and returns their size.
func (s *Store) RemoveAbandonedUploads() int64 {
	return s.removeIdleUploads(abandonedUploadDelay, unlimited)
}

// removeIdleUploads deletes uploads that have been idle for minPause, the longest idle first, until it has freed
// goal bytes.
func (s *Store) removeIdleUploads(minPause time.Duration, goal int64) (freed int64) {
	s.uploads.mu.Lock()
	idle := s.uploads.listIdleLocked(minPause)
	slices.SortFunc(idle, func(a, b *upload) int { return a.lastUsed.Compare(b.lastUsed) })
	count := 0
	for ; count < len(idle) && freed < goal; count++ {
		idle[count].busy = make(chan struct{})
		freed += idle[count].size.Load()
	}
	s.uploads.mu.Unlock()
	for _, up := range idle[:count] {
		s.expireUpload(up)
	}
	if count > 0 {
		s.log.Info("idle uploads deleted", "uploads", count, "bytes", freed)
		s.recountTempFiles()
	}
	return freed
}

// expireUpload deletes and releases an acquired session to which no client has returned.
func (s *Store) expireUpload(up *upload) {
	s.deleteUpload(up)
	s.releaseUpload(up)
	s.stats.update(func(s *Stats) { s.UploadsExpired++ })
}

// registerUpload adds a new session to the table, if necessary in place of empty ones.
func (s *Store) registerUpload(up *upload) error {
	for {
		err := s.uploads.add(up, s.cfg.MaxUploads)
		if err == nil {
			return nil
		}
		oldest := s.uploads.acquireOldestEmpty(oci.UploadOwner(up.repo))
		if oldest == nil {
			return err
		}
		s.expireUpload(oldest)
	}
}

// acquireOldestEmpty locks and returns the empty session that gives way to a new one of owner, or nil. Only
// anonymous sessions do, because no share limits them, and only to an owner that does not have more.
func (u *uploadTable) acquireOldestEmpty(owner string) (oldest *upload) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.openByOwner[owner] > u.openByOwner[""] {
		return nil
	}
	for _, up := range u.byID {
		isEmpty := up.busy == nil && !up.isClosed() && up.size.Load() == 0
		if isEmpty && (oldest == nil || up.lastUsed.Before(oldest.lastUsed)) && oci.UploadOwner(up.repo) == "" {
			oldest = up
		}
	}
	if oldest != nil {
		oldest.busy = make(chan struct{})
	}
	return oldest
}
