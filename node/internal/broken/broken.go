package broken

import (
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/census"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// Catalog is the part of metadata.Catalog that a Service uses.
type Catalog interface {
	Sync(ctx context.Context) error
	ImagesAfter(
		ctx context.Context, scope metadata.Scope, repo string, after digest.Digest,
		visible func(repo string) bool, fn func(repo string, d digest.Digest, tags []string) bool,
	) error
	NamedBy(repo string, d digest.Digest) ([]digest.Digest, error)
	ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error)
	BlobHere(repo string, d digest.Digest) (metadata.Blob, error)
	ViewTags(fn func(*metadata.TagView) error) error
	SetTags(ctx context.Context, targets []metadata.TagTarget) error
	HistoryAfter(after uint64, n int) (changes []metadata.NameChange, newest uint64, err error)
	TagHere(repo, tag string) (metadata.TagDetails, error)
}

// Bucket has the saved blobs. bucket.Service implements it.
type Bucket interface {
	// FindUnreadableLastCopies returns the layers of mirrored images among ds that only a failing object could supply.
	FindUnreadableLastCopies(ctx context.Context, ds []digest.Digest) (map[digest.Digest]bool, error)
	Has(d digest.Digest) bool
	HasFault(ctx context.Context) bool
}

// Service implements api.BrokenImages. All fields but Bucket and IsBlocked are required. It is safe for concurrent use.
type Service struct {
	Catalog  Catalog
	Settings settings.Store
	Bucket   Bucket
	// CheckBlobs asks the members for the availability of blobs; see census.Census.Check.
	CheckBlobs func(ctx context.Context, ds []digest.Digest) (map[digest.Digest]census.Availability, error)
	// ReadManifest reads a manifest body that is stored as a blob.
	ReadManifest func(ctx context.Context, d digest.Digest) ([]byte, error)
	IsMirrored   func(repo string) bool
	IsImmutable  func(repo, tag string) bool
	IsBlocked    func(repo string, d digest.Digest) bool
	// IsListed reports whether the list of this site decides a tag.
	IsListed func(repo, tag string) bool
	// CheckMirrored returns nil if the cache or the upstream supplies a mirrored image.
	CheckMirrored func(ctx context.Context, repo string, d digest.Digest) error
	// CheckRequirements returns ErrDenied if the image lacks a signature or an attestation that the tag needs. The further
	// arguments name the content that an undeletion would bring back before; see api.Verifier.
	CheckRequirements func(context.Context, metadata.TagTarget, []metadata.TagTarget, []oci.Manifest, oci.ManifestLoader) error
	PlanUndelete      func(ctx context.Context, q admin.UndeleteQuery) (admin.Undeletion, metadata.Undeletion, error)
	// ListLostBlocks returns the blocks that sites enforce, and that this mesh has lost in a restore.
	ListLostBlocks func() []admin.LostBlock
	IsPinned       func(repo, tag string) (bool, error)
	ListSitePins   func() ([]recall.SitePin, error)
}

// rollbackRestriction returns why the tag must not be rolled back, as an admin.Restriction constant, or "" if
// it may be. tag is "" for an untagged image. Only the block of a recall keeps a mirrored tag from following its
// upstream again.
func (s *Service) rollbackRestriction(repo, tag string, isRecall bool) string {
	switch {
	case s.IsMirrored(repo) && (!isRecall || s.IsListed(repo, tag)):
		return admin.RestrictionMirrored
	case mirror.AttachedTo(tag) != "":
		return admin.RestrictionSignature
	case tag != "" && s.IsImmutable(repo, tag):
		return admin.RestrictionImmutable
	}
	return ""
}
