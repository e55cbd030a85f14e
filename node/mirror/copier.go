package mirror

import (
	"context"
	"errors"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// errOtherPlatforms means that an index has no image for the requested platforms.
var errOtherPlatforms = errors.New("it has no image for these platforms")

// copier compares images of one mirrored repository with what the mesh links, and links the
// rest. Pins, syncs, moved tags and site lists all use it. They differ in where manifests come from, and in
// which node downloads a blob.
type copier struct {
	mirror *Mirror
	repo   string // repository name in this mesh
	filter oci.WalkFilter
	// isPermanent is set for the run of a sync, whose links last. A provisional link then counts as missing.
	isPermanent bool

	loadManifest oci.ManifestLoader
	// storeManifest, unless nil, is called with each selected manifest before any blob is copied.
	storeManifest func(context.Context, oci.Visit) error
	// copyBlob copies one blob that the repository does not link; see Mirror.linkBlob.
	copyBlob func(context.Context, oci.Descriptor) error
	parallel int // concurrent calls of copyBlob
}

// newLocalCopier returns a copier that sees only the manifests that the mesh has. It can
// compare; to copy, the caller sets copyBlob.
func (m *Mirror) newLocalCopier(repo string) *copier {
	return &copier{mirror: m, repo: repo, loadManifest: m.localLoader(repo), parallel: 1}
}

// localLoader returns a loader for the manifests of repo that this replica has.
func (m *Mirror) localLoader(repo string) oci.ManifestLoader {
	return func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		return m.readManifest(ctx, repo, d)
	}
}

// ImageDiff is what the mesh lacks of a mirrored image.
type ImageDiff struct {
	// Unlinked lists, once each, the blobs that the repository does not link.
	Unlinked []oci.Descriptor
	// LacksImages is true for an index that lists images of which the mesh has none. Its
	// blobs are then unknown, so an empty Unlinked proves nothing.
	LacksImages bool

	manifests []digest.Digest  // all that were loaded, the root first
	absent    []oci.Descriptor // selected children of an index that could not be loaded
}

// IsComplete reports whether the image can be pulled without its upstream.
func (d ImageDiff) IsComplete() bool { return len(d.Unlinked) == 0 && !d.LacksImages }

// diffImage walks the manifests under root and reports which manifests are absent and which blobs the
// repository does not link. If storeManifest is set, it also stores each manifest that it loads. After an
// error the result covers the manifests visited so far.
func (c *copier) diffImage(ctx context.Context, root digest.Digest) (diff ImageDiff, err error) {
	seenBlobs, hasImage := map[digest.Digest]bool{}, false
	for v, err := range oci.Walk(ctx, root, c.loadManifest, c.filter) {
		if err != nil {
			return diff, err
		}
		if v.State == oci.VisitOtherPlatform && v.Digest == root {
			return diff, errOtherPlatforms
		}
		if v.State == oci.VisitMissing {
			diff.absent = append(diff.absent, v.Descriptor)
		}
		if v.State != oci.VisitLoaded {
			continue
		}
		if c.storeManifest != nil {
			if err := c.storeManifest(ctx, v); err != nil {
				return diff, err
			}
		}
		diff.manifests = append(diff.manifests, v.Digest)
		isAttestation := v.Platform != nil && v.Platform.OS == "unknown"
		hasImage = hasImage || v.IsImage() && !isAttestation
		for _, b := range v.Blobs {
			if !seenBlobs[b.Digest] && !c.isLinked(b) {
				diff.Unlinked = append(diff.Unlinked, b)
			}
			seenBlobs[b.Digest] = true
		}
	}
	diff.LacksImages = len(diff.absent) > 0 && !hasImage
	return diff, nil
}

// copyImage copies the blobs of root that are not linked, and returns the manifests of the
// image. A blob that fails does not stop the others; the first error is returned.
func (c *copier) copyImage(ctx context.Context, root digest.Digest) (manifests []digest.Digest, err error) {
	diff, err := c.diffImage(ctx, root)
	if err != nil {
		return nil, err
	}
	var copies errgroup.Group
	copies.SetLimit(c.parallel)
	for _, b := range diff.Unlinked {
		copies.Go(func() error {
			if c.isLinked(b) { // by the copy of another image, since the diff
				return nil
			}
			return c.copyBlob(ctx, b)
		})
	}
	return diff.manifests, copies.Wait()
}

func (c *copier) isLinked(b oci.Descriptor) bool { return c.mirror.isLinked(c.repo, b, c.isPermanent) }
