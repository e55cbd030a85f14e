package offer

import (
	"cmp"
	"slices"
	"sync"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/newest"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// ranking takes the tags of a repository in any order, and holds those that a pin may keep.
type ranking struct {
	n           int // the pin's Newest; 0 for all
	takesNoRank func(metadata.TagDetails) bool

	shortlist newest.Shortlist[metadata.TagDetails] // of the tags that take a rank, if n is not 0
	others    []metadata.TagDetails
}

// newRanking returns a ranking in which a blocked tag takes no rank. The repositories of a pin that switches together
// all go back to the version before a blocked one.
func (r *repoReader) newRanking(p *Pin) *ranking {
	listBlockedElsewhere := sync.OnceValue(func() map[string]bool {
		return r.blocked.ListTagNames(func(repo string) bool { return repo != r.repo && p.SelectsRepository(oci.Components(repo)) })
	})

	return &ranking{
		n: p.Newest,
		takesNoRank: func(tag metadata.TagDetails) bool {
			return (p.Together && listBlockedElsewhere()[tag.Name]) || r.isBlocked(p, tag)
		},
		// The further tag tells keepNewest that the repository has more than it keeps.
		shortlist: newest.NewShortlist(p.Newest+1, recall.CompareNewestFirst, nameOf),
	}
}

func (r *ranking) add(tag metadata.TagDetails) {
	if r.n == 0 || r.takesNoRank(tag) {
		r.others = append(r.others, tag)
	} else {
		r.shortlist.Add(tag)
	}
}

// keepNewestUnblocked is keepNewest, and adds an earlier tag for each that is blocked. A block thus takes no tag from
// a list.
func (r *ranking) keepNewestUnblocked() []metadata.TagDetails {
	tags := append(r.others, r.shortlist.List()...)
	slices.SortFunc(tags, compareNames)

	kept := keepNewest(tags, r.n)
	if len(kept) == len(tags) || !slices.ContainsFunc(kept, r.takesNoRank) {
		return kept
	}

	all := slices.Concat(kept, keepNewest(slices.DeleteFunc(slices.Clone(tags), r.takesNoRank), r.n))
	slices.SortFunc(all, recall.CompareNewestFirst)
	return slices.CompactFunc(all, func(a, b metadata.TagDetails) bool { return a.Name == b.Name })
}

// keepNewest returns the n tags that were set last and those of the current release, or all if n is 0.
func keepNewest(tags []metadata.TagDetails, n int) []metadata.TagDetails {
	if n == 0 || len(tags) <= n {
		return tags
	}

	slices.SortFunc(tags, recall.CompareNewestFirst)
	return newest.Keep(tags, n, nameOf)
}

func nameOf(tag metadata.TagDetails) string { return tag.Name }

func compareNames(a, b metadata.TagDetails) int { return cmp.Compare(a.Name, b.Name) }
