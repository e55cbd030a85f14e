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

// releases are the states of a group before its current one, each named by its last step.
type releases struct {
	transactions []transaction
	ends         []uint64 // oldest first
	// interim has the states between the ends, the likeliest release last. The pin has offered each to its sites, and the
	// ends between pushes are a guess, so these are the last resort of a rollback.
	interim []uint64
}

// listEarlierReleases is History.findReleases with a cache.
func (p *Planner) listEarlierReleases(members []Tag) releases {
	if !slices.Equal(members, p.cachedMembers) {
		p.cachedMembers = members
		p.cachedReleases = p.findReleases(members)
	}
	return p.cachedReleases
}

// findReleases returns the releases of members, on which plans, kept images and the listing all rest.
func (h *History) findReleases(members []Tag) releases {
	all := h.listTransactions(members)
	ends := findEnds(all)
	return releases{transactions: all, ends: ends, interim: listInterimStates(all, ends)}
}

// isEndRecorded reports whether the log tells that a release ends with the transaction i, which is not the last.
func isEndRecorded(all []transaction, i int) bool { return all[i].isBatch || all[i+1].isBatch }

// findEnds returns the last step of each release but the current one.
//
// A batch is a release by itself. Between pushes, this is the only function that guesses: pushes that follow each other are
// one release until a tag moves a second time, because nobody has chosen the mixture between two of them.
func findEnds(all []transaction) (ends []uint64) {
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
		case isEndRecorded(all, i-1) || next.time.Sub(all[i-1].time) > ReleaseTimeout:
			first = i
		case repeated >= first:
			first = repeated + findReleaseStart(all[repeated:i+1])
		default:
			continue
		}
		ends = append(ends, all[first-1].step)
	}
	return ends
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
