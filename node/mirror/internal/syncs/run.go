package syncs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

const (
	maxLiveFailures   = 100 // failed tags that the status of a running sync lists
	maxStoredFailures = 20  // failed tags that the stored outcome of a run lists
	maxListedSkipped  = 100 // skipped tags that both list in addition
)

// errRunStopped marks a run that was cancelled on purpose. Its outcome is not stored.
var errRunStopped = errors.New("stopped")

// Copier does the work of one Run.
type Copier interface {
	// Copy copies everything that the sync selects. A tag that fails goes to Run.RecordFailure, and the others
	// continue. An error means that the run ended before it had tried every tag.
	Copy(ctx context.Context) error
	// CurrentWait returns what the copy is waiting for, such as the end of a pull limit.
	CurrentWait() (why string, isWaiting bool)
}

// Run is one run of a sync, at the coordinator of its upstream. Its Copier reports to it.
type Run struct {
	Plan     *Plan
	Upstream *upstreams.Upstream

	store     *Store
	copier    Copier
	summarize func(error) string
	// isScheduled is false for a run that an operator requested. The end of the sync's hours does not stop it.
	isScheduled bool

	checkedVersion atomic.Uint64 // settings version at which the sync was last found unchanged

	statusMu  sync.Mutex              // guards the fields below
	cancel    context.CancelCauseFunc // nil until execute has begun
	endCause  error                   // of the first call of Abort
	status    admin.SyncStatus
	retrySoon bool // a tag failed for a temporary reason
}

// execute calls the copier with a context that Abort cancels.
func (r *Run) execute(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r.statusMu.Lock()
	r.cancel = cancel
	if r.endCause != nil {
		cancel(r.endCause)
	}
	r.statusMu.Unlock()
	return r.copier.Copy(ctx)
}

// stop cancels the run without an outcome. why is only logged.
func (r *Run) stop(why error) { r.Abort(fmt.Errorf("%w: %w", errRunStopped, why)) }

// Abort ends the run, which leaves the sync behind for this cause.
func (r *Run) Abort(cause error) {
	r.statusMu.Lock()
	defer r.statusMu.Unlock()
	if r.endCause == nil {
		r.endCause = cause
	}
	if r.cancel != nil {
		r.cancel(cause)
	}
}

// StopIfChanged stops the run and returns errSyncChanged if this replica knows that the sync was
// removed or changed, or that its upstream is no longer online.
func (r *Run) StopIfChanged() error {
	version := r.store.settings.Version()
	if version == r.checkedVersion.Load() {
		return nil
	}
	if u := r.store.upstreams.Current().ByFolder(r.Upstream.Folder); u == nil || !u.IsOnline() {
		r.stop(upstreams.ErrChanged)
		return errSyncChanged
	}
	plans, err := r.store.currentPlans()
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(plans, func(p *Plan) bool { return p.key == r.Plan.key && p.revision == r.Plan.revision }) {
		r.stop(errSyncChanged)
		return errSyncChanged
	}
	r.checkedVersion.Store(version)
	return nil
}

// UpdateStatus changes the counters of the run.
func (r *Run) UpdateStatus(change func(*admin.SyncStatus)) {
	r.statusMu.Lock()
	defer r.statusMu.Unlock()
	change(&r.status)
}

// RecordFailure adds a failed tag to the status, or with an empty tag, a failed repository.
func (r *Run) RecordFailure(repo, tag string, err error) {
	r.statusMu.Lock()
	defer r.statusMu.Unlock()
	r.retrySoon = r.retrySoon || errors.Is(err, oci.ErrUnavailable)
	r.status.Failed++
	failure := admin.SyncFailure{Repo: repo, Tag: tag, Why: r.summarize(err)}
	failure.Skipped = errors.Is(err, oci.ErrManifestInvalid) || errors.Is(err, oci.ErrManifestTooLarge)
	if failure.Skipped {
		r.status.Skipped++
	}
	// Each kind has its own limit, so that many old tags cannot hide a failure that has a remedy.
	if (failure.Skipped && r.status.Skipped <= maxListedSkipped) || (!failure.Skipped && r.status.Failed-r.status.Skipped <= maxLiveFailures) {
		r.status.Failures = append(r.status.Failures, failure)
	}
}

// liveStatus returns a snapshot of the running sync's status.
func (r *Run) liveStatus() admin.SyncStatus {
	why, isWaiting := r.copier.CurrentWait()
	r.statusMu.Lock()
	defer r.statusMu.Unlock()
	s := r.status
	s.Failures = slices.Clone(s.Failures)
	s.State = admin.SyncRunning
	if isWaiting {
		s.State = admin.SyncWaiting
		s.Why = why
	}
	return s
}

// finalOutcome returns the outcome to store. runErr is the result of execute.
func (r *Run) finalOutcome(runErr error) outcome {
	s := r.liveStatus()
	s.State = admin.SyncCurrent
	s.Why = ""
	s.Ended = time.Now()
	s.Succeeded = r.Plan.last.Succeeded
	failed := 0
	s.Failures = slices.DeleteFunc(s.Failures, func(f admin.SyncFailure) bool {
		if !f.Skipped {
			failed++
		}
		return !f.Skipped && failed > maxStoredFailures
	})
	switch {
	case runErr != nil:
		s.State, s.Why = admin.SyncBehind, r.summarize(runErr)
	case s.Failed > 0:
		s.State = admin.SyncBehind
	default:
		s.Succeeded = s.Ended
		if s.Tags == 0 {
			s.Why = "no tag at the upstream matches"
		}
	}
	r.statusMu.Lock()
	defer r.statusMu.Unlock()
	o := outcome{Of: r.Plan.revision, UpstreamRevision: r.Upstream.Revision, SyncStatus: s}
	o.Losses = r.Plan.last.Losses
	o.Requests = r.Plan.last.Requests
	o.Early = runErr != nil || r.retrySoon
	o.IsProven = !o.Early || r.Plan.IsProven()
	return o
}
