package logbook

import (
	"cmp"
	"maps"
	"math/bits"
	"slices"
)

const (
	// maxBytes is 16 TiB less one byte. With it, no sum over a fleet can overflow.
	maxBytes = 1<<44 - 1
	// roundedBits is the precision of the counts of a folded day.
	roundedBits = 15

	maxReposPerDay  = 32
	maxSeriesPerDay = 64
	// openDates is how many of the newest dates are never folded, because their series may still grow.
	openDates = 2
)

// Traffic is the bytes on one kind of link, in both directions.
type Traffic struct {
	Pins, Pulls, Polls int64
	// Repos has the parts of Pins that are known to be layers of a repository.
	Repos map[string]int64
}

func (t Traffic) sum() int64 { return t.Pins + t.Pulls + t.Polls }

func (t Traffic) add(other Traffic) Traffic {
	sum := Traffic{
		Pins:  min(t.Pins+other.Pins, maxBytes),
		Pulls: min(t.Pulls+other.Pulls, maxBytes),
		Polls: min(t.Polls+other.Polls, maxBytes),
		Repos: maps.Clone(t.Repos),
	}
	for repo, n := range other.Repos {
		if sum.Repos == nil {
			sum.Repos = map[string]int64{}
		}
		sum.Repos[repo] = min(sum.Repos[repo]+n, maxBytes)
	}
	return sum
}

// keepLargest returns t with at most n repositories.
func (t Traffic) keepLargest(n int) Traffic {
	if len(t.Repos) <= n {
		return t
	}
	all := t.Repos
	largestFirst := func(a, b string) int { return cmp.Or(cmp.Compare(all[b], all[a]), cmp.Compare(a, b)) }

	t.Repos = nil
	for _, repo := range slices.SortedFunc(maps.Keys(all), largestFirst)[:n] {
		t = t.add(Traffic{Repos: map[string]int64{repo: all[repo]}})
	}
	return t
}

func (t Traffic) round() Traffic {
	rounded := Traffic{Pins: roundCount(t.Pins), Pulls: roundCount(t.Pulls), Polls: roundCount(t.Polls), Repos: maps.Clone(t.Repos)}
	for repo, n := range t.Repos {
		rounded.Repos[repo] = roundCount(n)
	}
	return rounded
}

// roundCount rounds down to roundedBits, so that the count takes three bytes at most.
func roundCount(n int64) int64 {
	dropped := countExtraBits(n)
	return n >> dropped << dropped
}

func countExtraBits(n int64) int { return max(0, bits.Len64(uint64(n))-roundedBits) }

// Day is what one series has counted on one date.
type Day struct {
	Date   int64  // days since 1970, in the site's time zone
	Series uint32 // 0 if the day is folded, and has the sum of all series

	Metered, Unmetered Traffic
}

// Count adds bytes to one kind of link.
func (d *Day) Count(t Traffic, isUnmetered bool) {
	if isUnmetered {
		d.Unmetered = d.Unmetered.add(t)
	} else {
		d.Metered = d.Metered.add(t)
	}
}

func (d Day) sum() int64 { return d.Metered.sum() + d.Unmetered.sum() }

// groupByDate returns the entries of each date, oldest first.
func groupByDate(days []Day) (groups [][]Day) {
	for len(days) > 0 {
		n := 1
		for n < len(days) && days[n].Date == days[0].Date {
			n++
		}
		groups = append(groups, days[:n:n])
		days = days[n:]
	}
	return groups
}

// sumSeries returns the sum of the entries of one date.
func sumSeries(entries []Day) (sum Day) {
	for _, d := range entries {
		sum.Date = d.Date
		sum.Metered = sum.Metered.add(d.Metered)
		sum.Unmetered = sum.Unmetered.add(d.Unmetered)
	}
	return sum
}

func mergeDays(known, other []Day) (merged []Day) {
	byDate := map[int64][]Day{}
	for _, entries := range slices.Concat(groupByDate(known), groupByDate(other)) {
		date := entries[0].Date
		byDate[date] = mergeDate(byDate[date], entries)
	}
	for _, date := range slices.Sorted(maps.Keys(byDate)) {
		merged = append(merged, byDate[date]...)
	}
	return merged
}

// mergeDate merges the entries of one date, and never counts a byte twice. The counts of a series only grow.
func mergeDate(known, other []Day) []Day {
	if len(known) == 0 {
		return other
	}

	// A folded day does not tell which series it contains.
	if known[0].Series == 0 || other[0].Series == 0 {
		if sumSeries(other).sum() > sumSeries(known).sum() {
			return other
		}
		return known
	}

	all := slices.Concat(known, other)
	slices.SortStableFunc(all, func(a, b Day) int { return cmp.Or(cmp.Compare(a.Series, b.Series), cmp.Compare(b.sum(), a.sum())) })
	return slices.CompactFunc(all, func(a, b Day) bool { return a.Series == b.Series })
}

// foldDays returns the newest KeptDays dates within daysAllowance. The oldest dates first lose their series and their last
// digits, and then their repositories.
func foldDays(days []Day) []Day {
	dates := groupByDate(slices.Clone(days))
	dates = dates[max(0, len(dates)-KeptDays):]
	for i, entries := range dates {
		if len(entries) > maxSeriesPerDay {
			dates[i] = []Day{sumSeries(entries)}
		}
		limitRepositories(dates[i], maxReposPerDay)
	}

	fits := func() bool { return len(appendDays(nil, slices.Concat(dates...))) <= daysAllowance }
	foldUntilItFits := func(count int, fold func(entries []Day) []Day) {
		const datesPerStep = 16
		for i := 0; i < count && (i%datesPerStep != 0 || !fits()); i++ {
			dates[i] = fold(dates[i])
		}
	}
	foldUntilItFits(len(dates)-openDates, roundDate)
	foldUntilItFits(len(dates), func(entries []Day) []Day { return limitRepositories(entries, 0) })
	foldUntilItFits(len(dates), roundDate)

	// Only dates that lie years apart take more room than that.
	for !fits() {
		dates = dates[1:]
	}
	return slices.Concat(dates...)
}

func roundDate(entries []Day) []Day {
	sum := sumSeries(entries)
	sum.Metered = sum.Metered.keepLargest(maxReposPerDay).round()
	sum.Unmetered = sum.Unmetered.keepLargest(maxReposPerDay).round()
	return []Day{sum}
}

// limitRepositories changes entries in place, and returns them.
func limitRepositories(entries []Day, n int) []Day {
	for i, d := range entries {
		entries[i].Metered = d.Metered.keepLargest(n)
		entries[i].Unmetered = d.Unmetered.keepLargest(n)
	}
	return entries
}
