package running

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"
)

const (
	// keepDays is the number of whole days for which an entry outlasts its last report.
	keepDays = 7
	// commitTimeout keeps a write without a leader from delaying the next one.
	commitTimeout = 10 * time.Second
)

// StoreReports adds this node's new reports to the union. On the leader it also counts the days, and removes old
// entries. Call it periodically, from one goroutine.
func (s *Service) StoreReports(ctx context.Context) {
	reports := s.reports.listUnstored()
	now := s.cfg.Now()
	reported := map[image]bool{}
	for _, r := range reports {
		for _, one := range r.images {
			for _, i := range s.listKept(one) {
				reported[i] = true
			}
		}
	}
	images := slices.SortedFunc(maps.Keys(reported), image.compare)
	date := now.UTC().Truncate(s.cfg.Day)
	// The wait lets the agents report after a start, and slows down clocks that keep leaping.
	mayCountDay := s.cfg.IsLeader() && now.Sub(s.lastNewDay) >= s.cfg.Day/24
	var refused int
	var isNewDay bool
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	err := s.updateUnion(ctx, func(u *union) {
		isNewDay = mayCountDay && u.countDay(date)
		if len(reports) > 0 {
			refused = u.add(images, date)
		}
		u.removeExpired()
	})
	if err != nil {
		s.cfg.Log.Debug("the running images are not stored yet; retrying", "error", err)
		return
	}
	if isNewDay {
		s.lastNewDay = now
	}
	s.refusedImages.Add(int64(refused))
	s.reports.markStored(reports, now)
}

// countDay reports whether date begins a new day. An earlier date, as after the correction of a clock, only
// replaces the stored one.
func (u *union) countDay(date time.Time) bool {
	if !u.isInUse() || date.Equal(u.calendar.Date) {
		return false
	}
	isNewDay := date.After(u.calendar.Date)
	u.calendar.Date = date
	if isNewDay {
		u.calendar.Day++
	}
	return isNewDay
}

// add records that images were reported today, and returns for how many of them there is no room. A full union
// gives up its oldest entries, but none that a machine may still run.
func (u *union) add(images []image, date time.Time) (refused int) {
	if !u.isInUse() {
		u.calendar = calendar{Day: 1, Date: date}
	}
	today := u.calendar.Day
	u.calendar.LastReportDay = today
	var added []image
	for _, i := range images {
		if e, exists := u.entries[i]; exists {
			e.LastDay = today
			u.entries[i] = e
		} else {
			added = append(added, i)
		}
	}
	if surplus := len(u.entries) + len(added) - maxEntries; surplus > 0 {
		idle := slices.DeleteFunc(slices.Collect(maps.Values(u.entries)), u.mayStillRun)
		slices.SortFunc(idle, func(a, b entry) int { return cmp.Or(cmp.Compare(a.LastDay, b.LastDay), a.compare(b.image)) })
		for _, e := range idle[:min(surplus, len(idle))] {
			delete(u.entries, e.image)
		}
	}
	fitting := min(len(added), max(0, maxEntries-len(u.entries)))
	for _, i := range added[:fitting] {
		u.entries[i] = entry{image: i, FirstDay: today, LastDay: today}
	}
	return len(added) - fitting
}

// mayStillRun reports whether e was reported today or yesterday, since the day may just have begun.
func (u *union) mayStillRun(e entry) bool { return u.calendar.Day-e.LastDay <= 1 }

func (u *union) removeExpired() {
	maps.DeleteFunc(u.entries, func(_ image, e entry) bool { return u.calendar.Day-e.LastDay > keepDays })
	if u.calendar.Day-u.calendar.LastReportDay > keepDays {
		u.calendar = calendar{}
	}
}
