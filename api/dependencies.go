package api

import (
	"context"
	"io"
	"log/slog"
	"reflect"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// dependencies are those of Config, with all the methods that handlers use. An exported interface cannot gain
// methods, so each has a full one here, which the components of a node implement. Any other implementation gets
// an adapter from compat_adapters.go. So does an absent one: Config tells whether a dependency is there.
type dependencies struct {
	blobs   fullBlobs
	uploads fullUploads
	mirror  fullMirror
	fleet   fullFleet
	sites   fullSites
	archive fullArchive
	broken  fullBrokenImages
	deleter fullDeleter
	quotas  fullQuotas
	stock   stockChecker // nil if readiness says nothing about a site's images

	rollbacks rollbackExpander
	site      siteInspector  // nil if only EdgeSite tells of a site
	space     spaceExplainer // nil if nothing says why space is not freed
	versions  versionReader  // nil if pages name images only by their digests
	overview  overviewReader // nil if the home page has only the counts of sites

	canMoveUploads      bool // a session can move to a node that has room
	canClassifyPatterns bool // the result of ClassifyPattern is exact
}

func resolveDependencies(cfg Config) dependencies {
	d := dependencies{
		blobs:   resolve[fullBlobs](cfg.Log, cfg.Blobs, adaptBlobs(cfg.Blobs)),
		uploads: resolve[fullUploads](cfg.Log, cfg.Uploads, basicUploads{cfg.Uploads}),
		mirror:  resolve[fullMirror](cfg.Log, cfg.Mirror, basicMirror{cfg.Mirror}),
		fleet:   resolve[fullFleet](cfg.Log, cfg.Fleet, basicFleet{cfg.Fleet}),
		sites:   resolve[fullSites](cfg.Log, cfg.Sites, basicSites{cfg.Sites}),
		archive: resolve[fullArchive](cfg.Log, cfg.Admin.Archive, basicArchive{cfg.Admin.Archive}),
		broken:  resolve[fullBrokenImages](cfg.Log, cfg.Admin.Broken, basicBrokenImages{cfg.Admin.Broken}),
		deleter: resolve[fullDeleter](cfg.Log, cfg.Admin.Deleter, basicDeleter{cfg.Admin.Deleter}),
		quotas:  resolve[fullQuotas](cfg.Log, cfg.Admin.Quotas, basicQuotas{cfg.Admin.Quotas}),
		stock:   resolve[stockChecker](cfg.Log, cfg.Admin.Site, nil),

		rollbacks: resolve[rollbackExpander](cfg.Log, cfg.Admin.Broken, basicBrokenImages{cfg.Admin.Broken}),
		site:      resolve[siteInspector](cfg.Log, cfg.Admin.Site, nil),
		space:     resolve[spaceExplainer](cfg.Log, cfg.Admin.Explainer, nil),
		versions:  resolve[versionReader](cfg.Log, cfg.Admin.Releases, nil),
		overview:  resolve[overviewReader](cfg.Log, cfg.Admin.Releases, nil),
	}
	_, d.canMoveUploads = cfg.Uploads.(fullUploads)
	_, d.canClassifyPatterns = cfg.Mirror.(fullMirror)
	return d
}

// resolve returns given if it implements Full, and otherwise the fallback. It logs which, because a changed
// signature would silently turn features off. A test in package node reads these lines.
func resolve[Full, Given any](log *slog.Logger, given Given, fallback Full) Full {
	full, isFull := any(given).(Full)
	log.Debug("resolved a dependency of the public port", "interface", reflect.TypeFor[Given]().Name(), "full", isFull)
	if !isFull {
		return fallback
	}
	return full
}

type fullBlobs interface {
	Blobs
	copyChecker
	// OpenSized calls open, and replaces a stored copy whose size is not want. A truncated file would
	// otherwise produce a response that looks complete.
	OpenSized(ctx context.Context, d digest.Digest, want int64, open openBlobFunc) (io.ReadSeekCloser, int64, error)
	// OpenUncached reads a blob without storing a copy.
	OpenUncached(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
}

// copyChecker confirms the content that a push relies on without uploading it.
type copyChecker interface {
	// HasLiveCopy reports whether a node that can be reached holds the linked blob d.
	HasLiveCopy(ctx context.Context, d digest.Digest) bool
	// ConfirmInTwoZones waits until the listed blobs are in two zones, if the mesh requires that.
	ConfirmInTwoZones(ctx context.Context, list func() ([]digest.Digest, error)) error
}

type fullUploads interface {
	Uploads
	// AdoptUpload moves an empty upload to this node, under a new ID.
	AdoptUpload(ctx context.Context, u oci.Upload) oci.Upload
}

type fullMirror interface {
	Mirror
	// Attachment resolves a signature's tag, and presumes it absent while the upstream fails. It then returns
	// a warning with the error.
	Attachment(ctx context.Context, repo, tag string) (d digest.Digest, warning string, err error)
	// UnstoredManifest supplies a manifest that Manifest has resolved but could not store, as without a quorum.
	UnstoredManifest(repo string, d digest.Digest) (mediaType string, body []byte, ok bool)
	// NoteRuntimePull counts a container runtime's request for a manifest as a pull of the image. It must not block.
	NoteRuntimePull(ctx context.Context, repo string, d digest.Digest)
	// FindUncached returns which of the images need their upstream for every platform.
	FindUncached(ctx context.Context, images []ImageID) map[ImageID]bool
	// OnLoss tells the syncs of repos that these have lost content.
	OnLoss(ctx context.Context, repos []string) error
	// ClassifyPattern tells where the repositories of a pattern come from.
	ClassifyPattern(pattern string) (isMirrored, isSynced bool)
	// Registries returns the upstreams that have not been removed, sorted by host. It reads only
	// local state, because every machine of a cluster polls it, also while there is no quorum.
	Registries() ([]admin.Registry, error)
	// TakenOverName returns the local name of the repository name of the registry host, if that
	// registry was taken over. The name may begin with the host, and must if host is empty.
	TakenOverName(host, name string) (repo string, ok bool)
	CentreNames() []string
	HasCentre() (has, isOffline bool)
}

type fullFleet interface {
	Fleet
	// AwaitListOrDirectives is AwaitList, but also ends if the hash of the directives differs from the site's.
	AwaitListOrDirectives(ctx context.Context, site, have, directives string, wait time.Duration) ([]byte, error)
	// WantsUse reports whether a site should send the images of a Use that RecordReport has taken.
	WantsUse(use sitelist.Use) bool
	// WantsCost reports whether a site should send the Cost that its last report names.
	WantsCost(site string) bool
	// WantsRuns reports whether a site should send the Runs that its last report names.
	WantsRuns(site string) bool
	RecordInventory(ctx context.Context, actor, site string, inventory admin.Inventory) (admin.SitesChanged, error)
	PreviewLosses(ctx context.Context, proposal admin.SiteProposal, deleted []admin.DeletionResult) (admin.SiteLosses, error)
	DescribeTrust(ctx context.Context, sites admin.SiteSelector) (admin.SiteTrust, error)
	EditTrust(ctx context.Context, actor string, edit admin.SiteTrustEdit) (admin.SitesChanged, error)
	PauseSites(ctx context.Context, actor string, sites admin.SiteSelector, holdsNewTags bool) (admin.SitesChanged, error)
}

type fullSites interface {
	Sites
	ZoneLocator
}

type fullArchive interface {
	Archive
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

type fullBrokenImages interface {
	BrokenImages
	// OnDeleted keeps track of the images that a client's DELETE breaks.
	OnDeleted(ctx context.Context, repo string, d digest.Digest) error
}

type rollbackExpander interface {
	// ExpandRollback returns the moves that RollBack would make for r: those of all tags that return together.
	// The undeletions bring back the expired images among their targets.
	ExpandRollback(ctx context.Context, r admin.Rollback) ([]admin.Rollback, []metadata.Undeletion, error)
}

type fullDeleter interface {
	Deleter
	// DeleteAsAdmin is Delete with an administrator's rights over what a site list needs.
	DeleteAsAdmin(ctx context.Context, request admin.DeletionRequest) (admin.Deletion, error)
	// CheckUnlisted returns ErrDenied if a site list keeps the sender from deleting a tag, manifest or blob.
	CheckUnlisted(ctx context.Context, repo string, ref oci.Reference, isAdmin bool) error
}

type fullQuotas interface {
	Quotas
	// Reserve keeps other requests from taking the room for the manifests while commit runs. If they may have
	// taken it already, it calls check first.
	Reserve(ctx context.Context, repo string, manifests []oci.Manifest, check, commit func() error) error
}

type stockChecker interface {
	// CheckStocked returns nil if this mesh is a site that holds its images.
	CheckStocked() (isSite bool, err error)
}
