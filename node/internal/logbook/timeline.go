package logbook

import (
	"cmp"
	"maps"
	"slices"
	"sort"
)

// Interval is the seconds from From up to, but without, Until.
type Interval struct{ From, Until int64 }

func (i Interval) isEmpty() bool              { return i.Until <= i.From }
func (i Interval) contains(second int64) bool { return i.From <= second && second < i.Until }

func (i Interval) intersect(other Interval) Interval {
	return Interval{max(i.From, other.From), min(i.Until, other.Until)}
}

func (i Interval) shift(seconds int64) Interval {
	return Interval{clampTime(i.From + seconds), clampTime(i.Until + seconds)}
}

func clampTime(second int64) int64 { return min(max(second, 0), maxTime) }

// Period is a time in which a site has watched its tags or its pods.
type Period struct {
	Interval
	IsPartial     bool // images may be missing, so the period proves no absence
	IsBySiteClock bool // the centre's time was not known
}

// State qualifies a Fact.
type State byte

// The values of State are stored.
const (
	Present State = iota // the tag is served, or a container of the image is ready
	Unready              // the image has containers, and none is ready
	Unknown              // of the image's readiness; without an image, of the whole repository
)

// Fact is something that holds for a time.
type Fact struct {
	Repo  string
	Tag   string // empty for pods
	Image string // the sitelist.ReferrerID of its digest; empty only with Unknown
	State State
}

func compareFacts(a, b Fact) int {
	if a.Repo != b.Repo {
		return cmp.Compare(a.Repo, b.Repo)
	}
	return cmp.Or(cmp.Compare(a.Tag, b.Tag), cmp.Compare(a.Image, b.Image), cmp.Compare(a.State, b.State))
}

// Span says that a fact held in all watched parts of an interval.
type Span struct {
	Fact
	Interval
}

// Timeline has the facts of one kind.
type Timeline struct {
	Periods []Period // sorted; they do not overlap
	Spans   []Span   // in no order
}

// findPeriod returns the first period that ends after the second, or the zero value.
func (t Timeline) findPeriod(second int64) Period {
	i := sort.Search(len(t.Periods), func(i int) bool { return t.Periods[i].Until > second })
	if i == len(t.Periods) {
		return Period{}
	}
	return t.Periods[i]
}

// isWatched reports whether any part of the interval lies in a period.
func (t Timeline) isWatched(i Interval) bool {
	return !t.findPeriod(i.From).intersect(i).isEmpty()
}

// findEnd returns the end of the last period, or 0.
func (t Timeline) findEnd() int64 {
	if len(t.Periods) == 0 {
		return 0
	}
	return t.Periods[len(t.Periods)-1].Until
}

// listGaps returns the times that are not watched.
func (t Timeline) listGaps() (gaps []Interval) {
	var from int64
	for _, p := range t.Periods {
		gaps = append(gaps, Interval{from, p.From})
		from = p.Until
	}
	return slices.DeleteFunc(append(gaps, Interval{from, maxTime}), Interval.isEmpty)
}

// cutInterval calls add with each part of whole that lies in one of the sorted intervals.
func cutInterval(whole Interval, sorted []Interval, add func(Interval)) {
	first := sort.Search(len(sorted), func(i int) bool { return sorted[i].Until > whole.From })
	for _, other := range sorted[first:] {
		part := whole.intersect(other)
		if part.isEmpty() {
			return
		}
		add(part)
	}
}

// clip returns what t says about the sorted intervals.
func (t Timeline) clip(to ...Interval) (clipped Timeline) {
	for _, p := range t.Periods {
		cutInterval(p.Interval, to, func(part Interval) {
			clipped.Periods = append(clipped.Periods, Period{part, p.IsPartial, p.IsBySiteClock})
		})
	}
	for _, s := range t.Spans {
		cutInterval(s.Interval, to, func(part Interval) {
			if clipped.isWatched(part) {
				clipped.Spans = append(clipped.Spans, Span{s.Fact, part})
			}
		})
	}
	return clipped
}

func (t Timeline) shift(seconds int64) Timeline {
	t = Timeline{slices.Clone(t.Periods), slices.Clone(t.Spans)}
	for i, p := range t.Periods {
		t.Periods[i].Interval = p.shift(seconds)
	}
	for i, s := range t.Spans {
		t.Spans[i].Interval = s.shift(seconds)
	}
	return t.clip(Interval{0, maxTime}) // drops what has become empty
}

// merge returns t with what other says about the gaps of t.
func (t Timeline) merge(other Timeline) Timeline {
	added := other.clip(t.listGaps()...)
	if len(added.Periods) == 0 {
		return t
	}

	// A span may reach across a gap, and must not claim the time that now fills it.
	kept := t.clip(added.listGaps()...)

	merged := Timeline{Periods: joinPeriods(slices.Concat(kept.Periods, added.Periods))}
	merged.Spans = merged.joinSpans(slices.Concat(kept.Spans, added.Spans))
	return merged
}

// joinPeriods sorts periods, and joins the equal ones that touch.
func joinPeriods(periods []Period) (joined []Period) {
	slices.SortFunc(periods, func(a, b Period) int { return cmp.Compare(a.From, b.From) })
	for _, p := range periods {
		if n := len(joined); n > 0 {
			last := &joined[n-1]
			if last.Until == p.From && last.IsPartial == p.IsPartial && last.IsBySiteClock == p.IsBySiteClock {
				last.Until = p.Until
				continue
			}
		}
		joined = append(joined, p)
	}
	return joined
}

// joinSpans joins the spans of a fact between which t has watched nothing. So a restart adds a period, and no spans.
func (t Timeline) joinSpans(spans []Span) (joined []Span) {
	slices.SortFunc(spans, func(a, b Span) int { return cmp.Or(compareFacts(a.Fact, b.Fact), cmp.Compare(a.From, b.From)) })
	for _, s := range spans {
		if n := len(joined); n > 0 {
			last := &joined[n-1]
			if last.Fact == s.Fact && !t.isWatched(Interval{last.Until, s.From}) {
				last.Until = max(last.Until, s.Until)
				continue
			}
		}
		joined = append(joined, s)
	}
	return joined
}

// countAllowedPeriods leaves most of an allowance to the spans. A period takes about 6 bytes, and at most 12.
func countAllowedPeriods(allowance int) int { return allowance / 16 }

// keepNewestPeriods returns t with at most n periods.
func (t Timeline) keepNewestPeriods(n int) Timeline {
	if len(t.Periods) <= n {
		return t
	}
	return t.clip(Interval{t.Periods[len(t.Periods)-n].From, maxTime})
}

// fold returns t within an allowance. The repositories that change most lose their oldest spans first.
func (t Timeline) fold(allowance int) Timeline {
	for {
		t = t.keepNewestPeriods(countAllowedPeriods(allowance))
		if len(appendTimeline(nil, t)) <= allowance {
			return t
		}

		byRepo := map[string][]Span{}
		most := 0
		for _, s := range t.Spans {
			byRepo[s.Repo] = append(byRepo[s.Repo], s)
			most = max(most, len(byRepo[s.Repo]))
		}

		// Two spans are the least that says something: one for the present, and one for the unknown past.
		if most <= 2 {
			t = t.dropRepositories(byRepo)
			continue
		}
		t.Spans = nil
		for _, spans := range byRepo {
			t.Spans = append(t.Spans, foldRepository(spans, max(2, most*7/8))...)
		}
	}
}

// foldRepository replaces the spans that end first by one unknown span, so that limit remain.
func foldRepository(spans []Span, limit int) []Span {
	if len(spans) <= limit {
		return spans
	}
	slices.SortFunc(spans, func(a, b Span) int {
		return cmp.Or(cmp.Compare(a.Until, b.Until), cmp.Compare(a.From, b.From), compareFacts(a.Fact, b.Fact))
	})

	count := len(spans) - limit + 1
	unknown := Span{Fact{Repo: spans[0].Repo, State: Unknown}, Interval{maxTime, spans[count-1].Until}}
	for _, s := range spans[:count] {
		unknown.From = min(unknown.From, s.From)
	}
	return append(spans[count:], unknown)
}

// dropRepositories removes some of the repositories that end first. The periods that had them become partial.
func (t Timeline) dropRepositories(byRepo map[string][]Span) Timeline {
	ends := map[string]int64{}
	for _, s := range t.Spans {
		ends[s.Repo] = max(ends[s.Repo], s.Until)
	}
	repos := slices.SortedFunc(maps.Keys(ends), func(a, b string) int {
		return cmp.Or(cmp.Compare(ends[a], ends[b]), cmp.Compare(b, a))
	})
	count := len(repos)/16 + 1

	var rest Timeline
	for _, repo := range repos[count:] {
		rest.Spans = append(rest.Spans, byRepo[repo]...)
	}

	lostUntil := ends[repos[count-1]]
	for _, p := range t.Periods {
		before := Period{p.intersect(Interval{0, lostUntil}), true, p.IsBySiteClock}
		p.From = max(p.From, lostUntil)
		rest.Periods = append(rest.Periods, before, p)
	}
	rest.Periods = joinPeriods(slices.DeleteFunc(rest.Periods, Period.isEmpty))
	return rest
}
