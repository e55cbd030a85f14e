package release

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// warnOfTagsInRanges names the tags of the recalled release that are not blocked, such as its chart. They stay in the tag
// lists of sites, so a version range keeps deploying them. isBlocked has the images of this block, which a dry run has not stored.
func (s *Service) warnOfTagsInRanges(ctx context.Context, change *admin.BlockChange, replaced []admin.ReleaseChange, isBlocked map[digest.Digest]bool) error {
	replaced = slices.DeleteFunc(replaced, func(c admin.ReleaseChange) bool { return c.FromVersion == "" || isBlocked[c.From] })
	if len(replaced) == 0 {
		return nil
	}

	var images []api.ImageID
	for _, c := range replaced {
		images = append(images, api.ImageID{Repository: c.Repository, Digest: c.From})
	}
	states, err := s.InspectImages(ctx, images)
	if err != nil {
		return err
	}

	for i, c := range replaced {
		if states[images[i]] == admin.ImageBlocked {
			continue
		}

		warning := fmt.Sprintf("version ranges at sites still select %s:%s of the recalled release; if you deploy by ranges, block it too", c.Repository, c.FromVersion)
		if !slices.Contains(change.Warnings, warning) {
			change.Warnings = append(change.Warnings, warning)
		}
	}
	return nil
}

// describeSitesWithBlockedTags names the older sites that have the image under a tag which no rollback moves. Their tag
// lists keep that tag.
func describeSitesWithBlockedTags(classes []*fleet.SiteClass, change *admin.BlockChange, isBlocked map[digest.Digest]bool) []string {
	keepsBlockedImage := func(name sitelist.Name) bool {
		return !slices.ContainsFunc(change.Tags, func(t admin.BrokenImage) bool {
			return t.Repository == name.Repo && t.Tag == name.Tag && t.CanRollBack()
		})
	}

	var names []string
	for _, class := range classes {
		hasBlockedTag := slices.ContainsFunc(class.ListImages(), func(image sitelist.Image) bool {
			return isBlocked[class.FindServed(image.Name())] && keepsBlockedImage(image.Name())
		})
		if hasBlockedTag {
			names = append(names, class.ListSitesWithBlockedTags()...)
		}
	}
	if len(names) == 0 {
		return nil
	}

	slices.Sort(names)
	return []string{fmt.Sprintf("sites before version 0.10.0 keep the blocked tag in their tag lists, so version ranges still select it at %s; "+
		"upgrade them, or remove the tag with flotilla rm", health.AbbreviateNames(names))}
}
