package offer

import (
	"cmp"
	"math"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// unreachable is the number of recalls for a tag to which none leads.
const unreachable = math.MaxInt

// timeline has the tags that match a pin with --newest, by repository and newest first, as of one log entry. It goes by
// time, because the repositories may number their versions differently.
type timeline struct {
	index uint64
	tags  map[string][]*versionTag
}

// versionTag is a tag of a timeline. A deleted one is there too, because its release is no longer whole.
type versionTag struct {
	metadata.TagDetails
	deleted   time.Time // zero if the tag exists
	isBlocked bool
	previous  *versionTag // the tag before it in its repository, or nil
	column    int         // numbers its repository
	recalls   int         // the least number of recalls that leads to a release with this tag
}

func (v *versionTag) isDeleted() bool { return !v.deleted.IsZero() }

// listCompanions returns the repository's tags in the releases to which a pin with --newest and --together has returned, or
// would within so many recalls. They may include tags that the pin selects anyway.
func (r *repoReader) listCompanions(p *Pin, recalls int) (companions []metadata.TagDetails, _ error) {
	if !p.Together || p.Newest == 0 {
		return nil, nil
	}
	isSelected := func(repo string) bool { return p.SelectsRepository(oci.Components(repo)) }
	if recalls == 0 && !slices.ContainsFunc(r.blocked.ListRepositories(), isSelected) && len(r.blocked.ListBlocks(isSelected)) == 0 {
		return nil, nil
	}
	t, err := r.timelines.load(p, r.view, r.blocked)
	if err != nil {
		return nil, err
	}
	for _, tag := range t.tags[r.repo] {
		if tag.recalls <= recalls && !tag.isBlocked {
			companions = append(companions, tag.TagDetails)
		}
	}
	return companions, nil
}

// timelineCache holds the last timeline of each pin, which all its repositories need. It is safe for concurrent use.
type timelineCache struct {
	byPin sync.Map // from Pin.ID to *timeline
}

func (c *timelineCache) load(p *Pin, view *metadata.TagView, blocked block.Images) (*timeline, error) {
	if last, isCached := c.byPin.Load(p.ID); isCached && last.(*timeline).index == view.Index {
		return last.(*timeline), nil
	}
	t, err := p.loadTimeline(view, blocked)
	if err == nil {
		c.byPin.Store(p.ID, t)
	}
	return t, err
}

func (p *Pin) loadTimeline(view *metadata.TagView, blocked block.Images) (*timeline, error) {
	t := &timeline{index: view.Index, tags: map[string][]*versionTag{}}
	var beforeOrphans []*versionTag
	err := view.EachRepository(func(repo string) error {
		if !p.SelectsRepository(oci.Components(repo)) {
			return nil
		}
		tags, orphaned, err := (&repoReader{view: view, repo: repo, blocked: blocked}).readVersionTags(p)
		t.tags[repo] = tags
		i := slices.IndexFunc(tags, func(tag *versionTag) bool { return !tag.isDeleted() && !tag.isBlocked })
		if i >= 0 && slices.ContainsFunc(orphaned, func(b admin.Block) bool { return !b.Added.Before(tags[i].Set) }) {
			beforeOrphans = append(beforeOrphans, tags[i])
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, tag := range beforeOrphans {
		t.returnToReleaseOf(tag)
	}
	t.countRecalls()
	return t, nil
}

// readVersionTags returns the repository's part of a timeline, and the blocks that cover none of its existing tags.
func (r *repoReader) readVersionTags(p *Pin) (tags []*versionTag, orphaned []admin.Block, _ error) {
	isRelease := func(tag string) bool { return p.selector.MatchesTag(tag) && oci.AttachedTo(tag) == "" }
	existing, existingErr := r.view.Tags(r.repo, p.selector.TagPrefix(), isRelease)
	deleted, deletedErr := r.view.FormerTags(r.repo)
	orphaned, err := r.listOrphanedBlocks(existing)
	if err := cmp.Or(existingErr, deletedErr, err); err != nil {
		return nil, nil, err
	}
	isTagged := map[digest.Digest]bool{}
	for _, tag := range existing {
		isTagged[tag.Digest] = true
		tags = append(tags, &versionTag{TagDetails: tag, isBlocked: r.isBlocked(p, tag), recalls: unreachable})
	}
	for _, tag := range deleted {
		isBlocked := r.blocked.CoversAbsent(r.repo, tag.Digest)
		hasLeftPin := len(existing) == 0 && !isBlocked // no release needs a repository that was removed
		if isRelease(tag.Name) && !isTagged[tag.Digest] && !hasLeftPin {
			tags = append(tags, &versionTag{TagDetails: tag.TagDetails, deleted: tag.Deleted, isBlocked: isBlocked, recalls: unreachable})
		}
	}
	slices.SortFunc(tags, compareVersionTags)
	for i := 1; i < len(tags); i++ {
		tags[i-1].previous = tags[i]
	}
	return tags, orphaned, nil
}

func compareVersionTags(a, b *versionTag) int { return compareNewestFirst(a.TagDetails, b.TagDetails) }

// returnToReleaseOf selects the tags that may have been released with version, whose blocked successor has been deleted: those
// before and after it, unless the names or the times decide.
func (t *timeline) returnToReleaseOf(version *versionTag) {
	for _, tags := range t.tags {
		tags = slices.DeleteFunc(slices.Clone(tags), (*versionTag).isDeleted)
		before := sort.Search(len(tags), func(i int) bool { return !tags[i].Set.After(version.Set) })
		around := tags[max(before-1, 0):min(before+1, len(tags))]
		if i := slices.IndexFunc(around, func(tag *versionTag) bool { return tag.Name == version.Name || tag.Set.Equal(version.Set) }); i >= 0 {
			around = around[i : i+1]
		}
		for _, tag := range around {
			tag.recalls = 0
		}
	}
}

// releaseSearch looks back in time for the last good release before a blocked tag. The pushes just before that tag may belong
// to its own release or to the one before, so the search takes each good state until it has surely passed the end of a release.
type releaseSearch struct {
	recalls  int
	replaced *versionTag // the newest of the tags that the passed pushes have replaced, or nil
}

// mayPass reports whether push may belong to the same release as the pushes that the search has passed.
func (s releaseSearch) mayPass(push *versionTag) bool {
	return s.replaced == nil || (push.Set.After(s.replaced.Set) && push.Name != s.replaced.Name)
}

func (s *releaseSearch) recordPassedPush(push *versionTag) {
	if s.replaced == nil || (push.previous != nil && push.previous.Set.After(s.replaced.Set)) {
		s.replaced = push.previous
	}
}

// countRecalls sets versionTag.recalls. It undoes one transaction after the other, and each tag that a recall can reach
// starts the search of the next recall.
func (t *timeline) countRecalls() {
	var state, all []*versionTag // state has the newest tag of each repository that is not undone yet
	for _, tags := range t.tags {
		for _, tag := range tags {
			tag.column = len(state)
		}
		if len(tags) > 0 {
			state = append(state, tags[0])
		}
		all = append(all, tags...)
	}
	slices.SortFunc(all, compareVersionTags)

	var searches []releaseSearch
	if !markIfGood(state, time.Time{}, 0) {
		searches = []releaseSearch{{}}
	}
	var later []*versionTag // the transaction that was undone last
	for len(all) > 0 {
		push := all[0]
		size := sort.Search(len(all), func(i int) bool { return all[i].Set.Before(push.Set) })
		transaction := all[:size]
		all = all[size:]

		if len(searches) > 0 {
			recalls := slices.MinFunc(searches, func(a, b releaseSearch) int { return cmp.Compare(a.recalls, b.recalls) }).recalls
			endsRelease := len(transaction) > 1 || len(later) != 1 || later[0].Set.Sub(push.Set) > recall.ReleaseTimeout
			if markIfGood(state, push.Set, recalls) {
				searches = slices.DeleteFunc(searches, func(s releaseSearch) bool { return endsRelease || !s.mayPass(push) })
			} else {
				searches = []releaseSearch{{recalls: recalls}}
			}
		}
		for i := range searches {
			searches[i].recordPassedPush(push)
		}
		for _, tag := range transaction {
			state[tag.column] = tag.previous
			if tag.recalls == unreachable {
				continue
			}
			next := releaseSearch{recalls: tag.recalls + 1, replaced: tag.previous}
			if tag.isBlocked {
				next.recalls = tag.recalls
			}
			searches = append(searches, next)
		}
		later = transaction
	}
}

// markIfGood lowers versionTag.recalls for the tags that were the newest at a time, unless one of them is blocked or has been
// deleted since. The zero time stands for now. Deleting a blocked tag does not end its recall.
func markIfGood(state []*versionTag, at time.Time, recalls int) (isGood bool) {
	findSelected := func(tag *versionTag) *versionTag {
		for tag != nil && tag.isDeleted() && !tag.isBlocked && (at.IsZero() || tag.deleted.Before(at)) {
			tag = tag.previous
		}
		return tag
	}
	for _, newest := range state {
		if tag := findSelected(newest); tag != nil && (tag.isBlocked || tag.isDeleted()) {
			return false
		}
	}
	for _, newest := range state {
		if tag := findSelected(newest); tag != nil {
			tag.recalls = min(tag.recalls, recalls)
		}
	}
	return true
}
