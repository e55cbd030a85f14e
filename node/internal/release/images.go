package release

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// imageFacts has the version tags and states of some images.
type imageFacts struct {
	versions map[api.ImageID]string
	states   map[api.ImageID]string
}

// readImageFacts returns the version tags of named, and the states of inspected.
func (s *Service) readImageFacts(ctx context.Context, named, inspected []api.ImageID) (facts imageFacts, err error) {
	facts.versions = map[api.ImageID]string{}
	wanted := map[string]map[digest.Digest]bool{}
	for _, image := range named {
		if wanted[image.Repository] == nil {
			wanted[image.Repository] = map[digest.Digest]bool{}
		}
		wanted[image.Repository][image.Digest] = true
	}
	var states map[api.ImageID]string
	var inspection errgroup.Group
	inspection.Go(func() (err error) {
		states, err = s.InspectImages(ctx, slices.DeleteFunc(inspected, func(image api.ImageID) bool { return image.Digest == "" }))
		return err
	})
	err = s.Catalog.ViewTags(func(view *metadata.TagView) error {
		for repo, digests := range wanted {
			if err := facts.readVersions(view, repo, digests); err != nil {
				return err
			}
		}
		return nil
	})
	err = cmp.Or(err, inspection.Wait())
	facts.states = states
	return facts, err
}

// readVersions names each image by a tag that has never moved, since a name such as latest would mislead tomorrow. It prefers
// one with a digit, and then the oldest.
func (f imageFacts) readVersions(view *metadata.TagView, repo string, digests map[digest.Digest]bool) error {
	tags, err := view.TagsByImage(repo)
	if err != nil {
		return err
	}
	tags = slices.DeleteFunc(tags, func(tag metadata.TagDetails) bool { return !digests[tag.Digest] || oci.AttachedTo(tag.Name) != "" })
	rank := func(tag metadata.TagDetails) int {
		if strings.ContainsAny(tag.Name, "0123456789") {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(tags, func(a, b metadata.TagDetails) int { return cmp.Or(rank(a)-rank(b), a.Set.Compare(b.Set)) })
	for _, tag := range tags {
		image := api.ImageID{Repository: repo, Digest: tag.Digest}
		if f.versions[image] != "" {
			continue
		}
		moves, err := view.RecentTagMoves(repo, tag.Name)
		if err != nil {
			return err
		}
		if len(moves) <= 1 {
			f.versions[image] = tag.Name
		}
	}
	return nil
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
