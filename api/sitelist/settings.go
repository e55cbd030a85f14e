package sitelist

import (
	"errors"
	"fmt"
	"strings"
	"time"
	_ "time/tzdata" // small machines and container images have no zone files
)

// Limits of Settings.
const (
	MinWindow = 15 * time.Minute // sites spread their starts over the first ten minutes
	MinRate   = 1 << 10          // bytes per second; a slower download would count as stalled
	MinEvery  = time.Minute
	MaxEvery  = 7 * oneDay

	oneDay = 24 * time.Hour
)

// Settings say when and how fast a site copies. The zero value sets no limit.
type Settings struct {
	// Window is the part of each day in which the site copies, such as 22:00-06:00.
	Window string `json:"window,omitempty"`
	// TimeZone is the IANA zone of Window and of the day that Budget counts. Empty means UTC.
	TimeZone string `json:"timeZone,omitempty"`
	Rate     int64  `json:"rate,omitempty"`   // bytes per second
	Budget   int64  `json:"budget,omitempty"` // bytes per day
	// MonthlyBudget, unless zero, replaces Budget; see WithMonthlyBudget. Its month begins on the day BudgetDay, or on the
	// last day of a shorter month. The list's hash omits both.
	MonthlyBudget int64 `json:"monthlyBudget,omitempty"`
	BudgetDay     int   `json:"budgetDay,omitempty"`
	// Every is the interval between polls that do not wait. Zero means long polling.
	Every  time.Duration `json:"every,omitempty"`
	Resume Resume        `json:"resume,omitzero"`
}

// Resume identifies the state that `flotilla edge resume` last released from a hold; see List.IsCentreResumed and
// List.IsContentResumed.
type Resume struct {
	Centre string `json:"centre,omitempty"`
	// Hash is HashImages of the released list. List.Hash cannot serve, because it covers this field.
	// It is "paused" while no list is released; see Settings.IsPaused.
	Hash string `json:"hash,omitempty"`
}

// pausedHash is the Resume.Hash of a paused site. A pause must change the list's hash, and that hash can cover
// no further field, because sites and stored lists rely on its form.
const pausedHash = "paused"

// IsPaused reports whether the site is to copy its list, but to move and remove no tag.
func (s Settings) IsPaused() bool { return s.Resume.Hash == pausedHash }

// WithPause returns the settings of a paused site. The next Resume ends the pause.
func (s Settings) WithPause() Settings {
	s.Resume.Hash = pausedHash
	return s
}

// holdsNewTagsMark is the Resume.Centre of a paused site that holds new tags. It has that place for the same reason as
// pausedHash. It names no centre.
const holdsNewTagsMark = "hold-new-tags"

// HoldsNewTags reports whether the site is paused, and is also to keep the tags that arrive meanwhile out of its tag lists.
func (s Settings) HoldsNewTags() bool { return s.IsPaused() && s.Resume.Centre == holdsNewTagsMark }

// WithNewTagsHeld returns the settings of a paused site that holds new tags. The next Resume ends both.
func (s Settings) WithNewTagsHeld() Settings {
	s.Resume = Resume{Centre: holdsNewTagsMark, Hash: pausedHash}
	return s
}

// Check validates the settings. It does not look up the time zone, so that a site with an older zone
// database still accepts its list; Location does.
func (s Settings) Check() error {
	switch {
	case s.Rate != 0 && s.Rate < MinRate:
		return fmt.Errorf("a rate must be at least %d bytes per second, or 0 for no limit", MinRate)
	case s.Budget < 0 || s.MonthlyBudget < 0:
		return errors.New("a budget cannot be negative")
	case s.MonthlyBudget > 0 && (s.BudgetDay < 1 || s.BudgetDay > MaxMonthDays):
		return fmt.Errorf("the month of a budget begins on a day from 1 to %d", MaxMonthDays)
	case s.Every != 0 && (s.Every < MinEvery || s.Every > MaxEvery):
		return errors.New("the interval between polls must be between one minute and 7 days, or 0 to stay connected")
	case !isID(s.TimeZone):
		return fmt.Errorf("%.80q is not a time zone, such as Europe/Berlin", s.TimeZone)
	case !isID(s.Resume.Centre) || !isID(s.Resume.Hash):
		return errors.New("the resumed centre or hash is invalid")
	}
	_, err := ParseWindow(s.Window)
	return err
}

// Location returns the time zone of the window and the budget.
func (s Settings) Location() (*time.Location, error) {
	location, err := time.LoadLocation(s.TimeZone)
	if err != nil || s.TimeZone == "Local" {
		return nil, fmt.Errorf("%.80q is not a time zone, such as Europe/Berlin", s.TimeZone)
	}
	return location, nil
}

// Window is a part of each day, by the wall clock. The zero value is the whole day.
type Window struct {
	Opens  time.Duration // since midnight
	Length time.Duration // less than a day; 0 for the whole day
}

// ParseWindow parses hours such as 22:00-06:00, or "" for the whole day.
func ParseWindow(text string) (Window, error) { return ParseWindowOfAtLeast(text, MinWindow) }

// ParseWindowOfAtLeast is ParseWindow with another shortest length than that for sites.
func ParseWindowOfAtLeast(text string, minLength time.Duration) (Window, error) {
	if text == "" {
		return Window{}, nil
	}
	first, second, _ := strings.Cut(text, "-")
	from, fromErr := time.Parse("15:04", first)
	to, toErr := time.Parse("15:04", strings.Replace(second, "24:00", "00:00", 1))
	w := Window{Opens: sinceMidnight(from), Length: (to.Sub(from) + oneDay) % oneDay}
	if fromErr != nil || toErr != nil || w.Length < minLength {
		return Window{}, fmt.Errorf("%.80q is not a daily time window of at least %.0f minutes, such as 22:00-06:00", text, minLength.Minutes())
	}
	return w, nil
}

// Contains reports whether the wall clock of t, in its own location, is inside the window.
func (w Window) Contains(t time.Time) bool {
	return w.Length == 0 || (sinceMidnight(t)-w.Opens+oneDay)%oneDay < w.Length
}

func sinceMidnight(t time.Time) time.Duration {
	hour, minute, second := t.Clock()
	return time.Duration(hour)*time.Hour + time.Duration(minute)*time.Minute + time.Duration(second)*time.Second
}
