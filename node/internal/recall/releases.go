package recall

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

const (
	// ReleaseTimeout is the longest pause between two pushes of one release.
	ReleaseTimeout = time.Hour
	// minReleasePause is the shortest pause that tells where one of two close releases ends.
	minReleasePause = 10 * time.Minute
)

// transaction is one log entry that moved tags of a group.
type transaction struct {
	step       uint64
	time       time.Time
	tags       []Tag
	isBatch    bool
	createsTag bool
}

// listTransactions returns the transactions that moved members, oldest first.
func (p *Planner) listTransactions(members []Tag) (all []transaction) {
	byStep := map[uint64]transaction{}
	for _, tag := range members {
		for i, move := range p.moves[tag] {
			tags := append(byStep[move.Step].tags, tag)
			spansRepositories := tags[0].Repo != tag.Repo // the history of older versions does not mark batches
			byStep[move.Step] = transaction{
				step: move.Step, time: move.Time, tags: tags,
				isBatch: move.IsBatch || spansRepositories, createsTag: (i == 0 && move.IsCreation) || byStep[move.Step].createsTag,
			}
		}
	}
	for _, step := range slices.Sorted(maps.Keys(byStep)) {
		all = append(all, byStep[step])
	}
	return all
}

// releases are the states of a group before its current one, each named by its last step.
type releases struct {
	ends []uint64 // oldest first
	// interim has the states between the ends, the likeliest release last. The pin has offered each to its sites, and the
	// ends between pushes are a guess, so these are the last resort of a rollback.
	interim []uint64
}

// listEarlierReleases returns the releases of members.
//
// A batch is a release by itself. Pushes that follow each other are one release until a tag moves a second time, because
// nobody has chosen the mixture between two of them.
func (p *Planner) listEarlierReleases(members []Tag) releases {
	if slices.Equal(members, p.cachedMembers) {
		return p.cachedReleases
	}
	all := p.listTransactions(members)
	var ends []uint64
	first := 0 // of the transactions of the open release
	lastMoved := map[Tag]int{}
	for i, next := range all {
		repeated := -1
		for _, tag := range next.tags {
			if earlier, hasMoved := lastMoved[tag]; hasMoved {
				repeated = max(repeated, earlier)
			}
			lastMoved[tag] = i
		}
		switch {
		case i == 0:
			continue
		case next.isBatch || all[i-1].isBatch || next.time.Sub(all[i-1].time) > ReleaseTimeout:
			first = i
		case repeated >= first:
			first = repeated + findReleaseStart(all[repeated:i+1])
		default:
			continue
		}
		ends = append(ends, all[first-1].step)
	}
	p.cachedMembers = members
	p.cachedReleases = releases{ends: ends, interim: listInterimStates(all, ends)}
	return p.cachedReleases
}

// listInterimStates returns releases.interim. It omits a state that lacks a tag of its release, because that tag would keep
// an image that was never offered with the others.
func listInterimStates(all []transaction, ends []uint64) (steps []uint64) {
	lasted := map[uint64]time.Duration{}
	lacksTag := false
	for i := len(all) - 2; i >= 0; i-- {
		_, isEnd := slices.BinarySearch(ends, all[i].step)
		lacksTag = !isEnd && (lacksTag || all[i+1].createsTag)
		if !isEnd && !lacksTag {
			lasted[all[i].step] = min(all[i+1].time.Sub(all[i].time), minReleasePause)
		}
	}
	return slices.SortedFunc(maps.Keys(lasted), func(a, b uint64) int { return cmp.Or(cmp.Compare(lasted[a], lasted[b]), cmp.Compare(a, b)) })
}

// findReleaseStart returns where the second release begins in a run whose first and last pushes move the same tag: after
// the longest pause, or without a clear one, at the last push.
func findReleaseStart(run []transaction) int {
	start := len(run) - 1
	longest := minReleasePause
	for i := 1; i < len(run); i++ {
		if pause := run[i].time.Sub(run[i-1].time); pause >= longest {
			start = i
			longest = pause
		}
	}
	return start
}
