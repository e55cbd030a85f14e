package sitelist

import (
	"testing"
	"time"
)

func TestBudgetPeriod(t *testing.T) {
	for _, row := range []struct {
		day             int // 0 for a daily budget
		at, first, next string
	}{
		{0, "2027-12-31", "2027-12-31", "2028-01-01"},
		{1, "2027-03-31", "2027-03-01", "2027-04-01"},
		{15, "2027-01-14", "2026-12-15", "2027-01-15"},
		{15, "2027-12-15", "2027-12-15", "2028-01-15"},
		{31, "2027-02-27", "2027-01-31", "2027-02-28"},
		{31, "2027-02-28", "2027-02-28", "2027-03-31"},
		{31, "2027-03-30", "2027-02-28", "2027-03-31"},
		{30, "2028-02-28", "2028-01-30", "2028-02-29"},
		{29, "2027-03-01", "2027-02-28", "2027-03-29"},
	} {
		s := Settings{Budget: 1}
		if row.day > 0 {
			s = s.WithMonthlyBudget(1000, row.day)
		}
		at, _ := time.ParseInLocation(time.DateOnly, row.at, time.FixedZone("ahead of UTC", 13*60*60))

		if first, next := s.BudgetPeriod(at); first != row.first || next != row.next {
			t.Errorf("%+v: the period is from %s until %s", row, first, next)
		}
	}
}

func TestLinkRulesHaveTheirOwnHash(t *testing.T) {
	monthly := Settings{}.WithMonthlyBudget(3100, 1)
	plain := List{Settings: Settings{Budget: 100}}
	seen := map[string]bool{}
	for _, l := range []List{
		plain,
		{Settings: monthly},
		{Settings: monthly.WithMonthlyBudget(3101, 1)},
		{Settings: monthly.WithMonthlyBudget(3100, 2)},
		{Settings: plain.Settings, Waits: []UnmeteredWait{{Repo: "a", For: time.Hour}}},
		{Settings: plain.Settings, Waits: []UnmeteredWait{{Repo: "a", For: time.Minute}}},
		{Settings: plain.Settings, Waits: []UnmeteredWait{{Repo: "a", Tags: []string{"v"}, For: time.Hour}}},
	} {
		hash := l.HashLinkRules()
		if seen[hash] || !IsLinkRulesHash(hash) || l.ComputeHash() != plain.ComputeHash() {
			t.Errorf("%+v has the hashes %s and %s; want new rules, and the list's hash unchanged", l, hash, l.ComputeHash())
		}
		seen[hash] = true
	}
}

func TestFindWait(t *testing.T) {
	l := List{Waits: []UnmeteredWait{
		{Repo: "a", Tags: []string{"x"}, For: 1}, {Repo: "a", Tags: []string{"y", "z"}, For: 2}, {Repo: "ml", For: 3},
	}}
	for name, want := range map[Name]time.Duration{{"a", "x"}: 1, {"a", "z"}: 2, {"a", "w"}: 0, {"m", "x"}: 0, {"ml", "x"}: 3, {"ml/a", "x"}: 0} {
		if got := l.FindWait(name); got != want {
			t.Errorf("%s waits %d, want %d", name, got, want)
		}
	}
}
