package retention

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// Each forecast is for a mesh with 100 tags and 100 untagged images.
func TestGuardHoldsFromItsLimitsOn(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	tomorrow := forecast{weekTags: 40, weekImages: 2, weekLoss: 42, dayLoss: 21, dueTags: 20, dueImages: 1}
	overdue := forecast{dueTags: 15, overdueTags: 11}
	for name, row := range map[string]struct {
		forecast        forecast
		progress        progressRecord
		tolerated       int
		held, announced int
	}{
		"a tenth is overdue":            {forecast: forecast{dueTags: 15, overdueTags: 10}},
		"more is overdue":               {forecast: overdue, tolerated: 10, held: 15},
		"overdue, but tolerated":        {forecast: overdue, tolerated: 11},
		"overdue, but partly confirmed": {forecast: overdue, progress: progressRecord{Confirmed: 1}},
		"overdue, but allowed":          {forecast: overdue, progress: progressRecord{Allowed: 15, AllowedUntil: now.Add(1)}},
		"overdue, and too few allowed":  {forecast: overdue, progress: progressRecord{Allowed: 14, AllowedUntil: now.Add(1)}, held: 15},
		"overdue, and more follows":     {forecast: forecast{dueTags: 15, overdueTags: 11, weekTags: 30, weekLoss: 30}, held: 30, announced: 30},
		"a tenth within a week":         {forecast: forecast{weekTags: 20, weekLoss: 20}},
		"more within a week":            {forecast: forecast{weekTags: 21, weekLoss: 21, dayLoss: 20, dueTags: 1}, announced: 21},
		"more within a day":             {forecast: tomorrow, held: 42, announced: 42},
		"overdue images":                {forecast: forecast{weekImages: 21, dueImages: 21, overdueImages: 21}, held: 21, announced: 21},
		"all is confirmed, within 5 %":  {forecast: tomorrow, progress: progressRecord{Confirmed: 40}},
		"the due part is confirmed":     {forecast: tomorrow, progress: progressRecord{Confirmed: 39}, announced: 42},
		"too little is confirmed":       {forecast: tomorrow, progress: progressRecord{Confirmed: 19}, held: 42, announced: 42},
		"all is allowed, within 5 %":    {forecast: tomorrow, progress: progressRecord{Allowed: 40, AllowedUntil: now.Add(1)}},
		"too little is allowed":         {forecast: tomorrow, progress: progressRecord{Allowed: 39, AllowedUntil: now.Add(1)}, held: 42, announced: 42},
		"no longer allowed":             {forecast: tomorrow, progress: progressRecord{Allowed: 42, AllowedUntil: now}, held: 42, announced: 42},
	} {
		f := row.forecast
		f.now = now
		f.allTags = 100
		f.allImages = 100
		if held, large := judgeForecast(&f, row.progress, row.tolerated); held != row.held || large.Tags+large.Images != row.announced {
			t.Errorf("%s: %d are held and %+v announced, want %d and %d", name, held, large, row.held, row.announced)
		}
	}
}

func TestOnlyOldAndUnusedNamesAreALoss(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	const long = 100 * day
	for name, row := range map[string]struct {
		age, unused, left time.Duration
		want              repoLoss
	}{
		"goes in a day":          {long, long, day, repoLoss{inDay: 1, inWeek: 1}},
		"goes in a week":         {long, 7 * day, 7 * day, repoLoss{inWeek: 1}},
		"goes later":             {long, long, 7*day + 1, repoLoss{}},
		"in use":                 {long, 6 * day, day, repoLoss{}},
		"due in spite of a pull": {long, day, -day, repoLoss{inDay: 1, inWeek: 1}},
		"short-lived":            {7 * day, long, day, repoLoss{}},
		"new":                    {8 * day, long, long, repoLoss{replacements: 1}},
		"new and about to go":    {7 * day, long, 2 * day, repoLoss{inWeek: 1, replacements: 1}},
	} {
		var got repoLoss
		newForecast(now, day, now).addName(&got, now.Add(-row.age), now.Add(-row.unused), now.Add(row.left))
		if got != row.want {
			t.Errorf("%s: got %+v, want %+v", name, got, row.want)
		}
	}
}

func TestOnlyALostProtectionRestartsTheWait(t *testing.T) {
	basisOf := func(lines string) basis { return basis{Protections: hashProtections(strings.Fields(lines))} }
	for lines, want := range map[string]bool{"c b a": false, "a b c d": false, "a c": true, "a b d": true, "": true} {
		if got := basisOf(lines).lifts(basisOf("a b c")); got != want {
			t.Errorf("%q: got %t", lines, got)
		}
	}
}

func TestRestoreVoidsTheConfirmation(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		s := m.leader().service
		_, err := settings.Update(t.Context(), s.cfg.Settings, "", func(p *settings.Plan) error { // one revision for both, as after a restore
			return errors.Join(rulesTable().Put(p, rowID, rulesRecord{Confirmed: 50}), progressTable().Put(p, rowID, progressRecord{Confirmed: 50, IsActive: true}))
		})
		m.must(err)
		current, err := s.currentSnapshot()
		m.must(err)
		if current.progress.Confirmed != 0 || !current.isPaused() {
			t.Errorf("the progress is %+v", current.progress)
		}
	})
}

func TestGuardHoldsDespiteAnExpiredAllowanceAndForOneTag(t *testing.T) {
	now := time.Unix(1, 0)
	for name, row := range map[string]struct {
		forecast forecast
		progress progressRecord
		want     int
	}{
		"an expired allowance": {
			forecast: forecast{allTags: 10, dueTags: 5, overdueTags: 5},
			progress: progressRecord{Allowed: 5, AllowedUntil: now},
			want:     5,
		},
		"one tag before a large deletion": {
			forecast: forecast{allTags: 2, allImages: 20, dueTags: 1, overdueTags: 1, weekTags: 1, weekImages: 15, weekLoss: 16},
			want:     16,
		},
	} {
		row.forecast.now = now
		row.forecast.day = day
		if got, _ := judgeForecast(&row.forecast, row.progress, 0); got != row.want {
			t.Errorf("with %s, the guard holds %d names, want %d", name, got, row.want)
		}
	}
}
