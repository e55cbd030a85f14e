package broken

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/node/internal/census"
)

// readTimeout limits the download of a manifest that is stored as a blob.
const readTimeout = 20 * time.Second

// image is a manifest of a repository, and what an inspection found about it.
type image struct {
	repo   string
	digest digest.Digest
	tags   []string

	required    []digest.Digest // its configs and layers
	optional    []digest.Digest // non-distributable layers, and manifests that could not be loaded
	hasAllParts bool            // every manifest of the image was loaded

	lost, unavailable, unproven int // blobs in each state; see census.Availability
}

func (i *image) isBroken() bool { return i.lost+i.unavailable+i.unproven > 0 }

// loadManifest returns a stored manifest and its body. If no live member has the body, it returns
// ErrManifestUnknown, because a download would wait for a member that is down.
func (s *Service) loadManifest(ctx context.Context, repo string, d digest.Digest) (oci.Manifest, []byte, error) {
	stored, err := s.Catalog.ManifestHere(repo, d)
	if err != nil {
		return oci.Manifest{}, nil, err
	}
	body := stored.Body
	if body == nil {
		found, err := s.CheckBlobs(ctx, []digest.Digest{d})
		if err != nil {
			return oci.Manifest{}, nil, err
		}
		if found[d] != census.Available {
			return oci.Manifest{}, nil, oci.ErrManifestUnknown
		}
		ctx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		if body, err = s.ReadManifest(ctx, d); err != nil {
			return oci.Manifest{}, nil, oci.ErrUnavailable.Because("the manifest %s of %s could not be read; try again", d, repo).Wrap(err)
		}
	}
	parsed, err := oci.ParseManifest(stored.MediaType, d, body)
	return parsed, body, err
}

// loadImageParts fills in the digests of the required and optional parts of image i, using the local replica.
func (s *Service) loadImageParts(ctx context.Context, i *image) error {
	i.hasAllParts = true
	load := func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		return s.loadManifest(ctx, i.repo, d)
	}
	for v, err := range oci.Walk(ctx, i.digest, load, oci.WalkFilter{}) {
		if ctx.Err() != nil || errors.Is(err, oci.ErrUnavailable) {
			return errors.Join(err, context.Cause(ctx))
		}
		if v.State == oci.VisitMissing {
			i.optional, i.hasAllParts = append(i.optional, v.Digest), false
		}
		for _, b := range v.Blobs {
			i.required = append(i.required, b.Digest)
		}
		for _, b := range v.Manifest.Optional {
			i.optional = append(i.optional, b.Digest)
		}
	}
	slices.Sort(i.required)
	i.required = slices.Compact(i.required)
	return nil
}

// countDamage asks the members about the parts of all images at once, and counts those that cannot
// be pulled. A part that no repository links does not count: the mesh has not promised to hold it.
func (s *Service) countDamage(ctx context.Context, images []*image) error {
	var ds []digest.Digest
	for _, i := range images {
		ds = append(append(ds, i.required...), i.optional...)
	}
	found, err := s.CheckBlobs(ctx, ds)
	if err != nil {
		return err
	}
	for _, i := range images {
		for _, d := range slices.Concat(i.required, i.optional) {
			switch found[d] {
			case census.Lost:
				i.lost++
			case census.Unavailable:
				i.unavailable++
			case census.Unproven:
				i.unproven++
			}
		}
	}
	return nil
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
// not being broken, because parts may have expired or been deleted since the image lost its tag.
func (s *Service) isComplete(i *image) bool {
	return i.hasAllParts && !i.isBroken() && !slices.ContainsFunc(i.required, func(d digest.Digest) bool {
		_, err := s.Catalog.BlobHere(i.repo, d)
		return err != nil
	})
}
