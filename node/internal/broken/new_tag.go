package broken

import (
	"context"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// addRollbacksAroundNewTags adds the moves for each blocked tag that has no release to return to, unless another plan moves one of their tags.
func (s *Service) addRollbacksAroundNewTags(ctx context.Context, change *admin.BlockChange) error {
	isPlanned := func(move admin.Rollback) bool {
		isRow := func(b admin.BrokenImage) bool { return b.Repository == move.Repository && b.Tag == move.Tag }
		isMove := func(r admin.Rollback) bool { return r.Repository == move.Repository && r.Tag == move.Tag }
		return slices.ContainsFunc(change.Tags, isRow) || slices.ContainsFunc(change.Together, isMove)
	}
	for _, row := range change.Tags {
		if row.Sites == "" || row.LastComplete != "" {
			continue
		}
		t, err := s.planAroundNewTag(ctx, recall.Tag{Repo: row.Repository, Name: row.Tag})
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(t.moves, isPlanned) {
			change.Together = append(change.Together, t.moves...)
		}
	}
	return nil
}

// prepareRollbackAroundNewTag is prepareRollback for a request with a Cause.
func (s *Service) prepareRollbackAroundNewTag(ctx context.Context, r admin.Rollback) (transaction, error) {
	repo, name, _ := strings.Cut(r.Cause, ":")
	if err := oci.CheckTag(name); err != nil {
		return transaction{}, err
	}
	t, err := s.planAroundNewTag(ctx, recall.Tag{Repo: repo, Name: name})
	if err == nil && !slices.Contains(t.moves, r) {
		err = newOutdatedPlanError(name)
	}
	return t, err
}

// planAroundNewTag returns no moves unless the tag's image is blocked.
func (s *Service) planAroundNewTag(ctx context.Context, tag recall.Tag) (t transaction, _ error) {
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
	if err != nil || !c.planner.IsGrouped(tag) {
		return t, err
	}
	current, err := c.inspect(ctx, tag.Repo, c.planner.GetCurrent(tag))
	if err != nil || !current.isBlocked() {
		return t, err
	}
	plan, err := c.planner.PlanAroundNewTag(tag, c.newChecks(ctx, tag, true))
	t = c.newTransaction(plan, current.blocked)
	for i := range t.moves {
		t.moves[i].Cause = tag.String()
	}
	return t, err
}
