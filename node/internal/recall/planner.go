package recall

import (
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxSkipped limits Plan.Skipped.
const maxSkipped = 3

// Planner plans rollbacks on one state of the tags. It is not safe for concurrent use.
type Planner struct {
	History
	tagsByRepo map[string][]Tag
	groups     [][]Tag

	// cachedReleases are those of cachedMembers, the group of the last plan.
	cachedMembers  []Tag
	cachedReleases releases
}

// Checks tell a Planner which images will do. It repeats its questions, so costly answers should be cached.
type Checks struct {
	// MustLeave reports whether a tag's current image is bad.
	MustLeave func(tag Tag, current digest.Digest) (bool, error)
	// FindObstacle returns why a tag cannot be set to an image, such as "it is blocked", or "" if it can.
	FindObstacle func(tag Tag, d digest.Digest) (string, error)
	// FindDrawback is FindObstacle for what rules out a release only while another one will do. It may be nil.
	FindDrawback func(tag Tag, d digest.Digest) string

	before uint64 // unless 0, a release ends just before this step, and no later one will do
}

// refuseDrawbacks returns checks for which each drawback is an obstacle.
func (c Checks) refuseDrawbacks() Checks {
	strict := c
	strict.FindDrawback = nil
	strict.FindObstacle = func(tag Tag, d digest.Digest) (string, error) {
		if obstacle, err := c.FindObstacle(tag, d); obstacle != "" || err != nil {
			return obstacle, err
		}
		return c.FindDrawback(tag, d), nil
	}
	return strict
}

// Move is the return of one tag.
type Move struct {
	Tag
	From, To digest.Digest
	Replaced time.Time // when the tag left To
}

// Plan is one transaction that returns tags to an earlier release.
type Plan struct {
	Moves   []Move   // sorted by tag; empty if no release will do
	Skipped []string // why the newest of the rejected releases will not do
	Newer   []Tag    // the tags of the group that were created after the release of Moves, and stay as they are
	// Alone is the image to which the tag could return without its group. It is set only if Moves is empty.
	Alone digest.Digest
	// IsInterim means that the pin offered these images only between two pushes that look like one release.
	IsInterim bool
	Guess     Guess

	step uint64 // after which the group had the images of Moves
}

func (p Plan) listTags() (tags []Tag) {
	for _, move := range p.Moves {
		tags = append(tags, move.Tag)
	}
	return tags
}

func (p Plan) movesTag(tag Tag) bool {
	return slices.ContainsFunc(p.Moves, func(move Move) bool { return move.Tag == tag })
}

// PlanRollback returns the plan that takes a tag from its current image to the newest earlier release that will do. If
// that moves a tag of a further group, that group returns too.
func (p *Planner) PlanRollback(tag Tag, checks Checks) (Plan, error) {
	if checks.FindDrawback != nil {
		if plan, err := p.PlanRollback(tag, checks.refuseDrawbacks()); err != nil || len(plan.Moves) > 0 {
			return plan, err
		}
	}
	plan, err := p.planWithGroupsOf(tag, nil, checks)
	if err != nil || len(plan.Moves) == 0 || len(p.groups) < 2 {
		return plan, err
	}
	return p.joinOverlappingPlans(tag, plan, checks)
}

// joinOverlappingPlans widens the plan of tag by those of other bad tags that move one of the same tags. Apart, the first of two
// such plans would make the second outdated.
func (p *Planner) joinOverlappingPlans(tag Tag, plan Plan, checks Checks) (Plan, error) {
	for _, other := range p.ListRelated(tag) {
		if mustLeave, err := checks.MustLeave(other, p.GetCurrent(other)); err != nil {
			return plan, err
		} else if !mustLeave || plan.movesTag(other) {
			continue
		}
		second, err := p.planWithGroupsOf(other, nil, checks)
		if err != nil {
			return plan, err
		} else if !slices.ContainsFunc(second.listTags(), plan.movesTag) {
			continue
		}
		joint, err := p.planWithGroupsOf(tag, slices.Concat(plan.listTags(), second.listTags()), checks)
		if err != nil {
			return plan, err
		} else if len(joint.Moves) > 0 {
			plan = joint
		}
	}
	return plan, nil
}

// planWithGroupsOf plans for the groups of tag and of others, and for each further group in which that moves a tag.
func (p *Planner) planWithGroupsOf(tag Tag, others []Tag, checks Checks) (Plan, error) {
	alone, err := p.planAlone(tag, checks)
	members := p.addGroupsOf(nil, append(others, tag)...)
	if err != nil || len(alone.Moves) == 0 || len(members) == 1 {
		return alone, err
	}
	for {
		plan, err := p.planGroup(tag, members, checks)
		if err != nil || len(plan.Moves) == 0 {
			plan.Alone = alone.Moves[0].To
			return plan, err
		}
		wider := p.addGroupsOf(members, plan.listTags()...)
		if len(wider) == len(members) {
			return plan, nil
		}
		members = wider
	}
}

// planAlone plans for a tag as if it were in no group.
func (p *Planner) planAlone(tag Tag, checks Checks) (Plan, error) {
	var releases []uint64
	for _, move := range p.moves[tag] {
		releases = append(releases, move.Step)
	}
	return p.findRelease(releases, []Tag{tag}, nil, checks)
}

// planGroup plans for members, among which is tag. A bad member that has no image to return to holds up no other.
func (p *Planner) planGroup(tag Tag, members []Tag, checks Checks) (Plan, error) {
	leaving := []Tag{tag}
	var following []Tag
	for _, member := range members {
		if member == tag {
			continue
		}
		mustLeave, err := checks.MustLeave(member, p.GetCurrent(member))
		if err != nil {
			return Plan{}, err
		}
		if !mustLeave {
			following = append(following, member)
			continue
		}
		alone, err := p.planAlone(member, checks)
		if err != nil {
			return Plan{}, err
		}
		if len(alone.Moves) > 0 {
			leaving = append(leaving, member)
		}
	}
	earlier := p.listEarlierReleases(members)
	if i, isEnd := slices.BinarySearch(earlier.ends, checks.before-1); checks.before > 0 && !isEnd {
		earlier.ends = append(earlier.ends[:i:i], checks.before-1)
	}
	plan, err := p.findRelease(earlier.ends, leaving, following, checks)
	if err != nil {
		return plan, err
	}
	if len(plan.Moves) > 0 {
		plan.Guess = p.findGuess(earlier, plan.step, leaving, following)
		return plan, nil
	}
	interim, err := p.findRelease(earlier.interim, leaving, following, checks)
	plan.Moves = interim.Moves
	plan.Newer = interim.Newer
	plan.IsInterim = len(interim.Moves) > 0
	plan.Guess.IsMade = plan.IsInterim
	return plan, err
}

// findRelease returns the plan for the last of releases that will do, and in which no tag of leaving had its current
// image. The first of leaving must have existed then.
func (p *Planner) findRelease(releases []uint64, leaving, following []Tag, checks Checks) (plan Plan, _ error) {
	for _, step := range slices.Backward(releases) {
		if p.findMoveAt(leaving[0], step) < 0 || (checks.before > 0 && step >= checks.before) {
			continue
		}
		if slices.ContainsFunc(leaving, func(tag Tag) bool { return p.isUnchangedSince(tag, step) }) {
			continue
		}
		members := slices.Concat(leaving, following)
		moves, obstacle, err := p.listMovesTo(step, members, checks)
		if obstacle == "" || err != nil {
			plan.Moves = moves
			plan.step = step
			plan.Newer = slices.DeleteFunc(members, func(tag Tag) bool { return p.findMoveAt(tag, step) >= 0 })
			return plan, err
		}
		if len(plan.Skipped) < maxSkipped && !slices.Contains(plan.Skipped, obstacle) {
			plan.Skipped = append(plan.Skipped, obstacle)
		}
	}
	return plan, nil
}

// listMovesTo returns the moves that give members the images that they had at step, or why that cannot be done. A tag
// that was created later stays as it is.
func (p *Planner) listMovesTo(step uint64, members []Tag, checks Checks) (moves []Move, obstacle string, err error) {
	for _, tag := range members {
		stack := p.moves[tag]
		i := p.findMoveAt(tag, step)
		switch {
		case i < 0 && !stack[0].IsCreation:
			return nil, fmt.Sprintf("the releases before the last %d moves of %s, which are not recorded", len(stack)-1, tag), nil
		case i < 0 || p.isUnchangedSince(tag, step):
			continue
		case stack[i].Digest == "":
			since := stack[i].Time.UTC().Format(time.DateOnly)
			return nil, fmt.Sprintf("releases since %s, for which the image of %s is not recorded", since, tag), nil
		case isTakenBack(stack[i], p.GetCurrent(tag)):
			obstacle = "the tag was rolled back from it before"
		default:
			obstacle, err = checks.FindObstacle(tag, stack[i].Digest)
		}
		if obstacle != "" || err != nil {
			return nil, fmt.Sprintf("%s@%s, because %s", tag, admin.ShortDigest(stack[i].Digest), obstacle), err
		}
		moves = append(moves, Move{Tag: tag, From: p.GetCurrent(tag), To: stack[i].Digest, Replaced: stack[i+1].Time})
	}
	if len(moves) > metadata.MaxTagsAtOnce {
		return nil, fmt.Sprintf("the releases that differ in more than %d tags", metadata.MaxTagsAtOnce), nil
	}
	slices.SortFunc(moves, compareMoves)
	return moves, "", nil
}
