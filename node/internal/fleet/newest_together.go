package fleet

import (
	"slices"
	"sort"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
)

// timeline has the tags that match a pin with --newest, by repository and newest first, as of one log entry.
type timeline struct {
	index    uint64
	tags     map[string][]metadata.TagDetails
	orphaned map[string][]admin.Block // see listOrphanedBlocks
}

func (p *pinResult) loadTimeline(view *metadata.TagView, blocked block.Images) (*timeline, error) {
	if last := p.lastTimeline.Load(); last != nil && last.index == view.Index {
		return last, nil
	}
	t := &timeline{index: view.Index, tags: map[string][]metadata.TagDetails{}, orphaned: map[string][]admin.Block{}}
	isRelease := func(tag string) bool { return p.selector.MatchesTag(tag) && oci.AttachedTo(tag) == "" }
	err := view.EachRepository(func(repo string) (err error) {
		if !p.selectsRepository(oci.Components(repo)) {
			return nil
		}
		if t.tags[repo], err = view.Tags(repo, p.selector.TagPrefix(), isRelease); err != nil {
			return err
		}
		slices.SortFunc(t.tags[repo], compareNewestFirst)
		t.orphaned[repo], err = (&repoReader{view: view, repo: repo, blocked: blocked}).listOrphanedBlocks(t.tags[repo])
		return err
	})
	if err == nil {
		p.lastTimeline.Store(t)
	}
	return t, err
}

// listCompanions returns the repository's tags in the releases to which a pin with --newest and --together has returned, or
// would within so many recalls. It goes by time, because the repositories may number their versions differently. Tags may repeat.
func (r *repoReader) listCompanions(p *pinResult, recalls int) (companions []metadata.TagDetails, _ error) {
	if !p.Together || p.Newest == 0 {
		return nil, nil
	}
	isSelected := func(repo string) bool { return p.selectsRepository(oci.Components(repo)) }
	withBlocks := slices.DeleteFunc(r.blocked.ListRepositories(), func(repo string) bool { return !isSelected(repo) })
	if recalls == 0 && len(withBlocks) == 0 && len(r.blocked.ListBlocks(isSelected)) == 0 {
		return nil, nil
	}
	t, err := p.loadTimeline(r.view, r.blocked)
	if err != nil {
		return nil, err
	}
	hasBlocked := func(repo string, tags ...metadata.TagDetails) bool {
		reader := repoReader{view: r.view, repo: repo, blocked: r.blocked}
		return slices.ContainsFunc(tags, func(tag metadata.TagDetails) bool { return reader.isBlocked(p, tag) })
	}
	if end, hasEnded := t.findEndOfGoodRelease(hasBlocked); hasEnded {
		companions = t.listNewestAt(r.repo, end)
	}
	for repo, tags := range t.tags {
		wholeReleases := 0
		for i := 0; i < len(tags) && wholeReleases <= recalls; i++ {
			if hasBlocked(repo, tags[i]) {
				continue
			}
			isLater := func(b admin.Block) bool { return !b.Added.Before(tags[i].Set) }
			mayLackSuccessor := wholeReleases == 0 && slices.ContainsFunc(t.orphaned[repo], isLater)
			if i == 0 && !mayLackSuccessor {
				wholeReleases++
				continue
			}
			findBeside := func(other string) (beside []metadata.TagDetails) {
				if other == repo {
					return tags[i : i+1]
				}
				if i > 0 {
					beside = findLastBeside(t.tags[other], tags[i], tags[i-1])
				}
				if mayLackSuccessor {
					beside = slices.Concat(beside, findFirstBeside(t.tags[other], tags[i]))
				}
				return beside
			}
			companions = append(companions, findBeside(r.repo)...)
			if !slices.ContainsFunc(withBlocks, func(other string) bool { return hasBlocked(other, findBeside(other)...) }) {
				wholeReleases++
			}
		}
	}
	return slices.DeleteFunc(companions, func(tag metadata.TagDetails) bool { return r.isBlocked(p, tag) }), nil
}

// findEndOfGoodRelease returns the last time before which no repository's newest tag is blocked, unless none is blocked now.
// That release may lack a repository, and is then found from none of that repository's tags.
func (t *timeline) findEndOfGoodRelease(hasBlocked func(string, ...metadata.TagDetails) bool) (end time.Time, hasEnded bool) {
	for isGood := false; !isGood; {
		isGood = true
		for repo, tags := range t.tags {
			if hasEnded {
				tags = findNewestBefore(tags, end)
			}
			if len(tags) > 0 && hasBlocked(repo, tags[0]) {
				end = tags[0].Set
				hasEnded = true
				isGood = false
			}
		}
	}
	return end, hasEnded
}

// listNewestAt returns the newest tag of repo before end. If a repository got its first tag at end, that may be the first push of
// the same release, so the tag before it is added.
func (t *timeline) listNewestAt(repo string, end time.Time) []metadata.TagDetails {
	newest := slices.Clone(findNewestBefore(t.tags[repo], end))
	for _, tags := range t.tags {
		if len(newest) > 0 && len(tags) > 0 && tags[len(tags)-1].Set.Equal(end) {
			return append(newest, findNewestBefore(t.tags[repo], newest[0].Set)...)
		}
	}
	return newest
}

// findNewestBefore returns at most one of tags, which are sorted newest first.
func findNewestBefore(tags []metadata.TagDetails, end time.Time) []metadata.TagDetails {
	first := sort.Search(len(tags), func(i int) bool { return tags[i].Set.Before(end) })
	return tags[first:min(first+1, len(tags))]
}

// findLastBeside returns the last of tags, which are sorted newest first, from before successor replaced version. That may
// be the first push of the successor's release, so the tag before it is added, unless the names or the times decide.
func findLastBeside(tags []metadata.TagDetails, version, successor metadata.TagDetails) []metadata.TagDetails {
	first := sort.Search(len(tags), func(i int) bool { return tags[i].Set.Before(successor.Set) })
	last := tags[first:min(first+2, len(tags))]
	if len(last) > 0 && (last[0].Name == version.Name || !last[0].Set.After(version.Set)) {
		return last[:1]
	}
	return last
}

// findFirstBeside returns those of tags, which are sorted newest first, that may have been released with version: the ones
// before and after it, unless the names or the times decide.
func findFirstBeside(tags []metadata.TagDetails, version metadata.TagDetails) []metadata.TagDetails {
	before := sort.Search(len(tags), func(i int) bool { return !tags[i].Set.After(version.Set) })
	around := tags[max(before-1, 0):min(before+1, len(tags))]
	for i, tag := range around {
		if tag.Name == version.Name || tag.Set.Equal(version.Set) {
			return around[i : i+1]
		}
	}
	return around
}
