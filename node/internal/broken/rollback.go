package broken

import (
	"context"
	"errors"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// transaction is a checked rollback.
type transaction struct {
	moves    []admin.Rollback // empty if the tag has already returned with its group
	recalled digest.Digest    // the blocked manifest that causes it, if any
	decided  []recall.Tag     // the tags whose images a list's version gives, even if they do not move
	guess    string           // see recall.Guess.Describe
	// undeletions must be committed before the moves.
	undeletions []metadata.Undeletion
}

// ExpandRollback returns the moves that RollBack would make for r now, and the undeletions that they need first.
func (s *Service) ExpandRollback(ctx context.Context, r admin.Rollback) ([]admin.Rollback, []metadata.Undeletion, error) {
	t, err := s.prepareRollback(ctx, r)
	if err != nil {
		return nil, nil, err
	}
	for _, plan := range t.undeletions {
		awaited, err := s.listAwaitedManifests(ctx, plan)
		if err != nil {
			return nil, nil, err
		}
		if len(awaited) > 0 {
			return nil, nil, admin.NewBucketError("the expired image " + plan.Repo + "@" + admin.ShortDigest(awaited[0]))
		}
	}
	return t.moves, t.undeletions, nil
}

// RollBack implements api.BrokenImages. It plans again, because the operator may have confirmed a list that is
// minutes old. The log compares the tags when it applies the moves.
func (s *Service) RollBack(ctx context.Context, r admin.Rollback) error {
	if err := s.Catalog.Sync(ctx); err != nil {
		return err
	}
	t, err := s.prepareRollback(ctx, r)
	if err != nil || len(t.moves) == 0 {
		return err
	}

	err = s.setTags(ctx, t)
	if errors.Is(err, oci.ErrConflict) {
		return oci.ErrConflict.Because("tag %s, or one that returns with it, was pushed or deleted meanwhile, so it was not moved", r.Tag)
	}
	return err
}

// prepareRollback checks r, and adds the tags that return with it.
func (s *Service) prepareRollback(ctx context.Context, r admin.Rollback) (t transaction, _ error) {
	if err := s.Catalog.Sync(ctx); err != nil {
		return t, err
	}
	if r.Cause != "" {
		return s.prepareIndirectRollback(ctx, r)
	}
	tag := recall.Tag{Repo: r.Repository, Name: r.Tag}
	c, err := s.loadCandidates(ctx, tag)
	if err != nil {
		return t, err
	}
	from, err := c.inspect(ctx, r.Repository, r.From)
	if err != nil {
		return t, err
	}
	if err := s.checkMayLeave(r, from); err != nil {
		return t, err
	}
	if stack := c.planner.ListMoves(tag); c.planner.IsGrouped(tag) && c.namesImage(tag, r.To) && stack[len(stack)-2].Digest == r.From {
		return t, nil // a client that knows no plans sends a request for each tag
	}
	plan, err := c.planRequest(ctx, tag, r, from.isBlocked())
	if err != nil {
		return t, err
	}
	t = c.newTransaction(plan, from.blocked)
	if r.Plan != "" && r.Plan != t.moves[0].Plan {
		return t, newOutdatedPlanError(r.Tag)
	}
	return t, nil
}

func (c *candidates) newTransaction(plan recall.Plan, recalled digest.Digest) transaction {
	t := transaction{moves: toRollbacks(plan), recalled: recalled, guess: plan.Guess.Describe()}
	for _, move := range plan.Moves {
		if needed, isExpired := c.undeletions[imageID{move.Repo, move.To}]; isExpired {
			t.undeletions = append(t.undeletions, needed)
		}
	}
	return t
}

func newOutdatedPlanError(tag string) error {
	return oci.ErrConflict.Because("the tags that return with tag %s have changed meanwhile, so none was moved; try again", tag)
}

// planRequest returns the plan that moves a tag as r says. A client may choose a complete image that is part of no earlier
// release, and the tag then moves alone.
func (c *candidates) planRequest(ctx context.Context, tag recall.Tag, r admin.Rollback, isRecall bool) (recall.Plan, error) {
	checks := c.newChecks(ctx, tag, isRecall)
	onlyRequested := checks
	onlyRequested.FindObstacle = func(other recall.Tag, d digest.Digest) (string, error) {
		if other == tag && d != r.To {
			return "another image was requested", nil
		}
		return checks.FindObstacle(other, d)
	}
	if c.namesImage(tag, r.From) {
		isRequested := func(move recall.Move) bool { return move.Tag == tag && move.To == r.To }
		for _, checks := range []recall.Checks{checks, onlyRequested} { // the first repeats the plan of the dry run
			if plan, err := c.planner.PlanRollback(tag, checks); err != nil || slices.ContainsFunc(plan.Moves, isRequested) {
				return plan, err
			}
		}
	}
	to, err := c.inspect(ctx, r.Repository, r.To)
	if err == nil && to.awaitsBucket() {
		err = admin.NewBucketError("the image " + r.To.String())
	}
	if err == nil && !to.isComplete() {
		err = oci.ErrConflict.Because("the image %s is not complete, so tag %s was not moved to it", r.To, r.Tag)
	}
	return recall.Plan{Moves: []recall.Move{{Tag: tag, From: r.From, To: r.To}}}, err
}

// setTags commits all moves at once.
func (s *Service) setTags(ctx context.Context, t transaction) error {
	var targets []metadata.TagTarget
	for _, move := range t.moves {
		targets = append(targets, metadata.TagTarget{
			Repo:      move.Repository,
			Tag:       move.Tag,
			Digest:    move.To,
			MovesFrom: move.From,
			Recalled:  t.recalled,
		})
	}
	return s.Catalog.SetTags(ctx, targets)
}

// checkMayLeave returns an error unless the tag of r may be moved back from the inspected image from.
func (s *Service) checkMayLeave(r admin.Rollback, from *image) error {
	switch s.rollbackRestriction(r.Repository, r.Tag, from.isBlocked()) {
	case admin.RestrictionMirrored:
		return oci.ErrDenied.Because("%s is mirrored, so its upstream decides tag %s; pull the image to fetch it again", r.Repository, r.Tag)
	case admin.RestrictionImmutable:
		return oci.ErrDenied.Because("tag %s is immutable; push its image again", r.Tag)
	case admin.RestrictionSignature:
		return oci.ErrDenied.Because("tag %s holds signatures or attestations, and an earlier version may have withdrawn ones; sign the image again", r.Tag)
	}
	switch {
	case from.isBlocked():
	case !from.isBroken():
		return oci.ErrConflict.Because("the image %s is not broken any more, so tag %s was not moved", r.From, r.Tag)
	case from.awaitsBucket():
		return admin.NewBucketError("the image of tag " + r.Tag)
	case from.lost+from.unavailable == 0:
		return oci.ErrUnavailable.Because("a member that may hold the blobs of tag %s does not answer; try again", r.Tag)
	}
	return nil
}
