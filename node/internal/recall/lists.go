package recall

import (
	"math"
	"slices"
	"sort"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// ListTimes has the time at which each version of a list was applied, the current one first. A zero time is unknown.
// A move of a tag belongs to the release of the nearest of these changes, if that is within ReleaseTimeout.
type ListTimes []time.Time

// measureMargin returns how far the releases at both ends of version n reach into its time.
func (t ListTimes) measureMargin(n int) time.Duration {
	if n == 0 {
		return ReleaseTimeout
	}
	return min(t[n-1].Sub(t[n])/2, ReleaseTimeout)
}

// FindEnd returns the last time at which the moving tags belonged to the earlier version n.
func (t ListTimes) FindEnd(n int) time.Time { return t[n-1].Add(-t.measureMargin(n)) }

// FindVersionBeside returns the newest version that had the image to which the last of moves has returned a tag.
func (t ListTimes) FindVersionBeside(moves []metadata.TagMove) (n int) {
	current := moves[len(moves)-1]
	for i, move := range slices.Backward(moves[:len(moves)-1]) {
		if move.Digest != current.Digest {
			continue
		}
		left := moves[i+1].Time
		for n+1 < len(t) && !move.Time.After(t.FindEnd(n+1)) && left.Before(t[n].Add(t.measureMargin(n))) {
			n++
		}
		break
	}
	return n
}

// ListReturn names the moving tags that must follow a --together list to an earlier version.
type ListReturn struct {
	Tags []Tag     // those that both versions name without a digest
	End  time.Time // see ListTimes.FindEnd
}

// PlanListReturn returns the plan that gives the tags the images of the earlier version, because the manifest cause is blocked.
// The plan is empty if they have already returned for that cause.
func (p *Planner) PlanListReturn(to ListReturn, cause digest.Digest, checks Checks) (Plan, error) {
	members := p.addGroupsOf(nil, to.Tags...)
	var step uint64
	for _, t := range p.listTransactions(members) {
		if !t.time.After(to.End) {
			step = t.step
		}
	}
	i := slices.IndexFunc(to.Tags, func(tag Tag) bool { return p.hasAdvancedSince(tag, step) })
	if i < 0 || p.hasReturnedBetween(members, cause, step, math.MaxUint64) {
		return Plan{}, nil
	}
	checks.before = step + 1
	plan, err := p.PlanRollback(to.Tags[i], checks)
	plan.Guess.IsMade = len(plan.Moves) > 0 // only times connect the moves of tags to the versions of a list
	return plan, err
}

// CountMovesUntil returns how many of a tag's moves belong to the earlier version n, or to those before it.
func (t ListTimes) CountMovesUntil(n int, moves []metadata.TagMove) int {
	return sort.Search(len(moves), func(i int) bool { return moves[i].Time.After(t.FindEnd(n)) })
}
