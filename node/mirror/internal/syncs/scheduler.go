package syncs

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/tasks"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

// failedSyncRetryDelay replaces a sync's interval, if that is longer, after a run that was aborted
// or had a temporary failure.
const failedSyncRetryDelay = 10 * time.Minute

// maxClockSkew is how far the clock of the node that ran a sync may be ahead of this node's.
const maxClockSkew = time.Minute

// statusTimeout is how long a status waits for the runs of other nodes.
const statusTimeout = 2 * time.Second

// Mesh is how a Scheduler reaches other nodes and the upstreams.
type Mesh interface {
	ListMembers() []ring.Node
	// RankCoordinators returns the live nodes that can coordinate u, in order of preference.
	RankCoordinators(u *upstreams.Upstream) []string
	// AskPeer returns what Scheduler.AnswerPeer returns at the node id, or upstreams.ErrNoEgress.
	AskPeer(ctx context.Context, id, startKey string) (map[string]admin.SyncStatus, error)
	// NewCopier prepares a run at this node. It starts nothing.
	NewCopier(*Run) (Copier, error)
}

// Config holds what a Scheduler needs from its mirror. All fields are required.
type Config struct {
	ID        string // this node's UUID
	HasEgress bool   // whether this node may contact upstreams
	Mesh      Mesh
	// SummarizeError words a failure for the status.
	SummarizeError func(error) string
	Background     *tasks.Group
	Log            *slog.Logger
}

// Scheduler starts and stops the runs at one node. It is safe for concurrent use.
type Scheduler struct {
	cfg   Config
	store *Store

	mu   sync.Mutex
	runs map[string]*Run // by the sync's key
}

// NewScheduler returns a Scheduler for the syncs in store, and starts no goroutine.
func NewScheduler(store *Store, cfg Config) *Scheduler {
	return &Scheduler{cfg: cfg, store: store, runs: map[string]*Run{}}
}

// nextRunTime returns when the sync is due.
func (p *Plan) nextRunTime() time.Time {
	if p.last.Of != p.revision {
		return time.Time{} // this revision of the sync has never run
	}
	if time.Until(p.last.Ended) > maxClockSkew {
		return time.Time{} // a wrong clock dated the last run, so its age is unknown
	}
	if p.isUpstreamChanged && p.last.State == admin.SyncBehind {
		return p.last.Ended // the change may be the remedy, such as a new password
	}
	if p.last.IsOvertaken {
		return p.last.Ended
	}
	if p.last.Early {
		return p.last.Ended.Add(min(p.Every, failedSyncRetryDelay))
	}
	return p.last.Ended.Add(p.Every)
}

// isRequested reports whether an operator has asked for a run, and none has begun and ended since.
func (p *Plan) isRequested() bool { return p.last.RequestOf != 0 && p.last.RequestOf == p.revision }

func (p *Plan) isDue() bool { return p.isRequested() || !time.Now().Before(p.nextRunTime()) }

// mayRunAt reports whether the sync's hours allow a run. They do not limit a requested one.
func (p *Plan) mayRunAt(now time.Time) bool { return p.isRequested() || p.hours.contains(now) }

// StartDue starts the syncs that are due and whose upstream this node coordinates, and stops the
// runs that have become obsolete. Call it periodically.
func (s *Scheduler) StartDue(ctx context.Context) {
	s.store.deleteOrphanedOutcomes(ctx)
	plans, err := s.store.currentPlans()
	runs := s.snapshotRuns()
	hasWork := len(runs) > 0
	for _, p := range plans {
		hasWork = hasWork || (p.isDue() && p.mayRunAt(time.Now()))
	}
	if err == nil && !hasWork {
		return
	}
	if err == nil {
		err = s.store.settings.Sync(ctx) // another node may have just finished a run
	}
	if err == nil {
		plans, err = s.store.currentPlans()
	}
	if err != nil {
		s.cfg.Log.Info("syncs wait for the metadata", "error", err)
		return
	}
	byKey := map[string]*Plan{}
	for _, p := range plans {
		byKey[p.key] = p
	}
	for key, r := range runs {
		if why := s.reasonToStopRun(ctx, r, byKey[key]); why != nil {
			r.stop(why)
		}
	}
	for _, p := range plans {
		u := s.store.findUpstream(p)
		if !p.isDue() || !p.mayRunAt(time.Now()) || u == nil || !u.IsOnline() {
			continue
		}
		if isCoordinator, _ := s.isCoordinatorOf(ctx, u); isCoordinator {
			if err := s.startRun(ctx, p, u); err != nil {
				s.cfg.Log.Warn("a sync could not begin", "repositories", p.Repo, "error", err)
			}
		}
	}
}

var errSyncChanged = errors.New("the sync has changed")

// reasonToStopRun returns why a run is obsolete, or nil. current is the sync as it is stored now, or
// nil if it was removed.
func (s *Scheduler) reasonToStopRun(ctx context.Context, r *Run, current *Plan) error {
	u := s.store.findUpstream(r.Plan)
	switch {
	case current == nil || current.revision != r.Plan.revision:
		return errSyncChanged
	case u == nil || u.Revision != r.Upstream.Revision:
		return upstreams.ErrChanged
	case r.isScheduled && !current.hours.contains(time.Now()):
		return errors.New("its time window (--hours) has ended")
	}
	if isCoordinator, isCertain := s.isCoordinatorOf(ctx, u); isCertain && !isCoordinator {
		return errors.New("another node coordinates the upstream")
	}
	return nil
}

// isCoordinatorOf reports whether this node is the coordinator of u. isCertain is false if a node
// that ranks before it does not respond.
func (s *Scheduler) isCoordinatorOf(ctx context.Context, u *upstreams.Upstream) (isCoordinator, isCertain bool) {
	if !s.cfg.HasEgress {
		return false, true
	}
	for _, id := range s.cfg.Mesh.RankCoordinators(u) {
		if id == s.cfg.ID {
			return true, true
		}
		if _, err := s.cfg.Mesh.AskPeer(ctx, id, ""); !errors.Is(err, upstreams.ErrNoEgress) {
			return false, err == nil
		}
	}
	return false, true
}

// startRun runs a sync in the background, unless this revision of it is running. A run of an
// earlier revision is stopped.
func (s *Scheduler) startRun(ctx context.Context, p *Plan, u *upstreams.Upstream) error {
	r := &Run{Plan: p, Upstream: u, store: s.store, summarize: s.cfg.SummarizeError}
	r.isScheduled = !p.isRequested() && p.hours.contains(time.Now())
	r.status = admin.SyncStatus{Sync: p.Sync, Node: s.cfg.ID, Began: time.Now()}
	copier, err := s.cfg.Mesh.NewCopier(r)
	if err != nil {
		return err
	}
	r.copier = copier
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.runs[p.key]
	if old != nil && old.Plan.revision == p.revision {
		return nil
	}
	isStarted := s.cfg.Background.Start(ctx, func(ctx context.Context) {
		s.cfg.Log.Info("a sync begins", "repositories", p.Repo)
		err := r.execute(ctx)
		isStored := ctx.Err() == nil && s.store.storeOutcome(ctx, r, err)
		s.removeRun(r)
		if isStored {
			s.StartDue(ctx) // a loss or a request during the run has made the next one due
		}
	})
	if !isStarted {
		return work.ErrStopping
	}
	if old != nil {
		old.stop(errSyncChanged)
	}
	s.runs[p.key] = r
	return nil
}

// removeRun forgets a run that has ended, unless another has replaced it.
func (s *Scheduler) removeRun(r *Run) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.runs[r.Plan.key] == r {
		delete(s.runs, r.Plan.key)
	}
}

// snapshotRuns returns a copy of the map of running syncs.
func (s *Scheduler) snapshotRuns() map[string]*Run {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.runs)
}

// RunNow has the sync of a pattern run, whatever its schedule and hours. Any node accepts the request. A run that is under way
// may have listed the upstream's tags already, so another follows it.
func (s *Scheduler) RunNow(ctx context.Context, repo string) error {
	p, u, err := s.findRunnable(ctx, repo)
	if err != nil {
		return err
	}
	if err := s.store.storeRequest(ctx, p); err != nil {
		return err
	}
	return s.startAtCoordinator(ctx, p.key, u)
}

// StartNew starts a sync that has just been added or changed, ahead of its coordinator's next call of StartDue.
func (s *Scheduler) StartNew(ctx context.Context, repo string) error {
	p, u, err := s.findRunnable(ctx, repo)
	if err != nil {
		return err
	}
	return s.startAtCoordinator(ctx, p.key, u)
}

// findRunnable returns the sync of a pattern and its upstream, or an error if no node may contact that now.
func (s *Scheduler) findRunnable(ctx context.Context, repo string) (*Plan, *upstreams.Upstream, error) {
	p, err := s.store.findSync(ctx, repo)
	if err != nil {
		return nil, nil, err
	}

	u := s.store.findUpstream(p)
	if u == nil || !u.IsOnline() {
		return nil, nil, oci.ErrUnavailable.Because("%s is not contacted now: it is offline or removed", p.folder)
	}
	if len(s.cfg.Mesh.RankCoordinators(u)) == 0 {
		return nil, nil, upstreams.ErrNoNodeReachable
	}
	return p, u, nil
}

// startAtCoordinator starts the sync with this key at the first coordinator of u that may contact it.
func (s *Scheduler) startAtCoordinator(ctx context.Context, key string, u *upstreams.Upstream) error {
	for _, id := range s.cfg.Mesh.RankCoordinators(u) {
		if id == s.cfg.ID && s.cfg.HasEgress {
			return s.startByKey(ctx, key)
		}
		if id == s.cfg.ID {
			continue
		}
		if _, err := s.cfg.Mesh.AskPeer(ctx, id, key); !errors.Is(err, upstreams.ErrNoEgress) {
			return err
		}
	}
	return upstreams.ErrNoNodeReachable
}

// AnswerPeer returns the status of this node's runs, by key. Unless startKey is empty, it first starts that sync.
func (s *Scheduler) AnswerPeer(ctx context.Context, startKey string) (map[string]admin.SyncStatus, error) {
	if startKey != "" {
		if err := s.startByKey(ctx, startKey); err != nil {
			return nil, err
		}
	}
	return s.localRunStatuses(), nil
}

// startByKey starts a sync on this node. It first catches up with the leader, because the sync may have
// just been added or requested.
func (s *Scheduler) startByKey(ctx context.Context, key string) error {
	if err := s.store.settings.Sync(ctx); err != nil {
		return err
	}
	plans, err := s.store.currentPlans()
	if err != nil {
		return err
	}
	for _, p := range plans {
		if u := s.store.findUpstream(p); p.key == key && u != nil {
			return s.startRun(ctx, p, u)
		}
	}
	return oci.ErrNotFound.Because("the sync has been removed")
}

// localRunStatuses returns the live status of each sync that runs on this node, by key.
func (s *Scheduler) localRunStatuses() map[string]admin.SyncStatus {
	all := map[string]admin.SyncStatus{}
	for key, r := range s.snapshotRuns() {
		all[key] = r.liveStatus()
	}
	return all
}
