package release

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// listCompanions returns the other images that came with a blocked one, in the releases of pins with --newest.
func (r *reader) listCompanions(change *admin.BlockChange, isBlocked map[digest.Digest]bool) (companions []admin.ReleaseImage, _ error) {
	isBlockedImage := func(image admin.ReleaseImage) bool { return isBlocked[image.Digest] }
	for _, p := range r.pins {
		isSelected := func(t admin.BrokenImage) bool { return p.SelectsRepository(oci.Components(t.Repository)) }
		if p.Newest == 0 || !slices.ContainsFunc(change.Tags, isSelected) {
			continue
		}

		g := group{ReleaseGroup: describeGroup(p)}
		if err := r.readReleases(&g, p); err != nil {
			return nil, err
		}
		if g.Series == nil {
			continue
		}

		var before []admin.ReleaseImage
		for _, release := range g.Series.Releases {
			images := slices.Collect(g.ListImages(release))
			added := slices.DeleteFunc(slices.Clone(images), func(image admin.ReleaseImage) bool { return slices.Contains(before, image) })
			if slices.ContainsFunc(added, isBlockedImage) {
				companions = append(companions, slices.DeleteFunc(added, isBlockedImage)...)
			}
			before = images
		}
	}
	return companions, nil
}

// warnOfTagsInRanges names the companions that no earlier block covers, such as the release's chart. They stay in the tag
// lists of sites, so a version range keeps deploying them.
func (s *Service) warnOfTagsInRanges(ctx context.Context, change *admin.BlockChange, companions []admin.ReleaseImage) error {
	if len(companions) == 0 {
		return nil
	}

	var images []api.ImageID
	for _, c := range companions {
		images = append(images, api.ImageID{Repository: c.Repository, Digest: c.Digest})
	}
	states, err := s.InspectImages(ctx, images)
	if err != nil {
		return err
	}

	var names []string
	for i, c := range companions {
		if states[images[i]] != admin.ImageBlocked {
			names = append(names, c.Repository+":"+c.Tag)
		}
	}
	if len(names) > 0 {
		slices.Sort(names)
		change.Warnings = append(change.Warnings, fmt.Sprintf("semver ranges at sites still select %s of the same release; if you deploy by a range, block its chart or artifact too",
			health.AbbreviateNames(slices.Compact(names))))
	}
	return nil
}
