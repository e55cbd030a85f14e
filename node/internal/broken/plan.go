package broken

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// FindRollbacks fills in where the tags of a block return to, as if the block were in force already.
func (s *Service) FindRollbacks(ctx context.Context, change *admin.BlockChange) (err error) {
	avoid := change.Block.Digests()
	stricter := *s
	stricter.IsBlocked = func(repo string, d digest.Digest) bool {
		return slices.Contains(avoid, d) || (s.IsBlocked != nil && s.IsBlocked(repo, d))
	}
	change.Together, err = stricter.planRollbacks(ctx, change.Tags)
	if err != nil {
		return err
	}
	for i, row := range change.Tags {
		if row.CanRollBack() {
			addGuess(change, row.Guess)
		}
		if row.LastComplete == "" && row.Remark != "" {
			change.Tags[i].Remark += "; " + keepReleasesAdvice
		}
	}
	stricter.warnOfLastReleases(ctx, change)
	s.warnOfDeletedTags(change)
	if err := stricter.addIndirectRollbacks(ctx, change); err != nil { // it must not hold up the other plans
		change.Warnings = append(change.Warnings, fmt.Sprint("cannot tell whether further tags must return; repeat the command: ", err))
	}
	return nil
}

// addGuess adds the warning of a plan that rests on a guess, unless it is empty or known.
func addGuess(change *admin.BlockChange, warning string) {
	if warning != "" && !slices.Contains(change.Warnings, warning) {
		change.Guessed = true
		change.Warnings = append(change.Warnings, warning)
	}
}

// planRollbacks fills in the plan of each row that has a tag, and returns the moves of the other tags in these plans.
func (s *Service) planRollbacks(ctx context.Context, rows []admin.BrokenImage) (together []admin.Rollback, _ error) {
	var tags []recall.Tag
	isListed := map[recall.Tag]bool{}
	for _, row := range rows {
		if tag := (recall.Tag{Repo: row.Repository, Name: row.Tag}); row.Tag != "" && row.Restriction != admin.RestrictionBucket {
			tags = append(tags, tag)
			isListed[tag] = true
		}
	}
	c, err := s.loadCandidates(ctx, tags...)
	if err != nil {
		return nil, err
	}
	plans := map[recall.Tag]recall.Plan{} // by each tag that they move
	for i := range rows {
		row := &rows[i]
		tag := recall.Tag{Repo: row.Repository, Name: row.Tag}
		if !isListed[tag] {
			continue
		}
		row.Sites = strings.Join(recall.ListSites(c.pins, tag), ", ")
		plan, isPlanned := plans[tag]
		if !isPlanned {
			if plan, err = c.planRow(ctx, tag, row); err != nil {
				return nil, err
			}
		}
		row.Remark = c.describePlan(tag, plan)
		row.Guess = plan.Guess.Describe()
		for j, move := range toRollbacks(plan) {
			switch other := plan.Moves[j].Tag; {
			case other == tag:
				row.LastComplete = move.To
				row.Replaced = plan.Moves[j].Replaced
				row.Plan = move.Plan
			case isPlanned || row.Restriction != "":
			case isListed[other]:
				plans[other] = plan
			default:
				together = append(together, move)
			}
		}
	}
	return together, nil
}

// planRow sets the restriction of a row, and returns its plan. A restricted tag gets one too, which only names its last
// complete image.
func (c *candidates) planRow(ctx context.Context, tag recall.Tag, row *admin.BrokenImage) (recall.Plan, error) {
	current := &image{repo: tag.Repo, digest: row.Digest}
	if err := c.service.loadImageParts(ctx, current); err != nil {
		return recall.Plan{}, err
	}
	row.Restriction = c.service.rollbackRestriction(tag.Repo, tag.Name, current.isBlocked())
	if !c.namesImage(tag, row.Digest) {
		return recall.Plan{}, nil
	}
	return c.planner.PlanRollback(tag, c.newChecks(ctx, tag, current.isBlocked()))
}

// toRollbacks returns the moves of a plan in the same order, each with the plan's hash.
func toRollbacks(plan recall.Plan) (moves []admin.Rollback) {
	for _, m := range plan.Moves {
		moves = append(moves, admin.Rollback{Repository: m.Repo, Tag: m.Name, From: m.From, To: m.To})
	}
	hash := digest.FromString(fmt.Sprint(moves)).Encoded()[:16]
	for i := range moves {
		moves[i].Plan = hash
	}
	return moves
}

// describePlan returns admin.BrokenImage.Remark.
func (c *candidates) describePlan(tag recall.Tag, plan recall.Plan) string {
	var parts []string
	for _, why := range plan.Skipped {
		parts = append(parts, "skipped "+why)
	}
	for _, move := range plan.Moves {
		if _, isExpired := c.undeletions[imageID{move.Repo, move.To}]; isExpired {
			parts = append(parts, fmt.Sprintf("the rollback undeletes %s@%s, which had expired", move.Repo, admin.ShortDigest(move.To)))
		}
	}
	if len(plan.Newer) > 0 {
		var names []string
		for _, newer := range plan.Newer {
			names = append(names, newer.String())
		}
		parts = append(parts, "not moved, because the earlier release lacks them: "+admin.AbbreviateNames(names, maxNamedTags))
	}
	if plan.IsInterim {
		parts = append(parts, "the pin offered these images together only between two pushes, so check that they match")
	}
	if plan.Alone != "" {
		parts = append(parts, fmt.Sprintf("no earlier release of its --together pin is whole; to mix releases, set the tag to %s@%s",
			tag.Repo, admin.ShortDigest(plan.Alone)))
	}
	return strings.Join(parts, "; ")
}
