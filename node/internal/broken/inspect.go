package broken

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/census"
)

// readTimeout limits the download of a manifest that is stored as a blob.
const readTimeout = 20 * time.Second

// image is a manifest of a repository, and what an inspection found about it.
type image struct {
	repo   string
	digest digest.Digest
	tags   []string

	parts oci.Completeness // a blob counts as present if the repository links it

	blocked digest.Digest // the first of its manifests that is blocked, if any

	lost, unavailable, unproven int // blobs in each state; see census.Availability
	inBucket                    int // further blobs that cannot be pulled, because the bucket does not supply them

	lacksAllPlatforms bool // its only damage is that it is an index without any of its images
}

func (i *image) isBlocked() bool { return i.blocked != "" }

func (i *image) hasAnyManifest(ds []digest.Digest) bool {
	return slices.ContainsFunc(i.parts.Parts, func(p oci.Part) bool { return p.Kind == oci.PartManifest && slices.Contains(ds, p.Digest) })
}

func (i *image) isBroken() bool { return i.lost+i.unavailable+i.unproven+i.inBucket > 0 }

// awaitsBucket reports whether a fault of the bucket is all that breaks i. Such a fault affects most images at once, and
// loses none, so no tag leaves or skips an image for it.
func (i *image) awaitsBucket() bool { return i.inBucket > 0 && i.lost+i.unavailable+i.unproven == 0 }

// newLoader returns a loader for the manifests of repo. One that is stored as a blob counts as absent if no
// live member has it, because a download would wait for a member that is down.
func (s *Service) newLoader(repo string) oci.ManifestLoader {
	return metadata.NewLoader(s.Catalog, repo, func(ctx context.Context, d digest.Digest) ([]byte, error) {
		found, err := s.CheckBlobs(ctx, []digest.Digest{d})
		if err != nil {
			return nil, err
		}
		if found[d] != census.Available {
			return nil, oci.ErrManifestUnknown
		}
		ctx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		body, err := s.ReadManifest(ctx, d)
		if err != nil {
			return nil, oci.ErrUnavailable.Because("the manifest %s of %s could not be read; try again", d, repo).Wrap(err)
		}
		return body, nil
	})
}

// loadImageParts fills in the parts of image i from the local replica.
func (s *Service) loadImageParts(ctx context.Context, i *image) (err error) {
	i.parts, err = oci.Check(oci.Walk(ctx, i.digest, s.newLoader(i.repo), oci.WalkFilter{}), metadata.NewLinkLookup(s.Catalog, i.repo))
	for _, p := range i.parts.Parts {
		if p.Kind == oci.PartManifest && s.IsBlocked != nil && s.IsBlocked(i.repo, p.Digest) {
			i.blocked = p.Digest
			break
		}
	}
	if ctx.Err() != nil || errors.Is(err, oci.ErrUnavailable) {
		return errors.Join(err, context.Cause(ctx))
	}
	return nil
}

// countDamage asks the members about the parts of all images at once, and counts those that cannot
// be pulled. A config or layer without a link counts as lost, unless an upstream supplies it. So does a
// platform that a client has deleted, and each platform of an index that has none.
func (s *Service) countDamage(ctx context.Context, images []*image) error {
	var ds []digest.Digest
	for _, i := range images {
		for _, p := range i.parts.Parts {
			if p.Kind != oci.PartManifest || p.State != oci.PartPresent {
				ds = append(ds, p.Digest)
			}
		}
	}
	found, err := s.CheckBlobs(ctx, ds)
	if err != nil {
		return err
	}
	deleted, err := s.loadDeletedParts()
	if err != nil {
		return err
	}
	var isUnreadable map[digest.Digest]bool
	if s.Bucket != nil {
		if isUnreadable, err = s.Bucket.FindUnreadableLastCopies(ctx, ds); err != nil {
			return err
		}
	}

	for _, i := range images {
		for _, p := range i.parts.Parts {
			needsLink := p.Kind == oci.PartConfig || p.Kind == oci.PartLayer
			isGone := isLacking(p) && (needsLink || deleted[deletedPart{i.repo, p.Digest}])
			switch availability := found[p.Digest]; {
			case availability == census.Lost, isGone && !s.IsMirrored(i.repo):
				i.lost++
			case s.awaitsBucket(p.Digest, availability), isUnreadable[p.Digest]:
				i.inBucket++
			case availability == census.Unavailable:
				i.unavailable++
			case availability == census.Unproven, needsLink && p.State == oci.PartUnknown:
				i.unproven++
			}
		}
		if !i.isBroken() && !s.IsMirrored(i.repo) {
			i.lost = countPlatformsIfAllAbsent(i.parts)
			i.lacksAllPlatforms = i.lost > 0
		}
	}
	return nil
}

// awaitsBucket reports whether the blob d is saved, and cannot be pulled now.
func (s *Service) awaitsBucket(d digest.Digest, availability census.Availability) bool {
	return availability >= census.Unproven && s.Bucket != nil && s.Bucket.Has(d)
}

// countPlatformsIfAllAbsent returns the number of images that a stored index lists, if the repository has none of them, and
// otherwise 0. An index with some of its platforms is not broken, because clients copy only those that they need.
func countPlatformsIfAllAbsent(c oci.Completeness) int {
	if len(c.Parts) == 0 || c.Parts[0].State != oci.PartPresent {
		return 0
	}
	mayBePulled := func(p oci.Part) bool { return p.State == oci.PartUnknown || (len(p.Blobs) > 0 && !p.IsAttestation()) }
	if slices.ContainsFunc(c.Parts, mayBePulled) {
		return 0
	}
	return len(c.MissingImages())
}

// inspect lists the parts of images, and counts their damage.
func (s *Service) inspect(ctx context.Context, images ...*image) error {
	for _, i := range images {
		if err := s.loadImageParts(ctx, i); err != nil {
			return err
		}
	}
	return s.countDamage(ctx, images)
}

// isComplete reports whether an inspected image can be pulled for all its platforms. This is stricter than
// not being broken, because platforms may have expired or been deleted since the image lost its tag.
func (i *image) isComplete() bool { return i.parts.IsComplete() && !i.isBroken() && !i.isBlocked() }
