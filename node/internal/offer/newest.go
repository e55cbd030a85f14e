package offer

import (
	"slices"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/newest"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// keepNewest returns the n tags that were set last and those of the current release, or all if n is 0.
func keepNewest(tags []metadata.TagDetails, n int) []metadata.TagDetails {
	if n == 0 || len(tags) <= n {
		return tags
	}

	slices.SortFunc(tags, recall.CompareNewestFirst)
	return newest.Keep(tags, n, func(tag metadata.TagDetails) string { return tag.Name })
}
