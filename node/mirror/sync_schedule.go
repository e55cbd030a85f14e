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

// syncsPath is where members ask each other, by POST, about the syncs that one runs.
const syncsPath = "/node/mirror/syncs"

// syncsQuestion asks a coordinator what it runs; the answer is a SyncStatus by key.
type syncsQuestion struct {
	Run string `json:"run,omitempty"` // key of a sync to begin first
}

// repeatEarly is when a sync is run again that gave up before its end.
const repeatEarly = 10 * time.Minute

// syncer has the syncs that run here.
type syncer struct {
	mu     sync.Mutex
	runs   map[string]*syncRun // by key
	shares map[string]*share   // by folder
}

// next is when a sync is due.
func (p *syncPlan) next() time.Time {
	if p.last.Of != p.revision {
		return time.Time{} // it has not been run as it is
	}
	if p.last.Early {
		return p.last.Ended.Add(min(p.Every, repeatEarly))
	}
	return p.last.Ended.Add(p.Every)
}

func (p *syncPlan) due() bool { return !time.Now().Before(p.next()) }

// StartSyncs begins the syncs that are due and whose upstream this node coordinates, and
// ends those that it should not run any more. It is to be called now and then.
func (m *Mirror) StartSyncs(ctx context.Context) {
	m.deleteOrphanedOutcomes(ctx)
	plans, err := m.syncPlans()
	runs := m.syncs.all()
	busy := len(runs) > 0
	for _, p := range plans {
		busy = busy || p.due()
	}
	if err == nil && !busy {
		return
	}
	if err == nil {
		err = m.Catalog.Sync(ctx) // another node may have run them just now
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
		if why := m.obsolete(ctx, r, byKey[key]); why != nil {
			r.stop(why)
		}
	}
	for _, p := range plans {
		u := m.syncUpstream(p)
		if !p.due() || u == nil || !u.IsOnline() {
			continue
		}
		if mine, _ := m.coordinates(ctx, u); mine {
			if err := m.begin(ctx, p, u); err != nil {
				m.Log.Warn("a sync could not begin", "repositories", p.Repo, "error", err)
			}
		}
	}
}

var errSyncChanged = errors.New("the sync has changed")

// obsolete says why a run is to end before its time, p being its sync by now.
func (m *Mirror) obsolete(ctx context.Context, r *syncRun, p *syncPlan) error {
	u := m.syncUpstream(r.plan)
	switch {
	case p == nil || p.revision != r.plan.revision:
		return errSyncChanged
	case u == nil || u.Revision != r.u.Revision:
		return errors.New("the upstream has changed")
	}
	if mine, sure := m.coordinates(ctx, u); sure && !mine {
		return errors.New("another node coordinates the upstream")
	}
	return nil
}

// coordinates reports whether this node is the coordinator of u. It is sure of that
// unless a node that comes first does not answer.
func (m *Mirror) coordinates(ctx context.Context, u *upstreamConfig) (mine, sure bool) {
	if !m.Outside {
		return false, true
	}
	for _, id := range m.rankCoordinators(u) {
		if id == m.ID {
			return true, true
		}
		if _, err := m.syncsAt(ctx, id, syncsQuestion{}); !errors.Is(err, errNoEgress) {
			return false, err == nil
		}
	}
	return false, true
}

// begin runs a sync in the background, unless it runs. One that has changed since it
// began is begun anew.
func (m *Mirror) begin(ctx context.Context, p *syncPlan, u *upstreamConfig) error {
	o, err := m.clientFor(u)
	if err != nil {
		return err
	}
	s, r := &m.syncs, newSyncRun(p, u, o)
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.runs[p.key]
	if old != nil && old.plan.revision == p.revision {
		return nil
	}
	if s.runs == nil {
		s.runs = map[string]*syncRun{}
	}
	begun := m.goBackground(ctx, func(ctx context.Context) {
		m.Log.Info("a sync begins", "repositories", p.Repo)
		if err := r.execute(ctx); ctx.Err() == nil {
			m.storeOutcome(ctx, r, err)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.runs[p.key] == r {
			delete(s.runs, p.key)
		}
	})
	if !begun {
		return errStopping
	}
	if old != nil {
		old.stop(errSyncChanged)
	}
	s.runs[p.key] = r
	return nil
}

// all returns the runs by key.
func (s *syncer) all() map[string]*syncRun {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.runs)
}

// shareOf returns what all syncs from one upstream share at this node.
func (s *syncer) shareOf(folder string) *share {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.shares == nil {
		s.shares = map[string]*share{}
	}
	if s.shares[folder] == nil {
		s.shares[folder] = newShare()
	}
	return s.shares[folder]
}

// storeOutcome records how a run ended, so that any node can report it and the next coordinator
// does not repeat it. A run that was stopped, or whose sync has changed, leaves no outcome.
func (m *Mirror) storeOutcome(ctx context.Context, r *syncRun, runErr error) {
	if errors.Is(runErr, errRunStopped) {
		m.Log.Info("a sync ends early", "repositories", r.plan.Repo, "why", runErr)
		return
	}
	o := r.finalOutcome(runErr)
	m.Log.Info("a sync has ended", "repositories", o.Repo, "state", o.State, "tags", o.TagsDone, "moved", o.Moved, "failed", o.Failed, "why", o.Why)
	_, err := settings.Update(ctx, m.settings, "", func(p *settings.Plan) error {
		if err := r.stopIfChanged(); err != nil {
			return err
		}
		return outcomeTable().Put(p, r.plan.key, o)
	})
	if err != nil && !errors.Is(err, errSyncChanged) {
		m.Log.Warn("the end of a sync could not be recorded; it will be repeated", "repositories", o.Repo, "error", err)
	}
	m.deleteOrphanedOutcomes(ctx) // the sync may have been removed between the check and the write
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

// RunSync implements api.Syncer: the coordinator begins the sync, wherever it is asked for.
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
			return m.begin(ctx, p, u)
		}
		if id == m.ID {
			continue
		}
		if _, err := m.syncsAt(ctx, id, syncsQuestion{Run: p.key}); !errors.Is(err, errNoEgress) {
			return err
		}
	}
	return errNoNodeReachable
}

// syncsAt asks another node about the syncs that it runs.
func (m *Mirror) syncsAt(ctx context.Context, id string, q syncsQuestion) (running map[string]api.SyncStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*staleTimeout)
	defer cancel()
	body, err := m.postToPeer(ctx, id, syncsPath, q)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	if err := json.NewDecoder(io.LimitReader(body, maxPeerResponse)).Decode(&running); err != nil {
		return nil, fmt.Errorf("unreadable answer: %w", err)
	}
	return running, nil
}

// serveSyncs answers syncsAt.
func (m *Mirror) serveSyncs(refuse func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var q syncsQuestion
		err := decodeRequest(r, &q)
		if err == nil && !m.Outside {
			w.WriteHeader(http.StatusMisdirectedRequest)
			return
		}
		if err == nil && q.Run != "" {
			err = m.runHere(r.Context(), q.Run)
		}
		if err != nil {
			refuse(w, err)
			return
		}
		_ = json.NewEncoder(w).Encode(m.runsHere()) // who does not read it has gone
	}
}

func (m *Mirror) runHere(ctx context.Context, key string) error {
	if err := m.Catalog.Sync(ctx); err != nil {
		return err
	}
	plans, err := m.syncPlans()
	if err != nil {
		return err
	}
	for _, p := range plans {
		if u := m.syncUpstream(p); p.key == key && u != nil {
			return m.begin(ctx, p, u)
		}
	}
	return oci.ErrNotFound.Because("the sync has been removed")
}

// runsHere returns how far the runs at this node are, by key.
func (m *Mirror) runsHere() map[string]api.SyncStatus {
	all := map[string]api.SyncStatus{}
	for key, r := range m.syncs.all() {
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
	running := m.runningAnywhere(ctx)
	if plans, err = m.syncPlans(); err != nil { // again: a run that ended meanwhile is told of in one of the two
		return status, err
	}
	for _, p := range plans {
		s := p.last.SyncStatus
		s.Sync, s.Next = p.Sync, p.next()
		if now, runs := running[p.key]; runs {
			now.Succeeded = s.Succeeded
			s = now
		} else if p.due() {
			s.State, s.Why = api.SyncDue, m.waits(p)
		}
		status.Syncs = append(status.Syncs, s)
	}
	return status, nil
}

// LastSyncs returns how the last run of each sync ended, as this node knows it.
func (m *Mirror) LastSyncs() (all []api.SyncStatus) {
	plans, err := m.syncPlans()
	if err != nil {
		return nil
	}
	for _, p := range plans {
		s := p.last.SyncStatus
		s.Sync = p.Sync
		all = append(all, s)
	}
	return all
}

// waits says what keeps a sync from beginning that is due, if anything does.
func (m *Mirror) waits(p *syncPlan) string {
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

func (m *Mirror) runningAnywhere(ctx context.Context) map[string]api.SyncStatus {
	ctx, cancel := context.WithTimeout(ctx, staleTimeout)
	defer cancel()
	all := m.runsHere()
	var mu sync.Mutex
	var asking errgroup.Group
	asking.SetLimit(8)
	for _, n := range m.Ring().Nodes() {
		if n.ID == m.ID || n.Down {
			continue
		}
		asking.Go(func() error {
			there, err := m.syncsAt(ctx, n.ID, syncsQuestion{})
			if err != nil {
				return nil // the last outcome is told
			}
			mu.Lock()
			defer mu.Unlock()
			maps.Copy(all, there)
			return nil
		})
	}
	_ = asking.Wait() // always nil
	return all
}
