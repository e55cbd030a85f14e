package apitest

import (
	"context"
	"io"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Members refuses every operation that can fail.
type Members struct{}

// Drain implements api.Members.
func (Members) Drain(context.Context, string, bool) error { return oci.ErrUnsupported }

// ForecastVotesWithout implements api.Members.
func (Members) ForecastVotesWithout(string) (admin.VotesStatus, error) {
	return admin.VotesStatus{}, oci.ErrUnsupported
}

// Remove implements api.Members.
func (Members) Remove(context.Context, string) error { return oci.ErrUnsupported }

// Collector refuses every operation that can fail.
type Collector struct{}

// Garbage implements api.Collector.
func (Collector) Garbage(context.Context, int) (admin.Garbage, error) {
	return admin.Garbage{}, oci.ErrUnsupported
}

// Collect implements api.Collector.
func (Collector) Collect(context.Context) error { return oci.ErrUnsupported }

// KeepUntagged implements api.Collector.
func (Collector) KeepUntagged(context.Context, time.Duration) error { return oci.ErrUnsupported }

// Archive refuses every operation that can fail.
type Archive struct{}

// Backup implements api.Archive.
func (Archive) Backup(context.Context, io.Writer, bool) error { return oci.ErrUnsupported }

// Restore implements api.Archive.
func (Archive) Restore(context.Context, io.Reader) (any, error) { return nil, oci.ErrUnsupported }

// BackupBestEffort implements api.Archive.
func (Archive) BackupBestEffort(context.Context, io.Writer, bool, bool, io.Reader) error {
	return oci.ErrUnsupported
}

// BackupUnconfirmed implements api.Archive.
func (Archive) BackupUnconfirmed(context.Context, io.Writer, bool, bool, io.Reader) error {
	return oci.ErrUnsupported
}

// RecordBackup implements api.Archive.
func (Archive) RecordBackup(bool) {}

// RestoreBestEffort implements api.Archive.
func (Archive) RestoreBestEffort(context.Context, io.Reader) (any, error) {
	return nil, oci.ErrUnsupported
}

// Checker refuses every operation that can fail.
type Checker struct{}

// BeginScrub implements api.Checker.
func (Checker) BeginScrub() {}

// StateHash implements api.Checker.
func (Checker) StateHash(context.Context) (uint64, string, error) { return 0, "", oci.ErrUnsupported }

// Pinner lists nothing, and refuses every change.
type Pinner struct{}

// Pins implements api.Pinner.
func (Pinner) Pins(context.Context) ([]admin.Pin, error) { return nil, nil }

// AddPin implements api.Pinner.
func (Pinner) AddPin(context.Context, string, admin.Pin, admin.PinEdit) (admin.PinChange, error) {
	return admin.PinChange{}, oci.ErrUnsupported
}

// RemovePin implements api.Pinner.
func (Pinner) RemovePin(context.Context, string, admin.Pin) (admin.PinChange, error) {
	return admin.PinChange{}, oci.ErrUnsupported
}

// PinStatus implements api.Pinner.
func (Pinner) PinStatus(context.Context) (admin.PinsStatus, error) { return admin.PinsStatus{}, nil }

// UpstreamKeeper lists nothing, and refuses every change.
type UpstreamKeeper struct{}

// Upstreams implements api.UpstreamKeeper.
func (UpstreamKeeper) Upstreams(context.Context) ([]admin.UpstreamStatus, error) { return nil, nil }

// AddUpstream implements api.UpstreamKeeper.
func (UpstreamKeeper) AddUpstream(context.Context, string, admin.Upstream, admin.UpstreamEdit) (admin.UpstreamChange, error) {
	return admin.UpstreamChange{}, oci.ErrUnsupported
}

// RemoveUpstream implements api.UpstreamKeeper.
func (UpstreamKeeper) RemoveUpstream(context.Context, string, string) (admin.UpstreamChange, error) {
	return admin.UpstreamChange{}, oci.ErrUnsupported
}

// Syncer lists nothing, and refuses every change.
type Syncer struct{}

// Syncs implements api.Syncer.
func (Syncer) Syncs(context.Context) ([]admin.Sync, error) { return nil, nil }

// AddSync implements api.Syncer.
func (Syncer) AddSync(context.Context, string, admin.Sync, admin.SyncEdit) (admin.SyncChange, error) {
	return admin.SyncChange{}, oci.ErrUnsupported
}

// RemoveSync implements api.Syncer.
func (Syncer) RemoveSync(context.Context, string, string) (admin.SyncChange, error) {
	return admin.SyncChange{}, oci.ErrNotFound
}

// RunSync implements api.Syncer.
func (Syncer) RunSync(context.Context, string) error { return oci.ErrNotFound }

// SyncStatus implements api.Syncer.
func (Syncer) SyncStatus(context.Context) (admin.SyncsStatus, error) { return admin.SyncsStatus{}, nil }

// Dropper refuses every operation that can fail.
type Dropper struct{}

// DropUnneeded implements api.Dropper.
func (Dropper) DropUnneeded(context.Context) (admin.Dropped, error) {
	return admin.Dropped{}, oci.ErrUnsupported
}

// Tuner refuses every operation that can fail.
type Tuner struct{}

// SetCopies implements api.Tuner.
func (Tuner) SetCopies(context.Context, string, int) error { return oci.ErrUnsupported }

// ZoneTuner refuses every operation that can fail.
type ZoneTuner struct{}

// SetSurviveZone implements api.ZoneTuner.
func (ZoneTuner) SetSurviveZone(context.Context, string, bool) error { return oci.ErrUnsupported }

// SetMainZone implements api.ZoneTuner.
func (ZoneTuner) SetMainZone(context.Context, string, string) error { return oci.ErrUnsupported }

// Bundles refuses every operation that can fail.
type Bundles struct{}

// Export implements api.Bundles.
func (Bundles) Export(context.Context, io.Writer, string, string, admin.BundleRequest) error {
	return oci.ErrUnsupported
}

// Import implements api.Bundles.
func (Bundles) Import(context.Context, io.Reader, string, admin.ImportOptions) (admin.BundleImport, error) {
	return admin.BundleImport{}, oci.ErrUnsupported
}

// Inventory implements api.Bundles.
func (Bundles) Inventory(context.Context, func(repo string) bool) (admin.Inventory, error) {
	return admin.Inventory{}, oci.ErrUnsupported
}

// SigningKey implements api.Bundles.
func (Bundles) SigningKey(context.Context, string, bool) (admin.BundleKey, error) {
	return admin.BundleKey{}, oci.ErrUnsupported
}

// TrustedKeys implements api.Bundles.
func (Bundles) TrustedKeys(context.Context) (admin.TrustedKeys, error) {
	return admin.TrustedKeys{}, oci.ErrUnsupported
}

// Trust implements api.Bundles.
func (Bundles) Trust(context.Context, string, string, []string) error { return oci.ErrUnsupported }

// Distrust implements api.Bundles.
func (Bundles) Distrust(context.Context, string, string) error { return oci.ErrUnsupported }

// UpstreamSwitch refuses every operation that can fail.
type UpstreamSwitch struct{}

// SetUpstreamOffline implements api.UpstreamSwitch.
func (UpstreamSwitch) SetUpstreamOffline(context.Context, string, string, bool) (admin.UpstreamChange, error) {
	return admin.UpstreamChange{}, oci.ErrUnsupported
}

// TakeOver implements api.UpstreamSwitch.
func (UpstreamSwitch) TakeOver(context.Context, string, string, bool) (admin.UpstreamChange, error) {
	return admin.UpstreamChange{}, oci.ErrUnsupported
}

// AdmitImage implements api.UpstreamSwitch.
func (UpstreamSwitch) AdmitImage(context.Context, string, string, digest.Digest) (admin.ImageAdmission, error) {
	return admin.ImageAdmission{}, oci.ErrUnsupported
}

// UndoTakeOver implements api.UpstreamSwitch.
func (UpstreamSwitch) UndoTakeOver(context.Context, string, string) (admin.UpstreamChange, error) {
	return admin.UpstreamChange{}, oci.ErrUnsupported
}

// Undeleter refuses every operation that can fail.
type Undeleter struct{}

// PlanUndelete implements api.Undeleter.
func (Undeleter) PlanUndelete(context.Context, admin.UndeleteQuery) (admin.Undeletion, metadata.Undeletion, error) {
	return admin.Undeletion{}, metadata.Undeletion{}, oci.ErrUnsupported
}

// Webhooks refuses every operation that can fail.
type Webhooks struct{}

// List implements api.Webhooks.
func (Webhooks) List(context.Context) (admin.WebhookList, error) {
	return admin.WebhookList{}, oci.ErrUnsupported
}

// Add implements api.Webhooks.
func (Webhooks) Add(context.Context, string, admin.Webhook, admin.WebhookEdit) (admin.WebhookChange, error) {
	return admin.WebhookChange{}, oci.ErrUnsupported
}

// Remove implements api.Webhooks.
func (Webhooks) Remove(context.Context, string, string) (admin.WebhookChange, error) {
	return admin.WebhookChange{}, oci.ErrUnsupported
}

// Test implements api.Webhooks.
func (Webhooks) Test(context.Context, string, string) (admin.WebhookTest, error) {
	return admin.WebhookTest{}, oci.ErrUnsupported
}

// Status implements api.Webhooks.
func (Webhooks) Status(context.Context) (admin.WebhooksStatus, error) {
	return admin.WebhooksStatus{}, oci.ErrUnsupported
}

// Secrets refuses every operation that can fail.
type Secrets struct{}

// Status implements api.Secrets.
func (Secrets) Status(context.Context) (admin.SecretStatus, error) {
	return admin.SecretStatus{}, oci.ErrUnsupported
}

// DeclareTheft implements api.Secrets.
func (Secrets) DeclareTheft(context.Context, string) (admin.SecretChange, error) {
	return admin.SecretChange{}, oci.ErrUnsupported
}

// Accept implements api.Secrets.
func (Secrets) Accept(context.Context, string, []string) (admin.SecretChange, error) {
	return admin.SecretChange{}, oci.ErrUnsupported
}

// Machines refuses every operation that can fail.
type Machines struct{}

// RecordReport implements api.Machines.
func (Machines) RecordReport(string, admin.MachineReport, func(host, name string) (repo string, err error)) error {
	return oci.ErrUnsupported
}

// ListMachines implements api.Machines.
func (Machines) ListMachines(context.Context) (admin.MachineList, error) {
	return admin.MachineList{}, oci.ErrUnsupported
}

// Bucket refuses every operation that can fail.
type Bucket struct{}

// Status implements api.Bucket.
func (Bucket) Status(context.Context) (admin.BucketStatus, error) {
	return admin.BucketStatus{}, oci.ErrUnsupported
}

// Poll implements api.Bucket.
func (Bucket) Poll(context.Context, admin.BucketSaverState) (admin.BucketStatus, error) {
	return admin.BucketStatus{}, oci.ErrUnsupported
}

// Summarize implements api.Bucket.
func (Bucket) Summarize(context.Context) *admin.BucketStatus { return nil }

// ListBlobs implements api.Bucket.
func (Bucket) ListBlobs(context.Context, digest.Digest) (admin.BucketBlobList, error) {
	return admin.BucketBlobList{}, oci.ErrUnsupported
}

// BeginSave implements api.Bucket.
func (Bucket) BeginSave(context.Context, admin.BucketSaveStart) (admin.BucketSave, error) {
	return admin.BucketSave{}, oci.ErrUnsupported
}

// ContinueSave implements api.Bucket.
func (Bucket) ContinueSave(context.Context, admin.BucketSaveStep) error { return oci.ErrUnsupported }

// CheckTakeOver implements api.Bucket.
func (Bucket) CheckTakeOver(context.Context, admin.Bucket) (admin.Bucket, error) {
	return admin.Bucket{}, oci.ErrUnsupported
}

// Failover refuses every operation that can fail.
type Failover struct{}

// Describe implements api.Failover.
func (Failover) Describe(context.Context, string, []string) (admin.Failover, error) {
	return admin.Failover{}, oci.ErrUnsupported
}

// Start implements api.Failover.
func (Failover) Start(context.Context, admin.FailoverRequest) (admin.Failover, error) {
	return admin.Failover{}, oci.ErrUnsupported
}

// MirrorEditor refuses every operation that can fail.
type MirrorEditor struct{}

// EditUpstream implements api.MirrorEditor.
func (MirrorEditor) EditUpstream(context.Context, string, string, admin.UpstreamEdit) (admin.Applied, error) {
	return admin.Applied{}, oci.ErrUnsupported
}

// EditSync implements api.MirrorEditor.
func (MirrorEditor) EditSync(context.Context, string, string, admin.SyncEdit) (admin.Applied, error) {
	return admin.Applied{}, oci.ErrUnsupported
}

// WebhookEditor refuses every operation that can fail.
type WebhookEditor struct{}

// Edit implements api.WebhookEditor.
func (WebhookEditor) Edit(context.Context, string, string, admin.WebhookEdit) (admin.Applied, error) {
	return admin.Applied{}, oci.ErrUnsupported
}

// Replay implements api.WebhookEditor.
func (WebhookEditor) Replay(context.Context, string, string, admin.WebhookReplay) (admin.WebhookReplayed, error) {
	return admin.WebhookReplayed{}, oci.ErrUnsupported
}
