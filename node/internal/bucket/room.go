package bucket

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/progress"
	"github.com/flotilla-registry/flotilla/node/backoff"
)

const (
	// saverTTL is how long the poll of a saver counts. It bridges a restart of the saver, and one failed save.
	saverTTL = 15 * time.Second
	// allSavedTimeout is how long a writer waits although every blob is saved. Evictions follow the marks, and the
	// blobs of running pushes are not linked yet.
	allSavedTimeout = 5 * time.Second
	// dueRoomFactor makes a save due once a member's room is at most this many times the unsaved bytes. The rest of the
	// disk takes what arrives during the save.
	dueRoomFactor = 3
)

// roomState is what a node knows about savers, and about the writers that wait for them.
type roomState struct {
	readyPoll, failingPoll atomic.Pointer[time.Time] // the last poll of a saver in each state
	waiters                atomic.Int64
	hasTimedOut            atomic.Bool // a writer has waited for oci.RoomTimeout, and none has succeeded since
}

func (r *roomState) recordPoll(state admin.BucketSaverState) {
	now := time.Now()
	switch state {
	case admin.BucketSaverReady:
		r.readyPoll.Store(&now)
	case admin.BucketSaverFailing:
		r.failingPoll.Store(&now)
	}
}

func isRecentPoll(at *time.Time) bool { return at != nil && time.Since(*at) < saverTTL }

// Poll is Status for a saver that keeps running. All members learn of it.
func (s *Service) Poll(ctx context.Context, state admin.BucketSaverState) (admin.BucketStatus, error) {
	return s.describe(ctx, memberRequest{Saver: state})
}

// isSaveDue reports whether a disk needs a save. It assumes that each owner holds all unsaved blobs, which errs on the
// early side.
func isSaveDue(status admin.BucketStatus, answers []memberAnswer) bool {
	return status.UnsavedBlobs > 0 && slices.ContainsFunc(answers, func(a memberAnswer) bool {
		isRelievedOwner := a.Member.Weight > 0 && slices.Contains(status.Zones, a.Member.Zone)
		return a.Value.HasWaiters || (isRelievedOwner && a.Value.Room <= dueRoomFactor*status.UnsavedBytes)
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
	if zone == "" && size > s.cfg.MeasureCapacity(ctx) {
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
	ctx, cancel := context.WithTimeout(context.Background(), reportTimeout)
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
	switch marker := s.lastMarker(ctx, t).State; {
	case marker != markerOwn && marker != markerAbsent: // the first save writes the marker
		return "its bucket is unavailable: check flotilla bucket status"
	case isRecentPoll(s.room.readyPoll.Load()):
		return ""
	case isRecentPoll(s.room.failingPoll.Load()):
		return "saves into its bucket fail: check the output of flotilla bucket save --watch"
	}
	return "nothing saves into its bucket: keep flotilla bucket save --watch running"
}

// expectsRoom reports whether any copies are about to become evictable.
func (s *Service) expectsRoom(ctx context.Context, t *target) bool {
	usage, err := s.measureUsage(ctx, t)
	return (err == nil && usage.UnsavedBlobs > 0) || s.cfg.HasRepeatedPushes()
}

func newRefusal(obstacle string) error {
	return oci.ErrDiskFull.Because("%s, and %s", oci.ErrDiskFull.Message, obstacle)
}
