package syncs

import (
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const oneDay = 24 * time.Hour

// dailyWindow is the part of each day in which a sync may run. It is in UTC, because the nodes of
// a mesh may have different time zones. The zero value is the whole day.
type dailyWindow sitelist.Window

// parseDailyWindow parses hours such as 22:00-06:00, or "" for the whole day.
func parseDailyWindow(text string) (dailyWindow, error) {
	w, err := sitelist.ParseWindowOfAtLeast(text, minSyncInterval)
	if err != nil {
		return dailyWindow{}, oci.ErrUnsupported.Because("%.80q is not a time window in UTC, such as 22:00-06:00, of at least %s", text, minSyncInterval)
	}
	return dailyWindow(w), nil
}

// nextOpenTime returns t if it is in the window, and otherwise the time at which the window opens.
func (w dailyWindow) nextOpenTime(t time.Time) time.Time {
	if w.contains(t) {
		return t
	}
	return t.Add(-w.Opens).Truncate(oneDay).Add(oneDay + w.Opens)
}

func (w dailyWindow) contains(t time.Time) bool { return sitelist.Window(w).Contains(t.UTC()) }
