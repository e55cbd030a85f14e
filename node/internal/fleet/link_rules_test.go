package fleet

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

func TestASiteHasOneKindOfBudget(t *testing.T) {
	daily := sitelist.Settings{Budget: 5}
	monthly := sitelist.Settings{Budget: 100, MonthlyBudget: 3100, BudgetDay: 15}
	for name, row := range map[string]struct {
		before    sitelist.Settings
		edit      admin.SiteEdit
		want      sitelist.Settings
		isRefused bool
	}{
		"another field":    {before: monthly, want: monthly},
		"to a monthly one": {before: daily, edit: admin.SiteEdit{MonthlyBudget: new(int64(3100)), BudgetDay: new(15)}, want: monthly},
		"to a daily one":   {before: monthly, edit: admin.SiteEdit{Budget: new(int64(5))}, want: daily},
		"the day stays": {
			before: monthly, edit: admin.SiteEdit{MonthlyBudget: new(int64(1))}, want: sitelist.Settings{Budget: 1, MonthlyBudget: 1, BudgetDay: 15},
		},
		"no monthly one":     {before: monthly, edit: admin.SiteEdit{MonthlyBudget: new(int64)}},
		"none at all":        {before: monthly, edit: admin.SiteEdit{Budget: new(int64)}},
		"both":               {edit: admin.SiteEdit{Budget: new(int64(1)), MonthlyBudget: new(int64(1))}, isRefused: true},
		"a day alone":        {before: daily, edit: admin.SiteEdit{BudgetDay: new(2)}, isRefused: true},
		"day 0":              {before: monthly, edit: admin.SiteEdit{BudgetDay: new(0)}, isRefused: true},
		"day 32":             {before: monthly, edit: admin.SiteEdit{BudgetDay: new(32)}, isRefused: true},
		"a negative monthly": {edit: admin.SiteEdit{MonthlyBudget: new(int64(-1))}, isRefused: true},
	} {
		got, err := applyEdit(admin.SiteProfile{Allow: []string{"app"}, Settings: row.before}, row.edit)
		if (err != nil) != row.isRefused || (err == nil && got.Settings != row.want) {
			t.Errorf("%s: got %+v, %v; want %+v, or a refusal: %t", name, got.Settings, err, row.want, row.isRefused)
		}
	}
}
