package forecast

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

func TestCompareWithLimits(t *testing.T) {
	for name, c := range map[string]struct {
		bytes, used int64
		settings    sitelist.Settings
		want        admin.ForecastLimits
	}{
		"no limit":               {1000, 0, sitelist.Settings{}, admin.ForecastLimits{}},
		"nothing to download":    {0, 5000, sitelist.Settings{Budget: 1000}, admin.ForecastLimits{}},
		"all of the budget":      {1000, 0, sitelist.Settings{Budget: 1000}, admin.ForecastLimits{BudgetPercent: 100}},
		"more than is left":      {500, 600, sitelist.Settings{Budget: 1000}, admin.ForecastLimits{BudgetPercent: 50, OverBudget: 1, Days: 2}},
		"clients have overspent": {2500, 9000, sitelist.Settings{Budget: 1000}, admin.ForecastLimits{BudgetPercent: 250, OverBudget: 1, Days: 4}},
		"the last tenth is kept": {1950, 0, sitelist.Settings{Budget: 1000}, admin.ForecastLimits{BudgetPercent: 195, OverBudget: 1, Days: 3}},
		"the rest of a month":    {400, 600, sitelist.Settings{}.WithMonthlyBudget(1000, 1), admin.ForecastLimits{MonthlyBudgetPercent: 40}},
		"more than that": {
			500, 600, sitelist.Settings{}.WithMonthlyBudget(1000, 1), admin.ForecastLimits{MonthlyBudgetPercent: 50, OverMonthlyBudget: 1},
		},
		"a rate":              {61_000, 0, sitelist.Settings{Rate: 1000}, admin.ForecastLimits{Duration: 61 * time.Second}},
		"a rate and a window": {9_000_000, 0, sitelist.Settings{Rate: 1000, Window: "01:00-02:00"}, admin.ForecastLimits{Duration: 150 * time.Minute, Days: 3}},
		"an absurd size":      {math.MaxInt64, 0, sitelist.Settings{Rate: 1000}, admin.ForecastLimits{Duration: maxDuration, Days: 36500}},
	} {
		if got := compareWithLimits(c.bytes, fleet.ReceiverSite{Settings: c.settings, Used: c.used}); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestForecastOfManySitesIsSmall(t *testing.T) {
	sums := newTally()
	for i := range 10_000 {
		class := &fleet.ReceiverClass{IsKnown: true, Sites: []fleet.ReceiverSite{{Name: fmt.Sprint("shop-", i)}}}
		sums.addClass(class, nil, download{size: 1000, bytes: int64(i % 100)})
	}
	got := sums.summarize()
	if got.Sites != 10_000 || got.Bytes != 100*4950 || len(got.Groups) != maxGroups || got.OmittedGroups != 50 {
		t.Errorf("%d sites, %d bytes, %d and %d groups", got.Sites, got.Bytes, len(got.Groups), got.OmittedGroups)
	}
	if first := got.Groups[0]; first.Bytes != 99 || first.Sites != 100 || len(first.Names) != maxGroupNames {
		t.Errorf("the first group: %+v", first)
	}
}
