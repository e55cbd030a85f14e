package node

import "github.com/flotilla-registry/flotilla/api/admin"

// collectSyncMetrics exports the result of each sync's last run. Every node reports all syncs.
func (n *Node) collectSyncMetrics(out scrape) {
	runs := n.mirror.LastSyncs()
	if out.isRedacted && len(runs) > 0 {
		runs = []admin.SyncStatus{summarizeSyncs(runs)}
	}
	for _, s := range runs {
		if !s.Succeeded.IsZero() {
			out.gauge("sync_last_success_timestamp_seconds", "Unix time at which the last run of a sync ended that copied all that matched. Every node knows it of all syncs.", float64(s.Succeeded.Unix()), label{"sync", s.Repo})
		}
		out.gauge("sync_failed_tags", "Tags and repositories that the last run of a sync could not copy. Every node knows it of all syncs.", float64(s.Failed), label{"sync", s.Repo})
		out.gauge("sync_skipped_tags", "Tags among the failed ones of a sync whose format is not supported, such as schema 1.", float64(s.Skipped), label{"sync", s.Repo})
		if !s.Added.IsZero() {
			out.gauge("sync_added_timestamp_seconds", "Unix time at which a sync was added or last changed. It is absent if an earlier release stored the sync.", float64(s.Added.Unix()), label{"sync", s.Repo})
		}
		out.gauge("sync_interval_seconds", "Time between the end of one run of a sync and the start of the next.", s.Every.Seconds(), label{"sync", s.Repo})
		out.gauge("sync_behind", "1 if the last run of a sync left images uncopied, or if a run has been due for an hour and has not ended.", boolToFloat(s.IsBehind()), label{"sync", s.Repo})
	}
}

// summarizeSyncs returns the oldest times and the total of failures, so that an alert on
// the summary fires whenever it would fire for one of the syncs.
func summarizeSyncs(runs []admin.SyncStatus) admin.SyncStatus {
	sum := admin.SyncStatus{Sync: admin.Sync{Repo: redactedName}}
	for _, s := range runs {
		sum.Failed, sum.Skipped, sum.Every = sum.Failed+s.Failed, sum.Skipped+s.Skipped, max(sum.Every, s.Every)
		sum.Overdue = sum.Overdue || s.IsBehind()
		if !s.Added.IsZero() && (sum.Added.IsZero() || s.Added.Before(sum.Added)) {
			sum.Added = s.Added
		}
		if !s.Succeeded.IsZero() && (sum.Succeeded.IsZero() || s.Succeeded.Before(sum.Succeeded)) {
			sum.Succeeded = s.Succeeded
		}
	}
	return sum
}
