package syncs

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// overdueDelay is how long a sync may be due or running before it is reported. A sync that cannot
// start, or that never ends, leaves no outcome, so only the time shows that it is behind.
const overdueDelay = time.Hour

// isOverdue reports whether the run that is due should have ended by now.
func (p *Plan) isOverdue(now time.Time) bool {
	due := p.nextRunTime()
	if p.last.Of != p.revision && p.added.Sub(now) <= maxClockSkew {
		due = p.added // zero if an older version stored the sync: unknown is not ok
	}
	return now.After(p.hours.nextOpenTime(due).Add(overdueDelay))
}

// storedStatus returns the sync's status from the stored settings alone, with the counters of its last run.
func (p *Plan) storedStatus(now time.Time) admin.SyncStatus {
	s := p.last.SyncStatus
	s.Sync, s.Added, s.Overdue = p.Sync, p.added, p.isOverdue(now)
	if p.last.Of != p.revision {
		s.State = admin.SyncDue
	}
	return s
}

// ListOutcomes returns the outcome of each sync's last run, from this node's replica.
func (st *Store) ListOutcomes() (all []admin.SyncStatus) {
	plans, err := st.currentPlans()
	if err != nil {
		return nil
	}
	for _, p := range plans {
		all = append(all, p.storedStatus(time.Now()))
	}
	return all
}

// Warnings returns the lines of the status about syncs. Every account may read them, so they
// name no repository.
func (st *Store) Warnings() []string {
	if _, err := st.currentPlans(); err != nil {
		return []string{"it is unknown whether the syncs are current, because their settings cannot be read"}
	}
	return describeSyncsBehind(st.ListOutcomes())
}

func describeSyncsBehind(all []admin.SyncStatus) []string {
	behind := 0
	for _, s := range all {
		if s.IsBehind() {
			behind++
		}
	}
	switch behind {
	case 0:
		return nil
	case 1:
		return []string{"1 sync is behind; see flotilla sync status"}
	}
	return []string{fmt.Sprintf("%d syncs are behind; see flotilla sync status", behind)}
}

// Status returns the state of all syncs, with the progress of those that run at any node.
func (s *Scheduler) Status(ctx context.Context) (status admin.SyncsStatus, err error) {
	if err := s.store.settings.Sync(ctx); err != nil {
		return status, err
	}
	plans, err := s.store.currentPlans()
	if err != nil || len(plans) == 0 {
		return status, err
	}
	running := s.CollectRuns(ctx)
	if plans, err = s.store.currentPlans(); err != nil { // read again, so that a run that ended during the query shows its stored outcome
		return status, err
	}
	for _, p := range plans {
		now := time.Now()
		one := p.storedStatus(now)
		one.Next = p.hours.nextOpenTime(p.nextRunTime())
		if p.isRequested() {
			one.Next = now
		}
		if live, isRunning := running[p.key]; isRunning {
			live.Succeeded = one.Succeeded
			live.Added = one.Added
			live.Overdue = one.Overdue
			one = live
		} else if p.isDue() && !p.mayRunAt(now) {
			one.Next = p.hours.nextOpenTime(now)
			if one.State == admin.SyncDue {
				one.State = admin.SyncWaiting
				one.Why = "its hours are " + p.Hours + " UTC"
			}
		} else if p.isDue() {
			one.State, one.Why = admin.SyncDue, s.whySyncCannotStart(p)
		}
		one.TagPatterns = p.Tags
		status.Syncs = append(status.Syncs, one)
	}
	return status, nil
}

// whySyncCannotStart explains what blocks a sync that is due, or returns "" if nothing does.
func (s *Scheduler) whySyncCannotStart(p *Plan) string {
	u := s.store.findUpstream(p)
	switch {
	case u == nil || u.Removed:
		return p.folder + " is no upstream any more"
	case u.Offline:
		return u.Host + " is offline by its settings"
	case len(s.cfg.Mesh.RankCoordinators(u)) == 0:
		return upstreams.ErrNoNodeReachable.Message
	}
	return ""
}

// CollectRuns returns the live status of the syncs running on any node that responds in time, by key. For the runs of
// the others, the status shows the last stored outcome.
func (s *Scheduler) CollectRuns(ctx context.Context) map[string]admin.SyncStatus {
	askForRuns := func(ctx context.Context, n ring.Node) (map[string]admin.SyncStatus, error) {
		return s.cfg.Mesh.AskPeer(ctx, n.ID, "")
	}
	all := s.localRunStatuses()
	others := slices.DeleteFunc(s.cfg.Mesh.ListMembers(), func(n ring.Node) bool { return n.ID == s.cfg.ID || n.Down })
	answers, _ := peer.Gather(ctx, others, nil, statusTimeout, askForRuns)
	for _, answer := range answers {
		maps.Copy(all, answer.Value)
	}
	return all
}
