package edge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// clockWarningOffset is the difference from the centre's clock at which the status warns.
const clockWarningOffset = 5 * time.Minute

// LocalStatus returns the site's status if this node is the poller. It sends no request.
func (s *Site) LocalStatus() (status admin.EdgeStatus, isPoller bool) {
	s.mu.Lock()
	f := s.follower
	s.mu.Unlock()
	if f == nil {
		return status, false
	}
	f.mu.Lock()
	link := f.linkState
	f.mu.Unlock()
	status = s.describeLedger()
	status.Centre = f.route.URL
	status.Name = link.as.name
	status.Poller = s.cfg.NodeName
	status.LastContact, status.Wait, status.ClockAhead = link.lastContact, link.wait, s.clock.localAhead()
	var isKnown bool
	status.Report, isKnown = f.buildReport()
	status.State, status.Problem = decideState(link, status.Report, isKnown)
	status.Refused = link.isRefused()
	return status, true
}

// isRefused reports whether the centre itself has rejected the last enrolment, or the site's credential. A busy centre
// and a proxy's answer are no refusal.
func (l linkState) isRefused() bool {
	if l.as.name != "" {
		return l.isRevoked
	}

	failure, hasStatus := errors.AsType[*statusError](l.pollErr)
	if !hasStatus || isUnanswered(l.pollErr) {
		return false
	}
	return failure.status/100 == 4 && failure.status != http.StatusTooManyRequests
}

// describeLedger returns the part of the status that every node knows.
func (s *Site) describeLedger() (status admin.EdgeStatus) {
	list := s.storedScope().List
	status.Settings = list.Settings
	status.Link = s.describeLink()
	status.Tags = countRequired(list)
	if view := s.cfg.Applier.cfg.Ledger.loadOrLast(); view != nil {
		status.DroppedImages = len(view.Dropped)
		for _, t := range view.Tags {
			if t.Previous.Digest != "" {
				status.PreviousImages++
			}
		}
	}
	return status
}

// decideState returns the state of a site, and what keeps it from being complete.
func decideState(link linkState, report sitelist.Report, isKnown bool) (state, problem string) {
	if link.pollErr != nil {
		problem = sitelist.Report{Message: link.pollErr.Error()}.Trim().Message
	}
	_, isUnusable := errors.AsType[unusableListError](link.pollErr)
	switch {
	case link.as.name == "":
		return admin.EdgeEnrolling, problem
	case link.isRevoked:
		return admin.EdgeRevoked, "the centre rejects this site's credential; the site keeps serving its images: run flotilla edge add " + link.as.name +
			" --allow PATTERN at the centre, with --replace if it still lists the site, and put the new token into the file of --edge-token-file"
	case link.pollErr != nil && !isUnusable, link.lastContact.IsZero():
		return admin.EdgeDisconnected, problem
	case report.Reason == sitelist.ReasonHeld:
		return admin.EdgeHeld, report.Message
	case report.Reason.IsLimit():
		return admin.EdgeWaiting, report.Message
	case report.Reason == sitelist.ReasonStaged && isKnown:
		return admin.EdgeStaged, ""
	case report.Reason != "" && report.Reason != sitelist.ReasonStaged:
		return admin.EdgeFailing, report.Message
	case !isKnown || report.Complete != report.Current:
		return admin.EdgeCopying, ""
	}
	return admin.EdgeComplete, ""
}

// EdgeStatus returns the site's status from its poller or its bundles, or ErrNotFound if the mesh is no site.
func (s *Site) EdgeStatus(ctx context.Context) (admin.EdgeStatus, error) {
	return s.findFullStatus(ctx, true)
}

// SummarizeEdge is EdgeStatus for a page that refreshes itself. It does not look for the blobs of complete bundles.
func (s *Site) SummarizeEdge(ctx context.Context) (admin.EdgeStatus, error) {
	return s.findFullStatus(ctx, false)
}

func (s *Site) findFullStatus(ctx context.Context, isThorough bool) (admin.EdgeStatus, error) {
	status, err := s.findStatus(ctx, isThorough)
	if err == nil && !s.hasLeftCentre(status) {
		status.WithoutImage = s.listTagsWithoutImage(ctx, status)
		status.Report.OwnSites = s.countOwnSites(ctx)
	}
	return status, err
}

// hasLeftCentre reports whether the mesh was a site, and is no longer one.
func (s *Site) hasLeftCentre(status admin.EdgeStatus) bool {
	hasCentre, _ := s.cfg.Mirror.HasCentre()
	return status.Centre == "" && !hasCentre && !status.ByBundles
}

func (s *Site) findStatus(ctx context.Context, isThorough bool) (admin.EdgeStatus, error) {
	if status, err := s.BundleStatus(ctx, isThorough); !errors.Is(err, oci.ErrNotFound) && s.cfg.URL == "" {
		return status, err
	}
	if status, isPoller := s.LocalStatus(); isPoller {
		return status, nil
	}
	record, err := loadEnrolment(s.cfg.Settings)
	if err != nil || (s.cfg.URL == "" && record.Sealed == nil) {
		return admin.EdgeStatus{}, cmp.Or(err, error(errNoSite))
	}
	for _, state := range s.fetchPeerStates(ctx) {
		if state.Status != nil {
			return *state.Status, nil
		}
	}
	status := s.describeLedger()
	status.Centre = s.cfg.URL
	status.Name = record.Name
	status.State = admin.EdgeDisconnected
	status.Problem = "not syncing with the centre: that requires a node with --edge-of, a quorum and a writable disk"
	if s.cfg.URL != "" {
		status.Problem = "not syncing with the centre: this node is starting, or has no quorum or no writable disk"
	}
	return status, nil
}

// Warnings returns a line for each condition of the site that an operator should know.
func (s *Site) Warnings(ctx context.Context) (lines []string) {
	status, err := s.findStatus(ctx, false)
	if err != nil && status.ByBundles {
		return []string{"it is not known whether the imported bundles are complete; see flotilla edge status"}
	}
	if err != nil || s.hasLeftCentre(status) {
		return nil
	}
	if status.Problem != "" && status.State != admin.EdgeWaiting {
		lines = append(lines, fmt.Sprintf("this site is %s: %s", status.State, status.Problem))
	}
	if problem := status.Report.IdentityProblem; problem != "" {
		lines = append(lines, "this site cannot apply its centre's new URL, CA, host names or key: "+problem)
	}
	if ahead := status.ClockAhead; ahead.Abs() >= clockWarningOffset {
		lines = append(lines, fmt.Sprintf("the clock of %s differs from the centre's by %s: set it; windows and budgets use the centre's time", status.Poller, ahead.Abs()))
	}
	if _, err := status.Settings.Location(); err != nil {
		lines = append(lines, fmt.Sprintf("this version does not know the time zone %s, so the window and the budget use UTC: upgrade it", status.Settings.TimeZone))
	}
	return lines
}
