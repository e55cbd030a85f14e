package edge

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A site never guesses what its link costs. A hook tells it that the link is unmetered, and repeats that before the lease
// ends. Whenever a clock or the record is in doubt, the link counts as metered.

const (
	leaseID = "lease"
	// maxLeaseSkew is how far a node's clock may be behind that of the node which has stored a lease.
	maxLeaseSkew = time.Minute
)

var errLinkOfNoSite = oci.ErrNotFound.Because("this mesh polls no centre: run the command at a site that was started with --edge-of")

// linkLease is the stored word that the link is unmetered.
type linkLease struct {
	MeshID string        `json:"meshID"` // a mesh that is restored from a backup has another, and ignores the lease
	Began  time.Time     `json:"began"`  // by the clock of the node that has stored it
	For    time.Duration `json:"for"`
	// CentreEnds is the end by the centre's clock, if that node knew it. It holds when a machine restarts with an earlier time.
	CentreEnds time.Time `json:"centreEnds,omitzero"`
}

func leaseTable() settings.Table[linkLease] {
	return settings.Table[linkLease]{Prefix: "edge-link/", Noun: "leases of the link", Max: 1}
}

// leaseWatch is a node's view of the stored lease. The zero value is ready for use.
type leaseWatch struct {
	stored settings.Cache[settings.Row[linkLease]]

	mu       sync.Mutex // guards the fields below
	revision uint64     // of the lease that ends belongs to
	ends     time.Time  // on the monotonic clock; it only moves back
}

// isUnmetered reports whether a lease is in force. It sends no request, and reads the replica only after a setting has changed.
func (s *Site) isUnmetered() bool { return s.measureLease() > 0 }

// measureLease returns the rest of the lease, or 0.
func (s *Site) measureLease() time.Duration {
	row := s.loadLease()
	lease := row.Value
	if lease.For == 0 || lease.MeshID != s.cfg.MeshID() {
		return 0
	}

	elapsed := s.cfg.Now().Round(0).Sub(lease.Began)
	left := min(lease.For, admin.MaxLinkLease) - max(elapsed, 0)
	if elapsed < -maxLeaseSkew {
		left = 0
	}
	if !lease.CentreEnds.IsZero() && s.clock.isSet() {
		left = min(left, lease.CentreEnds.Sub(s.clock.now()))
	}

	w := &s.lease
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	if row.Revision < w.revision { // another caller has read a later lease meanwhile
		return max(w.ends.Sub(now), 0)
	}
	if ends := now.Add(left); row.Revision > w.revision || ends.Before(w.ends) {
		w.revision = row.Revision
		w.ends = ends
	}
	return max(w.ends.Sub(now), 0)
}

// loadLease returns the stored lease, or the zero value if there is none or it cannot be read.
func (s *Site) loadLease() settings.Row[linkLease] {
	row, _ := s.lease.stored.Get(s.cfg.Settings.Version, func() (row settings.Row[linkLease], _ error) {
		rows, err := leaseTable().Rows(s.cfg.Settings)
		if err == nil && len(rows) > 0 {
			row = rows[0]
		}
		return row, err
	})
	return row
}

func (s *Site) describeLink() admin.EdgeLink {
	left := s.measureLease()
	return admin.EdgeLink{Unmetered: left > 0, Remaining: left.Round(time.Second)}
}

func (s *Site) checkPollsCentre() error {
	if hasCentre, _ := s.cfg.Mirror.HasCentre(); !hasCentre && s.cfg.URL == "" {
		return errLinkOfNoSite
	}
	return nil
}

// ReadLink implements api.EdgeSite. It reads this node's replica, so it needs no quorum.
func (s *Site) ReadLink(context.Context) (admin.EdgeLink, error) {
	return s.describeLink(), s.checkPollsCentre()
}

// SetLink implements api.EdgeSite. The new lease replaces the old one, also if it is shorter.
func (s *Site) SetLink(ctx context.Context, actor string, change admin.EdgeLinkChange) (_ admin.EdgeLink, isRepeated bool, err error) {
	switch {
	case change.Unmetered && (change.For < admin.MinLinkLease || change.For > admin.MaxLinkLease):
		return admin.EdgeLink{}, false, oci.ErrUnsupported.Because("a link is unmetered for 10s to 24h at a time; repeat the command to extend that")
	case !change.Unmetered && change.For != 0:
		return admin.EdgeLink{}, false, oci.ErrUnsupported.Because("a link stays metered until it is declared unmetered, so that takes no duration")
	}
	if err := s.checkPollsCentre(); err != nil {
		return admin.EdgeLink{}, false, err
	}

	lease := linkLease{MeshID: s.cfg.MeshID(), Began: s.cfg.Now().UTC(), For: change.For}
	if s.clock.isSet() {
		lease.CentreEnds = s.clock.now().Add(change.For).UTC()
	}
	_, err = settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) error {
		isRepeated = s.isUnmetered() == change.Unmetered
		if change.Unmetered {
			return leaseTable().Put(p, leaseID, lease)
		}

		rows, err := leaseTable().Rows(p)
		if err != nil || len(rows) == 0 {
			return err
		}
		return leaseTable().Delete(p, leaseID)
	})

	s.mu.Lock()
	f := s.follower
	s.mu.Unlock()
	if f != nil {
		f.usedToday() // so that the next byte counts for the new kind of link
	}
	return s.describeLink(), isRepeated, err
}

// deleteEndedLease removes a lease that is over, so that no restart with an earlier time brings it back.
func (s *Site) deleteEndedLease(ctx context.Context) {
	ended := s.loadLease()
	if ended.Value.For == 0 || s.isUnmetered() {
		return
	}

	_, err := settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) error {
		rows, err := leaseTable().Rows(p)
		if err != nil || len(rows) == 0 || rows[0].Revision != ended.Revision {
			return err
		}
		return leaseTable().Delete(p, leaseID)
	})
	if err != nil && ctx.Err() == nil {
		s.cfg.Log.Info("could not delete the ended lease of the link", "error", err)
	}
}
