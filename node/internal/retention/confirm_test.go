package retention

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func listNumbered(prefix string, count int) (names []string) {
	for i := range count {
		names = append(names, fmt.Sprint(prefix, i))
	}
	return names
}

func TestConfirmationMayBeOffByATwentieth(t *testing.T) {
	for _, row := range []struct {
		given, due int
		want       bool
	}{{0, 0, false}, {1, 1, true}, {18, 19, false}, {949, 1000, false}, {950, 1000, true}, {1050, 1000, true}, {1051, 1000, false}} {
		if got := confirms(row.given, row.due); got != row.want {
			t.Errorf("%d for %d: got %t", row.given, row.due, got)
		}
	}
}

func TestConfirmationCoversOnlyWhatItsNumberNames(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.wantText(m.confirm(1), "nothing to confirm")
		m.push("app", "fixed")
		m.push("app", listNumbered("due", 20)...)
		m.advance(5 * day)
		m.push("app", listNumbered("soon", 20)...)
		m.advance(16 * day)
		m.activate(`{repositories: [app], for: 20d}`)
		m.wantText(m.confirm(30), "the number is 40, not 30")
		m.wantState(admin.RetentionHeld)
		want := m.snapshot().progress
		wantConfirmed := func(given, accepted int) {
			m.Helper()
			got, err := m.newService().ConfirmRetention(m.Context(), "ann", admin.RetentionConfirmation{Tags: given})
			m.must(err)
			if stored := m.snapshot().progress; got.Tags != accepted || !stored.equals(want) {
				m.Errorf("%d confirms %d and stores %+v, want %d and %+v", given, got.Tags, stored, accepted, want)
			}
		}
		want.Held = 0
		want.Confirmed = 20
		wantConfirmed(21, 20)
		want.Allowed = 40
		want.AllowedUntil = m.now().Add(8 * day).UTC()
		want.Announced = admin.LargeDeletion{}
		wantConfirmed(42, 40)
	})
}

func TestConfirmationDoesNotPassToOtherRules(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.push("app", "old")
		m.push("app", "new")
		m.activate(`{repositories: [app], newest: 1, untagged: 2d}`)
		s := m.newService()
		loadSiteImages := s.cfg.SiteImages
		s.cfg.SiteImages = func(ctx context.Context) (siteFilter, error) { // during the preview
			m.setRules(`{repositories: ["**"], newest: 1}`)
			return loadSiteImages(ctx)
		}
		_, err := s.ConfirmRetention(m.Context(), "ann", admin.RetentionConfirmation{Tags: 1})
		if p := m.snapshot().progress; !errors.Is(err, oci.ErrConflict) || p.Confirmed != 0 {
			m.Errorf("got %v and %+v", err, p)
		}
	})
}

func TestChangeOfRulesStoresOnlyANeededConfirmation(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.push("app", "1")
		m.push("app", "2")
		m.push("app", listNumbered("3-", 8)...)
		for _, row := range []struct {
			newest, confirmed int
			wantTags          int
		}{{2, 0, 9}, {1, 1, 8}} { // a tenth of the tags goes, and then a ninth
			document := fmt.Sprintf(`retention: [{repositories: [app], newest: %d}]`, row.newest)
			_, _, err := m.applyWith(document, settings.ApplyOptions{ConfirmedDeletions: row.confirmed})
			m.must(err)
			confirmed := m.snapshot().progress.Confirmed
			m.pass()
			m.advance(time.Hour)
			m.pass()
			if left := len(m.tags("app")); confirmed != row.confirmed || left != row.wantTags {
				m.Errorf("%s: %d tags were confirmed, and %d are left", document, confirmed, left)
			}
		}
	})
}

func TestConfirmedDeletionMayGrowByATwentieth(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, p := range []progressRecord{{Confirmed: 1000}, {Allowed: 1000, AllowedUntil: now.Add(day)}} {
		for due, want := range map[int]int{1050: 0, 1051: 1051} {
			f := forecast{now: now, allTags: due, dueTags: due, weekTags: due, dayLoss: due, weekLoss: due}
			if held, _ := judgeForecast(&f, p, 0); held != want {
				t.Errorf("%d of %d tags are held under %+v", held, due, p)
			}
		}
	}
}

func TestChangeOfRulesWarnsOfWhatThePlannedKeepUntaggedDeletes(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.push("app", "latest")
		for range minLarge + 1 {
			m.push("app")
		}
		m.advance(3 * day)
		s := m.newService()
		s.cfg.PlannedKeepUntagged = func(*settings.Plan) time.Duration { return 2 * day }

		result, err := m.applyTo(s, `retention: [{repositories: [app], newest: 1}]`)

		m.must(err)
		m.wantText(result.Warnings, "11 untagged images would be deleted", "needs flotilla retention confirm 11")
	})
}

// To the first pass of new rules, keepUntagged looks like a period that has just become shorter.
func TestConfirmedRulesNeedNoSecondConfirmationUnderKeepUntagged(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.must(m.leader().SetPolicy(m.Context(), metadata.Policy{UntaggedAfter: 10 * day}))
		m.push("app", "old")
		m.push("app", "new")
		_, _, err := m.applyWith(`retention: [{repositories: [app], newest: 1}]`, settings.ApplyOptions{ConfirmedDeletions: 1})
		m.must(err)

		m.pass()
		m.advance(time.Hour)
		m.pass()

		m.wantTags("app", "new")
	})
}

func TestSmallConfirmationNamesItsActorAndAllowsNothingLater(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.push("app", "old")
		m.push("app", "new")
		m.activate(`{repositories: [app], newest: 1}`)
		s := m.newService()
		writer := ""
		s.cfg.Settings = hookedStore{s.cfg.Settings, func(actor string) error {
			writer = actor
			return nil
		}}

		_, err := s.ConfirmRetention(m.Context(), "ann", admin.RetentionConfirmation{Tags: 1})

		m.must(err)
		if p := m.snapshot().progress; writer != "ann" || p.Confirmed != 1 || p.Allowed != 0 {
			m.Errorf("%q has stored %+v, want ann, one confirmed tag and no allowance", writer, p)
		}
	})
}
