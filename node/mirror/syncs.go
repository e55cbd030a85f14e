package mirror

import (
	"context"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/syncs"
)

// CheckSync returns the mistakes in a sync that show without the mesh's upstreams.
func CheckSync(s admin.Sync) error { return syncs.Check(s) }

// Syncs implements api.Syncer.
func (m *Mirror) Syncs(ctx context.Context) ([]admin.Sync, error) { return m.syncs.List(ctx) }

// AddSync implements api.Syncer.
func (m *Mirror) AddSync(ctx context.Context, actor string, s admin.Sync, edit admin.SyncEdit) (admin.SyncChange, error) {
	return m.syncs.Add(ctx, actor, s, edit)
}

// EditSync implements api.MirrorEditor.
func (m *Mirror) EditSync(ctx context.Context, actor, repo string, edit admin.SyncEdit) (admin.Applied, error) {
	return m.syncs.Edit(ctx, actor, repo, edit)
}

// RemoveSync implements api.Syncer. The images that the sync copied stay, and keep their copies.
func (m *Mirror) RemoveSync(ctx context.Context, actor, repo string) (admin.SyncChange, error) {
	return m.syncs.Remove(ctx, actor, repo)
}

// RunSync implements api.Syncer. Any node accepts the request, and the upstream's coordinator starts the run.
func (m *Mirror) RunSync(ctx context.Context, repo string) error {
	return m.scheduler.RunNow(ctx, repo)
}

// startNewSync is a method because the store of syncs, which calls it, is created before the scheduler.
func (m *Mirror) startNewSync(ctx context.Context, repo string) error {
	return m.scheduler.StartNew(ctx, repo)
}

// SyncStatus implements api.Syncer.
func (m *Mirror) SyncStatus(ctx context.Context) (admin.SyncsStatus, error) {
	return m.scheduler.Status(ctx)
}

// StartSyncs starts the syncs that are due at this node, and stops obsolete runs. Call it periodically.
func (m *Mirror) StartSyncs(ctx context.Context) { m.scheduler.StartDue(ctx) }

// LastSyncs returns the outcome of each sync's last run, from this node's replica.
func (m *Mirror) LastSyncs() []admin.SyncStatus { return m.syncs.ListOutcomes() }

// SyncWarnings returns the lines of the status about syncs. They name no repository.
func (m *Mirror) SyncWarnings() []string { return m.syncs.Warnings() }

// OnLoss makes the syncs of repos run again soon. Call it when these have lost content; nil stands for all repositories.
func (m *Mirror) OnLoss(ctx context.Context, repos []string) error { return m.syncs.OnLoss(ctx, repos) }

// CoveringSync returns the last run of a sync that selects the repositories, tags and platforms of a pin.
func (m *Mirror) CoveringSync(repoPattern, tagPattern string, platforms []v1.Platform) (last admin.SyncStatus, found bool) {
	return m.syncs.FindCovering(repoPattern, tagPattern, platforms)
}

// TagFilters returns functions that report, for the settings in from, whether a repository is mirrored,
// and whether a sync may copy a tag of such a repository.
func (m *Mirror) TagFilters(from settings.Reader) (isMirrored func(repo string) bool, isSynced func(repo, tag string) bool, err error) {
	return m.syncs.TagFilters(from)
}

// DescribeTagFilters returns one line for each setting that the results of TagFilters rest on.
func (m *Mirror) DescribeTagFilters(from settings.Reader) ([]string, error) {
	return m.syncs.DescribeTagFilters(from)
}
