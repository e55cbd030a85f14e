package disk

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// maxSpaceGrant is how many bytes all writers together may write before free space is measured
	// again.
	maxSpaceGrant = 16 << 20
	// The Store leaves a sixteenth of the inodes free for the metadata, within these bounds.
	minInodeReserve, maxInodeReserve = 16, 1024
	// unlimited stands for the room under a limit that does not apply. Sums with it do not overflow.
	unlimited = math.MaxInt64 / 4
)

// spaceBudget tracks the space that writes may use. Writers claim space one chunk at a time, so none
// blocks space that it may never use, and together they cannot write into the reserve or exceed the
// capacity. Writes by other programs are noticed at most one grant late.
type spaceBudget struct {
	mu       sync.Mutex
	grant    int64     // bytes that may be claimed before free space is measured again
	inFlight int64     // bytes that are claimed but may not be in a file yet
	usage    fileUsage // what counts towards Config.Capacity
	derived  derivedUsage
}

// room is one measurement of what is left under each limit. A negative value means that the limit is
// exceeded by that much. The bytes and inodes of derived files count as free.
type room struct {
	free          int64 // free bytes of the file system
	size          int64 // bytes of the file system, or the capacity if that is less
	aboveReserve  int64
	aboveFloor    int64
	belowCapacity int64
	inodes        int64 // files that may still be created
	scratch       int64 // bytes of the scratch files
	derived       derivedUsage
}

// writable returns the bytes that can be written without eviction.
func (r room) writable() int64 { return min(r.aboveReserve, r.belowCapacity) }

// checkFits returns ErrDiskFull unless a new file of n bytes fits. The message names the limit that was
// reached.
func (r room) checkFits(n int64) error {
	switch {
	case r.aboveReserve < n:
		return oci.ErrDiskFull
	case r.belowCapacity < n:
		return oci.ErrDiskFull.Because("%s: the node has reached its --capacity", oci.ErrDiskFull.Message)
	case r.inodes < 1:
		return oci.ErrDiskFull.Because("%s: the file system has run out of inodes", oci.ErrDiskFull.Message)
	}
	return nil
}

// measureRoom returns the room that is left now.
func (s *Store) measureRoom() (room, error) {
	s.budget.mu.Lock()
	defer s.budget.mu.Unlock()
	return s.measureRoomLocked()
}

// measureRoomLocked returns the space and inodes that remain under each limit. The caller holds s.budget.mu,
// so that no claim starts or ends meanwhile. A write in flight may be counted twice, but is never missed.
func (s *Store) measureRoomLocked() (room, error) {
	free, total, err := s.sys.diskSpace(s.cfg.Dir)
	if err != nil {
		return room{}, oci.ErrUnavailable.Wrap(err)
	}
	r := room{free: int64(min(free, unlimited)), size: int64(min(total, unlimited)), aboveFloor: unlimited, belowCapacity: unlimited, inodes: unlimited}
	r.scratch = s.budget.usage.scratch
	r.derived = s.budget.derived
	r.free += r.derived.bytes
	r.aboveReserve = r.free - s.cfg.Reserve - s.budget.inFlight
	if s.cfg.MinFree > 0 {
		r.aboveFloor = r.free - s.cfg.MinFree - s.budget.inFlight
	}
	if capacity := s.cfg.Capacity; capacity > 0 {
		r.size = min(r.size, capacity)
		r.belowCapacity = capacity - min(s.cfg.Reserve, capacity/4) - s.budget.usage.total() - s.budget.inFlight
	}
	if s.hasInodeLimit {
		free, total := s.sys.diskInodes(s.cfg.Dir)
		if total > 0 {
			r.inodes = int64(min(free, unlimited)) - int64(min(max(total/16, minInodeReserve), maxInodeReserve))
			r.inodes += r.derived.files
		}
	}
	return r, nil
}

// detectInodeLimit reports whether the file system's inode counts can be trusted. Btrfs and FAT
// report a total of 0. Some network file systems report that no inode is free, and create files
// nevertheless.
func (s *Store) detectInodeLimit() bool {
	free, total := s.sys.diskInodes(s.cfg.Dir)
	return total > 0 && (free > 0 || s.probeCreate(s.fillsDir) != nil)
}

// claimSpace claims n bytes for w's next write, and has cached blobs evicted if they do not fit or
// would reach the floor. The caller must call finishWrite after the write.
func (s *Store) claimSpace(ctx context.Context, w *hashingWriter, n int64) error {
	if w.isScratch {
		s.makeRoomForScratch(ctx, n)
		if err := s.checkLeavesRoomForFills(n); err != nil {
			return err
		}
	}
	err := s.claimEvictingDerived(ctx, n, true)
	if !errors.Is(err, oci.ErrDiskFull) {
		return err
	}
	s.recountTempFiles()
	if !w.isScratch {
		s.requestRoom(ctx, roomRequest{bytes: n})
	}
	err = s.claimEvictingDerived(ctx, n, false)
	if errors.Is(err, oci.ErrDiskFull) && w.fill != nil {
		err = s.retryRevoking(func() error { return s.claimEvictingDerived(ctx, n, false) })
	}
	if w.fill == nil && !w.isScratch { // a pull may share any download, and never waits
		err = oci.AwaitRoom(ctx, "", n, err, func() error {
			s.recountTempFiles()
			s.requestRoom(ctx, roomRequest{bytes: n})
			return s.claimEvictingDerived(ctx, n, false)
		})
	}
	if errors.Is(err, oci.ErrDiskFull) && !w.isScratch {
		s.evictions.recordRefusal(w.size + n)
		if w.fill != nil {
			w.fill.isStarved.Store(true)
		}
	}
	return err
}

// tryClaimSpace claims n bytes without eviction. With keepFloor, it also refuses bytes that would
// reach the floor.
func (s *Store) tryClaimSpace(n int64, keepFloor bool) error {
	budget := &s.budget
	budget.mu.Lock()
	defer budget.mu.Unlock()
	if budget.grant < n {
		r, err := s.measureRoomLocked()
		if err != nil {
			return err
		}
		r.inodes = unlimited // the file exists already
		if err := r.checkFits(n); err != nil {
			return err
		}
		grant := min(r.writable(), maxSpaceGrant)
		if r.aboveFloor >= n {
			grant = min(grant, r.aboveFloor)
		} else if keepFloor {
			return oci.ErrDiskFull
		}
		if r.derived.bytes > 0 {
			unborrowed := r.bytesBesideDerived()
			if unborrowed < n {
				return errDerivedInTheWay
			}
			grant = min(grant, unborrowed)
		}
		budget.grant = grant
	}
	budget.grant -= n
	budget.inFlight += n
	return nil
}

// finishWrite releases the bytes claimed for a write by w, and adds the bytes actually written to the usage.
// The file system's free space now reflects them.
func (b *spaceBudget) finishWrite(w *hashingWriter, claimed, written int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inFlight -= claimed
	if w.isScratch {
		b.usage.scratch += written
	} else {
		b.usage.temp += written
	}
}

// sizeOrMinimum returns the bytes to plan for a file of size n. A negative n means an unknown size, and
// counts as one small buffer.
func sizeOrMinimum(n int64) int64 {
	if n < 0 {
		return smallBufferSize
	}
	return min(n, unlimited)
}

// checkAcceptsWrites returns an error if no amount of free space would allow a write.
func (s *Store) checkAcceptsWrites() error {
	if err := s.checkHealthy(); err != nil {
		return err
	}
	if s.closed.Load() {
		return oci.ErrUnavailable.Because("shutting down")
	}
	if s.watchdog.isStalled.Load() {
		return errStalled
	}
	if err := s.checkReadOnly(); err != nil {
		return err
	}
	return s.checkPermitted()
}

// checkWritable returns an error unless a new file of n bytes can be written without eviction. A
// negative n means an unknown size.
func (s *Store) checkWritable(n int64) error {
	if err := s.checkAcceptsWrites(); err != nil {
		return err
	}
	r, err := s.measureRoom()
	if err != nil {
		return err
	}
	return r.checkFits(sizeOrMinimum(n))
}

// ensureWritable returns an error unless a new file of n bytes can be written. It first has cached blobs
// evicted if the file does not fit, or if its size is known and the free space would fall below the floor.
// Room is made only for a file that can fit as a whole, and for at most maxAdvanceRoom bytes now; claimSpace
// does the rest during the write. The caller must hold none of the Store's mutexes.
func (s *Store) ensureWritable(ctx context.Context, n int64) error {
	err := s.evictUntilWritable(ctx, n)
	s.recordIfRefused(err, n)
	return err
}

// awaitWritable is ensureWritable for a push, which may wait for room; see oci.AwaitRoom.
func (s *Store) awaitWritable(ctx context.Context, n int64) error {
	evict := func() error { return s.evictUntilWritable(ctx, n) }
	err := oci.AwaitRoom(ctx, "", n, evict(), evict)
	s.recordIfRefused(err, n)
	return err
}

// recordIfRefused makes Pressure report a write of n bytes, if err has refused it for lack of space.
func (s *Store) recordIfRefused(err error, n int64) {
	if n <= 0 || !errors.Is(err, oci.ErrDiskFull) {
		return
	}
	if s.checkAcceptsWrites() == nil { // a read-only or stalled disk returns ErrDiskFull too
		s.evictions.recordRefusal(n)
	}
}

// evictUntilWritable is ensureWritable for a caller that can do without the room, so Pressure reports no refusal.
func (s *Store) evictUntilWritable(ctx context.Context, n int64) error {
	if err := s.checkAcceptsWrites(); err != nil {
		return err
	}
	r, err := s.measureRoom()
	if err != nil {
		return err
	}
	if r.hasExcessDerived() {
		s.trimDerived()
	}
	if r.checkFits(sizeOrMinimum(n)) == nil && (n < 0 || r.aboveFloor >= n) {
		return nil
	}
	s.recountTempFiles()
	req := roomRequest{bytes: min(sizeOrMinimum(n), maxAdvanceRoom), total: sizeOrMinimum(n), canFit: new(atomic.Bool)}
	s.requestRoom(ctx, req)
	if req.canFit.Load() {
		return s.checkWritable(req.bytes)
	}
	return s.checkWritable(n)
}

// Free returns the free and total bytes of the Store's file system, or of Config.Capacity where that
// leaves less. The free bytes include the reserve, and the space of derived files.
func (s *Store) Free() (free, total uint64, err error) {
	s.budget.mu.Lock()
	defer s.budget.mu.Unlock()
	free, total, err = s.sys.diskSpace(s.cfg.Dir)
	if err != nil {
		return 0, 0, fmt.Errorf("ask for free space: %w", err)
	}
	free += uint64(s.budget.derived.bytes)
	if capacity := s.cfg.Capacity; capacity > 0 {
		return min(free, uint64(max(capacity-s.budget.usage.total(), 0))), min(total, uint64(capacity)), nil
	}
	return free, total, nil
}

// SpareRoom returns the bytes that can be written before anything is evicted, even for the floor or the headroom,
// and the size of the disk.
func (s *Store) SpareRoom() (spare, total int64, err error) {
	r, err := s.measureRoom()
	return r.spareBytes(), r.size, err
}

// Fits reports whether a write of n bytes would be accepted now, without eviction.
func (s *Store) Fits(n int64) bool { return s.checkWritable(n) == nil }

// Full returns ErrDiskFull while writes of unknown size are refused: for lack of space or inodes that
// eviction cannot free, or because the disk is read-only or forbids them. It also returns an error after a
// failed sync. It waits for an eviction for at most briefEvictionTimeout.
func (s *Store) Full() error {
	ctx, cancel := context.WithTimeout(context.Background(), briefEvictionTimeout)
	defer cancel()
	if err := s.ensureWritable(ctx, -1); err != nil {
		return fmt.Errorf("check disk: %w", err)
	}
	return nil
}
