package logbook

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// SumUsage implements api.Logbooks.
func (a *Archive) SumUsage(ctx context.Context, query admin.UsageQuery) (admin.UsageReport, error) {
	now := a.cfg.Now().UTC()
	if query.Month == "" {
		query.Month = now.Format(admin.MonthLayout)
	}
	start, err := time.Parse(admin.MonthLayout, query.Month)
	if err != nil || start.Unix() < 0 {
		return admin.UsageReport{}, oci.ErrUnsupported.Because("%.40q is not a month such as 2027-03", query.Month)
	}
	dates := Interval{findDate(start), findDate(start.AddDate(0, 1, 0))}

	report := admin.UsageReport{Month: query.Month, Sites: []admin.SiteUsage{}}
	report.Next, err = a.visitBooks(ctx, query.SiteSelector, query.After, func(site admin.LogbookSite, book Book) {
		usage := book.sumUsage(dates, findDate(now))
		usage.LogbookSite = site
		report.Sites = append(report.Sites, usage)
	})
	return report, err
}

// sumUsage adds up some dates. Those after today are not unknown, because they have not begun.
func (b Book) sumUsage(dates Interval, today int64) (usage admin.SiteUsage) {
	days := slices.DeleteFunc(slices.Clone(b.Days), func(d Day) bool { return !dates.contains(d.Date) })

	usage.UnknownDays = int(max(0, min(dates.Until, today+1)-dates.From))
	for _, entries := range groupByDate(days) {
		usage.KnownDays++
		if entries[0].Date <= today {
			usage.UnknownDays--
		}
	}

	if usage.KnownDays > 0 {
		sum := sumSeries(days)
		usage.Metered = new(sum.Metered.describe())
		usage.Unmetered = new(sum.Unmetered.describe())
	}
	return usage
}

// listDays returns the known days, oldest first.
func (b Book) listDays() []admin.UsageDay {
	days := []admin.UsageDay{}
	for _, entries := range groupByDate(b.Days) {
		sum := sumSeries(entries)
		date := toTime(sum.Date * secondsPerDay).Format(time.DateOnly)
		days = append(days, admin.UsageDay{Date: date, Metered: sum.Metered.describe(), Unmetered: sum.Unmetered.describe()})
	}
	return days
}

func (t Traffic) describe() admin.LinkUsage {
	const maxListedRepos = 100
	repos := t.keepLargest(maxListedRepos).Repos
	return admin.LinkUsage{Bytes: t.sum(), Pins: t.Pins, Pulls: t.Pulls, Polls: t.Polls, Repositories: repos}
}
