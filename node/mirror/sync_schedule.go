package mirror

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// syncsPath is the peer route that starts a sync at a node, and lists the syncs running there.
const syncsPath = "/node/mirror/syncs"

// syncsRequest is the body of a POST to syncsPath. The response maps sync keys to their live status.
type syncsRequest struct {
	Run string `json:"run,omitempty"` // key of a sync to start before responding
}

// failedSyncRetryDelay replaces a sync's interval, if that is longer, after a run that was aborted
// or had a temporary failure.
const failedSyncRetryDelay = 10 * time.Minute

// maxClockSkew is how far the clock of the node that ran a sync may be ahead of this node's.
const maxClockSkew = time.Minute

// syncScheduler tracks the syncs that run on this node.
type syncScheduler struct {
	mu     sync.Mutex
	runs   map[string]*syncRun    // by the sync's key
	limits map[string]*copyLimits // by the upstream's folder
}

// nextRunTime returns when the sync is due.
func (p *syncPlan) nextRunTime() time.Time {
	if p.last.Of != p.revision {
		return time.Time{} // this revision of the sync has never run
	}
	if time.Until(p.last.Ended) > maxClockSkew {
		return time.Time{} // a wrong clock dated the last run, so its age is unknown
	}
	if p.isUpstreamChanged && p.last.State == api.SyncBehind {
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

func (p *syncPlan) isDue() bool { return !time.Now().Before(p.nextRunTime()) }

// StartSyncs starts the syncs that are due and whose upstream this node coordinates, and stops the
// runs that have become obsolete. Call it periodically.
func (m *Mirror) StartSyncs(ctx context.Context) {
	m.deleteOrphanedOutcomes(ctx)
	plans, err := m.syncPlans()
	runs := m.syncs.snapshotRuns()
	hasWork := len(runs) > 0
	for _, p := range plans {
		hasWork = hasWork || (p.isDue() && p.hours.contains(time.Now()))
	}
	if err == nil && !hasWork {
		return
	}
	if err == nil {
		err = m.Catalog.Sync(ctx) // another node may have just finished a run
	}
	if err == nil {
		plans, err = m.syncPlans()
	}
	if err != nil {
		m.Log.Info("syncs wait for the metadata", "error", err)
		return
	}
	byKey := map[string]*syncPlan{}
	for _, p := range plans {
		byKey[p.key] = p
	}
	for key, r := range runs {
		if why := m.reasonToStopRun(ctx, r, byKey[key]); why != nil {
			r.stop(why)
		}
	}
	for _, p := range plans {
		u := m.syncUpstream(p)
		if !p.isDue() || !p.hours.contains(time.Now()) || u == nil || !u.IsOnline() {
			continue
		}
		if isCoordinator, _ := m.isCoordinatorOf(ctx, u); isCoordinator {
			if err := m.startSyncRun(ctx, p, u); err != nil {
				m.Log.Warn("a sync could not begin", "repositories", p.Repo, "error", err)
			}
		}
	}
}

var errSyncChanged = errors.New("the sync has changed")

// reasonToStopRun returns why a run is obsolete, or nil. current is the sync as it is stored now, or
// nil if it was removed.
func (m *Mirror) reasonToStopRun(ctx context.Context, r *syncRun, current *syncPlan) error {
	u := m.syncUpstream(r.plan)
	switch {
	case current == nil || current.revision != r.plan.revision:
		return errSyncChanged
	case u == nil || u.Revision != r.u.Revision:
		return errUpstreamChanged
	case r.isScheduled && !current.hours.contains(time.Now()):
		return errors.New("its hours have ended")
	}
	if isCoordinator, isCertain := m.isCoordinatorOf(ctx, u); isCertain && !isCoordinator {
		return errors.New("another node coordinates the upstream")
	}
	return nil
}

// isCoordinatorOf reports whether this node is the coordinator of u. isCertain is false if a node
// that ranks before it does not respond.
func (m *Mirror) isCoordinatorOf(ctx context.Context, u *upstreamConfig) (isCoordinator, isCertain bool) {
	if !m.Outside {
		return false, true
	}
	for _, id := range m.rankCoordinators(u) {
		if id == m.ID {
			return true, true
		}
		if _, err := m.queryPeerSyncs(ctx, id, syncsRequest{}); !errors.Is(err, errNoEgress) {
			return false, err == nil
		}
	}
	return false, true
}

// startSyncRun runs a sync in the background, unless this revision of it is running. A run of an
// earlier revision is stopped.
func (m *Mirror) startSyncRun(ctx context.Context, p *syncPlan, u *upstreamConfig) error {
	client, err := m.clientFor(u)
	if err != nil {
		return err
	}
	s := &m.syncs
	r := newSyncRun(p, u, client)
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.runs[p.key]
	if old != nil && old.plan.revision == p.revision {
		return nil
	}
	if s.runs == nil {
		s.runs = map[string]*syncRun{}
	}
	isStarted := m.goBackground(ctx, func(ctx context.Context) {
		m.Log.Info("a sync begins", "repositories", p.Repo)
		err := r.execute(ctx)
		isOvertaken := ctx.Err() == nil && m.storeOutcome(ctx, r, err)
		s.removeRun(r)
		if isOvertaken {
			m.StartSyncs(ctx)
		}
	})
	if !isStarted {
		return errStopping
	}
	if old != nil {
		old.stop(errSyncChanged)
	}
	s.runs[p.key] = r
	return nil
}

// removeRun forgets a run that has ended, unless another has replaced it.
func (s *syncScheduler) removeRun(r *syncRun) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.runs[r.plan.key] == r {
		delete(s.runs, r.plan.key)
	}
}

// snapshotRuns returns a copy of the map of running syncs.
func (s *syncScheduler) snapshotRuns() map[string]*syncRun {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.runs)
}

// limitsFor returns the limits that all background copies from one upstream share on this node.
func (s *syncScheduler) limitsFor(folder string) *copyLimits {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.limits == nil {
		s.limits = map[string]*copyLimits{}
	}
	if s.limits[folder] == nil {
		s.limits[folder] = newCopyLimits()
	}
	return s.limits[folder]
}

// storeOutcome records how a run ended, so that any node can report it and the next coordinator
// does not repeat it. A run that was stopped, or whose sync has changed, leaves no outcome. It
// reports whether a loss during the run has made the next one due.
func (m *Mirror) storeOutcome(ctx context.Context, r *syncRun, runErr error) (isOvertaken bool) {
	if errors.Is(runErr, errRunStopped) {
		m.Log.Info("a sync ends early", "repositories", r.plan.Repo, "why", runErr)
		return false
	}
	o := r.finalOutcome(runErr)
	m.Log.Info("a sync has ended", "repositories", o.Repo, "state", o.State, "tags", o.TagsDone, "moved", o.Moved, "failed", o.Failed, "why", o.Why)
	_, err := settings.Update(ctx, m.settings, "", func(p *settings.Plan) error {
		if err := r.stopIfChanged(); err != nil {
			return err
		}
		stored, err := outcomeTable().Rows(p)
		if err != nil {
			return err
		}
		for _, row := range stored {
			if row.ID == r.plan.key && row.Value.Losses != o.Losses {
				o.Losses = row.Value.Losses
				o.IsOvertaken = true
				o.markLoss()
			}
		}
		return outcomeTable().Put(p, r.plan.key, o)
	})
	if err != nil && !errors.Is(err, errSyncChanged) {
		m.Log.Warn("the end of a sync could not be recorded; it will be repeated", "repositories", o.Repo, "error", err)
	}
	m.deleteOrphanedOutcomes(ctx) // the sync may have been removed between the check and the write
	return err == nil && o.IsOvertaken
}

// deleteOrphanedOutcomes deletes stored outcomes whose sync does not exist. StartSyncs calls it
// regularly, so a failure is only logged.
func (m *Mirror) deleteOrphanedOutcomes(ctx context.Context) {
	// Outcomes are read first: a sync is older than its outcome, so the second read cannot miss it.
	outcomes, err := m.settings.List(syncedPrefix)
	if err != nil || len(outcomes) == 0 {
		return
	}
	syncs, err := m.settings.List(syncPrefix)
	if err != nil {
		return
	}
	for _, stored := range outcomes {
		key := syncPrefix + strings.TrimPrefix(stored.Key, syncedPrefix)
		if slices.ContainsFunc(syncs, func(s settings.Record) bool { return s.Key == key }) {
			continue
		}
		if _, err := m.settings.Change(ctx, "", settings.Change{Key: stored.Key, If: &stored.Revision}); err != nil {
			m.Log.Debug("could not delete the outcome of a removed sync", "key", stored.Key, "error", err)
		}
	}
}

// RunSync implements api.Syncer. Any node accepts the request, and the upstream's coordinator starts
// the run.
func (m *Mirror) RunSync(ctx context.Context, repo string) error {
	p, err := m.findSync(ctx, repo)
	if err != nil {
		return err
	}
	u := m.syncUpstream(p)
	if u == nil || !u.IsOnline() {
		return oci.ErrUnavailable.Because("%s is not asked now: it is offline or removed", p.folder)
	}
	for _, id := range m.rankCoordinators(u) {
		if id == m.ID && m.Outside {
			return m.startSyncRun(ctx, p, u)
		}
		if id == m.ID {
			continue
		}
		if _, err := m.queryPeerSyncs(ctx, id, syncsRequest{Run: p.key}); !errors.Is(err, errNoEgress) {
			return err
		}
	}
	return errNoNodeReachable
}

// queryPeerSyncs returns the status of the syncs that are running on the node id. If request.Run is set, that
// node first starts the sync with that key.
func (m *Mirror) queryPeerSyncs(ctx context.Context, id string, request syncsRequest) (running map[string]api.SyncStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*staleTimeout)
	defer cancel()
	body, err := m.postToPeer(ctx, id, syncsPath, request)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	if err := json.NewDecoder(io.LimitReader(body, maxPeerResponse)).Decode(&running); err != nil {
		return nil, fmt.Errorf("unreadable answer: %w", err)
	}
	return running, nil
}

// syncsHandler returns the handler that tells a peer which syncs are running on this node, after starting the
// sync that the request names, if any. A node that may not contact upstreams responds with 421.
func (m *Mirror) syncsHandler(writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var request syncsRequest
		err := decodeRequest(r, &request)
		if err == nil && !m.Outside {
			w.WriteHeader(http.StatusMisdirectedRequest)
			return
		}
		if err == nil && request.Run != "" {
			err = m.startSyncByKey(r.Context(), request.Run)
		}
		if err != nil {
			writeError(w, err)
			return
		}
		_ = json.NewEncoder(w).Encode(m.localRunStatuses()) // a write fails only if the peer has disconnected
	}
}

// startSyncByKey starts a sync on this node at a peer's request. It first catches up with the
// leader, because the sync may have just been added.
func (m *Mirror) startSyncByKey(ctx context.Context, key string) error {
	if err := m.Catalog.Sync(ctx); err != nil {
		return err
	}
	plans, err := m.syncPlans()
	if err != nil {
		return err
	}
	for _, p := range plans {
		if u := m.syncUpstream(p); p.key == key && u != nil {
			return m.startSyncRun(ctx, p, u)
		}
	}
	return oci.ErrNotFound.Because("the sync has been removed")
}

// localRunStatuses returns the live status of each sync that runs on this node, by key.
func (m *Mirror) localRunStatuses() map[string]api.SyncStatus {
	all := map[string]api.SyncStatus{}
	for key, r := range m.syncs.snapshotRuns() {
		all[key] = r.liveStatus()
	}
	return all
}

// SyncStatus implements api.Syncer.
func (m *Mirror) SyncStatus(ctx context.Context) (status api.SyncsStatus, err error) {
	if err := m.Catalog.Sync(ctx); err != nil {
		return status, err
	}
	plans, err := m.syncPlans()
	if err != nil || len(plans) == 0 {
		return status, err
	}
	running := m.collectRunStatuses(ctx)
	if plans, err = m.syncPlans(); err != nil { // read again, so that a run that ended during the query shows its stored outcome
		return status, err
	}
	for _, p := range plans {
		now := time.Now()
		s := p.storedStatus(now)
		s.Next = p.hours.nextOpenTime(p.nextRunTime())
		if live, isRunning := running[p.key]; isRunning {
			live.Succeeded = s.Succeeded
			live.Added = s.Added
			live.Overdue = s.Overdue
			s = live
		} else if p.isDue() && !p.hours.contains(now) {
			s.Next = p.hours.nextOpenTime(now)
			if s.State == api.SyncDue {
				s.State = api.SyncWaiting
				s.Why = "its hours are " + p.Hours + " UTC"
			}
		} else if p.isDue() {
			s.State, s.Why = api.SyncDue, m.whySyncCannotStart(p)
		}
		s.TagPatterns = p.Tags
		status.Syncs = append(status.Syncs, s)
	}
	return status, nil
}

// whySyncCannotStart explains what blocks a sync that is due, or returns "" if nothing does.
func (m *Mirror) whySyncCannotStart(p *syncPlan) string {
	u := m.syncUpstream(p)
	switch {
	case u == nil || u.Removed:
		return p.folder + " is no upstream any more"
	case u.Offline:
		return u.Host + " is offline by its settings"
	case len(m.rankCoordinators(u)) == 0:
		return errNoNodeReachable.Message
	}
	return ""
}

// collectRunStatuses returns the live status of the syncs running on any node that responds in time,
// by key.
func (m *Mirror) collectRunStatuses(ctx context.Context) map[string]api.SyncStatus {
	ctx, cancel := context.WithTimeout(ctx, staleTimeout)
	defer cancel()
	all := m.localRunStatuses()
	var mu sync.Mutex
	var queries errgroup.Group
	queries.SetLimit(8)
	for _, n := range m.Ring().Nodes() {
		if n.ID == m.ID || n.Down {
			continue
		}
		queries.Go(func() error {
			remote, err := m.queryPeerSyncs(ctx, n.ID, syncsRequest{})
			if err != nil {
				return nil // the status then shows the last stored outcome
			}
			mu.Lock()
			defer mu.Unlock()
			maps.Copy(all, remote)
			return nil
		})
	}
	_ = queries.Wait() // the goroutines return no errors
	return all
}
