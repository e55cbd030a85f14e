package forecast

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

// Limits of an admin.Forecast.
const (
	maxGroups     = 50
	maxGroupNames = 3
	maxHave       = 20
	// maxDuration keeps the time for an absurd size from overflowing.
	maxDuration = 100 * 365 * 24 * time.Hour
)

// groupKey is equal for classes that differ only in what does not concern the forecast, such as other repositories.
type groupKey struct {
	have, platforms      string
	size, bytes, waiting int64
	isKnown              bool
}

// tally builds an admin.Forecast from one class after another.
type tally struct {
	sum    admin.Forecast
	groups map[groupKey]admin.ForecastGroup
	whole  admin.WholeLayerTally
}

func newTally() *tally {
	return &tally{groups: map[groupKey]admin.ForecastGroup{}, whole: admin.WholeLayerTally{}}
}

func (t *tally) addClass(class *fleet.ReceiverClass, have []admin.ForecastImage, d download) {
	key := groupKey{have: fmt.Sprint(have), platforms: fmt.Sprint(d.platforms), size: d.size, bytes: d.bytes, waiting: d.waiting, isKnown: class.IsKnown}
	group, exists := t.groups[key]
	if !exists {
		group = admin.ForecastGroup{
			Have: have[:min(len(have), maxHave)], HaveCount: len(have), IsUnknown: !class.IsKnown, Platforms: d.platforms, Size: d.size, Bytes: d.bytes,
			WaitingBytes: d.waiting,
		}
	}
	for _, site := range class.Sites {
		limits := compareWithLimits(d.bytes-d.waiting, site)
		group.ForecastLimits = combineLimits(group.ForecastLimits, limits)
		t.sum.ForecastLimits = combineLimits(t.sum.ForecastLimits, limits)
		group.Names = append(group.Names, site.Name)
	}
	slices.Sort(group.Names)
	group.Names = group.Names[:min(len(group.Names), maxGroupNames)]
	sites := len(class.Sites)
	group.Sites += sites
	t.groups[key] = group
	t.sum.Sites += sites
	t.sum.Size += int64(sites) * d.size
	t.sum.Bytes += int64(sites) * d.bytes
	t.sum.WaitingBytes += int64(sites) * d.waiting
	for _, layer := range d.whole {
		layer.Sites = sites
		layer.Bytes *= int64(sites)
		t.whole.Add(layer.WholeLayer, layer.isChunked)
	}
}

func (t *tally) summarize() admin.Forecast {
	groups := slices.SortedFunc(maps.Values(t.groups), func(a, b admin.ForecastGroup) int {
		return cmp.Or(cmp.Compare(int64(b.Sites)*b.Bytes, int64(a.Sites)*a.Bytes), slices.Compare(a.Names, b.Names))
	})
	t.sum.Groups = append([]admin.ForecastGroup{}, groups[:min(len(groups), maxGroups)]...)
	t.sum.OmittedGroups = len(groups) - len(t.sum.Groups)
	t.sum.Whole = t.whole.ListLargest()
	return t.sum
}

// compareWithLimits returns what a download of so many bytes means for one site.
func compareWithLimits(bytes int64, site fleet.ReceiverSite) (limits admin.ForecastLimits) {
	if bytes == 0 {
		return limits
	}
	days := 1.0
	budget := site.Settings.PeriodBudget()
	isOver := bytes > budget-site.Used
	switch {
	case site.Settings.MonthlyBudget > 0:
		limits.MonthlyBudgetPercent = 100 * float64(bytes) / float64(budget)
		if isOver {
			limits.OverMonthlyBudget = 1
		}
	case budget > 0:
		limits.BudgetPercent = 100 * float64(bytes) / float64(budget)
		if isOver { // only its last day may use the whole budget
			limits.OverBudget = 1
			bulk := site.Settings.BulkBudget()
			afterToday := bytes - max(bulk-site.Used, 0)
			days = 2 + math.Ceil(float64(max(afterToday-budget, 0))/float64(bulk))
		}
	}
	if rate := float64(site.Settings.Rate); rate > 0 {
		seconds := math.Ceil(min(float64(bytes)/rate, maxDuration.Seconds()))
		limits.Duration = time.Duration(seconds) * time.Second
		window, _ := sitelist.ParseWindow(site.Settings.Window) // the centre has checked it
		days = max(days, math.Ceil(seconds/cmp.Or(window.Length, 24*time.Hour).Seconds()))
	}
	if days > 1 {
		limits.Days = int(min(days, math.MaxInt32))
	}
	return limits
}

// combineLimits returns the limits of two sets of sites together.
func combineLimits(a, b admin.ForecastLimits) admin.ForecastLimits {
	return admin.ForecastLimits{
		BudgetPercent: max(a.BudgetPercent, b.BudgetPercent), OverBudget: a.OverBudget + b.OverBudget,
		MonthlyBudgetPercent: max(a.MonthlyBudgetPercent, b.MonthlyBudgetPercent), OverMonthlyBudget: a.OverMonthlyBudget + b.OverMonthlyBudget,
		Days: max(a.Days, b.Days), Duration: max(a.Duration, b.Duration),
	}
}
