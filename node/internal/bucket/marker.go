package bucket

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

const (
	// checkInterval is the time between two rounds of Run.
	checkInterval = 5 * time.Second
	// markerTTL is how long Run relies on a marker that names this mesh. Any other is read in each round.
	markerTTL = 20 * time.Second
)

// markerState says what a node has found in place of the directory's marker.
type markerState string

const (
	markerOwn     markerState = "own"
	markerAbsent  markerState = "absent" // the key may list the bucket, or the answer would be 403
	markerForeign markerState = "foreign"
	markerBackup  markerState = "backup"
	markerFailed  markerState = "failed"
)

// markerCheck is the result of reading the marker.
type markerCheck struct {
	State  markerState `json:"state"`
	Reason string      `json:"reason,omitempty"` // for the operator; "" with markerOwn
}

// isReadable reports whether the server answers for a directory of saves, so that its word on an object counts.
func (c markerCheck) isReadable() bool { return c.State == markerOwn || c.State == markerForeign }

func (s *Service) readMarker(ctx context.Context, t *target) markerCheck {
	owner, isBackup, err := t.reader.ReadOwner(ctx)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return markerCheck{markerAbsent, t.URL + " has no file flotilla-backup.json: check the endpoint, and run flotilla bucket save"}
	case err != nil:
		return markerCheck{markerFailed, err.Error()}
	case isBackup:
		return markerCheck{markerBackup, t.URL + " holds backups, which may be deleted: choose another folder"}
	case owner != s.cfg.Catalog.Cluster().ID:
		return markerCheck{markerForeign, fmt.Sprintf("%s belongs to the mesh %.64q, so this one neither saves nor evicts: "+
			"choose another folder, or in an empty mesh run flotilla restore --take-over %[1]s", t.URL, owner)}
	}
	return markerCheck{State: markerOwn}
}

// checkMarker returns a result that is at most maxAge old. Callers share one request.
func (s *Service) checkMarker(ctx context.Context, t *target, maxAge time.Duration) markerCheck {
	isFresh := func(e cached.Entry[markerCheck]) bool { return time.Until(e.Expiry) > markerTTL-maxAge }
	check, err := t.marker.GetIf(ctx, isFresh, func() (cached.Entry[markerCheck], error) {
		check := s.readMarker(ctx, t)
		if ctx.Err() != nil { // a caller that has left says nothing about the bucket
			return cached.Entry[markerCheck]{}, context.Cause(ctx)
		}
		s.announceMarker(t, check)
		return cached.Entry[markerCheck]{Value: check, Expiry: time.Now().Add(markerTTL)}, nil
	})
	if err != nil {
		return markerCheck{markerFailed, t.URL + " does not answer in time: check its server"}
	}
	return check
}

func (s *Service) announceMarker(t *target, check markerCheck) {
	last := t.announced.Swap(&check)
	if last == nil || last.State == check.State {
		return
	}
	s.cfg.RecountBlobs(nil)
	if check.State != markerOwn {
		s.cfg.Log.Warn("this node cannot rely on the bucket", "reason", check.Reason)
		return
	}
	s.cfg.Log.Info("this node can read the bucket", "url", t.URL)
	s.wakeRepairAndEviction()
}

// lastMarker waits for the bucket only if this node has never asked it.
func (s *Service) lastMarker(ctx context.Context, t *target) markerCheck {
	if last := t.announced.Load(); last != nil {
		return *last
	}
	return s.checkMarker(ctx, t, markerTTL)
}

// Run notices the start and the end of faults, and examines the objects that have failed, until ctx ends.
func (s *Service) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.checkDue:
		case <-time.After(checkInterval):
		}
		t := s.current()
		if t == nil {
			continue
		}
		s.updateSiteBlobs(ctx, t, true)
		s.currentFindings(t) // also in an outage, in which nothing is examined

		maxAge := time.Second
		if s.lastMarker(ctx, t).State == markerOwn {
			maxAge = markerTTL
		}
		if s.checkMarker(ctx, t, maxAge).isReadable() {
			s.examineSuspects(ctx, t)
		}
	}
}
