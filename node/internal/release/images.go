package release

import (
	"cmp"
	"context"
	"slices"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// imageFacts has the version tags and states of some images.
type imageFacts struct {
	versions map[api.ImageID]string
	states   map[api.ImageID]string
}

// readImageFacts returns the version tags of named, and the states of inspected.
func (s *Service) readImageFacts(ctx context.Context, named, inspected []api.ImageID) (facts imageFacts, err error) {
	var states map[api.ImageID]string
	var inspection errgroup.Group
	inspection.Go(func() (err error) {
		states, err = s.InspectImages(ctx, slices.DeleteFunc(inspected, func(image api.ImageID) bool { return image.Digest == "" }))
		return err
	})
	facts.versions, err = s.ReadVersionTags(named)
	err = cmp.Or(err, inspection.Wait())
	facts.states = states
	return facts, err
}

// ReadVersionTags returns the version tag of each of images that has one in this node's replica.
func (s *Service) ReadVersionTags(images []api.ImageID) (versions map[api.ImageID]string, _ error) {
	err := s.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		versions, err = offer.ReadVersionTags(view, images)
		return err
	})
	return versions, err
}

// findVersion returns the version tag of an image, unless that is the tag which moves.
func (f imageFacts) findVersion(repo, movingTag string, d digest.Digest) string {
	if version := f.versions[api.ImageID{Repository: repo, Digest: d}]; version != movingTag {
		return version
	}
	return ""
}

// findState returns admin.ReleaseImage.State. An image that is not recorded is gone.
func (f imageFacts) findState(repo string, d digest.Digest) string {
	if d == "" {
		return admin.ImageGone
	}
	return f.states[api.ImageID{Repository: repo, Digest: d}]
}
