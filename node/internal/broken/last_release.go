package broken

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

const (
	keepReleasesAdvice = "settings.keepReleases says how many earlier releases of a pinned tag stay"
	// maxNamedTags limits the tags in a warning.
	maxNamedTags = 10
)

// warnOfLastReleases warns of the pinned tags whose last earlier release a block takes. s must count the block as in force.
func (s *Service) warnOfLastReleases(ctx context.Context, change *admin.BlockChange) {
	names, err := s.listTagsLosingLastRelease(ctx, change.Block.Digests())
	if err != nil { // it must not hold up the recall
		change.Warnings = append(change.Warnings, fmt.Sprint("cannot tell whether pinned tags still have an earlier release: ", err))
	} else if len(names) > 0 {
		const text = "this block leaves %s with no earlier release for a recall; %s"
		change.Warnings = append(change.Warnings, fmt.Sprintf(text, admin.AbbreviateNames(names, maxNamedTags), keepReleasesAdvice))
	}
}

// warnOfDeletedTags warns of the tags for sites that were deleted while they named the blocked image. No plan has them, because
// a recall does not undo what a person has deleted.
func (s *Service) warnOfDeletedTags(change *admin.BlockChange) {
	pins, pinErr := s.ListSitePins()
	tags, err := s.listDeletedTags(change.Block)
	if err := cmp.Or(pinErr, err); err != nil { // it must not hold up the recall
		change.Warnings = append(change.Warnings, fmt.Sprint("cannot tell whether pinned tags of the image were deleted: ", err))
	}
	tags = slices.DeleteFunc(tags, func(tag recall.Tag) bool { return len(recall.ListSites(pins, tag)) == 0 })
	for _, tag := range tags[:min(len(tags), maxNamedTags)] {
		const text = "the sites %s are left without an image for %s: the tag was deleted, so a recall cannot move it; " +
			"set it to a good image with flotilla tag, together with the other tags of that release"
		change.Warnings = append(change.Warnings, fmt.Sprintf(text, strings.Join(recall.ListSites(pins, tag), ", "), tag))
	}
}

// listDeletedTags returns the deleted tags that have had several images, and last named the one that b blocks.
func (s *Service) listDeletedTags(b admin.Block) (tags []recall.Tag, _ error) {
	repos, err := s.listRepositoriesOf(b.Digests())
	if err != nil {
		return nil, err
	}
	if b.Repository != "" && !slices.Contains(repos, b.Repository) { // the image may have been deleted with its tags
		repos = append(repos, b.Repository)
	}
	err = s.Catalog.ViewTags(func(view *metadata.TagView) error {
		for _, repo := range slices.DeleteFunc(repos, s.IsMirrored) { // a mirrored tag returns with the next pull
			existing, existingErr := view.MovedTags(repo)
			all, err := view.MovedOrDeletedTags(repo)
			if err := cmp.Or(existingErr, err); err != nil {
				return err
			}
			for _, name := range slices.Sorted(maps.Keys(all)) {
				if moves := all[name]; existing[name] == nil && slices.Contains(b.Digests(), moves[len(moves)-1].Digest) {
					tags = append(tags, recall.Tag{Repo: repo, Name: name})
				}
			}
		}
		return nil
	})
	return tags, err
}

// listTagsLosingLastRelease returns the pinned tags with a good image that could be recalled, but for the block of blocked.
func (s *Service) listTagsLosingLastRelease(ctx context.Context, blocked []digest.Digest) (names []string, _ error) {
	repos, err := s.listRepositoriesOf(blocked)
	if err != nil {
		return nil, err
	}
	with, err := s.newCandidates(repos)
	if err != nil {
		return nil, err
	}
	affected, err := with.listPinnedThatNamed(ctx, repos, blocked)
	if err != nil || len(affected) == 0 {
		return nil, err
	}
	lenient := *s
	lenient.IsBlocked = func(repo string, d digest.Digest) bool { return !slices.Contains(blocked, d) && s.IsBlocked(repo, d) }
	without, err := lenient.newCandidates(repos)
	if err != nil {
		return nil, err
	}
	without.planner = with.planner // a tag may have moved in between
	for _, tag := range with.planner.ListRelated(affected...) {
		after, err := with.planner.PlanRollback(tag, with.newChecks(ctx, tag, true))
		if err != nil {
			return nil, err
		}
		if len(after.Moves) > 0 {
			continue
		}
		before, err := without.planner.PlanRollback(tag, without.newChecks(ctx, tag, true))
		if err != nil {
			return nil, err
		}
		if len(before.Moves) > 0 {
			names = append(names, tag.String())
		}
	}
	return names, nil
}

func (s *Service) listRepositoriesOf(ds []digest.Digest) (repos []string, _ error) {
	err := s.Catalog.ViewTags(func(view *metadata.TagView) error {
		for _, d := range ds {
			found, err := view.RepositoriesOf(d)
			if err != nil {
				return err
			}
			repos = append(repos, found...)
		}
		return nil
	})
	slices.Sort(repos)
	return slices.Compact(repos), err
}

// listPinnedThatNamed returns the pinned tags of repos that have named an image with one of these manifests, and no longer do.
func (c *candidates) listPinnedThatNamed(ctx context.Context, repos []string, manifests []digest.Digest) (tags []recall.Tag, _ error) {
	for _, repo := range repos {
		for _, tag := range c.planner.ListMovedTags(repo) {
			isForSites := len(recall.ListSites(c.pins, tag)) > 0 // also in a line with a digest, which IsPinned omits
			if isPinned, err := c.service.IsPinned(repo, tag.Name); err != nil {
				return nil, err
			} else if (!isPinned && !isForSites) || c.service.rollbackRestriction(repo, tag.Name, true) != "" {
				continue
			}
			isMatch := func(move metadata.TagMove) bool {
				i := &image{repo: repo, digest: move.Digest}
				return move.Digest != "" && c.service.loadImageParts(ctx, i) == nil && i.hasAnyManifest(manifests)
			}
			if moves := c.planner.ListMoves(tag); !isMatch(moves[len(moves)-1]) && slices.ContainsFunc(moves, isMatch) {
				tags = append(tags, tag)
			}
		}
	}
	return tags, nil
}
