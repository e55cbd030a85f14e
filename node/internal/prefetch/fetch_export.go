package prefetch

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// attachmentsTimeout bounds the lookups and downloads for the attachments of one image.
	attachmentsTimeout = 3 * time.Minute
	// moveTimeout is how long a tag may take to move after its new image was pulled. It is checked every moveInterval.
	moveTimeout  = time.Minute
	moveInterval = time.Second
)

// FetchAttachments stores the manifests that are attached to an entry of a site list at its upstream, as the check of
// a pin does. If the upstream does not answer, it succeeds only for an image that a pin or a sync has checked before.
func (s *Service) FetchAttachments(ctx context.Context, image sitelist.Image) error {
	limited, cancel := context.WithTimeout(ctx, attachmentsTimeout)
	defer cancel()

	f := newManifestFetcher(&s.cfg, image.Repo)
	err := f.fetchImage(limited, image.Digest, image.ParsePlatforms(), nil)
	switch {
	case err == nil, errors.Is(err, errSparseIndex): // the export names absent platforms itself
		return f.completeMoves(limited, nil)
	case errors.Is(err, errOtherPlatforms), oci.IsBlocked(err):
		return nil
	case !isKnownMissing(err) && (s.isCheckedByPin(ctx, image) || s.isCopiedBySync(ctx, image)):
		return nil
	}
	return err
}

// isCheckedByPin reports whether a pin that follows the upstream has found all attachments of image.
func (s *Service) isCheckedByPin(ctx context.Context, image sitelist.Image) bool {
	set, err := s.currentPins()
	if err != nil {
		return false
	}

	for rule, p := range set.followed {
		hasPlatforms := p.Platform == "" || p.Platform == strings.Join(image.Platforms, ",")
		if !hasPlatforms || !p.repos.Match(oci.Components(image.Repo)) {
			continue
		}
		if !p.followsTag(image.Tag) && !p.followsTag(image.Digest.String()) {
			continue
		}
		stored, err := s.storedTags(ctx, p)
		if err == nil && stored.images()[image.Digest] && s.assessOutcome(p, set.outcomes[rule.rowID()], stored).why == "" {
			return true
		}
	}
	return false
}

// isCopiedBySync reports whether a sync has copied image, which it does together with the attachments.
func (s *Service) isCopiedBySync(ctx context.Context, image sitelist.Image) bool {
	platforms := image.ParsePlatforms()
	last, isCovered := s.cfg.Mirror.CoveringSync(image.Repo, image.Tag, platforms)
	if !isCovered || last.Succeeded.IsZero() {
		return false
	}

	// A tag that a client has pulled since the last run has no links.
	parts, err := oci.Check(oci.Walk(ctx, image.Digest, s.cfg.newLoader(image.Repo), oci.WalkFilter{Platforms: platforms}),
		func(blob oci.Descriptor) error {
			_, err := s.cfg.Catalog.BlobHere(image.Repo, blob.Digest)
			return err
		})
	return err == nil && len(parts.MissingBlobs()) == 0
}

// MoveTag makes a mirrored tag of the mesh name the image that it has at the upstream.
func (s *Service) MoveTag(ctx context.Context, repo, tag string, platforms []v1.Platform) error {
	f := newManifestFetcher(&s.cfg, repo)
	if _, err := f.resolveAndStore(ctx, oci.Reference{Tag: tag}); err != nil {
		return err
	}
	return f.completeMoves(ctx, platforms)
}

// completeMoves pulls the new images of the moving tags, and waits until the tags name them. A tag that is only cached
// keeps its old image until somebody pulls the new one, as after cosign has added a second signature to a .sig tag.
func (f *manifestFetcher) completeMoves(ctx context.Context, platforms []v1.Platform) error {
	for _, d := range f.moving {
		if err := f.pullImage(ctx, d, platforms); err != nil {
			return err
		}
	}

	ctx, cancel := context.WithTimeout(ctx, moveTimeout)
	defer cancel()
	for len(f.moving) > 0 && backoff.Sleep(ctx, moveInterval) {
		for _, tag := range slices.Collect(maps.Keys(f.moving)) {
			delete(f.moving, tag) // resolveAndStore adds it again while it lags
			if _, err := f.resolveAndStore(ctx, oci.Reference{Tag: tag}); err != nil {
				return err
			}
		}
	}
	return f.checkNoTagMoving()
}

// pullImage reads the blobs of an image as a client does, which leaves them in the cache.
func (f *manifestFetcher) pullImage(ctx context.Context, root digest.Digest, platforms []v1.Platform) error {
	for v, err := range oci.Walk(ctx, root, f.loadManifest, oci.WalkFilter{Platforms: platforms}) {
		if err != nil {
			return err
		}
		for _, blob := range v.Blobs {
			if err := f.pullBlob(ctx, blob.Digest); err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *manifestFetcher) pullBlob(ctx context.Context, d digest.Digest) error {
	content, _, err := f.cfg.Mirror.Open(ctx, f.repo, d, oci.Read{})
	if err != nil {
		return err
	}
	defer content.Close()

	_, err = io.Copy(io.Discard, content)
	return err
}
