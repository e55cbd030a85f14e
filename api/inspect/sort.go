package inspect

import (
	"cmp"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// The orders of lists. Names ascend, and the others put the greatest value first.
const (
	ByName   = "name"
	ByPushed = "pushed"
	BySize   = "size"
	ByTags   = "tags" // only for repositories
)

// SortTags sorts tags by one of the orders. Equal tags keep their places.
func SortTags(tags []admin.TagInfo, order string) {
	slices.SortStableFunc(tags, func(a, b admin.TagInfo) int { return compareTags(&a, &b, order) })
}

// SortRepositories sorts repositories by name, by their number of tags, or by their newest tags.
func SortRepositories(repos []admin.ImageSummary, order string) {
	slices.SortStableFunc(repos, func(a, b admin.ImageSummary) int {
		switch order {
		case ByName:
			return strings.Compare(a.Repository, b.Repository)
		case ByTags:
			return cmp.Compare(b.Tags-b.AttachmentTags, a.Tags-a.AttachmentTags)
		}
		none := new(admin.TagInfo)
		return compareTags(cmp.Or(a.Newest, none), cmp.Or(b.Newest, none), order)
	})
}

func compareTags(a, b *admin.TagInfo, order string) int {
	switch order {
	case ByName:
		return oci.CompareTags(a.Tag, b.Tag)
	case BySize:
		return cmp.Compare(b.Size, a.Size)
	}
	return b.Set.Compare(a.Set)
}
