package mirror

import (
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
)

const oneDay = 24 * time.Hour

// dailyWindow is the part of each day in which a sync may run. It is in UTC, because the nodes of
// a mesh may have different time zones. The zero value is the whole day.
type dailyWindow struct {
	opens  time.Duration // since midnight
	length time.Duration // less than a day; 0 for no limit
}

// parseDailyWindow parses hours such as 22:00-06:00, or "" for the whole day.
func parseDailyWindow(text string) (dailyWindow, error) {
	if text == "" {
		return dailyWindow{}, nil
	}
	first, second, _ := strings.Cut(text, "-")
	from, fromErr := time.Parse("15:04", first)
	to, toErr := time.Parse("15:04", strings.Replace(second, "24:00", "00:00", 1))
	w := dailyWindow{opens: from.Sub(from.Truncate(oneDay)), length: (to.Sub(from) + oneDay) % oneDay}
	if fromErr != nil || toErr != nil || w.length < minSyncInterval {
		return w, oci.ErrUnsupported.Because("%.80q is no part of a day in UTC, such as 22:00-06:00, of at least %s", text, minSyncInterval)
	}
	return w, nil
}

// nextOpenTime returns t if it is in the window, and otherwise the time at which the window opens.
func (w dailyWindow) nextOpenTime(t time.Time) time.Time {
	sinceOpened := (t.Sub(t.Truncate(oneDay)) - w.opens + oneDay) % oneDay
	if w.length == 0 || sinceOpened < w.length {
		return t
	}
	return t.Add(oneDay - sinceOpened)
}

func (w dailyWindow) contains(t time.Time) bool { return w.nextOpenTime(t).Equal(t) }
