package recall

import (
	"math"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// WithNewTag is a View that shows one tag even if that has never moved.
type WithNewTag struct {
	View
	Tag   Tag
	Moves []metadata.TagMove
}

// MovedTags implements View.
func (v WithNewTag) MovedTags(repo string) (map[string][]metadata.TagMove, error) {
	moved, err := v.View.MovedTags(repo)
	if err == nil && repo == v.Tag.Repo {
		moved[v.Tag.Name] = v.Moves
	}
	return moved, err
}

// PlanAroundNewTag returns the plan that takes the group of a tag to a release from before that tag, because the manifest cause
// is blocked. The tag itself stays. The plan is empty if the group has already returned for that cause.
//
// The release that added the tag must be a batch, or have moved another tag: one that was pushed alone may have completed
// the first release. Once that release has a successor, both tags must have the same name, or an old version would count.
func (p *Planner) PlanAroundNewTag(tag Tag, cause digest.Digest, checks Checks) (Plan, error) {
	members := p.addGroupsOf(nil, tag)
	moves := p.moves[tag]
	entry := len(moves) - 1 // the move with which the tag last joined the releases
	if p.hasReturnedBetween(members, cause, moves[entry].Step, math.MaxUint64) {
		return Plan{}, nil
	}
	for entry > 0 && !p.hasReturnedBetween(members, moves[entry-1].Digest, moves[entry-1].Step, moves[entry].Step) {
		entry--
	}
	ends := p.listEarlierReleases(members).ends
	release, _ := slices.BinarySearch(ends, moves[entry].Step)
	if release == 0 || (entry == 0 && !moves[0].IsCreation) {
		return Plan{}, nil
	}
	checks.before = ends[release-1] + 1
	for _, member := range members {
		earlier := p.moves[member][:p.findMoveAt(member, ends[release-1])+1]
		if member == tag || !p.hasAdvancedSince(member, ends[release-1]) {
			continue
		}
		isLatest := release == len(ends)
		isDeliberate := isLatest || moves[entry].IsBatch || p.moves[member][len(earlier)].Step <= ends[release]
		if isDeliberate && (isLatest || member.Name == tag.Name) {
			plan, err := p.PlanRollback(member, checks)
			plan.Guess.IsMade = plan.Guess.IsMade || (len(plan.Moves) > 0 && !moves[entry].IsBatch)
			return plan, err
		}
	}
	return Plan{}, nil
}

// hasAdvancedSince reports whether a tag existed at step, and names a later image now.
func (p *Planner) hasAdvancedSince(tag Tag, step uint64) bool {
	earlier := p.moves[tag][:p.findMoveAt(tag, step)+1]
	isCurrent := func(move metadata.TagMove) bool { return move.Digest == p.GetCurrent(tag) && !move.IsTakenBack }
	return len(earlier) > 0 && len(earlier) < len(p.moves[tag]) && !slices.ContainsFunc(earlier, isCurrent)
}

// hasReturnedBetween reports whether the block of cause has moved one of members between two steps.
func (p *Planner) hasReturnedBetween(members []Tag, cause digest.Digest, after, before uint64) bool {
	for _, member := range members {
		between := p.moves[member][p.findMoveAt(member, after)+1:]
		for i := 0; i < len(between) && between[i].Step < before; i++ {
			if cause != "" && between[i].Recalled == cause {
				return true
			}
		}
	}
	return false
}

// Return is a move of a tag that a block has caused.
type Return struct {
	metadata.TagMove
	tag string
	// replacedAt is the step at which the tag had last left the image to which it returned, or 0 if it has moved on since.
	replacedAt uint64
}

// ListReturns returns the moves with which blocks have taken a tag back. A site may hear of one only after further
// releases, so it counts unless the tag is again on the image that it left.
func ListReturns(tag string, current digest.Digest, moves []metadata.TagMove) (returns []Return) {
	var replacedAt uint64
	for i, move := range moves {
		switch {
		case i > 0 && moves[i-1].Digest == current:
			replacedAt = move.Step
		case move.Recalled == "":
		case i == len(moves)-1:
			returns = append(returns, Return{move, tag, replacedAt})
		default:
			returns = append(returns, Return{move, tag, 0})
		}
	}
	return returns
}

// PrecedesNewTag reports whether r has taken its tag to a release from before a tag of the same name, which has these moves.
// It recognizes the result of PlanAroundNewTag.
func (r Return) PrecedesNewTag(tag string, moves []metadata.TagMove) bool {
	isNewTag := len(moves) > 0 && moves[0].IsCreation && r.tag == tag
	return isNewTag && r.replacedAt != 0 && r.replacedAt <= moves[0].Step && moves[len(moves)-1].Step < r.Step
}
