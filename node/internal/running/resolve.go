package running

import (
	"cmp"
	"context"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Evidence says how the image of a container is known.
type Evidence int

// The values of Evidence.
const (
	// Named is the image that the pod names: by its digest, or by a tag whose image the runtime has.
	Named Evidence = iota
	// ByRuntime is an image that the pod's tag does not name here. The pod may have pulled it through any index.
	ByRuntime
	// Assumed is the tag's image, for want of a digest that the mesh knows: the image was imported, or is not pulled yet.
	Assumed
)

// resolution is the image of a container.
type resolution struct {
	evidence Evidence
	repo     string // has the first of manifests, if any repository does
	// manifests has a manifest or index, and then those below it for the machine's platform. They need not be stored.
	manifests []digest.Digest
	// leaves has those of manifests that are not known to be indexes, and configs the configurations of the stored ones.
	leaves, configs []digest.Digest
	isStored        bool // the mesh has the first of manifests
}

// isSameImageAs reports whether a runtime takes both for one image. It keeps one for each configuration.
func (r resolution) isSameImageAs(other resolution) bool {
	isSubset := func(some, all []digest.Digest) bool {
		return len(some) > 0 && !slices.ContainsFunc(some, func(d digest.Digest) bool { return !slices.Contains(all, d) })
	}
	return isSubset(r.leaves, other.leaves) || (len(r.configs) == len(r.leaves) && isSubset(r.configs, other.configs))
}

// resolver reads each image once, however many machines run it.
type resolver struct {
	service  *Service
	resolved map[image]resolution
}

func (s *Service) newResolver() resolver { return resolver{s, map[image]resolution{}} }

// resolve returns the image of a container. The gate, the blocks and the search for unstored images all use it.
//
// The runtime's imageID need not be what the pod has pulled. containerd reports the first of all names under which the same
// image has arrived, which may be of another build or another repository, or made up by an import.
func (r resolver) resolve(ctx context.Context, one reportedImage) resolution {
	i := one.image
	i.Digest = cmp.Or(i.Digest, one.AliasDigest)
	found, isKnown := r.resolved[i]
	if !isKnown {
		found = r.service.resolveImageID(ctx, i)
		r.resolved[i] = found
	}
	return found
}

// resolveImageID implements resolver.resolve. The digest of i is the pod's own if it has no tag, and else that of the imageID.
func (s *Service) resolveImageID(ctx context.Context, i image) resolution {
	ctx, cancel := context.WithTimeout(ctx, imageCheckTimeout)
	defer cancel()

	reported := s.readImage(ctx, i, i.Digest)
	if !reported.isStored && i.Digest != "" {
		elsewhere := i
		elsewhere.Repo = s.cfg.FindRepository(i.Digest)
		reported = s.readImage(ctx, elsewhere, i.Digest)
	}
	if i.Tag == "" {
		return reported
	}

	tagged := s.readImage(ctx, i, s.findTagged(i.Repo, i.Tag))
	switch {
	case reported.isSameImageAs(tagged):
		return tagged
	case reported.isStored:
		reported.evidence = ByRuntime
		return reported
	case len(tagged.manifests) == 0:
		reported.evidence = Assumed
		return reported
	}
	tagged.evidence = Assumed
	return tagged
}

// readImage returns root, which may be empty, with what the repository of i has below it.
func (s *Service) readImage(ctx context.Context, i image, root digest.Digest) resolution {
	found := resolution{repo: i.Repo}
	if root == "" {
		return found
	}

	for v := range s.walkImage(ctx, i.Repo, root, s.choosePlatform(ctx, i, root)) {
		if v.Digest == root {
			found.isStored = v.State != oci.VisitMissing
		} else if v.State == oci.VisitOtherPlatform {
			continue
		}

		found.manifests = append(found.manifests, v.Digest)
		if v.State == oci.VisitMissing || v.IsImage() {
			found.leaves = append(found.leaves, v.Digest)
		}

		// All artifacts without a configuration share the empty one.
		if blobs := v.Manifest.Blobs; len(blobs) > 0 && isImageConfig(blobs[0]) {
			found.configs = append(found.configs, blobs[0].Digest)
		}
	}
	return found
}

func isImageConfig(d oci.Descriptor) bool {
	return d.MediaType == v1.MediaTypeImageConfig || d.MediaType == "application/vnd.docker.container.image.v1+json"
}

// choosePlatform returns the platform that the machine of i takes from root: its own, unless an index has only a fallback.
func (s *Service) choosePlatform(ctx context.Context, i image, root digest.Digest) v1.Platform {
	own := i.parsePlatform()
	for _, platform := range slices.Concat([]v1.Platform{own}, oci.ListFallbackPlatforms(own)) {
		for v := range s.walkImage(ctx, i.Repo, root, platform) {
			if v.State != oci.VisitOtherPlatform {
				return platform
			}
			break
		}
	}
	return own
}

// findBlocked returns the blocked manifest that a container runs, or "".
func (r resolver) findBlocked(ctx context.Context, one reportedImage) digest.Digest {
	s := r.service
	if one.hasEnded() || s.cfg.BlocksRevision() == 0 {
		return ""
	}

	found := r.resolve(ctx, one)
	candidates := found.manifests
	if found.evidence == Assumed { // a block needs no stored manifest
		candidates = slices.Concat([]digest.Digest{cmp.Or(one.Digest, one.AliasDigest)}, candidates)
	}

	// The tag has moved on, and what the pod has pulled may be another manifest with the same configuration.
	if found.evidence == ByRuntime {
		for _, config := range found.configs {
			candidates = slices.Concat(candidates, s.cfg.ListManifestsUsing(one.Repo, config))
		}
	}

	for _, d := range candidates {
		if oci.IsBlocked(s.cfg.CheckUnblocked(one.Repo, d)) {
			return d
		}
	}
	return ""
}

// listKept returns the entries of the union for a reported image. The imageID of another repository is kept too, because
// only its manifests tell what the container runs.
func (s *Service) listKept(one reportedImage) []image {
	if one.Refusal != "" {
		return nil
	}
	own := one.image
	if one.AliasDigest == "" {
		return []image{own}
	}

	if _, err := s.cfg.Catalog.ManifestHere(own.Repo, one.AliasDigest); err == nil {
		own.Digest = one.AliasDigest
		return []image{own}
	}
	if one.AliasRepo == "" {
		return []image{own}
	}
	return []image{own, {Zone: own.Zone, Repo: one.AliasRepo, Digest: one.AliasDigest, Platform: own.Platform}}
}
