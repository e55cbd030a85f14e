package fleet

import (
	"slices"
	"sort"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// timeline has the tags that match a pin with --newest, by repository and newest first, as of one log entry.
type timeline struct {
	index uint64
	tags  map[string][]metadata.TagDetails
}

func (p *pinResult) loadTimeline(view *metadata.TagView) (*timeline, error) {
	if last := p.lastTimeline.Load(); last != nil && last.index == view.Index {
		return last, nil
	}
	t := &timeline{index: view.Index, tags: map[string][]metadata.TagDetails{}}
	isRelease := func(tag string) bool { return p.selector.MatchesTag(tag) && oci.AttachedTo(tag) == "" }
	err := view.EachRepository(func(repo string) (err error) {
		if p.selectsRepository(oci.Components(repo)) {
			t.tags[repo], err = view.Tags(repo, p.selector.TagPrefix(), isRelease)
			slices.SortFunc(t.tags[repo], compareNewestFirst)
		}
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
	withBlocks := slices.DeleteFunc(r.blocked.ListRepositories(), func(repo string) bool { return !p.selectsRepository(oci.Components(repo)) })
	if recalls == 0 && len(withBlocks) == 0 {
		return nil, nil
	}
	t, err := p.loadTimeline(r.view)
	if err != nil {
		return nil, err
	}
	hasBlocked := func(repo string, tags ...metadata.TagDetails) bool {
		reader := repoReader{view: r.view, repo: repo, blocked: r.blocked}
		return slices.ContainsFunc(tags, func(tag metadata.TagDetails) bool { return reader.isBlocked(p, tag) })
	}
	for repo, tags := range t.tags {
		wholeReleases := 0
		for i := 0; i < len(tags) && wholeReleases <= recalls; i++ {
			if hasBlocked(repo, tags[i]) {
				continue
			}
			if i == 0 {
				wholeReleases++
				continue
			}
			findBeside := func(other string) []metadata.TagDetails {
				if other == repo {
					return tags[i : i+1]
				}
				return findLastBeside(t.tags[other], tags[i], tags[i-1])
			}
			companions = append(companions, findBeside(r.repo)...)
			if !slices.ContainsFunc(withBlocks, func(other string) bool { return hasBlocked(other, findBeside(other)...) }) {
				wholeReleases++
			}
		}
	}
	return slices.DeleteFunc(companions, func(tag metadata.TagDetails) bool { return r.isBlocked(p, tag) }), nil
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
