package findings

import (
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	maxCachedOutlines = 20_000
	maxCachedEntries  = 32 // of one outline
	// manifestTimeout limits the read of a large manifest, which may be on members that are down.
	manifestTimeout = 5 * time.Second
)

// outline holds the parts of a manifest that the inventory needs. That of an artifact is zero.
type outline struct {
	isImage bool
	entries []v1.Descriptor // of an index, without attestations
}

// platformImage is a manifest that is an image, or may be one.
type platformImage struct {
	digest   digest.Digest
	platform *v1.Platform // nil unless an index names it
	presence presence
}

type presence int

const (
	held       presence = iota
	unreadable          // stored, but it is not known whether it is an image or an index
	deleted             // absent, and scanned while the repository had it
	absent
)

// fits reports whether a place that takes only some platforms takes this image. None stands for all.
func (p platformImage) fits(platforms []string) bool {
	return p.platform == nil || len(platforms) == 0 || slices.ContainsFunc(platforms, func(name string) bool {
		want, isValid := oci.ParsePlatform(name)
		return !isValid || oci.PlatformFits(want, p.platform)
	})
}

// platformLister resolves the manifests of one repository. It does not use oci.Walk, because it also follows deleted indexes, and
// parses a manifest once for all requests.
type platformLister struct {
	service  *Service
	result   *result
	repo     string
	isStored func(digest.Digest) bool
}

// listPlatforms returns root if that is an image, the images of an index, and nothing for an artifact.
func (l platformLister) listPlatforms(ctx context.Context, root digest.Digest) (images []platformImage) {
	isSeen := map[digest.Digest]bool{}
	for queue := []platformImage{{digest: root}}; len(queue) > 0; queue = queue[1:] {
		image := queue[0]
		if isSeen[image.digest] {
			continue
		}
		isSeen[image.digest] = true
		if len(isSeen) > oci.MaxWalkManifests {
			return append(images, platformImage{digest: root, presence: unreadable})
		}
		var o outline
		o, image.presence = l.findOutline(ctx, image.digest)
		if o.isImage {
			images = append(images, image)
		}
		for _, entry := range o.entries {
			queue = append(queue, platformImage{digest: entry.Digest, platform: entry.Platform})
		}
	}
	return images
}

// findOutline takes a manifest of unknown content for an image, so that it counts as not scanned.
func (l platformLister) findOutline(ctx context.Context, d digest.Digest) (o outline, _ presence) {
	if l.isStored(d) {
		o, err := l.service.readOutline(ctx, l.repo, d)
		if err != nil {
			return outline{isImage: true}, unreadable
		}
		return o, held
	}
	if l.result.wasScannedIn(l.repo, d) {
		return outline{isImage: true}, deleted
	}
	for _, child := range l.result.platforms[d] {
		if !l.result.wasScannedIn(l.repo, child) {
			continue
		}
		entry := v1.Descriptor{Digest: child}
		if platform, isValid := oci.ParsePlatform(l.result.Images[child].Platform); isValid {
			entry.Platform = &platform
		}
		o.entries = append(o.entries, entry)
	}
	o.isImage = len(o.entries) == 0
	return o, absent
}

func (s *Service) readOutline(ctx context.Context, repo string, d digest.Digest) (outline, error) {
	o, isCached := s.outlines.Get(d)
	if isCached {
		return o, nil
	}
	stored, err := s.cfg.Catalog.ManifestHere(repo, d)
	if err == nil && stored.Body == nil {
		ctx, cancel := context.WithTimeout(ctx, manifestTimeout)
		defer cancel()
		_, stored.Body, err = metadata.NewLoader(s.cfg.Catalog, repo, metadata.NewBodyReader(s.cfg.OpenBlob))(ctx, d)
	}
	if err != nil {
		return o, err
	}
	o.isImage, o.entries = inspect.FindImages(stored.MediaType, stored.Body)
	if len(o.entries) <= maxCachedEntries {
		s.outlines.Add(d, o)
	}
	return o, nil
}
