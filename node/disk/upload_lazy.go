package disk

import (
	"maps"
	"slices"
	"sync"
)

// maxEagerUploads is how many sessions without a data file Open reads itself. Such a session is
// finished or empty, and a busy node leaves thousands, which would delay its start by seconds.
const maxEagerUploads = 256

// deferredUploads holds the sessions of the previous process that Open has not read. Each is read
// when a request names it, and the rest by the first Sweep. Until then they do not count against
// Config.MaxUploads.
type deferredUploads struct {
	mu  sync.Mutex // held while a session is read, so that it is always either here or in uploadTable
	ids map[string]bool
}

// loadDeferredUpload restores the session id if Open has left it unread.
func (s *Store) loadDeferredUpload(id string) {
	s.deferred.mu.Lock()
	defer s.deferred.mu.Unlock()
	if s.deferred.ids[id] {
		delete(s.deferred.ids, id)
		s.restoreUpload(id)
	}
}

// loadDeferredUploads restores all sessions that Open has left unread.
func (s *Store) loadDeferredUploads() {
	s.deferred.mu.Lock()
	ids := slices.Collect(maps.Keys(s.deferred.ids))
	s.deferred.mu.Unlock()
	for _, id := range ids {
		s.loadDeferredUpload(id)
	}
	if len(ids) > 0 {
		s.trimFinishedUploads()
	}
}

// trimFinishedUploads deletes the oldest finished sessions beyond Config.MaxUploads. Loading the deferred
// sessions can exceed that limit, because other sessions may have finished since Open.
func (s *Store) trimFinishedUploads() {
	u := &s.uploads
	u.sortFinished()
	u.mu.Lock()
	var oldest []*upload
	for ; len(u.finishedIDs) > s.cfg.MaxUploads; u.finishedIDs = u.finishedIDs[1:] {
		if up := u.byID[u.finishedIDs[0]]; up != nil {
			oldest = append(oldest, up)
		}
	}
	u.mu.Unlock()
	for _, up := range oldest {
		s.deleteUpload(up)
	}
}
