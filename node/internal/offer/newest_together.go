package offer

import (
	"cmp"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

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
	for _, tag := range t[r.repo] {
		if tag.Recalls <= recalls && !tag.IsBlocked {
			companions = append(companions, tag.TagDetails)
		}
	}
	return companions, nil
}

// timelineCache holds the last timeline of each pin, which all its repositories need. It is safe for concurrent use.
type timelineCache struct {
	byPin sync.Map // from Pin.ID to cachedTimeline
}

type cachedTimeline struct {
	index    uint64 // of the log entry
	timeline recall.Timeline
}

func (c *timelineCache) load(p *Pin, view *metadata.TagView, blocked block.Images) (recall.Timeline, error) {
	if last, isCached := c.byPin.Load(p.ID); isCached && last.(cachedTimeline).index == view.Index {
		return last.(cachedTimeline).timeline, nil
	}
	t, err := p.loadTimeline(view, blocked)
	if err == nil {
		c.byPin.Store(p.ID, cachedTimeline{view.Index, t})
	}
	return t, err
}

func (p *Pin) loadTimeline(view *metadata.TagView, blocked block.Images) (recall.Timeline, error) {
	t := recall.Timeline{}
	var beforeOrphans []*recall.Version
	err := view.EachRepositoryIn(newScope(p), func(repo string) error {
		if !p.SelectsRepository(oci.Components(repo)) {
			return nil
		}
		tags, orphaned, err := (&repoReader{view: view, repo: repo, blocked: blocked}).readVersionTags(p)
		t.Add(repo, tags)
		i := slices.IndexFunc(tags, func(tag *recall.Version) bool { return !tag.IsDeleted() && !tag.IsBlocked })
		if i >= 0 && slices.ContainsFunc(orphaned, func(b admin.Block) bool { return !b.Added.Before(tags[i].Set) }) {
			beforeOrphans = append(beforeOrphans, tags[i])
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, tag := range beforeOrphans {
		t.ReturnToReleaseOf(tag)
	}
	t.CountRecalls()
	return t, nil
}

// readVersionTags returns the repository's part of a timeline, and the blocks that cover none of its existing tags.
func (r *repoReader) readVersionTags(p *Pin) (tags []*recall.Version, orphaned []admin.Block, _ error) {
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
		tags = append(tags, &recall.Version{TagDetails: tag, IsBlocked: r.isBlocked(p, tag)})
	}
	for _, tag := range deleted {
		isBlocked := r.blocked.CoversAbsent(r.repo, tag.Digest)
		hasLeftPin := len(existing) == 0 && !isBlocked // no release needs a repository that was removed
		if isRelease(tag.Name) && !isTagged[tag.Digest] && !hasLeftPin {
			tags = append(tags, &recall.Version{TagDetails: tag.TagDetails, Deleted: tag.Deleted, IsBlocked: isBlocked})
		}
	}
	return tags, orphaned, nil
}
