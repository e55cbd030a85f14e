package retention

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestLargeDeletionHasMoreThanTenNamesAndNamesItsBusiestDay(t *testing.T) {
	today := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	now := today.Add(18 * time.Hour)
	f := newForecast(now, day, now)
	addImage := func(left time.Duration) {
		f.addRepository(repoSurvey{untagged: []untaggedImage{{goes: now.Add(left)}}})
	}
	addImage(-day)
	for range 9 {
		addImage(5 * day / 2)
	}
	if got := f.findLargeDeletion(); got != nil {
		t.Errorf("%v are a large deletion", got)
	}
	addImage(7 * day)
	if got := f.findLargeDeletion(); got == nil || got.Images != 11 || !got.Day.Equal(today.Add(3*day)) {
		t.Errorf("got %#v, want 11 images on January 4", got)
	}
}

func TestAllThatAChangeMakesDueIsOverdue(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	s := New()
	s.Connect(Config{})
	for name, row := range map[string]struct {
		progress  progressRecord
		ago       time.Duration
		tolerated int
	}{
		"a change that no pass has seen": {progressRecord{}, 0, 0},
		"at the end of the wait":         {progressRecord{Starts: now}, time.Hour, 0},
		"held for days":                  {progressRecord{Starts: now.Add(-3 * day)}, day, 0},
		"settled":                        {progressRecord{Starts: now, IsSettled: true}, day, 10},
	} {
		if at, tolerated := s.findOverdueTime(row.progress, now); now.Sub(at) != row.ago || tolerated != row.tolerated {
			t.Errorf("%s: got %v ago, and %d tolerated", name, now.Sub(at), tolerated)
		}
	}
}

func TestForecastCountsTagsThatGoUnused(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], tags: [used], for: 3d}`, `{repositories: [app], for: 20d}`, `{repositories: [ci], for: 20d, untagged: 20d, ignore: [pulls]}`)
		used := m.push("app", "used")
		m.push("app", "overdue-1", "overdue-2", "fixed", "pinned-old")
		m.push("ci", "overdue", "fixed")
		m.push("ci")
		m.advance(3 * day / 2)
		m.push("app", "due")
		m.advance(3 * day)
		m.push("app", "soon")
		m.advance(35 * day / 2)
		m.pull("app", used)
		m.push("app", "pinned-new")
		m.push("app", oci.ReferrersTag(used)+".sig")
		m.push("unmatched", "1")

		type counts struct {
			repos, all, due, overdue, week, dayLoss, weekLoss, keptByPins int
			needsPulls                                                    bool
		}
		f := newForecast(m.now(), day, m.now().Add(-day))
		for _, row := range []struct {
			repo string
			want counts // with the rows before, except for keptByPins
		}{
			{"unmatched", counts{all: 1}},
			{"ci", counts{1, 3, 1, 1, 1, 2, 2, 0, false}},
			{"app", counts{2, 11, 4, 3, 5, 4, 5, 1, true}},
			{"ci", counts{3, 13, 5, 4, 6, 6, 7, 0, true}},
		} {
			r, err := m.newService().surveyRepository(m.snapshot().policy, row.repo, m.now())
			m.must(err)
			f.addRepository(r)
			got := counts{len(f.repos), f.allTags, f.dueTags, f.overdueTags, f.weekTags, f.dayLoss, f.weekLoss, r.keptByPins, f.needsPulls}
			if got != row.want {
				m.Errorf("with %s: got %+v, want %+v", row.repo, got, row.want)
			}
		}
	})
}

func TestStartThatFastClocksHaveSetIsCorrected(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 1}`)
		for stored, want := range map[time.Duration]time.Duration{-day: -day, 2 * time.Hour: 2 * time.Hour, 2*time.Hour + 1: time.Hour} {
			current := *m.snapshot()
			current.progress.Starts = m.now().Add(stored)
			current.progress.IsActive = true // the fast clocks have reached the start, too
			next, _, err := m.newService().computeNextProgress(m.Context(), &current, m.now())
			m.must(err)
			if got := next.Starts.Sub(m.now()); got != want {
				m.Errorf("a start in %v has become one in %v, want %v", stored, got, want)
			}
		}
	})
}

func TestLiftThatMakesNothingDueRestartsOnlyARunningWait(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 1}`)
		m.pass()
		m.advance(30 * time.Minute)
		m.lift("fixed")
		m.pass()
		m.advance(59 * time.Minute)
		m.pass()
		m.wantState(admin.RetentionWaiting)
		m.advance(2 * time.Minute)
		m.pass()
		m.lift("synced")
		m.unreachable = []string{"n2"} // its pulls do not matter while nothing is due
		m.pass()
		m.wantState(admin.RetentionActive)
		m.wantNoWarnings()
	})
}

func TestUntaggedImageInUseIsNotForecastToGo(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	f := newForecast(now, day, now)

	f.addRepository(repoSurvey{untagged: []untaggedImage{{pulled: now.Add(-day), goes: now.Add(day)}}})

	if f.weekImages != 0 {
		t.Errorf("%d images go within a week, want none: the only one was pulled yesterday", f.weekImages)
	}
}
