package logbook

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// The allowances of a book's parts, in encoded bytes.
const (
	daysAllowance   = 9 << 10
	servedAllowance = 8 << 10
	ranAllowance    = 3 << 10
	seriesAllowance = 1 << 9

	// MaxSize limits an encoded book.
	MaxSize = daysAllowance + servedAllowance + ranAllowance + seriesAllowance
)

const (
	// KeptDays is how many days a book has at most, and how long that of a removed site stays.
	KeptDays = 400

	maxSeries     = 16
	secondsPerDay = 24 * 60 * 60
	// maxTime is a second in the year 4147. It keeps sums from overflowing, and dates within what JSON allows.
	maxTime = 1 << 36
)

// Book is a site's logbook, or a part of it. Its times are Unix seconds. No method changes a Book.
type Book struct {
	Series []Series // the last few, in the order of their recording
	Days   []Day    // sorted by date and series
	Served Timeline // the pinned tags
	Ran    Timeline // the images of pods
}

// Series is a time of uninterrupted recording.
type Series struct {
	ID uint32 // never 0
	Interval
}

// Mark names the last entry of b, or is empty if b has none.
func (b Book) Mark() string {
	if len(b.Series) == 0 {
		return ""
	}
	last := b.Series[len(b.Series)-1]
	return formatMark(last.ID, last.Until)
}

func formatMark(series uint32, second int64) string { return fmt.Sprintf("%x-%d", series, second) }

// After returns the part of b that a book with this mark may lack. For an unknown mark, that is all.
func (b Book) After(mark string) Book {
	idText, secondText, _ := strings.Cut(mark, "-")
	id, _ := strconv.ParseUint(idText, 16, 32) // no series has the ID 0
	from, err := strconv.ParseInt(secondText, 10, 64)
	known := slices.IndexFunc(b.Series, func(s Series) bool { return s.ID == uint32(id) })
	if err != nil || known < 0 {
		return b
	}

	// A later series begins earlier if the clock was set back.
	from = min(max(from, 0), b.Series[known].Until)
	for _, later := range b.Series[known+1:] {
		from = min(from, later.From)
	}

	part := b.clip(Interval{from, maxTime})
	part.Series = b.Series[len(b.Series)-1:]
	return part
}

// clip returns what b says about one interval. Dates are local, so it keeps a further day at each end.
func (b Book) clip(to Interval) Book {
	b.Served = b.Served.clip(to)
	b.Ran = b.Ran.clip(to)
	b.Days = slices.DeleteFunc(slices.Clone(b.Days), func(d Day) bool {
		return d.Date < to.From/secondsPerDay-1 || d.Date > to.Until/secondsPerDay+1
	})
	return b
}

// shift returns b with all its times moved. b must have no days.
func (b Book) shift(seconds int64) Book {
	b.Series = slices.Clone(b.Series)
	for i, s := range b.Series {
		b.Series[i].Interval = s.shift(seconds)
	}
	b.Served = b.Served.shift(seconds)
	b.Ran = b.Ran.shift(seconds)
	return b
}

// Merge returns b with what only other knows. The result may need Fold.
func (b Book) Merge(other Book) Book {
	series := slices.Clone(b.Series)
	for _, s := range other.Series {
		if i := slices.IndexFunc(series, func(known Series) bool { return known.ID == s.ID }); i >= 0 {
			s.From = min(s.From, series[i].From)
			s.Until = max(s.Until, series[i].Until)
			series = slices.Delete(series, i, i+1)
		}
		series = append(series, s)
	}

	return Book{
		Series: series[max(0, len(series)-maxSeries):],
		Days:   mergeDays(b.Days, other.Days),
		Served: b.Served.merge(other.Served),
		Ran:    b.Ran.merge(other.Ran),
	}
}

// Fold returns b within its allowances. It goes by size and never by a clock, which may be wrong.
func (b Book) Fold() Book {
	b.Days = foldDays(b.Days)
	b.Served = b.Served.fold(servedAllowance)
	b.Ran = b.Ran.fold(ranAllowance)
	return b
}
