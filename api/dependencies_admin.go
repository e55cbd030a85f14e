package api

import (
	"context"
	"io"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Admin holds the operations behind the admin API. They can be called on any node. All are required.
type Admin struct {
	// Check verifies an operator token, and returns the reason if it is invalid.
	Check func(token string) error
	Members
	Collector
	Archive
	Checker
	Pinner
	UpstreamKeeper
	Syncer
	Dropper
	Tuner
	ZoneTuner

	Broken  BrokenImages
	Bundles Bundles
	Switch  UpstreamSwitch
	Site    EdgeSite
	Quotas  Quotas

	Deleter   Deleter
	Undeleter Undeleter
	Retention Retention
	Explainer ImageExplainer
	Webhooks  Webhooks
	Verifier  Verifier
	Blocks    Blocks
	Secrets   Secrets
	Machines  Machines
	Findings  Findings
	Releases  Releases
	Bucket    Bucket
	Failover  Failover
	Logbooks  Logbooks

	MirrorEditor  MirrorEditor
	WebhookEditor WebhookEditor

	// Forecast tells what images will take on the links of sites.
	Forecast func(ctx context.Context, query admin.ForecastQuery) (admin.Forecast, error)
	// IsTagOmitted reports whether the registry API leaves a tag out of its tag list.
	IsTagOmitted func(ctx context.Context, repo, tag string) bool
	// WriteDiagnostics writes a tar archive of all nodes for a bug report.
	WriteDiagnostics func(ctx context.Context, w io.Writer, cpuProfile time.Duration) error
	// DescribeNeeds names the signatures and attestations that a tag needs.
	DescribeNeeds func(repo, tag string) ([]string, error)

	// Sections are the sections of the configuration document that follow the access policy. The
	// first must be the upstreams.
	Sections []settings.Section
}

// Members changes the membership of the mesh. Members are identified by node name.
type Members interface {
	// Drain moves the member's blobs to other members, after which it leaves the mesh. With on set
	// to false, it cancels the drain.
	Drain(ctx context.Context, name string, on bool) error
	// ForecastVotesWithout returns the fault tolerance that remains once the member, and those that drain, have left.
	ForecastVotesWithout(name string) (admin.VotesStatus, error)
	// Remove deletes the member immediately. Blobs that only this member holds are lost.
	Remove(ctx context.Context, name string) error
}

// Collector controls garbage collection.
type Collector interface {
	// Garbage returns at most n of the links, manifests and blobs that would be collected now, each
	// with the reason.
	Garbage(ctx context.Context, n int) (admin.Garbage, error)
	// Collect starts garbage collection on every reachable node.
	Collect(ctx context.Context) error
	// KeepUntagged sets how long an untagged manifest is kept. Zero means forever.
	KeepUntagged(ctx context.Context, d time.Duration) error
}

// Archive backs up and restores the whole registry.
type Archive interface {
	// Backup writes a tar archive. It contains the blobs, if blobs is set, followed by the metadata.
	Backup(ctx context.Context, w io.Writer, blobs bool) error
	// Restore loads an archive from Backup into a mesh that has no repositories yet. It returns a
	// summary of the archive for the JSON response.
	Restore(ctx context.Context, r io.Reader) (any, error)
	// BackupBestEffort is like Backup, but continues after a blob that cannot be read, and with
	// allowsStale needs no leader. known has a line "DIGEST SIZE" for each blob to omit, in the order
	// of the digests.
	BackupBestEffort(ctx context.Context, w io.Writer, blobs, allowsStale bool, known io.Reader) error
	// BackupUnconfirmed is like BackupBestEffort, but leaves the time of the last backup to RecordBackup.
	BackupUnconfirmed(ctx context.Context, w io.Writer, blobs, allowsStale bool, known io.Reader) error
	// RecordBackup notes that a current and complete backup was made just now.
	RecordBackup(blobs bool)
	// RestoreBestEffort is like Restore, but accepts an incomplete archive and skips damaged blobs.
	RestoreBestEffort(ctx context.Context, r io.Reader) (any, error)
}

// Checker verifies this node's stored data.
type Checker interface {
	// BeginScrub starts rereading and verifying this node's blobs.
	BeginScrub()
	// StateHash returns the hexadecimal hash of this node's metadata, and the index of the last log
	// entry that it covers. Nodes at the same index must have the same hash.
	StateHash(ctx context.Context) (index uint64, hash string, err error)
}

// Pinner manages the pins, which are a mesh-wide setting.
type Pinner interface {
	// Pins returns all pins, sorted by zone, repository pattern and tag pattern.
	Pins(ctx context.Context) ([]admin.Pin, error)
	// AddPin adds a pin, or applies edit to the one with the same zone and patterns.
	AddPin(ctx context.Context, actor string, p admin.Pin, edit admin.PinEdit) (admin.PinChange, error)
	// RemovePin removes a pin. It returns ErrNotFound if the pin does not exist.
	RemovePin(ctx context.Context, actor string, p admin.Pin) (admin.PinChange, error)
	// PinStatus reports how complete each pin is in its zone.
	PinStatus(ctx context.Context) (admin.PinsStatus, error)
}

// UpstreamKeeper manages the upstreams, which are a mesh-wide setting.
type UpstreamKeeper interface {
	// Upstreams returns the status of all upstreams, sorted by host and without passwords.
	Upstreams(ctx context.Context) ([]admin.UpstreamStatus, error)
	// AddUpstream adds an upstream, or applies edit to the one with the same host.
	AddUpstream(ctx context.Context, actor string, u admin.Upstream, edit admin.UpstreamEdit) (admin.UpstreamChange, error)
	// RemoveUpstream stops mirroring an upstream. Stored images remain available. It returns
	// ErrNotFound if the upstream does not exist.
	RemoveUpstream(ctx context.Context, actor, host string) (admin.UpstreamChange, error)
}

// Syncer manages the syncs, which are a mesh-wide setting.
type Syncer interface {
	// Syncs returns all syncs, sorted by repository pattern.
	Syncs(ctx context.Context) ([]admin.Sync, error)
	// AddSync adds a sync, or applies edit to the one with the same Repo, and starts it.
	AddSync(ctx context.Context, actor string, s admin.Sync, edit admin.SyncEdit) (admin.SyncChange, error)
	// RemoveSync removes a sync but keeps the images that it copied. It returns ErrNotFound if the
	// sync does not exist.
	RemoveSync(ctx context.Context, actor, repo string) (admin.SyncChange, error)
	// RunSync starts a run now, unless one is in progress.
	RunSync(ctx context.Context, repo string) error
	// SyncStatus reports the progress of each sync.
	SyncStatus(ctx context.Context) (admin.SyncsStatus, error)
}

// Dropper frees the space of deleted images without the usual grace period.
type Dropper interface {
	// DropUnneeded removes each repository's links to blobs that none of its manifests refer to,
	// including blobs of pushes in progress. Every member then deletes its unreferenced blobs.
	DropUnneeded(ctx context.Context) (admin.Dropped, error)
}

// Tuner changes mesh-wide settings that were chosen when the mesh was created.
type Tuner interface {
	// SetCopies sets how many copies the mesh keeps of each blob.
	SetCopies(ctx context.Context, actor string, n int) error
}

// ZoneTuner changes the mesh-wide settings about zones.
type ZoneTuner interface {
	// SetSurviveZone sets whether a confirmed push must survive the loss of a zone.
	SetSurviveZone(ctx context.Context, actor string, on bool) error
	// SetMainZone sets the zone that should hold the leader. "" leaves the choice to the mesh.
	SetMainZone(ctx context.Context, actor, zone string) error
}

// BrokenImages finds the images that cannot be pulled, and moves their tags back.
type BrokenImages interface {
	// ListBroken returns one page of the broken images in the repositories that matches accepts.
	// after is "" for the first page, and otherwise Next of the previous one.
	ListBroken(ctx context.Context, scope metadata.Scope, matches func(repo string) bool, after string) (admin.BrokenList, error)
	// RollBack moves a tag from a broken image to a complete one. It returns ErrConflict if the tag
	// or either image is not as r says.
	RollBack(ctx context.Context, r admin.Rollback) error
	// ExpandRollback returns the moves that RollBack would make for r: those of all tags that return together.
	// The undeletions bring back the expired images among their targets.
	ExpandRollback(ctx context.Context, r admin.Rollback) ([]admin.Rollback, []metadata.Undeletion, error)
	// OnDeleted keeps track of the images that a client's DELETE breaks.
	OnDeleted(ctx context.Context, repo string, d digest.Digest) error
}

// Bundles exports and imports bundles, and keeps the keys that sign them.
type Bundles interface {
	// Export writes a bundle as a tar archive. host is the name under which clients reach this mesh.
	Export(ctx context.Context, w io.Writer, actor, host string, req admin.BundleRequest) error
	// Import reads a bundle as a tar archive, which may omit the blobs that the mesh has.
	Import(ctx context.Context, r io.Reader, actor string, opts admin.ImportOptions) (admin.BundleImport, error)
	Inventory(ctx context.Context, matches func(repo string) bool) (admin.Inventory, error)
	// SigningKey returns the mesh's public key. It creates one on first use, and with replaces.
	SigningKey(ctx context.Context, actor string, replaces bool) (admin.BundleKey, error)
	TrustedKeys(ctx context.Context) (admin.TrustedKeys, error)
	Trust(ctx context.Context, actor, key string, patterns []string) error
	Distrust(ctx context.Context, actor, key string) error
}

// UpstreamSwitch changes who decides what the repositories of an upstream hold. Its methods return
// ErrNotFound if the upstream does not exist.
type UpstreamSwitch interface {
	// SetUpstreamOffline changes Offline, and keeps all other settings.
	SetUpstreamOffline(ctx context.Context, actor, host string, isOffline bool) (admin.UpstreamChange, error)
	// TakeOver makes the repositories of an upstream the mesh's own, and removes its syncs. Unless
	// isForced is set, it returns ErrConflict if these have not copied everything.
	TakeOver(ctx context.Context, actor, host string, isForced bool) (admin.UpstreamChange, error)
	// AdmitImage ends the wait of a mirrored image for its minimum age. It returns ErrNotFound unless a tag waits for it.
	AdmitImage(ctx context.Context, actor, repo string, d digest.Digest) (admin.ImageAdmission, error)
	// UndoTakeOver makes a registry that was taken over an offline upstream again.
	UndoTakeOver(ctx context.Context, actor, host string) (admin.UpstreamChange, error)
}

// EdgeSite is this mesh in its role as the site of a centre.
type EdgeSite interface {
	// EdgeStatus returns ErrNotFound if the mesh follows no centre.
	EdgeStatus(ctx context.Context) (admin.EdgeStatus, error)
	// SummarizeEdge is EdgeStatus without its slow checks.
	SummarizeEdge(ctx context.Context) (admin.EdgeStatus, error)
	// ReadLink returns what the site was told about its link.
	ReadLink(ctx context.Context) (admin.EdgeLink, error)
	// SetLink begins, renews or ends the lease of an unmetered link. isRepeated says that the kind of link is as before.
	SetLink(ctx context.Context, actor string, change admin.EdgeLinkChange) (_ admin.EdgeLink, isRepeated bool, _ error)
	// CheckCentreAccess returns nil if repo does not come from a centre, or that cannot be asked.
	CheckCentreAccess(ctx context.Context, repo string) *admin.CentreAccess
	// CheckStocked returns nil if this mesh is a site that holds its images.
	CheckStocked() (isSite bool, err error)
}

// Quotas limits the bytes that sets of repositories may hold. Its checks return ErrDenied with a
// message for the user.
type Quotas interface {
	// AllQuotas returns the quotas in this node's replica, sorted by name.
	AllQuotas(ctx context.Context) ([]admin.QuotaUsage, error)
	// QuotasOf is AllQuotas for the quotas that cover one of repos.
	QuotasOf(ctx context.Context, repos []string) ([]admin.QuotaUsage, error)
	// SetQuota adds a quota, or replaces the one with the same patterns.
	SetQuota(ctx context.Context, actor string, q admin.Quota) (admin.QuotaChange, error)
	// RemoveQuota returns ErrNotFound if no quota has exactly these patterns.
	RemoveQuota(ctx context.Context, actor string, patterns []string) (admin.QuotaChange, error)

	// CheckUpload returns nil if a blob may be uploaded to repo.
	CheckUpload(ctx context.Context, repo string) error
	// CheckManifests returns nil if the manifests and their blobs fit into the quotas of repo.
	// Attachments may exceed a quota slightly.
	CheckManifests(ctx context.Context, repo string, manifests []oci.Manifest, areAttachments bool) error
	// Reserve keeps other requests from taking the room for the manifests while commit runs. If they may have
	// taken it already, it calls check first.
	Reserve(ctx context.Context, repo string, manifests []oci.Manifest, check, commit func() error) error
}

// Deleter deletes many tags and images in one transaction.
type Deleter interface {
	// Delete returns a preview, or carries out the plan of one. It returns ErrOutdated if that plan
	// would no longer delete the same.
	Delete(ctx context.Context, request admin.DeletionRequest) (admin.Deletion, error)
	// DeleteAsAdmin is Delete with an administrator's rights over what a site list needs.
	DeleteAsAdmin(ctx context.Context, request admin.DeletionRequest) (admin.Deletion, error)
	// CheckUnlisted returns ErrDenied if a site list keeps the sender from deleting a tag, manifest or blob.
	CheckUnlisted(ctx context.Context, repo string, ref oci.Reference, isAdmin bool) error
}

// Undeleter finds what undoing a deletion brings back.
type Undeleter interface {
	// PlanUndelete returns one transaction, and its description for the client. It changes nothing.
	PlanUndelete(ctx context.Context, q admin.UndeleteQuery) (admin.Undeletion, metadata.Undeletion, error)
}

// Retention reports on the retention rules. The configuration document changes them.
type Retention interface {
	// RetentionStatus returns what the rules would remove now. It reads all tags.
	RetentionStatus(ctx context.Context) (admin.RetentionStatus, error)
	// ConfirmRetention allows a mass deletion, if the given number is that of the due tags.
	ConfirmRetention(ctx context.Context, actor string, given admin.RetentionConfirmation) (admin.RetentionConfirmation, error)
	// ExplainTags returns, by name, why tags of repo stay or go. The result is empty if no rule matches repo.
	ExplainTags(repo string, tags []metadata.TagDetails) (map[string]*admin.TagRetention, error)
}

// ImageExplainer says why an image stays, or when it goes.
type ImageExplainer interface {
	ExplainImage(ctx context.Context, repo string, d digest.Digest) (admin.ImageRetention, error)
	MeasureEarlierReleases(ctx context.Context, repo string, space metadata.Space) (admin.EarlierReleases, error)
	// ExplainUntagged sets the field Retention of the images.
	ExplainUntagged(ctx context.Context, repo string, images []admin.UntaggedImage) error
}

// Webhooks manages the webhooks, which are a mesh-wide setting. Methods that take a name return
// ErrNotFound if no webhook has it.
type Webhooks interface {
	// List returns all webhooks without their secrets, sorted by name.
	List(ctx context.Context) (admin.WebhookList, error)
	// Add adds a webhook, or replaces the settings of the one with the same name.
	Add(ctx context.Context, actor string, w admin.Webhook, edit admin.WebhookEdit) (admin.WebhookChange, error)
	Remove(ctx context.Context, actor, name string) (admin.WebhookChange, error)
	// Test sends a test event from the node that sends the webhook's events.
	Test(ctx context.Context, actor, name string) (admin.WebhookTest, error)
	Status(ctx context.Context) (admin.WebhooksStatus, error)
}

// Verifier verifies signatures and attestations, and knows which tags require them.
type Verifier interface {
	// CheckTags returns ErrDenied if one of the tags of a transaction may not name its image, and ErrUnavailable if
	// that cannot be decided now. added are the manifests that the transaction brings, which loadAdded reads. A tag
	// with a Set time is put back, so its attestations may have any age.
	CheckTags(ctx context.Context, tags []metadata.TagTarget, added []oci.Manifest, loadAdded oci.ManifestLoader) error
	// VerifyImage returns nil if no signer has signed anything about the image. warning says what was not read.
	VerifyImage(ctx context.Context, repo string, d digest.Digest) (verified *admin.Verification, warning string)
	// HasSigners reports whether the mesh has a key or an identity with which to verify.
	HasSigners() bool
	// VerifyAllTags checks the existing tags against the rules.
	VerifyAllTags(ctx context.Context) (admin.RequirementReport, error)
}

// Blocks knows the images that must not be pulled or tagged.
type Blocks interface {
	// CheckPull returns ErrDenied if the manifest is blocked, and counts that. It is called for every pull.
	CheckPull(repo string, d digest.Digest) error
	// CheckImage returns ErrDenied if the manifest or one below it is blocked. loadPending, unless nil, reads the
	// manifests that repo does not have yet.
	CheckImage(ctx context.Context, repo string, d digest.Digest, loadPending oci.ManifestLoader) error
	CountBlocks() int
	ListBlocks(ctx context.Context) (admin.BlockList, error)
	AddBlock(ctx context.Context, actor string, b admin.NewBlock) (admin.BlockChange, error)
	RemoveBlock(ctx context.Context, actor string, d digest.Digest) (admin.BlockChange, error)
}

// Secrets follows a change of the mesh's secret, and the replacement of what a thief has.
type Secrets interface {
	Status(ctx context.Context) (admin.SecretStatus, error)
	DeclareTheft(ctx context.Context, actor string) (admin.SecretChange, error)
	Accept(ctx context.Context, actor string, ids []string) (admin.SecretChange, error)
}

// Machines knows what the machines of Kubernetes clusters run.
type Machines interface {
	// RecordReport takes the report of one of the account's machines. resolve returns the repository from which
	// that account would pull a name of a registry, or why it cannot.
	RecordReport(account string, report admin.MachineReport, resolve func(host, name string) (repo string, err error)) error
	// ListMachines returns all machines and images, without an access check. The caller must not modify the result.
	ListMachines(ctx context.Context) (admin.MachineList, error)
}

// Findings answers from the result of the last scan. A missing or unreadable result is no error: admin.ScanInfo has the problem.
type Findings interface {
	// Scanning returns the setting, which has no robot if scanning is not set up. It is cheap.
	Scanning() admin.Scanning
	// ListTargets returns what to scan, or ErrUnsupported if scanning is not set up.
	ListTargets(ctx context.Context, viewer FindingsViewer, patterns []string) (admin.ScanTargets, error)
	// Search returns a page of images with their places, or ErrUnsupported if scanning is not set up.
	Search(ctx context.Context, viewer FindingsViewer, query admin.VulnerabilityQuery) (admin.Vulnerabilities, error)
	// SummarizeImages omits signatures and other artifacts, and everything if scanning is not set up. It checks no access.
	SummarizeImages(ctx context.Context, repo string, images []digest.Digest) (map[digest.Digest]admin.FindingSummary, error)
	// DescribeImage returns nil for what SummarizeImages omits. It checks no access.
	DescribeImage(ctx context.Context, repo string, image digest.Digest) (*admin.ImageFindings, error)
}

// FindingsViewer says what a client may learn from Findings.
type FindingsViewer struct {
	Account     string // sees its own machines; empty for an anonymous client
	SeesPlaces  bool   // sees the names of sites, and all machines and pins
	MayPull     func(repo string) bool
	MaySeeSites func(repo string) bool // sees how many sites have the images of repo
	IsAuditor   bool
}

// MayRead reports whether the client may read the findings of the images of repo.
func (v FindingsViewer) MayRead(repo string) bool { return v.IsAuditor || v.MayPull(repo) }

// Releases shows the releases of groups of tags, and what a change of them does at the sites. It changes nothing.
type Releases interface {
	ListReleases(ctx context.Context, viewer ReleaseViewer, query admin.ReleaseQuery) (admin.ReleaseList, error)
	PlanRollback(ctx context.Context, viewer ReleaseViewer, request admin.RollbackRequest) (admin.RollbackPlan, error)
	// FindUndoable returns the numbers of those changes, which are newest first, that are the first of an undo of their own.
	FindUndoable(viewer ReleaseViewer, changes []metadata.NameChange) (map[uint64]bool, error)
	// WarnOfSplit returns a warning if sites switch a tag together with others.
	WarnOfSplit(viewer ReleaseViewer, repo, tag string) ([]string, error)
	PreviewResume(ctx context.Context, sites admin.SiteSelector) (admin.ResumePreview, error)
	// PrepareRecall must precede a block. Its result adds the rows of the recall to the response.
	PrepareRecall(ctx context.Context) func(*admin.BlockChange)
	// ReadOverview returns the current releases and the sites that need attention, for the home page.
	ReadOverview(ctx context.Context, viewer ReleaseViewer) admin.FleetOverview
	// ReadVersionTags returns, for each image that has one, the tag that names its version.
	ReadVersionTags(images []ImageID) (map[ImageID]string, error)
}

// ReleaseViewer says what the sender of a request may learn about releases.
type ReleaseViewer struct {
	MayList       func(repo string) bool
	SeesAccounts  bool
	CountsSites   bool
	SeesSiteNames bool
}

// Bucket is the mesh's bucket. Package node/internal/bucket describes the methods.
type Bucket interface {
	Status(ctx context.Context) (admin.BucketStatus, error)
	Poll(ctx context.Context, state admin.BucketSaverState) (admin.BucketStatus, error)
	Summarize(ctx context.Context) *admin.BucketStatus
	ListBlobs(ctx context.Context, after digest.Digest) (admin.BucketBlobList, error)
	BeginSave(ctx context.Context, start admin.BucketSaveStart) (admin.BucketSave, error)
	ContinueSave(ctx context.Context, step admin.BucketSaveStep) error
	CheckTakeOver(ctx context.Context, bucket admin.Bucket) (admin.Bucket, error)
}

// Failover lets a surviving zone take over from one that is lost.
type Failover interface {
	Describe(ctx context.Context, zone string, without []string) (admin.Failover, error)
	Start(ctx context.Context, request admin.FailoverRequest) (admin.Failover, error)
}

// MirrorEditor changes the fields of an upstream or a sync that an edit names, and keeps all others. Its
// methods return ErrNotFound if there is no such setting.
type MirrorEditor interface {
	EditUpstream(ctx context.Context, actor, host string, edit admin.UpstreamEdit) (admin.Applied, error)
	EditSync(ctx context.Context, actor, repo string, edit admin.SyncEdit) (admin.Applied, error)
}

// WebhookEditor changes an existing webhook. Its methods return ErrNotFound if no webhook has the name.
type WebhookEditor interface {
	// Edit changes the fields that edit names, and keeps all others.
	Edit(ctx context.Context, actor, name string, edit admin.WebhookEdit) (admin.Applied, error)
	// Replay makes the webhook continue at an earlier change of the history.
	Replay(ctx context.Context, actor, name string, replay admin.WebhookReplay) (admin.WebhookReplayed, error)
}
