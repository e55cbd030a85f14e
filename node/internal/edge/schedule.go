package edge

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const (
	// startSpread is the time over which the sites of one window begin to copy.
	startSpread = 10 * time.Minute
	// clockTolerance is more than the rounding and the delay of a Date header. Smaller corrections could
	// move the clock back across midnight, and renew the budget.
	clockTolerance = 10 * time.Second
)

// centreClock tells the centre's time. It runs on this machine's monotonic clock from the last Date
// header, so it is right whatever this machine's date is, and whenever that is corrected.
type centreClock struct {
	local func() time.Time

	mu             sync.Mutex
	date, dateSeen time.Time // the last Date that was adopted, and the local time at which it arrived
}

// now returns the centre's time, or this machine's until the centre has answered.
func (c *centreClock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.date.IsZero() {
		return c.local()
	}
	return c.date.Add(c.local().Sub(c.dateSeen))
}

// isSet reports whether the centre has answered since this node started.
func (c *centreClock) isSet() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.date.IsZero()
}

func (c *centreClock) set(date time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if local := c.local(); c.date.IsZero() || date.Sub(c.date.Add(local.Sub(c.dateSeen))).Abs() > clockTolerance {
		c.date = date
		c.dateSeen = local
	}
}

// localAhead returns how far this machine's clock is ahead of the centre's.
func (c *centreClock) localAhead() time.Duration {
	if ahead := c.local().Round(0).Sub(c.now()); ahead.Abs() > 2*clockTolerance {
		return ahead.Round(time.Second)
	}
	return 0
}

// schedule is the parsed form of a list's settings for one site.
type schedule struct {
	sitelist.Settings
	siteName string
	window   sitelist.Window
	location *time.Location // UTC if this version does not know the zone
	delay    time.Duration  // by which the window opens later for this site
}

func newSchedule(s sitelist.Settings, siteName string) schedule {
	window, _ := sitelist.ParseWindow(s.Window) // List.Check has validated it
	location, _ := s.Location()
	delay := time.Duration(crc32.ChecksumIEEE([]byte(siteName))%uint32(startSpread/time.Second)) * time.Second
	return schedule{s, siteName, window, cmp.Or(location, time.UTC), delay}
}

// day returns the local date on which bytes at the time now count.
func (s schedule) day(now time.Time) string { return now.In(s.location).Format(time.DateOnly) }

// checkOpen returns a waitError unless the site may copy at the time now, with used bytes of its budget spent.
func (s schedule) checkOpen(now time.Time, used int64) error {
	now = now.In(s.location)
	if !s.window.Contains(now) || !s.window.Contains(now.Add(-s.delay)) {
		opens := time.Time{}.Add(s.window.Opens + s.delay + time.Minute - time.Second).Format("15:04")
		return waitError{sitelist.ReasonWindow, fmt.Sprintf("the download window %s (%s) is closed; downloads start by %s", s.Window, s.location, opens)}
	}
	if s.PeriodBudget() > 0 && used >= s.PeriodBudget() {
		budget, renewal := s.describeBudget(now)
		return waitError{sitelist.ReasonBudget, budget + " is used up; " + renewal}
	}
	return nil
}

// checkBulkOpen returns a waitError if, with used bytes spent, only the reserve of the budget is left; see budgetReserve.
func (s schedule) checkBulkOpen(now time.Time, used int64) error {
	if s.PeriodBudget() == 0 || used < s.BulkBudget() {
		return nil
	}
	budget, renewal := s.describeBudget(now)
	return waitError{sitelist.ReasonBudget, "the rest of " + budget + " is kept for downloads that fit into it; " + renewal}
}

// describeBudget returns the parts of a message about the budget at the time now.
func (s schedule) describeBudget(now time.Time) (budget, renewal string) {
	if s.MonthlyBudget == 0 {
		return "today's download budget", fmt.Sprintf("it is renewed at midnight (%s)", s.location)
	}
	_, next := s.BudgetPeriod(now.In(s.location))
	return "this month's download budget", fmt.Sprintf("it is renewed on %s (%s)", next, s.location)
}
