package inspect

import (
	"cmp"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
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
		return cmp.Or(compareNatural(a.Tag, b.Tag), strings.Compare(a.Tag, b.Tag))
	case BySize:
		return cmp.Compare(b.Size, a.Size)
	}
	return b.Set.Compare(a.Set)
}

// compareNatural compares runs of digits by their value, so that 1.9 comes before 1.10.
func compareNatural(a, b string) int {
	for a != "" && b != "" {
		restA, restB := strings.TrimLeft(a, "0123456789"), strings.TrimLeft(b, "0123456789")
		if len(restA) == len(a) || len(restB) == len(b) {
			if a[0] != b[0] {
				return cmp.Compare(a[0], b[0])
			}
			a, b = a[1:], b[1:]
			continue
		}
		x, y := strings.TrimLeft(a[:len(a)-len(restA)], "0"), strings.TrimLeft(b[:len(b)-len(restB)], "0")
		if c := cmp.Or(cmp.Compare(len(x), len(y)), strings.Compare(x, y)); c != 0 {
			return c
		}
		a, b = restA, restB
	}
	return cmp.Compare(len(a), len(b))
}
