package bucket

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

const (
	// saverTTL is how long the poll of a saver counts. It bridges a restart of the saver, and one failed save.
	saverTTL = 15 * time.Second
	// saverLookupTTL is how often a node with a full disk asks the members for a saver.
	saverLookupTTL = 2 * time.Second
	// waiterTTL is how long the waiting write of another member counts. It spans two such lookups.
	waiterTTL = 5 * time.Second
	// idleRoomTTL is how long polls rely on the members' rooms while the metadata does not change.
	idleRoomTTL = time.Minute
	// allSavedTimeout is how long a writer waits although every blob is saved. Evictions follow the marks, and the
	// blobs of running pushes are not linked yet.
	allSavedTimeout = 5 * time.Second
	// dueRoomFactor makes a save due once a member's room is at most this many times the unsaved bytes. The rest of the
	// disk takes what arrives during the save.
	dueRoomFactor = 3
)

// roomState is what a node knows about savers, and about the writers that wait for them. Only the polled node hears from a
// saver, and the others ask when their disks are full, so that an idle mesh sends nothing for it.
type roomState struct {
	readyPoll, failingPoll lastEvent
	remoteSaver            lastEvent // another member has reported a ready saver
	remoteWaiter           lastEvent // another member has reported a waiting write
	waiters                atomic.Int64
	hasTimedOut            atomic.Bool // a writer has waited for oci.RoomTimeout, and none has succeeded since

	rooms  cached.Value[[]memberAnswer]
	savers cached.Value[[]admin.BucketSaverState]
}

// lastEvent is when something last happened. The zero value means never.
type lastEvent struct{ at atomic.Pointer[time.Time] }

func (e *lastEvent) record() {
	now := time.Now()
	e.at.Store(&now)
}

func (e *lastEvent) isWithin(ttl time.Duration) bool {
	at := e.at.Load()
	return at != nil && time.Since(*at) < ttl
}

// readLocalSaver returns "" if no saver polls this node.
func (r *roomState) readLocalSaver() admin.BucketSaverState {
	switch {
	case r.readyPoll.isWithin(saverTTL):
		return admin.BucketSaverReady
	case r.failingPoll.isWithin(saverTTL):
		return admin.BucketSaverFailing
	}
	return ""
}

// Poll records that a saver is running. It returns the status without the members' faults and the problems.
func (s *Service) Poll(ctx context.Context, state admin.BucketSaverState) (admin.BucketStatus, error) {
	if state == admin.BucketSaverReady {
		s.room.readyPoll.record()
	} else {
		s.room.failingPoll.record()
	}
	status, err := s.describeLocally(ctx)
	status.IsSaveDue = s.isSaveDue(status, nil)
	if err != nil || len(status.Zones) == 0 || status.UnsavedBlobs == 0 {
		return status, err
	}
	index := s.cfg.Catalog.Applied()
	answers, err := s.room.rooms.Get(ctx, index, func() (cached.Entry[[]memberAnswer], error) {
		answers, _ := s.askMembers(ctx, memberRequest{})
		return cached.Entry[[]memberAnswer]{Value: answers, Index: index, Expiry: time.Now().Add(idleRoomTTL)}, ctx.Err()
	})
	status.IsSaveDue = s.isSaveDue(status, answers)
	return status, err
}

// isSaveDue reports whether a disk, a faulty object or a failover needs a save. It assumes that each owner holds all
// unsaved blobs, which errs on the early side.
func (s *Service) isSaveDue(status admin.BucketStatus, answers []memberAnswer) bool {
	hasWaiters := s.room.waiters.Load() > 0 || s.room.remoteWaiter.isWithin(waiterTTL)
	lacksRoom := slices.ContainsFunc(answers, func(a memberAnswer) bool {
		isRelievedOwner := a.Member.Weight > 0 && slices.Contains(status.Zones, a.Member.Zone)
		return isRelievedOwner && a.Value.Room <= dueRoomFactor*status.UnsavedBytes
	})
	needsRoom := hasWaiters || lacksRoom
	return status.ReplaceableBlobs > 0 || status.IsUnsavedSinceFailover || (status.UnsavedBlobs > 0 && needsRoom)
}

// lookUpSavers asks the members for the savers that poll them, and tells them of this node's waiters.
func (s *Service) lookUpSavers(ctx context.Context) []admin.BucketSaverState {
	local := s.room.readLocalSaver()
	if local == admin.BucketSaverReady {
		return []admin.BucketSaverState{local}
	}
	ctx = context.WithoutCancel(ctx) // other writers share the result, and askMembers has a timeout
	states, _ := s.room.savers.Get(ctx, 0, func() (found cached.Entry[[]admin.BucketSaverState], _ error) {
		answers, silent := s.askMembers(ctx, memberRequest{HasWaiters: s.room.waiters.Load() > 0})
		for _, a := range answers {
			found.Value = append(found.Value, a.Value.Saver)
		}
		if slices.Contains(found.Value, admin.BucketSaverReady) {
			s.room.remoteSaver.record()
		} else if len(silent) > 0 && s.room.remoteSaver.isWithin(saverTTL) { // the node that serves a save is busy
			found.Value = append(found.Value, admin.BucketSaverReady)
		}
		found.Expiry = time.Now().Add(saverLookupTTL)
		return found, nil
	})
	return append(slices.Clone(states), local)
}

// LetWritesWait makes the requests that may store blobs wait for a save if a disk is full. Pulls never wait.
func (s *Service) LetWritesWait(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			if waiter := s.RoomWaiter(); waiter != nil {
				r = r.WithContext(oci.WithRoomWaiter(r.Context(), waiter))
			}
		}
		next.ServeHTTP(w, r)
	})
}

// RoomWaiter returns nil unless the bucket relieves any disk.
func (s *Service) RoomWaiter() oci.RoomWaiter {
	if t := s.current(); t == nil || len(t.Zones) == 0 {
		return nil
	}
	return s.awaitRoom
}

// awaitRoom is an oci.RoomWaiter. Each attempt has the disk evict what has been saved meanwhile.
func (s *Service) awaitRoom(ctx context.Context, zone string, size int64, err error, write func() error) error {
	if zone == "" && size > s.measureCapacity(ctx) {
		return err
	}
	s.room.waiters.Add(1)
	defer s.room.waiters.Add(-1)
	began := time.Now()
	lastExpected := began
	delays := backoff.Exponential{First: 250 * time.Millisecond, Max: 2 * time.Second}
	for delay := delays.First; oci.IsOutOfRoom(err); delay = delays.Next(delay) {
		t := s.findRelieving(zone)
		if t == nil {
			return err
		}
		if obstacle := s.findObstacle(ctx, t); obstacle != "" {
			return newRefusal(obstacle)
		}
		if s.expectsRoom(ctx, t) {
			lastExpected = time.Now()
		}
		if time.Since(began) > oci.RoomTimeout {
			s.room.hasTimedOut.Store(true)
			return newRefusal(slowSaveObstacle)
		}
		if time.Since(lastExpected) > allSavedTimeout || !backoff.Sleep(ctx, delay) {
			return err
		}
		progress.Advance(ctx)
		err = write()
	}
	if err == nil {
		s.room.hasTimedOut.Store(false)
	}
	return err
}

// ExplainFullDisk takes the result of a check of this node's disk. It returns nil if pushes only have to wait for a save,
// and otherwise adds why no save helps.
func (s *Service) ExplainFullDisk(err error) error {
	if !oci.IsOutOfRoom(err) {
		return err
	}
	t := s.findRelieving("")
	if t == nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*reportTimeout)
	defer cancel()
	switch obstacle := s.findObstacle(ctx, t); {
	case obstacle != "":
		return newRefusal(obstacle)
	case !s.expectsRoom(ctx, t):
		return err
	case s.room.hasTimedOut.Load():
		return newRefusal(slowSaveObstacle)
	}
	return nil
}

// findRelieving returns the bucket if it relieves the disks of zone, and otherwise nil. "" is this node's zone.
func (s *Service) findRelieving(zone string) *target {
	self, _ := s.cfg.Ring().Node(s.cfg.ID)
	if !s.ServesZone(cmp.Or(zone, self.Zone)) {
		return nil
	}
	return s.current()
}

const slowSaveObstacle = "no save into its bucket has made room in time: check the output of flotilla bucket save --watch"

// findObstacle says why no save will make room, or returns "". Every client that may push reads it, so it has no details.
func (s *Service) findObstacle(ctx context.Context, t *target) string {
	savers := s.lookUpSavers(ctx)
	hasReadySaver := slices.Contains(savers, admin.BucketSaverReady)
	awaitsSave := hasReadySaver && s.lastFindings(t).awaitsSave()

	switch marker := s.lastMarker(ctx, t).State; {
	case marker != markerOwn && marker != markerAbsent: // the first save writes the marker
		return "its bucket is unavailable: check flotilla bucket status"
	case !s.relievesDisks(t) && !awaitsSave:
		return "its bucket would not keep the blobs: check flotilla bucket status"
	case hasReadySaver:
		return ""
	case slices.Contains(savers, admin.BucketSaverFailing):
		return "saves into its bucket fail: check the output of flotilla bucket save --watch"
	}
	return "nothing saves into its bucket: keep flotilla bucket save --watch running"
}

// expectsRoom reports whether any copies are about to become evictable.
func (s *Service) expectsRoom(ctx context.Context, t *target) bool {
	if s.lastFindings(t).awaitsSave() {
		return true
	}

	usage, err := s.measureUsage(ctx, t)
	return (err == nil && usage.UnsavedBlobs > 0) || s.cfg.HasRepeatedPushes() || s.countReplaceable(ctx, t) > 0
}

func newRefusal(obstacle string) error {
	return oci.ErrDiskFull.Because("%s, and %s", oci.ErrDiskFull.Message, obstacle)
}
