package prefetch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// maxAttachments limits the manifests that are fetched or located as attachments of one image.
const maxAttachments = 2000

// errOtherPlatforms means that an index has no image for the selected platforms.
var errOtherPlatforms = errors.New("it has no image for the selected platforms")

// errSparseIndex means that the upstream is missing an image that an index lists.
var errSparseIndex = errors.New("the upstream is missing an image of the index")

// missingError is a failure after which the mesh is known to lack something. Other failures only
// leave it unknown whether the upstream has anything new.
type missingError struct{ error }

// Unwrap returns the cause.
func (e missingError) Unwrap() error { return e.error }

func isKnownMissing(err error) bool { return errors.As(err, new(missingError)) }

// manifestFetcher stores the manifests of mirrored images in the mesh, with those of their attachments.
// It fetches no blobs. It serves one repository and one check, and only loadManifest is safe for concurrent use.
type manifestFetcher struct {
	cfg  *Config
	repo string

	isListed bool     // listTags has been called
	tags     []string // sorted
	listErr  error

	// moving has the tags that the mesh still has at an older image, with their images at the upstream.
	moving map[string]digest.Digest
}

func newManifestFetcher(cfg *Config, repo string) *manifestFetcher {
	return &manifestFetcher{cfg: cfg, repo: repo, moving: map[string]digest.Digest{}}
}

// listTags returns the upstream's tags, sorted. Only the first call asks the upstream.
func (f *manifestFetcher) listTags(ctx context.Context) ([]string, error) {
	if !f.isListed {
		tags, err := f.cfg.Mirror.UpstreamTags(ctx, f.repo)
		f.isListed = true
		f.tags = slices.Sorted(slices.Values(tags))
		f.listErr = err
	}
	return f.tags, f.listErr
}

// resolveAndStore stores the manifest that ref names at the upstream, and returns its digest.
func (f *manifestFetcher) resolveAndStore(ctx context.Context, ref oci.Reference) (digest.Digest, error) {
	d, err := f.cfg.Mirror.FetchManifest(ctx, f.repo, ref)
	if err != nil || ref.Tag == "" {
		return d, err
	}
	stored, err := f.cfg.Catalog.Manifest(ctx, f.repo, ref)
	if err != nil && !oci.IsManifestUnknown(err) {
		return "", err
	}
	if stored.Digest != d {
		f.moving[ref.Tag] = d
	}
	return d, nil
}

// checkNoTagMoving returns a missingError if a tag has moved at the upstream, but does not point to its new
// image in the mesh yet.
func (f *manifestFetcher) checkNoTagMoving() error {
	first := ""
	for tag := range f.moving {
		first = min(cmp.Or(first, tag), tag)
	}
	if first == "" {
		return nil
	}
	return missingError{fmt.Errorf("the tag %s has moved at the upstream, and its new image has not arrived yet", first)}
}

// loadManifest implements oci.ManifestLoader. It fetches a manifest that the mesh lacks.
func (f *manifestFetcher) loadManifest(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
	if _, err := f.cfg.Mirror.FetchManifest(ctx, f.repo, oci.Reference{Digest: d}); err != nil {
		return oci.Manifest{}, nil, missingError{err}
	}
	return f.cfg.newLoader(f.repo)(ctx, d)
}

// fetchImage stores the manifests of root for the platforms, or for all if there are none, and those
// of everything that is attached to them. If the upstream lacks a platform, it fetches the rest first.
//
// budget, unless nil, limits the lookups that only search for changes, and is reduced by each one.
func (f *manifestFetcher) fetchImage(ctx context.Context, root digest.Digest, platforms []v1.Platform, budget *int) error {
	manifests, absent, err := f.fetchTree(ctx, root, platforms)
	if err == nil {
		err = f.fetchAttachments(ctx, manifests, budget)
	}
	switch {
	case absent == "":
		return err
	case err != nil:
		return missingError{err}
	}
	return missingError{fmt.Errorf("%w, that for %s; select the others with --platform", errSparseIndex, absent)}
}

// fetchTree stores root and its selected descendants, and returns their digests. absent names the
// first image that the upstream lacks.
func (f *manifestFetcher) fetchTree(ctx context.Context, root digest.Digest, platforms []v1.Platform) (manifests []digest.Digest, absent string, err error) {
	for v, err := range oci.WalkAhead(ctx, root, f.loadManifest, oci.WalkFilter{Platforms: platforms}) {
		isAttestation := v.Platform != nil && v.Platform.OS == "unknown"
		switch {
		case err != nil:
			return nil, "", err
		case v.State == oci.VisitLoaded:
			manifests = append(manifests, v.Digest)
		case v.State == oci.VisitOtherPlatform && v.Digest == root:
			return nil, "", errOtherPlatforms
		case v.State == oci.VisitMissing && !isAttestation:
			absent = cmp.Or(absent, oci.PlatformName(v.Platform), v.Digest.String())
		}
	}
	return manifests, absent, nil
}

// fetchAttachments stores the attachments of the subjects, recursively. It skips attachments that the
// upstream has deleted, or whose format registries no longer accept.
func (f *manifestFetcher) fetchAttachments(ctx context.Context, subjects []digest.Digest, budget *int) error {
	seen := map[digest.Digest]bool{}
	return mirror.WalkAttachments(subjects, func(subject digest.Digest) (fetched []digest.Digest, err error) {
		attached, err := f.findAttachments(ctx, subject, budget)
		if err != nil {
			return nil, err
		}
		for _, d := range attached {
			if seen[d] {
				continue
			}
			seen[d] = true
			if len(seen) > maxAttachments {
				return nil, missingError{fmt.Errorf("more than %d artifacts are attached to the image", maxAttachments)}
			}
			manifests, _, err := f.fetchTree(ctx, d, nil)
			if err != nil && !mirror.IsSkippableAttachment(err) {
				return nil, err
			}
			fetched = append(fetched, manifests...)
		}
		return fetched, nil
	})
}

// takeFromBudget reports whether the budget allows one more lookup, and counts it. A nil budget allows all.
func takeFromBudget(budget *int) bool {
	if budget == nil {
		return true
	}
	*budget--
	return *budget >= 0
}

// findAttachments returns the digests of the upstream's referrers of subject, and of the manifests that its
// attachment tags name. It also stores those tagged manifests.
func (f *manifestFetcher) findAttachments(ctx context.Context, subject digest.Digest, budget *int) (attached []digest.Digest, err error) {
	listed, listErr := f.listTags(ctx)
	for _, tag := range mirror.CandidateAttachmentTags(subject, listed, listErr == nil) {
		_, err := f.cfg.Catalog.Manifest(ctx, f.repo, oci.Reference{Tag: tag})
		isNew := listErr == nil && oci.IsManifestUnknown(err)
		if !isNew && !takeFromBudget(budget) {
			continue
		}
		switch d, err := f.resolveAndStore(ctx, oci.Reference{Tag: tag}); {
		case err == nil:
			attached = append(attached, d)
		case mirror.IsSkippableAttachment(err):
		case isNew:
			return nil, missingError{err}
		default:
			return nil, err
		}
	}
	if !takeFromBudget(budget) {
		return attached, nil
	}
	referrers, err := f.cfg.Mirror.UpstreamReferrers(ctx, f.repo, subject)
	if err != nil && !mirror.IsSkippableAttachment(err) {
		return nil, err
	}
	for _, referrer := range referrers {
		attached = append(attached, referrer.Digest)
	}
	return attached, nil
}
