package disk

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"
)

const (
	// roomCheckInterval is how often the Store looks for space that other programs have taken.
	roomCheckInterval = time.Second
	// evictionTimeout is how long a write that does not fit waits for an eviction.
	evictionTimeout = 30 * time.Second
	// briefEvictionTimeout is how long Full waits, and a write that would only reach the floor.
	briefEvictionTimeout = 3 * time.Second
	// maxEvictionRounds limits the evictions for one write, whose room concurrent writes may take.
	maxEvictionRounds = 3
	// The headroom is a twentieth of the disk, and at most maxHeadroom bytes.
	// It is kept free ahead of writes, so that they rarely wait for an eviction.
	maxHeadroom = 1 << 30
	// minMetadataRoom is the part of the reserve, in bytes, with which the metadata can be written.
	minMetadataRoom = 128 << 20
	// maxAdvanceRoom is the most room, in bytes, that eviction makes for a write before its bytes
	// arrive. Otherwise a sender could empty the cache by declaring a length.
	maxAdvanceRoom = 16 << 20
	// extraInodes is how many more blobs than necessary are evicted for inodes, so that the next
	// writes need no eviction.
	extraInodes = 16
	// futileRetryInterval is how long the periodic check does not repeat an eviction that found
	// nothing, unless the Store has written since.
	futileRetryInterval = 30 * time.Second
	// releaseDelay is the pause in periodic evictions after one whose space did not become free.
	releaseDelay = 10 * time.Second
	// refusalTTL is how long Pressure reports a refused write.
	refusalTTL = 10 * time.Minute
)

// EvictionGoal says how much an Evictor should free. Package mesh declares an identical type, so
// that neither package imports the other.
type EvictionGoal = struct {
	Bytes int64 // bytes that are missing; if negative, the room that is left
	Files int64 // inodes that are missing
	// Headroom is how many bytes should be free beyond Bytes, if that costs only a small part of
	// the cache. It is negative if Bytes only save work, and must cost no blob that cannot be fetched again.
	Headroom int64
	// IsAllOrNothing means that fewer than Bytes are of no use, so the cache stays if it is smaller.
	IsAllOrNothing bool
}

// Evictor removes cached blobs with Store.Remove, and returns the bytes that it freed. If it leaves
// the cache alone because of IsAllOrNothing, evictable is the most that it could free. After an
// error it is called again soon. It must not write to the Store or call Full.
type Evictor = func(ctx context.Context, goal EvictionGoal) (freed, evictable int64, err error)

// evictionQueue connects writers with the goroutine that evicts.
type evictionQueue struct {
	loop         atomic.Pointer[evictionLoop] // nil without an Evictor
	isBelowFloor atomic.Bool                  // the last periodic check could not free Config.MinFree
	lastRefusal  atomic.Pointer[refusal]
	hasNewCache  atomic.Bool               // see RetryEvictions
	oldestVictim atomic.Pointer[time.Time] // see evictByLastUse
}

// refusal records a write that did not fit even after eviction.
type refusal struct {
	bytes int64
	at    time.Time
}

func (q *evictionQueue) recordRefusal(bytes int64) {
	q.lastRefusal.Store(&refusal{bytes: bytes, at: time.Now()})
}

// roomRequest asks the evictionLoop for room for one write.
type roomRequest struct {
	bytes int64
	// wasRefused means that the file system has refused the write although it reports free space, as
	// it does under a quota.
	wasRefused bool
	// total, if more than bytes, is the declared size of the whole file. The loop then evicts only if
	// all of it can fit, and says so in canFit.
	total  int64
	canFit *atomic.Bool
	// isOptional means that the room only saves work; see planOptionalRoom.
	isOptional bool
	// cacheBytes, unless nil, receives the size of the cache. The loop then evicts nothing.
	cacheBytes *atomic.Int64
	done       chan struct{} // closed when the loop has done what it can
}

// evictionLoop runs the evictions of a Store, one at a time. Each one lists all blobs, so the loop
// remembers those that found nothing. Only run's goroutine uses the fields below stopped.
type evictionLoop struct {
	store    *Store
	evictor  Evictor
	requests chan roomRequest
	pauses   chan chan struct{} // run waits until the channel that it receives is closed
	stopped  chan struct{}      // closed when run returns

	futile      [evictionReasons]futileEviction
	pausedUntil time.Time // see releaseDelay
	reclaimedAt time.Time // when reclaimInodes last ran; zero if blobs were evicted since
}

// evictionReason is the purpose of an eviction. One that is futile for one purpose may not be for
// another.
type evictionReason int

const (
	forWrite     evictionReason = iota // a write does not fit
	forLimits                          // the floor or the capacity is violated, or inodes are short
	forReserve                         // other programs have written into the reserve
	forMetadata                        // they have left less than minMetadataRoom
	forHeadroom                        // little room is left
	forSavedWork                       // scratch files or derived files need room
	evictionReasons
)

// evictionPlan returns what to evict, given the room that is left.
type evictionPlan func(room) (goal EvictionGoal, isNeeded bool)

// futileEviction records an eviction that freed nothing.
type futileEviction struct {
	at        time.Time
	took      time.Duration
	evictable int64 // as the Evictor returned it
	written   int64 // Stats.BytesWritten before the eviction
}

// AttachEvictor makes the Store call evictor when a write does not fit, and ahead of that. The caller
// must call run once, which performs the evictions until ctx ends.
func (s *Store) AttachEvictor(evictor Evictor) (run func(ctx context.Context)) {
	l := &evictionLoop{store: s, evictor: evictor, requests: make(chan roomRequest), pauses: make(chan chan struct{}), stopped: make(chan struct{})}
	s.evictions.loop.Store(l)
	return l.run
}

// PauseEvictions waits for a running eviction, and starts no other until resume is called. It is for a
// caller that briefly takes space, which would otherwise cost as much of the cache.
func (s *Store) PauseEvictions(ctx context.Context) (resume func()) {
	resumed := make(chan struct{})
	if l := s.evictions.loop.Load(); l != nil {
		select {
		case l.pauses <- resumed:
		case <-l.stopped:
		case <-ctx.Done():
		}
	}
	return func() { close(resumed) }
}

// RetryEvictions tells the Store that stored blobs have become evictable, so that it forgets the evictions that found nothing.
func (s *Store) RetryEvictions() { s.evictions.hasNewCache.Store(true) }

// requestRoom waits until the evictionLoop has handled req, or gives up. The caller then checks
// whether its write fits.
func (s *Store) requestRoom(ctx context.Context, req roomRequest) {
	l := s.evictions.loop.Load()
	if l == nil {
		return
	}
	timeout := evictionTimeout
	if !req.wasRefused && req.cacheBytes == nil && s.Fits(max(req.bytes, req.total)) {
		timeout = briefEvictionTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req.done = make(chan struct{})
	select {
	case l.requests <- req:
	case <-l.stopped:
		return
	case <-ctx.Done():
		return
	}
	select {
	case <-req.done:
	case <-ctx.Done():
	}
}

func (l *evictionLoop) run(ctx context.Context) {
	defer close(l.stopped)
	ticker := time.NewTicker(roomCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case req := <-l.requests:
			l.makeRoom(ctx, req)
			close(req.done)
		case resumed := <-l.pauses:
			select {
			case <-resumed:
			case <-ctx.Done():
			}
		case <-ticker.C:
			l.maintainFreeSpace(ctx)
		}
	}
}

// makeRoom evicts cached blobs until the write described by req fits. It then evicts what it can so that the
// write also leaves the free space above the floor. Nothing is evicted for a write that cannot fit.
func (l *evictionLoop) makeRoom(ctx context.Context, req roomRequest) {
	switch {
	case req.cacheBytes != nil:
		_, evictable, _ := l.evictor(ctx, EvictionGoal{Bytes: unlimited, IsAllOrNothing: true}) // 0 after an error
		req.cacheBytes.Store(evictable)
		return
	case req.isOptional:
		l.evict(ctx, forSavedWork, planOptionalRoom(req.bytes))
		return
	case req.wasRefused:
		l.store.removeUnwantedFiles()
		l.callEvictor(ctx, forWrite, EvictionGoal{Bytes: req.bytes, Headroom: maxHeadroom})
		return
	}
	if req.total > req.bytes {
		if !l.wouldFitAfterEviction(ctx, req.total) {
			return
		}
		req.canFit.Store(true)
	}
	fit := func(r room) (EvictionGoal, bool) {
		return EvictionGoal{Bytes: req.bytes - r.writable(), Files: r.missingInodes(), IsAllOrNothing: true}, r.checkFits(req.bytes) != nil
	}
	for range maxEvictionRounds {
		if !l.evict(ctx, forWrite, fit) && !l.removeIdleFilesFor(req.bytes) {
			break
		}
	}
	l.evict(ctx, forLimits, func(r room) (EvictionGoal, bool) {
		return EvictionGoal{Bytes: req.bytes - r.aboveFloor}, r.checkFits(req.bytes) == nil && r.aboveFloor < req.bytes
	})
}

// wouldFitAfterEviction reports whether n bytes would fit if the cache and the idle downloads and uploads were
// removed. It evicts nothing: it learns the cache's size by giving the Evictor an unreachable all-or-nothing
// goal.
func (l *evictionLoop) wouldFitAfterEviction(ctx context.Context, n int64) bool {
	r, err := l.store.measureRoom()
	if err != nil {
		return false
	}
	missing := n - r.writable() - l.store.sumRemovablePartials() - l.store.IdleUploadBytes()
	if missing <= 0 {
		return true
	}
	l.callEvictor(ctx, forWrite, EvictionGoal{Bytes: unlimited, IsAllOrNothing: true})
	cache := l.futile[forWrite] // zero after an error; it may be from a recent call
	return !cache.at.IsZero() && missing <= cache.evictable+l.store.stats.snapshot().BytesWritten-cache.written
}

// maintainFreeSpace evicts cached blobs when other programs fill the disk, and keeps the headroom free. If
// the whole cache is too small to free the reserve, it frees only minMetadataRoom. If the cache is too small
// even for that, it frees nothing: writes would be refused anyway, and the cache can still serve pulls.
func (l *evictionLoop) maintainFreeSpace(ctx context.Context) {
	s := l.store
	isTight := func(r room) bool { return r.unusedBytes() < r.headroom()/2 || r.inodes < 1 }
	defer s.trimDerived() // last, because older blobs may make room for them
	if r, err := s.measureRoom(); err != nil || !isTight(r) || s.checkAcceptsWrites() != nil {
		s.evictions.isBelowFloor.Store(false)
		return
	}
	s.recountTempFiles()
	evict := func(reason evictionReason, plan evictionPlan) {
		if time.Now().After(l.pausedUntil) {
			l.evict(ctx, reason, plan)
		}
	}
	evict(forReserve, func(r room) (EvictionGoal, bool) {
		return EvictionGoal{Bytes: smallBufferSize - r.aboveReserve, IsAllOrNothing: true}, r.aboveReserve < smallBufferSize
	})
	evict(forMetadata, func(r room) (EvictionGoal, bool) {
		missing := minMetadataRoom - r.free
		return EvictionGoal{Bytes: missing, IsAllOrNothing: true}, missing > 0 && s.cfg.Reserve > minMetadataRoom
	})
	evict(forLimits, func(r room) (EvictionGoal, bool) {
		missing := -min(r.aboveFloor, r.belowCapacity)
		return EvictionGoal{Bytes: max(missing, 0), Files: r.missingInodes()}, missing > 0 || r.inodes < 1
	})
	evict(forSavedWork, func(r room) (EvictionGoal, bool) {
		goal, isNeeded := planOptionalRoom(0)(r)
		return goal, isNeeded && r.bytesBeforeLimit() >= 0
	})
	evict(forHeadroom, func(r room) (EvictionGoal, bool) {
		return EvictionGoal{Bytes: -r.unusedBytes()}, r.unusedBytes() >= 0 && r.unusedBytes() < r.headroom()/2
	})
	r, err := s.measureRoom()
	s.evictions.isBelowFloor.Store(err == nil && r.aboveFloor < 0)
}

// bytesBeforeLimit returns the bytes that can be written before the first limit is reached, the floor included.
func (r room) bytesBeforeLimit() int64 { return min(r.writable(), r.aboveFloor) }

// unusedBytes is bytesBeforeLimit for a write that leaves the derived files alone.
func (r room) unusedBytes() int64 { return r.bytesBeforeLimit() - r.derived.bytes }

// headroom returns how many bytes eviction keeps free ahead of writes.
func (r room) headroom() int64 { return min(r.size/20, maxHeadroom) }

// missingInodes returns how many blobs to evict in order to free enough inodes.
func (r room) missingInodes() int64 {
	if r.inodes >= 1 {
		return 0
	}
	return 1 - r.inodes + extraInodes
}

// evict measures the free space, asks plan for an eviction goal, and calls the Evictor if plan says that
// eviction is needed. Unwanted files go first. It reports whether anything was freed.
func (l *evictionLoop) evict(ctx context.Context, reason evictionReason, plan evictionPlan) bool {
	before, err := l.store.measureRoom()
	if err == nil && before.inodes < 1 {
		l.reclaimInodes()
		before, err = l.store.measureRoom()
	}
	if err != nil {
		return false
	}
	goal, isNeeded := plan(before)
	if !isNeeded {
		return false
	}
	if l.store.removeUnwantedFiles() {
		l.evict(ctx, reason, plan)
		return true
	}
	goal.Headroom = cmp.Or(goal.Headroom, before.headroom())
	freed := l.evictByLastUse(ctx, reason, goal)
	if freed > 0 {
		l.reclaimedAt = time.Time{}
	}
	if !l.awaitSpaceReleased(ctx, before, freed, plan) {
		l.pausedUntil = time.Now().Add(releaseDelay)
	}
	return freed > 0
}

// reclaimInodes removes the files and directories that evicted blobs have left behind.
func (l *evictionLoop) reclaimInodes() {
	l.store.removeEmptyShards()
	if free := l.store.cfg.FreeInodes; free != nil && time.Since(l.reclaimedAt) >= futileRetryInterval {
		free()
		l.reclaimedAt = time.Now()
	}
}

// callEvictor asks the Evictor to meet goal, and returns the bytes freed. It skips the call if a recent
// eviction for the same reason freed nothing and another is pointless (see shouldSkipEviction).
func (l *evictionLoop) callEvictor(ctx context.Context, reason evictionReason, goal EvictionGoal) int64 {
	written := l.store.stats.snapshot().BytesWritten
	began := time.Now()
	if l.store.evictions.hasNewCache.Swap(false) {
		clear(l.futile[:])
	}
	if l.futile[reason].shouldSkipEviction(reason, goal, written) {
		return 0
	}
	freed, evictable, err := l.evictor(ctx, goal)
	l.futile[reason] = futileEviction{}
	if err != nil {
		l.store.log.Debug("cached blobs cannot be evicted yet", "error", err)
	} else if freed == 0 {
		l.futile[reason] = futileEviction{at: time.Now(), took: time.Since(began), evictable: evictable, written: written}
	}
	return freed
}

// shouldSkipEviction reports whether f, an eviction that freed nothing, is so recent that another attempt for
// goal is pointless. This limits futile evictions to about a tenth of the time. written is the current
// Stats.BytesWritten.
func (f futileEviction) shouldSkipEviction(reason evictionReason, goal EvictionGoal, written int64) bool {
	age := time.Since(f.at)
	pause := 10 * min(f.took, evictionTimeout)
	needed := int64(1)
	if goal.IsAllOrNothing {
		needed = max(goal.Bytes, 1)
	}
	isTooSmall := f.evictable+written-f.written < needed
	if reason == forWrite {
		return isTooSmall && age < max(pause, roomCheckInterval)
	}
	return age < pause || (isTooSmall && age < futileRetryInterval)
}

// awaitSpaceReleased waits briefly for the space of evicted blobs to become free, and returns false if it
// does not. Btrfs and ZFS release space seconds later, and a snapshot or an open reader keeps the space in
// use. Evicting again at once would then empty the cache.
func (l *evictionLoop) awaitSpaceReleased(ctx context.Context, before room, freed int64, plan evictionPlan) bool {
	const tolerance = 256 << 10 // bytes by which other writes may move the free space
	deadline := time.Now().Add(roomCheckInterval)
	for freed > 2*tolerance {
		r, err := l.store.measureRoom()
		if _, isNeeded := plan(r); err != nil || !isNeeded || max(r.free-before.free, before.free-r.free) > tolerance {
			break
		}
		if time.Now().After(deadline) {
			return false
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(roomCheckInterval / 20):
		}
	}
	return true
}

// Pressure describes a lack of space that eviction could not relieve, and that Full does not report.
type Pressure struct {
	BelowFloor int64 // bytes by which the free space is below Config.MinFree
	Refused    int64 // size of a write that was refused recently and still does not fit, or 0
}

// Pressure returns the current lack of space. The zero value means that there is none.
func (s *Store) Pressure() (p Pressure) {
	r, err := s.measureRoom()
	if err != nil {
		return p
	}

	// A shortage that begins after room was seen is a new one, and counts only once an eviction has been tried for it.
	if r.aboveFloor >= 0 {
		s.evictions.isBelowFloor.Store(false)
	} else if s.evictions.isBelowFloor.Load() {
		p.BelowFloor = -r.aboveFloor
	}

	if last := s.evictions.lastRefusal.Load(); last != nil && time.Since(last.at) < refusalTTL && r.writable() < last.bytes {
		p.Refused = last.bytes
	}
	return p
}
