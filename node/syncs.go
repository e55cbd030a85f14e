package node

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"
)

// Syncs implements api.Syncer.
func (n *Node) Syncs(ctx context.Context) ([]Sync, error) { return n.mirror.Syncs(ctx) }

// AddSync implements api.Syncer.
func (n *Node) AddSync(ctx context.Context, actor string, s Sync) (SyncChange, error) {
	return n.mirror.AddSync(ctx, actor, s)
}

// RemoveSync implements api.Syncer.
func (n *Node) RemoveSync(ctx context.Context, actor, repo string) (SyncChange, error) {
	return n.mirror.RemoveSync(ctx, actor, repo)
}

// RunSync implements api.Syncer.
func (n *Node) RunSync(ctx context.Context, repo string) error { return n.mirror.RunSync(ctx, repo) }

// SyncStatus implements api.Syncer.
func (n *Node) SyncStatus(ctx context.Context) (SyncsStatus, error) {
	status, err := n.mirror.SyncStatus(ctx)
	names := n.nodeNames()
	for i := range status.Syncs {
		status.Syncs[i].Node = names[status.Syncs[i].Node].Name
	}
	return status, err
}

// syncs is how the last run of each sync ended. Every node tells it.
func (p *parts) syncs(ch chan<- prometheus.Metric) {
	for _, s := range p.n.mirror.LastSyncs() {
		emit := func(name, help string, v float64) {
			desc := prometheus.NewDesc("flotilla_sync_"+name, help, []string{"sync"}, nil)
			ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, v, s.Repo)
		}
		if !s.Succeeded.IsZero() {
			emit("last_success_timestamp_seconds", "Unix time at which the last run of a sync ended that copied all that matched. Every node knows it of all syncs.", float64(s.Succeeded.Unix()))
		}
		emit("failed_tags", "Tags and repositories that the last run of a sync could not copy. Every node knows it of all syncs.", float64(s.Failed))
	}
}
