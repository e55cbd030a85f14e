package api

import (
	"context"
	"io"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Blobs stores blob content, on one disk or across a mesh. No method reads from r after it has
// returned.
type Blobs interface {
	// Open returns the blob's content and size. It returns ErrBlobUnknown only if the blob is proven
	// not to exist, and ErrUnavailable if that cannot be determined. A blob on the local disk
	// implements syscall.Conn, so that it can be sent with sendfile.
	Open(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)
	// OpenFor is Open for a reader that says what it wants.
	OpenFor(ctx context.Context, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error)
	// Put stores r durably as the blob d. A negative size means unknown. Content that does not match
	// is discarded, with ErrDigestInvalid or ErrSizeInvalid.
	Put(ctx context.Context, d digest.Digest, size int64, r io.Reader) error
	// Renew has the effect of repeating Put, without sending the content again. It returns
	// ErrOverdue if the blob has been deleted in the meantime.
	Renew(ctx context.Context, d digest.Digest) error
	// OpenSized calls open, and replaces a stored copy whose size is not want. A truncated file would
	// otherwise produce a response that looks complete.
	OpenSized(ctx context.Context, d digest.Digest, want int64, open openBlobFunc) (io.ReadSeekCloser, int64, error)
	// OpenUncached reads a blob without storing a copy.
	OpenUncached(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error)

	// HasLiveCopy reports whether a node that can be reached holds the linked blob d.
	HasLiveCopy(ctx context.Context, d digest.Digest) bool
	// ConfirmInTwoZones waits until the listed blobs are in two zones, if the mesh requires that.
	ConfirmInTwoZones(ctx context.Context, list func() ([]digest.Digest, error)) error
}

// openBlobFunc opens a blob and returns its content and size.
type openBlobFunc = func(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error)

// Uploads manages blob upload sessions. A session has an opaque ID, and is bound to the repository
// in which it started. No method reads from r after it has returned.
type Uploads interface {
	Start(ctx context.Context, repo string, alg digest.Algorithm) (id string, err error)
	// Append writes r at offset off, or at the end if off is negative, and returns the new size. Any
	// other offset than the current size gives ErrUploadOutOfOrder before r is read. If r fails, the
	// bytes received so far are kept, and an implementation may accept the same chunk again.
	Append(ctx context.Context, u oci.Upload, off int64, r io.Reader) (size int64, err error)
	Size(ctx context.Context, u oci.Upload) (int64, error)
	// Finish appends r and stores the upload as the blob d. It is idempotent.
	Finish(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (size int64, err error)
	Cancel(ctx context.Context, u oci.Upload) error
	// AdoptUpload moves an empty upload to this node, under a new ID.
	AdoptUpload(ctx context.Context, u oci.Upload) oci.Upload
}

// Health reports whether this node can serve requests. Its errors are of package oci. Every client
// can see their messages, but not their wrapped causes.
type Health interface {
	Ready() error                       // returns nil if reads can be served
	Writable(ctx context.Context) error // returns nil if there is a quorum and disk space for writes
}

// Mirror serves the repositories of upstream registries under the local names HOST/NAME.
type Mirror interface {
	// Resolve maps name in the registry host to a local repository name. An empty host means that
	// the client named no registry. ok is false if no upstream serves the name. Resolving the
	// returned name gives the same repository again.
	Resolve(host, name string) (repo string, ok bool)
	// Pushes returns nil if clients may push to the mirrored repository.
	Pushes(repo string) error
	// Manifest resolves ref in a mirrored repository, and makes sure that the metadata has the
	// manifest. If the upstream could not confirm a cached result, warning gives its age.
	Manifest(ctx context.Context, repo string, ref oci.Reference) (d digest.Digest, warning string, err error)
	// ManifestOfAge is Manifest for a command. It returns ErrConflict for a new tag that waits for its
	// upstream's minimum age, which only a pull may get.
	ManifestOfAge(ctx context.Context, repo string, ref oci.Reference) (d digest.Digest, warning string, err error)
	// RecheckTag is ManifestOfAge for a tag, but ignores the cached result of the last check, and is no pull.
	RecheckTag(ctx context.Context, repo, tag string) (d digest.Digest, warning string, err error)
	// Tags returns all tags of a mirrored repository in byte order, and Referrers all manifests
	// whose subject is the given digest. If the upstream could not be asked, both return only local
	// results and set warning.
	Tags(ctx context.Context, repo string) (tags []string, warning string, err error)
	Referrers(ctx context.Context, repo string, of digest.Digest) (list []v1.Descriptor, warning string, err error)
	// Blob returns the size of a blob in a mirrored repository.
	Blob(ctx context.Context, repo string, d digest.Digest) (size int64, err error)
	// HasHere reports whether a locally stored manifest of the mirrored repository refers to the
	// blob. It never contacts the upstream.
	HasHere(ctx context.Context, repo string, d digest.Digest) bool
	// Missing returns the blobs of a mirrored image that are not linked in its repository.
	Missing(ctx context.Context, repo string, d digest.Digest) []oci.Descriptor
	// Open opens a blob that Blob has found. The blob can be read while it is still being
	// downloaded.
	Open(ctx context.Context, repo string, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error)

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

// Sites prefetches images to zones and reports their progress, for deployment pipelines.
type Sites interface {
	// WhereFor returns the nodes that hold an image. It fails with the same errors as a pull. It skips
	// the children of an index that are for other platforms. A nil platform selects all.
	WhereFor(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform) (admin.Whereabouts, error)
	// FetchAt tells the members of a zone to fetch the missing parts of an image. It returns once
	// they have started, and is idempotent.
	FetchAt(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, zone string) error
	// AddProgress sets Received and Why for the zones that lack blobs. If only is not empty, it
	// handles just that zone.
	AddProgress(ctx context.Context, found *admin.Whereabouts, only string)
	// WhereInZone is like WhereFor, for a client that wants to know whether a zone holds the whole
	// image. It sets Unconfirmed.
	WhereInZone(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, zone string) (admin.Whereabouts, error)
}

// ImageID identifies an image within a repository.
type ImageID = oci.ImageID

// Fleet manages the sites that follow this mesh. Its methods validate their arguments.
type Fleet interface {
	SiteServer

	AddSite(ctx context.Context, actor string, site admin.NewSite) (admin.EnrolmentToken, error)
	EditSites(ctx context.Context, actor string, sites admin.SiteSelector, edit admin.SiteEdit) (admin.SitesChanged, error)
	// ResumeSites releases the sites' current lists from a hold or a pause.
	ResumeSites(ctx context.Context, actor string, sites admin.SiteSelector) (admin.SitesChanged, error)
	RemoveSite(ctx context.Context, actor, name string) (admin.SitesChanged, error)
	// CountSites asks no other node.
	CountSites() int
	ListSites(ctx context.Context, query admin.SiteQuery) (admin.SiteList, error)
	DescribeSite(ctx context.Context, name string) (admin.SiteDetails, error)
	// LocateImage counts the selected sites that serve an image.
	LocateImage(ctx context.Context, repo string, ref oci.Reference, sites admin.SiteSelector) (admin.ImageAtSites, error)

	AddToken(ctx context.Context, actor string, token admin.NewSiteToken) (admin.EnrolmentToken, error)
	ListTokens(ctx context.Context) (admin.SiteTokenList, error)
	RemoveToken(ctx context.Context, actor, name string) (admin.SitesChanged, error)

	AddPin(ctx context.Context, actor string, pin admin.SitePin, edit admin.SitePinEdit) (admin.PinChange, error)
	ListPins(ctx context.Context) (admin.SitePinList, error)
	RemovePin(ctx context.Context, actor string, pin admin.SitePin) (admin.PinChange, error)

	RecordInventory(ctx context.Context, actor, site string, inventory admin.Inventory) (admin.SitesChanged, error)
	PreviewLosses(
		ctx context.Context, proposal admin.SiteProposal, deleted []admin.DeletionResult,
	) (admin.SiteLosses, error)
	DescribeTrust(ctx context.Context, sites admin.SiteSelector) (admin.SiteTrust, error)
	EditTrust(ctx context.Context, actor string, edit admin.SiteTrustEdit) (admin.SitesChanged, error)
	PauseSites(ctx context.Context, actor string, sites admin.SiteSelector, holdsNewTags bool) (admin.SitesChanged, error)
}

// SiteServer answers the sites that follow this mesh. A site argument is an authenticated name.
type SiteServer interface {
	// Enrol registers a site's secret, if its token allows that.
	Enrol(ctx context.Context, request sitelist.EnrolRequest) (sitelist.EnrolResponse, error)
	// AwaitListOrDirectives returns the site's list, or its difference from the list have, as JSON in gzip. It
	// returns nil if, after wait, the hashes of the list, the directives and the link rules are still those of the site.
	AwaitListOrDirectives(ctx context.Context, site, have, directives, linkRules string, wait time.Duration) ([]byte, error)
	// RecordReport takes a valid report.
	RecordReport(site string, report sitelist.Report) error
	// WatchSite returns a channel that is closed when the site is changed or removed.
	WatchSite(site string) <-chan struct{}
	// WantsUse reports whether a site should send the images of a Use that RecordReport has taken.
	WantsUse(use sitelist.Use) bool
	// WantsCost reports whether a site should send the Cost that its last report names.
	WantsCost(site string) bool
	// WantsRuns reports whether a site should send the Runs that its last report names.
	WantsRuns(site string) bool
}
