package syncs

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// outcome is the stored result of a sync's last run.
type outcome struct {
	Of uint64 `json:"of"` // revision of the sync that ran
	admin.SyncStatus
	Early bool `json:"early,omitempty"` // the run was aborted, and is retried soon
	// UpstreamRevision is the revision of the upstream in the run; zero if an older version ran it.
	UpstreamRevision uint64 `json:"upstreamRevision,omitempty"`
	// Losses counts the calls of Store.OnLoss. A run that began before the last one proves nothing.
	Losses uint64 `json:"losses,omitempty"`
	// IsProven means that a run has found a live copy of each linked blob, and nothing has been lost since.
	IsProven bool `json:"proven,omitempty"`
	// IsOvertaken means that a loss was reported during the run, which may have repaired it. The next run tells.
	IsOvertaken bool `json:"overtaken,omitempty"`
	// Requests counts the calls of Store.storeRequest. A run that began before the last one does not answer it.
	Requests uint64 `json:"requests,omitempty"`
	// RequestOf is the revision of the sync for which a request is still unanswered, or zero.
	RequestOf uint64 `json:"requestOf,omitempty"`
}

// markLoss withdraws what o says about the sync's images.
func (o *outcome) markLoss() {
	if o.State == admin.SyncCurrent {
		o.State = admin.SyncBehind
		o.Why = "something in its repositories has been lost or deleted since its last run"
	}
	o.Early = true
	o.IsProven = false
}

// keepChangesDuringRun carries over the losses and requests that were stored while the run of o was under way.
func (o *outcome) keepChangesDuringRun(stored outcome) {
	if stored.Losses != o.Losses {
		o.Losses = stored.Losses
		o.IsOvertaken = true
		o.markLoss()
	}
	if stored.Requests != o.Requests {
		o.Requests = stored.Requests
		o.RequestOf = stored.RequestOf
	}
}

// OnLoss marks the syncs that cover one of repos as behind, also those that are running, so that they run again
// soon. Call it when these repositories have lost content; nil stands for all repositories.
func (st *Store) OnLoss(ctx context.Context, repos []string) error {
	if plans, err := st.currentPlans(); err != nil || len(plans) == 0 {
		return err
	}
	_, err := settings.Update(ctx, st.settings, "", func(change *settings.Plan) error {
		plans, err := st.currentPlans()
		for _, p := range plans {
			isCovered := func(repo string) bool { return p.CoversRepo(st.upstreams.Current(), repo) }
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

// storeRequest makes a sync due until a run has begun and ended. The request outlasts the coordinator, so that the
// outcome of an earlier run is never taken for its answer.
func (st *Store) storeRequest(ctx context.Context, requested *Plan) error {
	_, err := settings.Update(ctx, st.settings, "", func(change *settings.Plan) error {
		p, err := syncKind{st}.findPlan(change, requested.Repo)
		if err != nil {
			return err
		}

		o := p.last
		o.Requests++
		o.RequestOf = p.revision
		return outcomeTable().Put(change, p.key, o)
	})
	return err
}

// storeOutcome records how a run ended, so that any node can report it and the next coordinator
// does not repeat it. A run that was stopped, or whose sync has changed, leaves no outcome.
func (st *Store) storeOutcome(ctx context.Context, r *Run, runErr error) (isStored bool) {
	if errors.Is(runErr, errRunStopped) {
		st.log.Info("a sync ends early", "repositories", r.Plan.Repo, "why", runErr)
		return false
	}
	o := r.finalOutcome(runErr)
	st.log.Info("a sync has ended", "repositories", o.Repo, "state", o.State, "tags", o.TagsDone, "moved", o.Moved, "failed", o.Failed, "why", o.Why)
	_, err := settings.Update(ctx, st.settings, "", func(p *settings.Plan) error {
		if err := r.StopIfChanged(); err != nil {
			return err
		}
		stored, err := outcomeTable().Rows(p)
		if err != nil {
			return err
		}
		for _, row := range stored {
			if row.ID == r.Plan.key {
				o.keepChangesDuringRun(row.Value)
			}
		}
		return outcomeTable().Put(p, r.Plan.key, o)
	})
	if err != nil && !errors.Is(err, errSyncChanged) {
		st.log.Warn("the end of a sync could not be recorded; it will be repeated", "repositories", o.Repo, "error", err)
	}
	st.deleteOrphanedOutcomes(ctx) // the sync may have been removed between the check and the write
	return err == nil
}

// deleteOrphanedOutcomes deletes stored outcomes whose sync does not exist. StartDue calls it
// regularly, so a failure is only logged.
func (st *Store) deleteOrphanedOutcomes(ctx context.Context) {
	// Outcomes are read first: a sync is older than its outcome, so the second read cannot miss it.
	outcomes, err := st.settings.List(syncedPrefix)
	if err != nil || len(outcomes) == 0 {
		return
	}
	syncs, err := st.settings.List(syncPrefix)
	if err != nil {
		return
	}
	for _, stored := range outcomes {
		key := syncPrefix + strings.TrimPrefix(stored.Key, syncedPrefix)
		if slices.ContainsFunc(syncs, func(s settings.Record) bool { return s.Key == key }) {
			continue
		}
		if _, err := st.settings.Change(ctx, "", settings.Change{Key: stored.Key, If: &stored.Revision}); err != nil {
			st.log.Debug("could not delete the outcome of a removed sync", "key", stored.Key, "error", err)
		}
	}
}
