package offer

import (
	"cmp"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
)

// isBlocked reports whether the tag's image is blocked for one of the platforms of p.
func (r *repoReader) isBlocked(p *Pin, tag metadata.TagDetails) bool {
	if !r.blocked.Has(r.repo, tag.Digest) {
		return false
	}
	filter := oci.WalkFilter{Platforms: sitelist.Image{Platforms: p.Platforms}.ParsePlatforms()}
	return r.blocked.HasSelected(r.view, r.repo, tag.Digest, filter)
}

// listOrphanedBlocks returns the blocks that were added for the repository, and cover none of tags. Each may be the recall of
// a tag that has been deleted since, which must not end the recall.
func (r *repoReader) listOrphanedBlocks(tags []metadata.TagDetails) (orphaned []admin.Block, _ error) {
	for _, b := range r.blocked.ListBlocks(func(repo string) bool { return repo == r.repo }) {
		covered, err := block.NewSet(b).FindImages(r.view)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(tags, func(tag metadata.TagDetails) bool { return covered.Has(r.repo, tag.Digest) }) {
			orphaned = append(orphaned, b)
		}
	}
	return orphaned, nil
}

// listTagsAndFallback returns the tags that p would select without blocks, and those that it adds because of them.
func (r *repoReader) listTagsAndFallback(p *Result) (tags, fallback []metadata.TagDetails, err error) {
	tags, err = (&repoReader{view: r.view, repo: r.repo}).listTagsToCopy(&p.Pin)
	switch {
	case err != nil || r.blocked.IsZero():
	case p.Newest > 0:
		fallback, err = r.listTagsToCopy(&p.Pin)
	case p.named != nil:
		fallback, err = r.listNamedTags(p.fallback.listNames(r.repo))
	}
	if len(fallback) == 0 {
		return tags, nil, err
	}
	isSelected := map[string]bool{}
	for _, tag := range tags {
		isSelected[tag.Name] = true
	}
	slices.SortFunc(fallback, func(a, b metadata.TagDetails) int { return cmp.Compare(a.Name, b.Name) })
	return tags, slices.DeleteFunc(fallback, func(tag metadata.TagDetails) bool { return isSelected[tag.Name] }), err
}
