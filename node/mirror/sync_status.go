package mirror

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// overdueDelay is how long a sync may be due or running before it is reported. A sync that cannot
// start, or that never ends, leaves no outcome, so only the time shows that it is behind.
const overdueDelay = time.Hour

// isOverdue reports whether the run that is due should have ended by now.
func (p *syncPlan) isOverdue(now time.Time) bool {
	due := p.nextRunTime()
	if p.last.Of != p.revision && p.added.Sub(now) <= maxClockSkew {
		due = p.added // zero if an older version stored the sync: unknown is not ok
	}
	return now.After(p.hours.nextOpenTime(due).Add(overdueDelay))
}

// storedStatus returns the sync's status from the stored settings alone, with the counters of its last run.
func (p *syncPlan) storedStatus(now time.Time) admin.SyncStatus {
	s := p.last.SyncStatus
	s.Sync, s.Added, s.Overdue = p.Sync, p.added, p.isOverdue(now)
	if p.last.Of != p.revision {
		s.State = admin.SyncDue
	}
	return s
}

// LastSyncs returns the outcome of each sync's last run, from this node's replica.
func (m *Mirror) LastSyncs() (all []admin.SyncStatus) {
	plans, err := m.syncPlans()
	if err != nil {
		return nil
	}
	for _, p := range plans {
		all = append(all, p.storedStatus(time.Now()))
	}
	return all
}

// SyncWarnings returns the lines of the status about syncs. Every account may read them, so they
// name no repository.
func (m *Mirror) SyncWarnings() []string {
	if _, err := m.syncPlans(); err != nil {
		return []string{"it is unknown whether the syncs are current, because their settings cannot be read"}
	}
	return describeSyncsBehind(m.LastSyncs())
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

// OnLoss marks the syncs that cover one of repos as behind, also those that are running, so that they run again
// soon. Call it when these repositories have lost content; nil stands for all repositories.
func (m *Mirror) OnLoss(ctx context.Context, repos []string) error {
	if plans, err := m.syncPlans(); err != nil || len(plans) == 0 {
		return err
	}
	_, err := settings.Update(ctx, m.settings, "", func(change *settings.Plan) error {
		plans, err := m.syncPlans()
		for _, p := range plans {
			isCovered := func(repo string) bool { return p.coversRepo(m.upstreams.Current(), repo) }
			if o := p.last; repos == nil || slices.ContainsFunc(repos, isCovered) {
				o.Losses++
				o.markLoss()
				err = cmp.Or(err, outcomeTable().Put(change, p.key, o))
			}
		}
		return err
	})
	return err
}
