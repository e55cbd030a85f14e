package disk

import (
	"context"
	"sync/atomic"
	"time"
)

// On a full disk, files give way in this order:
//
//  1. Partial downloads that are known to be unwanted, and abandoned uploads.
//  2. Cached blobs and derived files, by their last use. Derived files stay within room.derivedLimit.
//  3. The other idle partial downloads, and idle uploads, but only for a write that then fits.
//  4. The scratch files and journals of running downloads, but only for a download; see fill_room.go.
//  5. The earlier images of a site. Only the site knows them, and deletes them for what Room and MeasureCache leave missing.
//  6. The parts of the blobs that KeepPartials names, but only those that have run out of room; see DropStarvedPartial.
//
// Durable copies never give way. Scratch files and derived files only save work, so only the first two steps make room for them.

const (
	// onlyReplaceable is the EvictionGoal.Headroom for a file that only saves work.
	onlyReplaceable = -1
	// Scratch files displace cached blobs up to 1/scratchShareDivisor of the disk. Their size is not known in advance, so
	// one that can never fit would otherwise empty the cache.
	scratchShareDivisor = 4
)

// removeUnwantedFiles is the first step of the order. It reports whether it freed anything.
func (s *Store) removeUnwantedFiles() bool {
	return s.removeUnwantedPartials()+s.RemoveAbandonedUploads() > 0
}

// evictByLastUse is the second step. The Evictor knows only blobs, so the derived files that are older than its victims
// follow them. Below the floor, even the newest blob goes, and its age says nothing.
func (l *evictionLoop) evictByLastUse(ctx context.Context, reason evictionReason, goal EvictionGoal) (freed int64) {
	s := l.store
	s.evictions.oldestVictim.Store(nil)
	freed = l.callEvictor(ctx, reason, goal)
	usedAt := s.evictions.oldestVictim.Load()
	if freed == 0 || usedAt == nil {
		return freed
	}

	r, err := s.measureRoom()
	if err == nil && r.aboveFloor >= 0 {
		age := s.Now().Sub(*usedAt) // blobs have a clock of their own
		s.derived.removeUsedBefore(time.Now().Add(-age))
	}
	return freed
}

// noteVictim records the last use of a blob that was removed.
func (q *evictionQueue) noteVictim(usedAt time.Time) {
	if oldest := q.oldestVictim.Load(); oldest == nil || usedAt.Before(*oldest) {
		q.oldestVictim.Store(&usedAt)
	}
}

// removeIdleFilesFor is the third step. It acts if evicting the whole cache is not enough to fit n bytes, but removing
// the idle files as well is. Uploads go only as far as the downloads do not suffice. It reports whether it removed any.
func (l *evictionLoop) removeIdleFilesFor(n int64) bool {
	s := l.store
	r, err := s.measureRoom()
	missing := n - r.writable() - l.futile[forWrite].evictable
	if err != nil || missing <= 0 {
		return false
	}
	if rest := missing - s.sumRemovablePartials(); rest > 0 && rest <= s.IdleUploadBytes() {
		missing -= s.removeIdleUploads(0, rest)
	}
	if missing > 0 && !s.removeIdlePartials(missing) {
		return false
	}
	l.futile[forWrite] = futileEviction{}
	return true
}

// planOptionalRoom plans the eviction after which n more bytes fit beside the derived files. It frees some more, because
// each eviction lists all blobs.
func planOptionalRoom(n int64) evictionPlan {
	return func(r room) (EvictionGoal, bool) {
		missing := n - r.unusedBytes()
		return EvictionGoal{Bytes: missing + r.headroom()/2, Headroom: onlyReplaceable}, missing > 0
	}
}

// requestOptionalRoom has cached blobs evicted until n more bytes fit beside the derived files, as far as that is possible.
func (s *Store) requestOptionalRoom(ctx context.Context, n int64) {
	if r, err := s.measureRoom(); err == nil && r.unusedBytes() < n {
		s.requestRoom(ctx, roomRequest{bytes: n, isOptional: true})
	}
}

// makeRoomForScratch has cached blobs evicted for n more bytes of scratch files, and for the rest of the running downloads.
func (s *Store) makeRoomForScratch(ctx context.Context, n int64) {
	needed := n + s.fills.sumMissingBytes()
	if r, err := s.measureRoom(); err == nil && r.writable() < needed && n <= r.unusedScratchShare() {
		s.recountTempFiles()
		s.requestOptionalRoom(ctx, needed)
	}
}

func (r room) unusedScratchShare() int64 { return r.size/scratchShareDivisor - r.scratch }

// FitsScratch reports whether further scratch files of n bytes in all could be written now. It evicts nothing.
func (s *Store) FitsScratch(ctx context.Context, n int64) bool {
	s.recountTempFiles()
	r, err := s.measureRoom()
	if err != nil || n <= r.writable() {
		return true // a disk that cannot be measured reports its fault at the first write
	}
	return n <= r.unusedScratchShare() && n <= r.writable()+s.sumRemovablePartials()+s.MeasureCache(ctx)
}

// Room returns the bytes that can be written now without evicting a blob. It counts the derived files and the partial
// downloads that would give way. It is negative if a limit is exceeded.
func (s *Store) Room() (int64, error) {
	r, err := s.measureRoom()
	if err != nil {
		return 0, err
	}
	return r.writable() + s.sumRemovablePartials(), nil
}

// MeasureCache returns the bytes that evicting all cached blobs would add to Room, or 0 if that is not known. It lists
// all blobs.
func (s *Store) MeasureCache(ctx context.Context) int64 {
	req := roomRequest{cacheBytes: new(atomic.Int64)}
	s.requestRoom(ctx, req)
	return req.cacheBytes.Load()
}
