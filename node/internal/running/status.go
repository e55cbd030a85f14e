package running

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

const (
	// summaryTimeout is how long the status of the mesh waits for an assessment.
	summaryTimeout = 3 * time.Second
	// maxSummaryAge is the age up to which the status then shows the last one.
	maxSummaryAge = time.Minute
	assessTimeout = 45 * time.Second
)

// assessment is a result of Service.assess. It is immutable.
type assessment struct {
	list   admin.MachineList
	runs   currentRuns
	err    error
	began  time.Time
	blocks uint64 // Config.BlocksRevision when it began
}

// Run makes the assessments that other methods ask for, until ctx ends.
func (s *Service) Run(ctx context.Context) {
	for {
		select {
		case <-s.statusWanted:
		case <-ctx.Done():
			return
		}
		next := assessment{began: time.Now(), blocks: s.cfg.BlocksRevision()}
		limited, cancel := context.WithTimeout(ctx, assessTimeout)
		next.list, next.runs, next.err = s.assess(limited)
		cancel()
		select {
		case <-s.statusWanted: // a caller that needs a newer one asks again
		default:
		}
		s.status.Store(cached.Entry[assessment]{Value: next})
	}
}

// isInUse reports whether any machine has reported lately.
func (s *Service) isInUse() bool {
	u, err := s.currentUnion()
	return err != nil || u.isInUse() || !s.reports.isEmpty()
}

// requestAssessment returns the last assessment. If that began before since or before a block, it asks for a new one, and also returns a
// channel that is closed when there is one.
func (s *Service) requestAssessment(since time.Time) (last assessment, updated <-chan struct{}) {
	if !s.isInUse() {
		return assessment{began: time.Now()}, nil
	}
	entry, updated := s.status.Peek()
	if !entry.Value.began.Before(since) && entry.Value.blocks == s.cfg.BlocksRevision() {
		return entry.Value, nil
	}
	backoff.Wake(s.statusWanted)
	return entry.Value, updated
}

// awaitAssessment returns an assessment that began at most maxAge ago, or the last one when ctx ends.
func (s *Service) awaitAssessment(ctx context.Context, maxAge time.Duration) (_ assessment, isFresh bool) {
	for since := time.Now().Add(-maxAge); ; {
		last, updated := s.requestAssessment(since)
		if updated == nil {
			return last, true
		}
		select {
		case <-updated:
		case <-ctx.Done():
			return last, false
		}
	}
}

// ListMachines implements api.Machines.
func (s *Service) ListMachines(ctx context.Context) (admin.MachineList, error) {
	a, isFresh := s.awaitAssessment(ctx, s.cfg.Interval/10)
	if !isFresh {
		return admin.MachineList{}, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	return a.list, a.err
}

// Summarize returns admin.Status.Running.
func (s *Service) Summarize(ctx context.Context) *sitelist.RunningSummary {
	ctx, cancel := context.WithTimeout(ctx, summaryTimeout)
	defer cancel()
	a, _ := s.awaitAssessment(ctx, s.cfg.Interval/2)
	if a.err != nil || time.Since(a.began) > maxSummaryAge || !s.isInUse() {
		return nil
	}
	return &a.list.Summary
}

// PeekList returns the last assessment without waiting, and asks for a new one if that is older than refreshAge. It is for
// callers that poll. isKnown is false if the last one has failed, or is much older.
func (s *Service) PeekList(refreshAge time.Duration) (list admin.MachineList, isKnown bool) {
	a, _ := s.requestAssessment(time.Now().Add(-refreshAge))
	return a.list, a.err == nil && time.Since(a.began) < 2*refreshAge+maxSummaryAge
}

// DescribeProblems returns a line for each of the first n images and machines of list that need attention.
func DescribeProblems(list admin.MachineList, n int) (lines []string) {
	for _, i := range list.Images {
		if !i.Held && len(lines) < n {
			lines = append(lines, i.Name+admin.DescribePods(i.Pods[:min(len(i.Pods), 1)])+": "+i.Cause)
		}
	}
	for _, m := range list.Machines {
		if m.Verdict != admin.MachineUsesMesh && len(lines) < n {
			lines = append(lines, "Kubernetes node "+m.Machine+": "+m.Cause)
		}
	}
	return lines
}

const seeMachines = "; see flotilla machines"

// ImageWarnings returns the lines of a status about running images. They name none, because every account may read them.
func (s *Service) ImageWarnings(status admin.Status) []string {
	switch r := status.Running; {
	case r == nil && s.isInUse():
		return []string{"it is not known yet whether the running images are stored" + seeMachines}
	case r != nil && r.CountUnstored() > 0:
		return []string{admin.Pluralize(r.CountUnstored(), "running image is", "running images are") + " not stored" + seeMachines}
	}
	return nil
}

// BlockedWarnings returns the line of a status about blocked images that the mesh's own machines run.
func BlockedWarnings(status admin.Status) []string {
	if r := status.Running; r != nil && r.Blocked > 0 {
		return []string{admin.Pluralize(r.Blocked, "running image is", "running images are") + " blocked" + seeMachines}
	}
	return nil
}

// ListBlocked returns the running images that are blocked. If no new assessment is ready in time, it uses the last one.
// unknown says which others may run.
func (s *Service) ListBlocked(ctx context.Context) (_ []admin.RunningImageStatus, unknown block.UnknownRuns) {
	ctx, cancel := context.WithTimeout(ctx, summaryTimeout)
	defer cancel()
	a, isFresh := s.awaitAssessment(ctx, s.cfg.Interval/2)
	blocked := slices.DeleteFunc(slices.Clone(a.list.Images), func(i admin.RunningImageStatus) bool { return i.Blocked == "" })

	unknown = a.runs.unknown
	unknown.IsPartial = unknown.IsPartial || a.err != nil || !isFresh
	return blocked, unknown
}

// BypassWarnings returns the line of a status about machines that do not pull through the mesh.
func BypassWarnings(status admin.Status) []string {
	if r := status.Running; r != nil && r.Bypassing > 0 {
		return []string{admin.Pluralize(r.Bypassing, "Kubernetes node does", "Kubernetes nodes do") + " not pull through the mesh" + seeMachines}
	}
	return nil
}

// UnknownWarnings returns the line of a status about machines that do not report, or have no verdict.
func UnknownWarnings(status admin.Status) []string {
	switch r := status.Running; {
	case r == nil:
	case r.Machines == 0:
		return []string{"no Kubernetes node has recently reported its running images; check the mirror agents"}
	case r.Machines > r.UsingMesh+r.Bypassing:
		return []string{"it is not known whether " + admin.Pluralize(r.Machines-r.UsingMesh-r.Bypassing, "Kubernetes node pulls", "Kubernetes nodes pull") + " through the mesh" + seeMachines}
	}
	return nil
}
