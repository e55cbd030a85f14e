package mirror

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// errOtherPlatforms means that an image is for none of the requested platforms.
var errOtherPlatforms = errors.New("it has no image for these platforms")

// IsOtherPlatform reports whether err says that a single image is for none of the requested platforms.
func IsOtherPlatform(err error) bool { return errors.Is(err, errOtherPlatforms) }

// copier compares images of one mirrored repository with what the mesh links, and links the
// rest. Pins, syncs, moved tags and site lists all use it. They differ in where manifests come from, and in
// which node downloads a blob.
type copier struct {
	mirror *Mirror
	repo   string // repository name in this mesh
	filter oci.WalkFilter
	// isPermanent is set for the run of a sync, whose links last. A provisional link then counts as missing.
	isPermanent bool
	// trustsLinks is set for the run of a sync that has been proved, and has lost nothing since.
	trustsLinks bool
	// isAtUpstream, unless nil, selects the non-distributable layers that count like other blobs.
	isAtUpstream func(context.Context, oci.Descriptor) bool

	loadManifest oci.ManifestLoader
	// storeManifest, unless nil, is called with each selected manifest before any blob is copied. It is set if the
	// manifests come from a registry, and both functions are then called for many manifests at once.
	storeManifest func(context.Context, oci.Visit) error
	// copyBlob copies one blob that the repository does not link; see Mirror.linkBlob.
	copyBlob func(context.Context, oci.Descriptor) error
	parallel int // concurrent calls of copyBlob
	// admitBlobs, unless nil, waits until the missing blobs of an image may be copied.
	admitBlobs func(context.Context, []oci.Descriptor) (release func(), err error)
}

// newLocalCopier returns a copier that sees only the manifests that the mesh has. It can
// compare; to copy, the caller sets copyBlob.
func (m *Mirror) newLocalCopier(repo string) *copier {
	return &copier{mirror: m, repo: repo, loadManifest: m.localLoader(repo), parallel: 1}
}

// localLoader returns a loader for the manifests of repo that this replica has.
func (m *Mirror) localLoader(repo string) oci.ManifestLoader {
	return metadata.NewLoader(m.Catalog, repo, func(ctx context.Context, d digest.Digest) ([]byte, error) {
		return metadata.NewBodyReader(m.blobs.Open)(ctx, d)
	})
}

// ImageDiff is what the mesh lacks of a mirrored image.
type ImageDiff struct {
	// Unlinked lists, once each, the blobs that the repository does not link.
	Unlinked []oci.Descriptor
	// LacksImages is true for an index that lists images of which the mesh has none. Its
	// blobs are then unknown, so an empty Unlinked proves nothing.
	LacksImages bool

	parts oci.Completeness
}

// IsComplete reports whether the image can be pulled without its upstream.
func (d ImageDiff) IsComplete() bool { return len(d.Unlinked) == 0 && !d.LacksImages }

// diffImage reports which manifests under root are absent, and which blobs the repository lacks. After an
// error the result covers the manifests visited so far.
func (c *copier) diffImage(ctx context.Context, root digest.Digest) (ImageDiff, error) {
	stores, walkCtx := errgroup.WithContext(ctx)
	stores.SetLimit(maxManifestStores)
	lookUp := func(b oci.Descriptor) error { return absentUnless(c.hasBlob(ctx, b)) }
	parts, err := oci.Check(c.walkAndStore(walkCtx, root, stores), lookUp)
	err = cmp.Or(stores.Wait(), err)
	if err == nil && len(parts.Parts) == 0 {
		err = errOtherPlatforms
	}
	hasImage := slices.ContainsFunc(parts.Images(), func(p oci.Part) bool { return !p.IsAttestation() })
	lacksImages := err == nil && !hasImage && len(parts.Missing(oci.PartManifest)) > 0
	unlinked := parts.MissingBlobs()
	for _, layer := range parts.Missing(oci.PartForeignLayer) {
		if c.isAtUpstream != nil && c.isAtUpstream(ctx, layer) {
			unlinked = append(unlinked, layer)
		}
	}
	return ImageDiff{Unlinked: unlinked, LacksImages: lacksImages, parts: parts}, err
}

// maxManifestStores limits the manifests of one image that are being committed.
const maxManifestStores = 32

// walkAndStore is oci.Walk with a call of storeManifest for each manifest. The images of an index are stored in the group
// stores, after their index. It ends at the first error, so that a failing upstream is not asked for every platform.
func (c *copier) walkAndStore(ctx context.Context, root digest.Digest, stores *errgroup.Group) iter.Seq2[oci.Visit, error] {
	walk := oci.Walk
	if c.storeManifest != nil {
		walk = oci.WalkAhead
	}
	return func(yield func(oci.Visit, error) bool) {
		for v, err := range walk(ctx, root, c.loadManifest, c.filter) {
			switch {
			case v.State != oci.VisitLoaded || c.storeManifest == nil:
			case v.Digest == root || len(v.Manifest.Children) > 0 || len(v.Body) > maxCheapManifestBytes:
				err = c.storeManifest(ctx, v)
			default:
				stores.Go(func() error { return c.storeManifest(ctx, v) })
			}
			if !yield(v, err) || err != nil {
				return
			}
		}
	}
}

// absentUnless converts a condition to the result of an oci.BlobLookup.
func absentUnless(isPresent bool) error {
	if isPresent {
		return nil
	}
	return oci.ErrBlobUnknown
}

// copyImage copies the blobs of root that are not linked, and returns the manifests of the
// image. A blob that fails does not stop the others; the first error is returned.
func (c *copier) copyImage(ctx context.Context, root digest.Digest) (manifests []digest.Digest, err error) {
	diff, err := c.diffImage(ctx, root)
	if err != nil {
		return nil, err
	}
	return diff.parts.Present(oci.PartManifest), c.copyUnlinked(ctx, diff)
}

// copyUnlinked is the second half of copyImage.
func (c *copier) copyUnlinked(ctx context.Context, diff ImageDiff) error {
	if c.admitBlobs != nil {
		release, err := c.admitBlobs(ctx, diff.Unlinked)
		if err != nil {
			return err
		}
		defer release()
	}

	var copies errgroup.Group
	copies.SetLimit(c.parallel)
	for _, b := range diff.Unlinked {
		copies.Go(func() error {
			if c.hasBlob(ctx, b) { // by the copy of another image, since the diff
				return nil
			}
			if isSaved, _ := c.lookUpInBucket(ctx, b); isSaved { // an outage must not have everything downloaded again
				return admin.NewBucketError("the blob " + admin.ShortDigest(b.Digest))
			}
			return c.copyBlob(ctx, b)
		})
	}
	return copies.Wait()
}

// hasBlob reports whether b need not be copied.
func (c *copier) hasBlob(ctx context.Context, b oci.Descriptor) bool {
	switch _, isReadable := c.lookUpInBucket(ctx, b); {
	case isReadable: // a probe would cost a request for each blob in each run, and each save notices missing objects
		return true
	case c.trustsLinks:
		return c.mirror.seemsKept(ctx, c.repo, b)
	case c.isPermanent:
		return c.mirror.isKept(ctx, c.repo, b)
	}
	return c.mirror.isLinked(c.repo, b, false)
}

// lookUpInBucket is Config.LookUpInBucket for a blob that has the link which c would make.
func (c *copier) lookUpInBucket(ctx context.Context, b oci.Descriptor) (isSaved, isReadable bool) {
	if c.mirror.LookUpInBucket == nil {
		return false, false
	}
	isSaved, isReadable = c.mirror.LookUpInBucket(ctx, b.Digest)
	if !isSaved || !c.mirror.isLinked(c.repo, b, c.isPermanent) {
		return false, false
	}
	return true, isReadable
}
