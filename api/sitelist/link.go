package sitelist

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// The link rules of a list are its waits and its monthly budget. List.Hash does not cover them, because the form of
// that hash is fixed. So a site names their hash in each poll, and every answer has all of them.

// NoLinkRules is the hash of a list without link rules.
const NoLinkRules = "0"

// Limits of the link rules.
const (
	MinUnmeteredWait = time.Minute
	MaxUnmeteredWait = 365 * oneDay
	// MaxMonthDays is the length of the longest period of a monthly budget, and the last day on which one can begin.
	MaxMonthDays = 31
)

// UnmeteredWait lets images of one repository wait for an unmetered link.
type UnmeteredWait struct {
	Repo string   `json:"repo"`
	Tags []string `json:"tags,omitempty"` // sorted; empty stands for all tags of Repo
	// For is the time after which the site downloads the images on any link.
	For time.Duration `json:"for"`
}

// FindWait returns how long an entry may wait for an unmetered link, or 0.
func (l List) FindWait(name Name) time.Duration {
	first, _ := slices.BinarySearchFunc(l.Waits, name.Repo, func(w UnmeteredWait, repo string) int { return strings.Compare(w.Repo, repo) })
	for _, w := range l.Waits[first:] {
		if w.Repo != name.Repo {
			break
		}
		if _, hasTag := slices.BinarySearch(w.Tags, name.Tag); hasTag || len(w.Tags) == 0 {
			return w.For
		}
	}
	return 0
}

// HashLinkRules returns the hash of the list's link rules.
func (l List) HashLinkRules() string {
	if len(l.Waits) == 0 && l.Settings.MonthlyBudget == 0 {
		return NoLinkRules
	}

	h := sha256.New()
	fmt.Fprintln(h, l.Settings.MonthlyBudget, l.Settings.BudgetDay)
	for _, w := range l.Waits {
		fmt.Fprintf(h, "%q %q %d\n", w.Repo, w.Tags, int64(w.For))
	}
	return hex.EncodeToString(h.Sum(nil)[:markBytes])
}

// IsLinkRulesHash reports whether text has the form of List.HashLinkRules.
func IsLinkRulesHash(text string) bool { return text == NoLinkRules || isHex(text, markBytes) }

func checkWaits(waits []UnmeteredWait) error {
	for i, w := range waits {
		isSorted := slices.IsSorted(w.Tags) && (i == 0 || waits[i-1].Repo <= w.Repo)
		if !isSorted || w.For <= 0 {
			return errors.New("the waits for an unmetered link are out of order, or have no duration")
		}
	}
	return nil
}

// WithMonthlyBudget returns the settings with a budget of so many bytes for each month, which begins on the given day.
// Budget becomes the daily share that keeps a site of version 0.10.0 within it.
func (s Settings) WithMonthlyBudget(bytes int64, day int) Settings {
	s.MonthlyBudget = bytes
	s.BudgetDay = day
	s.Budget = max(1, bytes/MaxMonthDays)
	return s
}

// PeriodBudget returns the bytes that a site may use in each BudgetPeriod, or 0 for no limit.
func (s Settings) PeriodBudget() int64 {
	if s.MonthlyBudget > 0 {
		return s.MonthlyBudget
	}
	return s.Budget
}

// BulkBudget returns the part of PeriodBudget that any download may use. The last tenth is for those that fit into it.
func (s Settings) BulkBudget() int64 { return s.PeriodBudget() - s.PeriodBudget()/10 }

// BudgetPeriod returns the dates on which the day or month of the budget that contains t begins, and on which the next one
// does. It reads t in its own location. The results have the form time.DateOnly.
func (s Settings) BudgetPeriod(t time.Time) (first, next string) {
	// The dates are computed in UTC, because some time zones skip a midnight.
	year, month, day := t.Date()
	today := time.Date(year, month, day, 0, 0, 0, 0, time.UTC)
	if s.MonthlyBudget == 0 {
		return today.Format(time.DateOnly), today.Add(oneDay).Format(time.DateOnly)
	}

	startIn := func(month time.Month) time.Time {
		lastDay := time.Date(year, month+1, 0, 0, 0, 0, 0, time.UTC).Day()
		return time.Date(year, month, min(max(s.BudgetDay, 1), lastDay), 0, 0, 0, 0, time.UTC)
	}
	if today.Before(startIn(month)) {
		month--
	}
	return startIn(month).Format(time.DateOnly), startIn(month + 1).Format(time.DateOnly)
}
