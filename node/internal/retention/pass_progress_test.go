package retention

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/progresstest"
)

func TestOnlyAFinishedPassUsesUpTheConfirmation(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: [app], newest: 1}`, `{repositories: [ci], newest: 1, ignore: [pulls]}`)
		for _, repo := range []string{"app", "ci"} {
			m.push(repo, "old")
			m.push(repo, "new")
		}
		s := m.leader().service
		before, err := s.currentSnapshot()
		m.must(err)
		confirmed := before.progress
		confirmed.Confirmed = 2
		confirmed.IsSettled = false
		m.must(s.storeProgress(t.Context(), before, confirmed))
		if err := s.storeProgress(t.Context(), before, progressRecord{}); !errors.Is(err, oci.ErrConflict) {
			t.Errorf("a write from an outdated snapshot: %v", err)
		}
		wantPass := func(what string, wantErr error, isFinished bool) {
			t.Helper()
			passErr := s.runPass(t.Context())
			current, err := s.currentSnapshot()
			m.must(err)
			p := current.progress
			isRecorded := s.lastPass.Load() == m.now().Unix()
			if !errors.Is(passErr, wantErr) || p.IsSettled != isFinished || (p.Confirmed == 0) != isFinished || isRecorded != isFinished {
				t.Errorf("%s: got %v and %+v; recorded: %t", what, passErr, p, isRecorded)
			}
		}
		for _, failure := range []error{oci.ErrUnavailable, oci.ErrConflict} {
			m.onDelete = func(*testNode, metadata.SettingsMark, metadata.Deletion, commitFunc) error { return failure }
			wantPass("the deletion fails", failure, false)
		}
		m.onDelete = nil
		m.unreachable = []string{"n2"}
		wantPass("a member is silent", nil, false)
		m.wantTags("app", "new old")
		m.wantTags("ci", "new")
		m.unreachable = nil
		wantPass("all members answer", nil, true)
		m.wantTags("app", "new")
		if got := s.removed.Load(); got != 2 {
			t.Errorf("%d tags are counted as removed", got)
		}
	})
}

func TestPassesFollowChangesConflictsAndTheInterval(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		s := m.leader().service
		wantPass := func(what string, want bool, failures uint64) {
			t.Helper()
			m.passTime = time.Time{}
			s.RunIfDue(t.Context())
			if hasRun := !m.passTime.IsZero(); hasRun != want || s.failures.Load() != failures {
				t.Errorf("%s: a pass has run: %t; %d have failed", what, hasRun, s.failures.Load())
			}
		}
		wantPass("no rules", false, 0)
		m.activate(`{repositories: [app], newest: 1}`)
		m.push("app", "old")
		m.push("app", "new")
		failure := oci.ErrConflict
		m.onDelete = func(*testNode, metadata.SettingsMark, metadata.Deletion, commitFunc) error { return failure }
		wantPass("new rules", true, 0)
		failure = oci.ErrUnavailable
		wantPass("after a conflict", true, 1)
		wantPass("after a failure", false, 1)
		m.onDelete = nil
		s.schedule.next = s.schedule.next.Add(-s.cfg.passInterval())
		wantPass("after the interval", true, 1)
		m.wantTags("app", "new")
		m.setRules(`{repositories: [app], newest: 2}`)
		wantPass("changed rules", true, 1)
		wantPass("changed progress", true, 1)
		wantPass("no change", false, 1)
		m.lift("fixed")
		wantPass("a lifted protection", true, 1)
	})
}

func TestLastUntaggedImageOfEachRepositoryStays(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: [ci], untagged: 2d, ignore: [lastImage]}`, `{repositories: ["**"], untagged: 2d}`)
		wantStays := func(what, repo string, d digest.Digest, want bool) {
			t.Helper()
			if got := m.leader().service.MustStay(repo, d); got != want {
				t.Errorf("%s: stays is %t", what, got)
			}
		}
		older := m.push("app")
		platform := m.push("app")
		last := m.pushIndex("app", []digest.Digest{platform})
		only := m.push("other")
		wantStays("the rule ignores the last image", "ci", m.push("ci"), false)
		wantStays("the only image", "other", only, true)
		wantStays("an older image", "app", older, false)
		wantStays("the last image", "app", last, true)
		wantStays("its platform", "app", platform, true)
		wantStays("a newer image", "app", m.push("app"), true)
		wantStays("the former last image", "app", last, false)
	})
}

func TestForecastCountsUntaggedImagesOfAllRepositories(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	r := repoSurvey{untagged: []untaggedImage{{}, {since: now}}} // both stay, and the second replaces one
	for _, left := range []time.Duration{-3 * day / 2, -day, 0, 1, 3 * day, 8 * day} {
		r.untagged = append(r.untagged, untaggedImage{goes: now.Add(left)})
	}
	for overdueAt, overdue := range map[time.Time]int{now: 6, now.Add(-day): 2} {
		f := newForecast(now, day, overdueAt)
		f.addRepository(r)
		f.addRepository(r)
		got := [...]int{f.allImages, f.dueImages, f.overdueImages, f.weekImages, f.dayLoss, f.weekLoss}
		if want := [...]int{16, 6, overdue, 10, 6, 8}; got != want || !f.needsPulls {
			t.Errorf("got %v, want %v; needs pulls: %t", got, want, f.needsPulls)
		}
	}
}

func TestSilentMemberIsNamedOnlyWhileSomethingIsDue(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: [app], newest: 1}`)
		old := m.push("app", "old")
		m.push("app", "new")
		m.unreachable = []string{"n2"}

		for _, want := range []string{"n2", ""} {
			m.pass()
			if got := m.snapshot().progress.Unreachable; got != want {
				m.Errorf("the progress names the silent members %q, want %q", got, want)
			}
			m.pull("app", old)
		}
	})
}

func TestPassesGoOnUntilRemovedRulesHaveHadTheirWait(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: [app], newest: 1}`)
		m.setRules()

		m.newService().RunIfDue(m.Context())

		if p := m.snapshot().progress; p.Starts.IsZero() {
			m.Errorf("after the removal of the rules, the progress is %+v, want a wait that has begun", p)
		}
	})
}

func TestNextPassComesAtTheEndOfTheWaitOrOfTheInterval(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 1}`)
		m.pass()
		starts := m.snapshot().progress.Starts

		for _, row := range []struct{ wait, want time.Duration }{{time.Hour, 10 * time.Minute}, {3 * time.Minute, 3 * time.Minute}} {
			m.advance(starts.Sub(m.now()) - row.wait)
			s := m.newService()
			began := time.Now()

			s.RunIfDue(m.Context())

			if got := s.schedule.next.Sub(began).Round(time.Minute); got != row.want {
				m.Errorf("%v before the end of the wait, the next pass comes in %v, want %v", row.wait, got, row.want)
			}
		}
	})
}

func TestPassWithoutRulesStoresNoProgress(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.pass()

		if current := m.snapshot(); current.hasProgress() {
			m.Errorf("a pass in a mesh without rules has stored %+v, want nothing", current.progress)
		}
	})
}

func TestProgressOfReplacedRulesIsNotStored(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 2}`)
		outdated := m.snapshot()
		m.setRules(`{repositories: [app], newest: 1}`)

		err := m.newService().storeProgress(m.Context(), outdated, progressRecord{IsActive: true})

		if !errors.Is(err, oci.ErrConflict) {
			m.Errorf("storing the first progress of replaced rules gives %v, want a conflict", err)
		}
	})
}

func TestSilentMemberIsNotNamedDuringTheWait(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 1}`)
		m.push("app", "old")
		m.push("app", "new")
		m.unreachable = []string{"n2"}

		m.pass()

		if got := m.snapshot().progress.Unreachable; got != "" {
			m.Errorf("during the wait, the progress names the silent members %q, want none", got)
		}
	})
}

func TestRuleWithFewerImagesThanItKeepsDoesNotStopThePass(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: [app], tags: ["v*"], newest: 5}`, `{repositories: [app], newest: 1}`)
		m.push("app", "v1")
		m.push("app", "old")
		m.push("app", "new")

		m.pass()

		m.wantTags("app", "new v1")
	})
}

// Without reports, the client of a long survey takes the node for stalled.
func TestSurveyReportsEachRepository(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.push("app", "1")

		reports := progresstest.Record(m, func(ctx context.Context) error {
			return m.newService().surveyMesh(ctx, m.snapshot().policy, m.now(), func(repoSurvey) error {
				progresstest.AwaitReport()
				return nil
			})
		})

		m.wantText(reports, "applying the retention rules to app")
	})
}
