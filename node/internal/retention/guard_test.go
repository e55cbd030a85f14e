package retention

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func (m *testMesh) takeOver(repo string) {
	m.Helper()
	m.must(m.leader().service.DateMigratedTags(m.Context(), repo, m.leader().LogTime(), oci.CompareTags))
}

func (m *testMesh) wantNoWarnings() {
	m.Helper()
	if lines := m.leader().service.Warnings(); len(lines) > 0 {
		m.Fatalf("on %s, the status warns: %q", m.now().UTC().Format(time.DateOnly), lines)
	}
}

func TestMigratedTagsKeepTheirOrder(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: ["**"], newest: 2}`)
		longAgo := m.now().Add(-400 * day)
		for _, tag := range []string{"1.1", "1.10", "1.11", "1.2", "1.9"} { // as a registry lists them
			m.push("versions", tag)
			m.built[m.push("reproducible", tag)] = time.Unix(0, 0)
		}
		for i, tag := range []string{"aaa", "bbb", "ccc"} {
			m.built[m.push("built", tag)] = longAgo.Add(-time.Duration(i) * day)
		}
		for range 2 { // a take-over that fails is repeated
			for _, repo := range []string{"versions", "reproducible", "built"} {
				m.takeOver(repo)
			}
		}
		if tag, err := m.leader().TagHere("built", "aaa"); err != nil || tag.Set.Sub(longAgo).Abs() > time.Millisecond {
			t.Fatalf("the tag is from %v, want %v: %v", tag.Set, longAgo, err)
		}
		m.passDays(6)
		m.wantNames("versions", "1.1 1.2 1.9 1.10 1.11") // their pulls at the old registry are not known
		m.passDays(1)
		m.wantNames("versions", "1.10 1.11")
		m.wantNames("reproducible", "1.10 1.11")
		m.wantNames("built", "aaa bbb")
	})
}

func TestLossOfAMigratedRegistryIsAnnouncedAndHeld(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(exampleRules...)
		repos := []string{"a", "b", "c"}
		const all = "1.1 1.2 1.3 1.4 1.5 1.6 1.7 1.8"
		for _, repo := range repos {
			for i := range 8 {
				m.built[m.push(repo, fmt.Sprint("1.", i+1))] = m.now().Add(time.Duration(i-400) * day)
			}
			m.takeOver(repo)
		}
		m.passDays(82)
		m.wantNoWarnings()
		m.passDays(1)
		m.wantText(m.leader().service.Warnings(), "about to remove 21 tags", "on 2030-04-01")
		if large := m.wantState(admin.RetentionActive).Large; large == nil || large.Tags != 21 {
			t.Fatalf("the status announces %+v", large)
		}
		m.passDays(30)
		m.wantState(admin.RetentionHeld)
		m.wantText(m.leader().service.Warnings(), "deletes nothing until its removal of 21 tags")
		for _, repo := range repos {
			m.wantNames(repo, all)
		}
		m.wantText(m.confirm(24), "21")
		m.must(m.confirm(21))
		m.passDays(10) // the confirmation also covers the expiry of the images
		for _, repo := range repos {
			m.wantNames(repo, "1.8")
		}
		m.wantState(admin.RetentionActive)
		m.wantNoWarnings()
	})
}

func TestAnnouncedDeletionCanBeConfirmedAhead(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: [app], for: 20d, untagged: 10d}`)
		first := m.push("app", "0")
		for i := range 20 {
			m.push("app", fmt.Sprint(i+1))
		}
		m.passDays(15)
		m.must(m.confirm(20))
		m.passDays(5)
		m.wantNames("app", "20")
		m.passDays(12)
		m.wantState(admin.RetentionHeld) // unlike the removal of the tags, this cannot be undone for long
		m.must(m.confirm(20))
		m.passDays(1)
		m.wantImages("app", false, first)
		m.wantNoWarnings()
	})
}

// TestSteadyChurnIsNeverHeld pushes as much as the rules remove.
func TestSteadyChurnIsNeverHeld(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: [app], for: 14d, untagged: 10d}`)
		for today := range 45 {
			for i := 0; i < 5 && today%7 < 5; i++ {
				m.push("app", fmt.Sprint("ci-", today, "-", i))
			}
			for range 4 {
				m.advance(day / 4)
				m.pass()
				m.expire()
				m.wantNoWarnings()
			}
		}
		if n := len(m.tags("app")); n > 50 {
			t.Errorf("%d tags are left", n)
		}
	})
}

func TestDeletionsWaitAfterAProtectionEnds(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*testMesh){
		"fixed":  func(m *testMesh) { m.lift("fixed") },
		"pinned": func(m *testMesh) { m.lift("pinned") },
		"synced": func(m *testMesh) { m.lift("synced") },
		"bulk":   func(m *testMesh) { m.setRules(`{repositories: [app], newest: 20, ignore: [repositoryPins]}`) },
	} {
		for _, protected := range []int{1, 3} { // 3 are more than a tenth
			t.Run(fmt.Sprint(name, protected), func(t *testing.T) {
				t.Parallel()
				simnet.Run(t, func(t *testing.T) {
					m := newTestMesh(t, 1)
					for i := range protected {
						m.push("app", fmt.Sprint(name, i))
					}
					for i := range 20 {
						m.push("app", fmt.Sprint(i))
					}
					wantCount := func(want int) {
						t.Helper()
						m.pass()
						if len(m.tags("app")) != want {
							t.Fatalf("%d tags are left, want %d", len(m.tags("app")), want)
						}
					}
					m.activate(`{repositories: [app], newest: 20}`)
					m.passDays(2)
					change(m)
					m.wantState(admin.RetentionWaiting)
					wantCount(20 + protected)
					m.advance(59 * time.Minute)
					wantCount(20 + protected)
					m.advance(2 * time.Minute)
					if protected > 1 {
						wantCount(20 + protected)
						m.wantState(admin.RetentionHeld)
						m.must(m.confirm(protected))
					}
					wantCount(20)
				})
			})
		}
	}
}

func TestDocumentThatLiftsAProtectionNamesTheTags(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.push("app", "fixed")
		m.push("app", "new")
		m.activate(`{repositories: [app], newest: 1}`)
		service := m.leader().service
		result, err := settings.Update(t.Context(), service.cfg.Settings, "ann", func(p *settings.Plan) error {
			m.must(liftedTable().Put(p, "fixed", "fixed"))
			return service.reviewLiftedProtections(t.Context(), p)
		})
		m.must(err)
		m.wantText(result.Warnings, "tags that would be deleted: app:fixed", "an hour after the change")
	})
}

func TestKeepUntaggedWaitsLikeARule(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.push("app", "latest")
		oldest := m.push("app")
		m.advance(20 * day)
		old := m.push("app")
		m.advance(20 * day)
		shorten := func(keep time.Duration, check func(stays bool)) {
			m.must(m.leader().SetPolicy(t.Context(), metadata.Policy{UntaggedAfter: keep}))
			for _, wait := range []time.Duration{0, 59 * time.Minute, 2 * time.Minute} {
				m.expire()
				check(true)
				m.advance(wait)
				m.leader().service.RunIfDue(t.Context())
				m.pass()
			}
			m.expire()
			check(false)
		}
		shorten(30*day, func(stays bool) { m.wantImages("app", stays, oldest) })
		shorten(10*day, func(stays bool) { m.wantImages("app", stays, old) })
	})
}

// TestRestoreCountsAsAPull: the pulls since the backup are not known.
func TestRestoreCountsAsAPull(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.push("app", "1")
		m.push("app", "2")
		untagged := m.push("app")
		m.activate(`{repositories: [app], for: 10d, untagged: 10d}`)
		backup, err := m.leader().Backup(t.Context())
		m.must(err)
		defer backup.Close()

		restored := newTestMesh(t, 1)
		restored.advance(200 * day)
		placed, err := restored.leader().ConfirmedTime(t.Context())
		restored.must(err)
		restored.must(restored.leader().Restore(t.Context(), backup, placed))
		restored.passDays(9)
		restored.wantNames("app", "1 2")
		restored.wantImages("app", true, untagged)
		restored.passDays(2)
		restored.wantNames("app", "2")
		restored.wantImages("app", false, untagged)
	})
}
