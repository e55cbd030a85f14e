package web

import (
	"maps"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const (
	chartDays = 60
	// A chart's units are stretched to the page.
	chartDayWidth = 10
	chartHeight   = 100

	maxLogbookEntries = 20
)

// Logbook is the part of a site's page that shows its past.
type Logbook struct {
	admin.LogbookSite
	Problem string // why the logbook cannot be read

	Charts      []TrafficChart // empty if none of the days is known
	UnknownDays int
	Entries     []admin.LogbookEntry // the newest about tags
	MoreEntries int
}

// TrafficChart draws the days of one kind of link.
type TrafficChart struct {
	Link        string
	First, Last string // dates
	Bars        []TrafficBar
	Sum, Peak   int64
	IsMonthly   bool  // each bar has the bytes since the monthly budget was renewed
	Budget      int64 // of a day, unless IsMonthly; 0 if there is none
	BudgetY     int
	DaysOver    int
}

// TrafficBar is one day of a TrafficChart.
type TrafficBar struct {
	Date         string
	Bytes        int64
	X, Y, Height int
	IsUnknown    bool
	IsOver       bool
}

// NewLogbook lays out the last chartDays of log.
func NewLogbook(log admin.SiteLog, limits sitelist.Settings, now time.Time) Logbook {
	view := Logbook{LogbookSite: log.LogbookSite}
	releases := slices.DeleteFunc(slices.Clone(log.Entries), func(e admin.LogbookEntry) bool { return e.Subject != admin.LogbookTags })
	view.Entries = releases[:min(len(releases), maxLogbookEntries)]
	view.MoreEntries = len(releases) - len(view.Entries)

	metered, unmetered := map[string]int64{}, map[string]int64{}
	for _, day := range log.Days {
		metered[day.Date] = day.Metered.Bytes
		unmetered[day.Date] = day.Unmetered.Bytes
	}

	// The site's date may be ahead of UTC.
	last := now.UTC()
	if _, isKnown := metered[last.AddDate(0, 0, 1).Format(time.DateOnly)]; isKnown {
		last = last.AddDate(0, 0, 1)
	}

	dailyBudget := limits.Budget
	if limits.MonthlyBudget > 0 { // Budget is then only the share of a site of version 0.10.0
		dailyBudget = 0
	}
	chart := layOutTraffic("Metered", metered, dailyBudget, last)
	for _, bar := range chart.Bars {
		if bar.IsUnknown {
			view.UnknownDays++
		}
	}
	if view.UnknownDays < chartDays {
		view.Charts = append(view.Charts, chart)
	}
	if view.UnknownDays < chartDays && limits.MonthlyBudget > 0 {
		chart := layOutTraffic("Accumulated metered", accumulateByMonth(metered, limits), limits.MonthlyBudget, last)
		chart.IsMonthly = true
		view.Charts = append(view.Charts, chart)
	}
	if chart := layOutTraffic("Unmetered", unmetered, 0, last); chart.Sum > 0 {
		view.Charts = append(view.Charts, chart)
	}
	return view
}

// accumulateByMonth returns, for each date, the bytes since the monthly budget was last renewed.
func accumulateByMonth(bytesByDate map[string]int64, limits sitelist.Settings) map[string]int64 {
	accumulated := map[string]int64{}
	byMonth := map[string]int64{}
	for _, date := range slices.Sorted(maps.Keys(bytesByDate)) {
		day, _ := time.Parse(time.DateOnly, date) // the centre has formatted it
		first, _ := limits.BudgetPeriod(day)
		byMonth[first] += bytesByDate[date]
		accumulated[date] = byMonth[first]
	}
	return accumulated
}

func layOutTraffic(link string, bytesByDate map[string]int64, budget int64, last time.Time) TrafficChart {
	chart := TrafficChart{Link: link, Budget: budget}
	for i := range chartDays {
		date := last.AddDate(0, 0, i+1-chartDays).Format(time.DateOnly)
		bytes, isKnown := bytesByDate[date]
		bar := TrafficBar{Date: date, Bytes: bytes, X: i * chartDayWidth, IsUnknown: !isKnown, IsOver: budget > 0 && bytes > budget}

		chart.Bars = append(chart.Bars, bar)
		chart.Sum += bytes
		chart.Peak = max(chart.Peak, bytes)
		if bar.IsOver {
			chart.DaysOver++
		}
	}
	chart.First = chart.Bars[0].Date
	chart.Last = chart.Bars[chartDays-1].Date

	// The top stays free, so that the line of the budget is not taken for a border.
	const usedHeight = chartHeight * 0.95
	scale := func(bytes int64) int { return int(usedHeight * float64(bytes) / float64(max(chart.Peak, budget, 1))) }
	chart.BudgetY = chartHeight - scale(budget)
	for i, bar := range chart.Bars {
		height := max(1, scale(bar.Bytes))
		if bar.IsUnknown {
			height = chartHeight
		}
		chart.Bars[i].Height = height
		chart.Bars[i].Y = chartHeight - height
	}
	return chart
}
