package retention

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// minLarge is the number of deletions that needs a confirmation only right after a change. A small
// registry that was off for a weekend has some.
const minLarge = 10

func exceedsTenth(part, all int) bool { return 10*part > all }

// forecast adds up what is due in a mesh, and what will be within a week if nothing is pushed or pulled.
//
// Its losses leave out ordinary churn: names that go within eight days of their push, and as many others of a
// repository as its last eight days of pushes replace.
type forecast struct {
	now       time.Time
	day       time.Duration
	overdueAt time.Time // what was due at this time is overdue

	repos                      []string // that have due tags
	allTags, allImages         int
	dueTags, dueImages         int
	overdueTags, overdueImages int
	needsPulls                 bool // a pull could keep something that is due

	weekTags, weekImages int                  // all that goes within a week
	dayLoss, weekLoss    int                  // by how many names the mesh shrinks
	lossByDay            [daysPerWeek + 1]int // before replacements; the first is today
}

func newForecast(now time.Time, day time.Duration, overdueAt time.Time) *forecast {
	return &forecast{now: now, day: day, overdueAt: overdueAt}
}

// repoLoss counts the names of one repository for the losses of a forecast.
type repoLoss struct{ inDay, inWeek, replacements int }

func (f *forecast) addRepository(r repoSurvey) {
	var loss repoLoss
	f.allTags, f.allImages = f.allTags+r.counted, f.allImages+len(r.untagged)
	f.overdueTags += r.countDueAt(f.overdueAt)
	if len(r.due) > 0 {
		f.repos = append(f.repos, r.repo)
	}
	for rule, tags := range r.due {
		f.dueTags, f.needsPulls = f.dueTags+len(tags), f.needsPulls || !rule.ignores(admin.IgnorePulls)
	}
	for _, tag := range r.tags {
		if oci.AttachedTo(tag.Name) != "" {
			continue
		}
		var goes time.Time
		if v := r.decide(tag); v.goesWithTime() {
			goes = latest(v.until, f.now)
		}
		if f.addName(&loss, tag.Set, r.uses.Of(tag.Digest).Pulled, goes) {
			f.weekTags++
		}
	}
	for _, image := range r.untagged {
		if !image.goes.IsZero() && !image.goes.After(f.now) {
			f.dueImages, f.needsPulls = f.dueImages+1, f.needsPulls || !r.untaggedUnder.ignores(admin.IgnorePulls)
		}
		if !image.goes.IsZero() && !image.goes.After(f.findImagesOverdueTime()) {
			f.overdueImages++
		}
		if f.addName(&loss, image.since, image.pulled, image.goes) {
			f.weekImages++
		}
	}
	f.dayLoss, f.weekLoss = f.dayLoss+max(0, loss.inDay-loss.replacements), f.weekLoss+max(0, loss.inWeek-loss.replacements)
}

// findImagesOverdueTime is overdueAt for untagged images, whose expiry waits half a day after their period.
func (f *forecast) findImagesOverdueTime() time.Time {
	if f.now.Sub(f.overdueAt) < f.day { // a change has made them due
		return f.overdueAt
	}
	return f.overdueAt.Add(-f.day / 2)
}

// addName counts a tag or an untagged image, and reports whether it goes within a week. goes is zero if it stays.
func (f *forecast) addName(loss *repoLoss, since, pulled, goes time.Time) bool {
	week := daysPerWeek * f.day
	left := max(0, goes.Sub(f.now))
	isInUse := left > 0 && f.now.Sub(pulled) < week // its next pull will move the date
	stays := goes.IsZero() || left > week || isInUse
	recent := week + f.day // a daily job may not have run yet today
	isShortLived := !stays && goes.Sub(since) <= recent
	// Under a period of less than two weeks, a name replaces an older one and is itself about to go.
	if !isShortLived && f.now.Sub(since) <= recent {
		loss.replacements++
	}
	if stays {
		return false
	}
	if !isShortLived {
		loss.inWeek++
		if left <= f.day {
			loss.inDay++
		}
		f.lossByDay[f.now.Add(left).Truncate(f.day).Sub(f.now.Truncate(f.day))/f.day]++
	}
	return true
}

func (f *forecast) isLarge(n int) bool { return n > minLarge && exceedsTenth(n, f.allTags+f.allImages) }

// findLargeDeletion returns all that goes within a week if that is a large deletion, and otherwise nil.
func (f *forecast) findLargeDeletion() *admin.LargeDeletion {
	if !f.isLarge(f.weekLoss) && !f.isLarge(f.overdueImages) {
		return nil
	}
	busiest := slices.Index(f.lossByDay[:], slices.Max(f.lossByDay[:]))
	return &admin.LargeDeletion{Tags: f.weekTags, Images: f.weekImages, Day: f.now.Truncate(f.day).Add(time.Duration(busiest) * f.day).UTC()}
}

// allows reports whether a confirmation covers a large deletion of n names.
func (p progressRecord) allows(n int, now time.Time) bool {
	return now.Before(p.AllowedUntil) && n <= p.Allowed+p.Allowed/20
}

// findOverdueTime returns the time at which something must have been due to count as overdue, and how many such
// tags the guard tolerates. Until a pass has removed what a change has made due, all of that counts.
func (s *Service) findOverdueTime(p progressRecord, now time.Time) (overdueAt time.Time, tolerated int) {
	overdueAt = now.Add(-s.cfg.overdueAge())
	switch {
	case p.IsSettled:
		return overdueAt, minLarge
	case p.Starts.IsZero():
		return now, 0
	}
	return latest(overdueAt, p.Starts.Add(-s.cfg.startDelay())), 0
}

// computeNextProgress returns the next progress record, and the repositories with due tags. Deletions are active
// only once the start delay has passed, and while the guard against unconfirmed mass deletions does not hold them.
func (s *Service) computeNextProgress(ctx context.Context, current *snapshot, now time.Time) (next progressRecord, repos []string, err error) {
	next = current.progress
	if current.isLifted && !next.Starts.IsZero() { // the wait begins again
		next = progressRecord{RulesRevision: next.RulesRevision}
	}
	// A later start than this was set by clocks that have been corrected since.
	if latest := s.cfg.Now().Add(s.cfg.startDelay()); next.Starts.IsZero() || next.Starts.Sub(latest) > s.cfg.startDelay() {
		next.Starts = latest.UTC()
	}
	overdueAt, tolerated := s.findOverdueTime(next, now)
	f := newForecast(now, current.day, overdueAt)
	if err := s.surveyMesh(ctx, current.policy, now, func(r repoSurvey) error {
		f.addRepository(r)
		return nil
	}); err != nil {
		return next, nil, err
	}
	if current.isLifted && current.progress.IsActive && f.dueTags+f.dueImages == 0 { // the change has made nothing due
		next = current.progress
	}
	next.Basis = current.basis
	next.Held, next.Announced = judgeForecast(f, next, tolerated)
	next.IsActive = next.Held == 0 && !now.Before(next.Starts)
	next.Unreachable = ""
	if next.IsActive && f.needsPulls {
		unreachable, err := s.cfg.CollectPulls(ctx)
		next.Unreachable = strings.Join(unreachable, " ")
		if err != nil {
			return next, nil, err
		}
	}
	return next, f.repos, nil
}

// judgeForecast returns progressRecord.Held and progressRecord.Announced.
func judgeForecast(f *forecast, p progressRecord, toleratedTags int) (held int, announced admin.LargeDeletion) {
	large := f.findLargeDeletion()
	if (large != nil && p.allows(large.Tags+large.Images, f.now)) || (p.allows(f.dueTags+f.dueImages, f.now) && large == nil) {
		return 0, announced
	}
	if unconfirmed := f.overdueTags - p.Confirmed; unconfirmed > toleratedTags && exceedsTenth(unconfirmed, f.allTags) {
		held = f.dueTags
	}
	isConfirmed := func(n int) bool { return n <= p.Confirmed+p.Confirmed/20 }
	if large == nil || isConfirmed(large.Tags+large.Images) {
		return held, announced
	}
	if held > 0 || (!isConfirmed(f.dueTags+f.dueImages) && (f.isLarge(f.dayLoss) || f.isLarge(f.overdueImages))) {
		held = large.Tags + large.Images
	}
	return held, *large
}
