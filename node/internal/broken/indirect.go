package broken

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// addIndirectRollbacks adds the plans that move no tag of the blocked image, unless another plan moves one of their tags:
//   - for the moving tags of a list that returns to an earlier version;
//   - for the group of a tag that the last good release lacks;
//   - for a group that is refused because of an earlier block, while sites may still serve the newly blocked image.
func (s *Service) addIndirectRollbacks(ctx context.Context, change *admin.BlockChange) error {
	causes, err := s.listBlockedSuccessors(ctx, change.Block.Digests())
	if err != nil {
		return err
	}
	for _, row := range change.Tags {
		if row.Sites != "" && row.LastComplete == "" {
			causes = append(causes, recall.Tag{Repo: row.Repository, Name: row.Tag})
		}
	}
	isPlanned := func(move admin.Rollback) bool {
		isRow := func(b admin.BrokenImage) bool { return b.Repository == move.Repository && b.Tag == move.Tag }
		isMove := func(r admin.Rollback) bool { return r.Repository == move.Repository && r.Tag == move.Tag }
		return slices.ContainsFunc(change.Tags, isRow) || slices.ContainsFunc(change.Together, isMove)
	}
	plans, err := s.planForLists(ctx, imageID{change.Block.Repository, change.Block.Digest}, change.Tags)
	if err != nil {
		return err
	}
	isUndecided := func(move admin.Rollback) bool {
		tag := recall.Tag{Repo: move.Repository, Name: move.Tag}
		return !slices.ContainsFunc(plans, func(t transaction) bool { return slices.Contains(t.decided, tag) })
	}
	for _, cause := range causes {
		t, err := s.planForCause(ctx, cause)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(t.moves, isUndecided) {
			plans = append(plans, t)
		}
	}
	for _, t := range plans {
		if !slices.ContainsFunc(t.moves, isPlanned) {
			change.Together = append(change.Together, t.moves...)
			addGuess(change, t.guess)
		}
	}
	return nil
}

// listBlockedSuccessors returns the tags for sites that name another blocked image, in the groups that have had one of manifests.
func (s *Service) listBlockedSuccessors(ctx context.Context, manifests []digest.Digest) (tags []recall.Tag, _ error) {
	repos, err := s.listRepositoriesOf(manifests)
	if err != nil {
		return nil, err
	}
	c, err := s.newCandidates(repos)
	if err != nil {
		return nil, err
	}
	former, err := c.listPinnedThatNamed(ctx, repos, manifests)
	for _, tag := range c.planner.ListRelated(former...) {
		current := &image{repo: tag.Repo, digest: c.planner.GetCurrent(tag)}
		if err := s.loadImageParts(ctx, current); err != nil {
			return nil, err
		}
		if current.isBlocked() && !current.hasAnyManifest(manifests) && len(recall.ListSites(c.pins, tag)) > 0 {
			tags = append(tags, tag)
		}
	}
	return tags, err
}

// prepareIndirectRollback is prepareRollback for a request with a Cause.
func (s *Service) prepareIndirectRollback(ctx context.Context, r admin.Rollback) (transaction, error) {
	if repo, d, isImage := strings.Cut(r.Cause, "@"); isImage {
		plans, err := s.planForLists(ctx, imageID{repo, digest.Digest(d)}, nil)
		if i := slices.IndexFunc(plans, func(t transaction) bool { return slices.Contains(t.moves, r) }); i >= 0 {
			return plans[i], nil
		}
		return transaction{}, cmp.Or(err, newOutdatedPlanError(r.Tag))
	}
	repo, name, _ := strings.Cut(r.Cause, ":")
	if err := oci.CheckTag(name); err != nil {
		return transaction{}, err
	}
	t, err := s.planForCause(ctx, recall.Tag{Repo: repo, Name: name})
	if err == nil && !slices.Contains(t.moves, r) {
		err = newOutdatedPlanError(name)
	}
	return t, err
}

// planForCause returns no moves unless the tag's image is blocked.
func (s *Service) planForCause(ctx context.Context, tag recall.Tag) (t transaction, _ error) {
	c, err := s.newCandidates(nil)
	if err != nil {
		return t, err
	}
	err = s.Catalog.ViewTags(func(view *metadata.TagView) error {
		moves, err := view.TagMoves(tag.Repo, tag.Name)
		if err == nil && len(moves) > 0 {
			c.planner, err = recall.Load(recall.WithNewTag{View: view, Tag: tag, Moves: moves}, c.pins, tag.Repo)
		}
		return err
	})
	if err != nil || len(c.planner.ListMoves(tag)) == 0 {
		return t, err
	}
	current, err := c.inspect(ctx, tag.Repo, c.planner.GetCurrent(tag))
	if err != nil || !current.isBlocked() {
		return t, err
	}
	checks := c.newChecks(ctx, recall.Tag{}, true)
	plan, err := c.planner.PlanRollback(tag, checks)
	if err == nil && len(plan.Moves) == 0 {
		plan, err = c.planner.PlanAroundNewTag(tag, current.blocked, checks)
	}
	return c.newTransaction(plan, current.blocked).withCause(tag.String()), err
}

// planForLists returns a plan for each list that the block of cause takes to an earlier version. A list stays as it is if one
// of rows, the tags of the blocked image, is on it and moves back.
func (s *Service) planForLists(ctx context.Context, cause imageID, rows []admin.BrokenImage) (plans []transaction, _ error) {
	c, err := s.newCandidates(nil)
	if err != nil || s.IsBlocked == nil || !s.IsBlocked(cause.repo, cause.digest) {
		return nil, err
	}
	for _, pin := range c.pins {
		movesBack := func(b admin.BrokenImage) bool {
			return b.CanRollBack() && pin.MatchesTag(recall.Tag{Repo: b.Repository, Name: b.Tag})
		}
		if pin.FindListReturn == nil || slices.ContainsFunc(rows, movesBack) {
			continue
		}
		var to recall.ListReturn
		err := s.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
			if to, err = pin.FindListReturn(view, cause.digest); err == nil {
				c.planner, err = recall.Load(view, c.pins, listRepositories(to.Tags)...)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
		plan, err := c.planner.PlanListReturn(to, cause.digest, c.newChecks(ctx, recall.Tag{}, true))
		if err != nil {
			return nil, err
		}
		t := c.newTransaction(plan, cause.digest)
		t.decided = to.Tags
		plans = append(plans, t.withCause(cause.repo+"@"+cause.digest.String()))
	}
	return plans, nil
}

func (t transaction) withCause(cause string) transaction {
	for i := range t.moves {
		t.moves[i].Cause = cause
	}
	return t
}
