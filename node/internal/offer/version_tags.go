package offer

import (
	"cmp"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// ReadVersionTags names each of images by a tag that has never moved, since a name such as latest would mislead tomorrow. It
// prefers one with a digit, and then the oldest. An image without such a tag is not in the result.
func ReadVersionTags(view *metadata.TagView, images []oci.ImageID) (map[oci.ImageID]string, error) {
	wanted := map[string]map[digest.Digest]bool{}
	for _, image := range images {
		if wanted[image.Repository] == nil {
			wanted[image.Repository] = map[digest.Digest]bool{}
		}
		wanted[image.Repository][image.Digest] = true
	}
	versions := map[oci.ImageID]string{}
	for repo, digests := range wanted {
		if err := addVersionTags(versions, view, repo, digests); err != nil {
			return nil, err
		}
	}
	return versions, nil
}

func addVersionTags(versions map[oci.ImageID]string, view *metadata.TagView, repo string, digests map[digest.Digest]bool) error {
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
		image := oci.ImageID{Repository: repo, Digest: tag.Digest}
		if versions[image] != "" {
			continue
		}
		moves, err := view.RecentTagMoves(repo, tag.Name)
		if err != nil {
			return err
		}
		if len(moves) <= 1 {
			versions[image] = tag.Name
		}
	}
	return nil
}
