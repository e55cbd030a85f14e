package logbook

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	// maxClockStep is the largest correction of the clock that a series outlasts.
	maxClockStep = 30 * time.Second
	// maxLookInterval is the longest time between two looks that counts as watched. A suspended machine serves nothing.
	maxLookInterval = 5 * time.Minute
	// maxClockError is how wrong a site's clock may turn out to be before the entries of its earlier starts are given up.
	maxClockError = 5 * time.Minute
)

// Clock says whose time a Look has.
type Clock int

// These are the clocks of a site.
const (
	CentreClock      Clock = iota
	UnconfirmedClock       // the site's own, because the centre has not answered since the start
	SiteClock              // the site's own, because it has no link
)

// View is what a site sees of its tags or its pods. The zero value means that it sees nothing.
type View struct {
	IsKnown   bool
	IsPartial bool
	Facts     []Fact // the caller must not change them later
}

func (v View) equals(other View) bool {
	return v.IsKnown == other.IsKnown && v.IsPartial == other.IsPartial && slices.Equal(v.Facts, other.Facts)
}

// NewView returns a known view of facts, which it sorts.
func NewView(facts []Fact, isPartial bool) View {
	slices.SortFunc(facts, compareFacts)
	return View{IsKnown: true, IsPartial: isPartial, Facts: slices.Compact(facts)}
}

// Look is the state of a site at one moment.
type Look struct {
	Time   time.Time // in the site's time zone
	Clock  Clock
	Uptime time.Duration // by a clock that never jumps
	// ClockError is how far the site's own clock is from Time.
	ClockError time.Duration

	Served, Ran View
	// Metered and Unmetered have the bytes since the last look.
	Metered, Unmetered Traffic
}

// writer turns looks into entries. It is not safe for concurrent use.
type writer struct {
	last   Look
	series Series // zero before the first look
	// viewedSince is the second since which the views of last have held without an entry.
	viewedSince int64

	dated Book // entries that are not stored yet, and the counts of the last days
	// undated has the entries of this series while the clock is unconfirmed, and earlierUndated those of earlier starts.
	undated, earlierUndated Book
	uncounted               Day // bytes that wait for a date
}

// add records a look.
func (w *writer) add(look Look) {
	elapsed := look.Uptime - w.last.Uptime
	jump := look.Time.Round(0).Sub(w.last.Time.Round(0).Add(elapsed))
	hasJumped := jump.Abs() > maxClockStep
	now := clampTime(look.Time.Unix())

	if w.series.ID != 0 && (hasJumped || look.Clock != w.last.Clock || elapsed > maxLookInterval) {
		w.endSeries(look, jump)
	}
	if w.series.ID == 0 {
		// The centre may answer before the first look.
		if look.Clock == CentreClock {
			w.settleEarlierStarts(look.ClockError, now)
		}
		w.series = Series{1 + rand.Uint32N(math.MaxUint32), Interval{now, now}}
		w.viewedSince = now
	}

	w.series.Until = max(w.series.Until, now)
	if !look.Served.equals(w.last.Served) || !look.Ran.equals(w.last.Ran) {
		w.enterViews()
	}
	w.last = look
	w.count(look)
}

// endSeries is called before the first look of another series. jump is how far the clock has moved by itself.
func (w *writer) endSeries(next Look, jump time.Duration) {
	isConfirmed := w.last.Clock == UnconfirmedClock && next.Clock == CentreClock
	seconds := int64(jump / time.Second)
	if isConfirmed && next.Uptime-w.last.Uptime <= maxLookInterval { // the next series follows without a gap
		w.series.Until = max(w.series.Until, clampTime(next.Time.Unix()-seconds))
	}
	w.enterViews()

	switch {
	case isConfirmed:
		w.confirmTimes(seconds, next.Time.Location())
	case w.last.Clock != UnconfirmedClock:
	case jump.Abs() > maxClockStep: // one of the two times was wrong, and nothing tells which
		w.earlierUndated = Book{}
	default:
		w.earlierUndated = w.earlierUndated.Merge(w.undated).Fold()
	}
	w.undated = Book{}
	w.series = Series{}
}

// confirmTimes dates the undated entries, now that the centre's clock is known to be ahead by so many seconds.
func (w *writer) confirmTimes(seconds int64, zone *time.Location) {
	confirmed := w.undated.shift(seconds)
	for _, periods := range [][]Period{confirmed.Served.Periods, confirmed.Ran.Periods} {
		for i := range periods {
			periods[i].IsBySiteClock = false
		}
	}

	// The centre has not answered in that time, so its days have no bytes of their own.
	watched := w.series.shift(seconds)
	lastDate := findDate(time.Unix(watched.Until, 0).In(zone))
	for date := findDate(time.Unix(watched.From, 0).In(zone)); date < lastDate; date++ {
		confirmed.Days = append(confirmed.Days, Day{Date: date, Series: w.series.ID})
	}

	w.settleEarlierStarts(time.Duration(seconds)*time.Second, watched.From)
	w.dated = w.dated.Merge(confirmed).Fold()
}

// settleEarlierStarts keeps or drops the undated entries from before this start, which was at the second start. A clock that
// is far off now may have been off by any other time then.
func (w *writer) settleEarlierStarts(clockError time.Duration, start int64) {
	if clockError.Abs() <= maxClockError {
		w.dated = w.dated.Merge(w.earlierUndated.clip(Interval{0, start})).Fold()
	}
	w.earlierUndated = Book{}
}

// findDate returns Day.Date for a time in its own zone.
func findDate(t time.Time) int64 {
	_, offset := t.Zone()
	return clampTime(t.Unix()+int64(offset)) / secondsPerDay
}

// enterViews makes entries of the last views, up to the end of the series.
func (w *writer) enterViews() {
	if w.series.ID == 0 {
		return
	}
	held := Interval{w.viewedSince, w.series.Until}
	w.viewedSince = held.Until

	entries := Book{Series: []Series{w.series}}
	entries.Served = newTimeline(w.last.Served, held, w.last.Clock)
	entries.Ran = newTimeline(w.last.Ran, held, w.last.Clock)
	if w.last.Clock == UnconfirmedClock {
		w.undated = w.undated.Merge(entries).Fold()
	} else {
		w.dated = w.dated.Merge(entries).Fold()
	}
}

func newTimeline(view View, held Interval, clock Clock) (t Timeline) {
	if !view.IsKnown || held.isEmpty() {
		return t
	}
	t.Periods = []Period{{held, view.IsPartial, clock != CentreClock}}
	for _, fact := range view.Facts {
		t.Spans = append(t.Spans, Span{fact, held})
	}
	return t
}

// count adds the bytes of a look to its day, once that is certain.
func (w *writer) count(look Look) {
	w.uncounted.Count(look.Metered, false)
	w.uncounted.Count(look.Unmetered, true)
	if look.Clock != CentreClock {
		return
	}

	date := findDate(look.Time)
	isToday := func(d Day) bool { return d.Date == date && d.Series == w.series.ID }
	if !slices.ContainsFunc(w.dated.Days, isToday) {
		w.dated.Days = mergeDays(w.dated.Days, []Day{{Date: date, Series: w.series.ID}})
	}

	// The date is missing only if it is folded, after more jumps of the clock than a day has room for.
	if i := slices.IndexFunc(w.dated.Days, isToday); i >= 0 {
		today := &w.dated.Days[i]
		today.Metered = today.Metered.add(w.uncounted.Metered)
		today.Unmetered = today.Unmetered.add(w.uncounted.Unmetered)
		w.uncounted = Day{}
	}
}

// forgetStored drops the dated entries. The last days of this series stay, because their counts go on.
func (w *writer) forgetStored() {
	today := findDate(w.last.Time)
	hasEnded := func(d Day) bool { return d.Series != w.series.ID || d.Date <= today-openDates }
	w.dated = Book{Days: slices.DeleteFunc(slices.Clone(w.dated.Days), hasEnded)}
}
