package retention

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

func (m *testMesh) prepareExpiry(s *Service) metadata.ExpiryRules {
	m.Helper()
	rules, err := s.PrepareExpiry(m.Context())
	m.must(err)
	return rules
}

func TestExpiryPausesForTheWaitAndForPullsThatCount(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [ci], untagged: 2d, ignore: [pulls, lastImage]}`, `{repositories: [app], untagged: 3d, ignore: [lastImage]}`)
		s := m.newService()
		wantPeriods := func(when string, want [3]time.Duration) {
			m.Helper()
			if got := [3]time.Duration{s.KeepUntagged("ci"), s.KeepUntagged("app"), m.prepareExpiry(s).Shortest}; got != want {
				m.Errorf("%s: the periods of ci and app, and the shortest, are %v, want %v", when, got, want)
			}
		}
		m.pass()
		wantPeriods("during the wait", [3]time.Duration{})
		m.push("app")
		image := m.push("ci")
		m.advance(4 * day)
		m.pass()
		wantPeriods("after the wait", [3]time.Duration{2 * day, 3 * day, 2 * day})
		m.unreachable = []string{"n2"}
		m.pass()
		wantPeriods("a member is silent", [3]time.Duration{2 * day, 0, 2 * day})
		if m.prepareExpiry(s).IsHeld(metadata.Candidate{Repo: "ci", Digest: image}) {
			m.Error("a silent member holds an image whose pulls are ignored")
		}
	})
}

// A push that has seen the image just before it was hidden must still find it.
func TestPulledImageIsHiddenHalfADayBeforeItExpires(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: [app], untagged: 2d}`)
		image := m.push("app")
		m.advance(day)
		m.pull("app", image)
		end := m.now().Truncate(day).Add(3 * day)
		s := m.newService()
		for _, row := range []struct {
			sinceEnd         time.Duration
			isServed, isHeld bool
		}{{-time.Minute, true, true}, {time.Minute, false, true}, {day/2 - time.Minute, false, true}, {day/2 + time.Minute, false, false}} {
			m.advance(end.Add(row.sinceEnd).Sub(m.now()))
			m.push("app", "latest") // moves the time of the log
			isHeld := m.prepareExpiry(s).IsHeld(metadata.Candidate{Repo: "app", Digest: image})
			if isServed := s.MustStay("app", image); isServed != row.isServed || isHeld != row.isHeld {
				m.Errorf("%v after its period, it is served: %t, and held: %t", row.sinceEnd, isServed, isHeld)
			}
		}
		s.cfg.Now = func() time.Time { return end.Add(-time.Minute) }
		if !s.MustStay("app", image) {
			m.Error("a log whose time is ahead of the clock ages the pull")
		}
	})
}

func TestProtectionHoldsOnlyInItsRepository(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: ["**"], newest: 1, untagged: 2d}`)
		s := m.newService()
		s.cfg.Protection = func(from settings.Reader) (deletion.Protection, error) {
			p, err := loadTestProtection(from)
			p.IsImmutable = func(repo, _ string) bool { return repo == "app" }
			return p, err
		}
		for repo, want := range map[string]string{"app": "new old", "other": "new"} {
			m.push(repo, "old")
			m.push(repo, "new")
			m.must(s.runPass(m.Context()))
			m.wantTags(repo, want)
			if got := m.prepareExpiry(s).IsTagProtected(repo, "new"); got != (repo == "app") {
				m.Errorf("the expiry protects the tags of %s: %t", repo, got)
			}
		}
	})
}

func TestSurveyDatesOnlyUntaggedImagesThatCanGo(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], untagged: 2d}`, `{repositories: [ci], untagged: 2d, ignore: [pulls, lastImage]}`)
		pushSigned := func() digest.Digest {
			d := m.push("app")
			m.push("app", oci.ReferrersTag(d)+".sig")
			return d
		}
		const stays = "0001-01-01"
		want := map[digest.Digest]string{}
		want[pushSigned()] = "2030-01-03"
		want[pushSigned()] = stays
		atSite := m.push("app")
		m.atSite[atSite] = true
		want[atSite] = stays
		pulled := m.push("app")
		last := m.push("app")
		ignored := m.push("ci")
		want[m.push("app")] = "2030-01-03"
		m.push("forever")
		m.advance(day)
		m.pull("app", pulled)
		m.pull("app", last)
		m.pull("ci", ignored)
		want[pulled] = "2030-01-05"
		want[last] = stays
		want[ignored] = "2030-01-03"
		m.must(m.newService().surveyMesh(m.Context(), m.snapshot().policy, m.now(), func(r repoSurvey) error {
			for _, image := range r.untagged {
				if got := image.goes.UTC().Format(time.DateOnly); got != want[image.digest] {
					m.Errorf("the image of %s from %v goes on %s, want %q", r.repo, image.since, got, want[image.digest])
				}
				if image.digest == pulled && (image.pulled.IsZero() || image.since.IsZero()) {
					m.Errorf("the forecast lacks a time of %+v", image)
				}
				delete(want, image.digest)
			}
			return nil
		}))
		if len(want) > 0 {
			m.Errorf("the survey lacks %v", want)
		}
	})
}

func TestFailedReadOfTheLastImagesIsNotCached(t *testing.T) {
	s := New()
	_, err := s.loadLastImages("app", 1, func() ([]digest.Digest, error) { return nil, errUnreadable })
	if !errors.Is(err, errUnreadable) {
		t.Fatalf("a failed read: got %v, want %v", err, errUnreadable)
	}

	for _, row := range []struct {
		name, repo  string
		index       uint64
		found, want digest.Digest
	}{
		{"after the failure", "app", 1, "a", "a"},
		{"the same view", "app", 1, "b", "a"},
		{"a later view", "app", 2, "c", "c"},
		{"another repository", "other", 2, "d", "d"},
	} {
		got, err := s.loadLastImages(row.repo, row.index, func() ([]digest.Digest, error) { return []digest.Digest{row.found}, nil })
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(got, []digest.Digest{row.want}) {
			t.Errorf("%s: got %v, want %s", row.name, got, row.want)
		}
	}
}

func TestReadsShareTheImagesOfSitesButNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New()
		for i, row := range []struct {
			wait    time.Duration
			err     error
			isAsked bool
		}{{0, errUnreadable, true}, {0, nil, true}, {siteImagesTTL - 1, nil, false}, {1, nil, true}} {
			isAsked := false
			s.cfg.SiteImages = func(context.Context) (siteFilter, error) {
				isAsked = true
				return func(string, digest.Digest, time.Time) bool { return true }, row.err
			}
			time.Sleep(row.wait)
			if isAtSite, err := s.loadRecentSiteImages(t.Context()); isAtSite == nil || !errors.Is(err, row.err) || isAsked != row.isAsked {
				t.Errorf("read %d: got %v; the sites were asked: %t", i, err, isAsked)
			}
		}
	})
}

func TestIgnoredRepositoryPinKeepsNoPreviousImage(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [ignoring], untagged: 2d, ignore: [repositoryPins]}`, `{repositories: [app], untagged: 2d}`)
		for repo, want := range map[string]bool{"app": true, "ignoring": false} {
			previous := m.push(repo, "bulk")
			m.push(repo, "bulk")

			stays := m.newService().MustStay(repo, previous)
			goes := m.survey(repo).untagged[0].goes

			if stays != want || goes.IsZero() != want {
				m.Errorf("the previous image of %s must stay: %t, and the survey says that it goes at %v; want it kept: %t", repo, stays, goes, want)
			}
		}
	})
}

// Images are read in the order of their digests, so the test runs with them in both orders.
func TestNewerOfTwoImagesPulledOnOneDayIsTheLast(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: ["**"], untagged: 2d}`)
		a := m.newImage()
		b := m.newImage()
		for repo, images := range map[string][2]oci.Manifest{"ab": {a, b}, "ba": {b, a}} {
			older := m.put(repo, images[0])
			m.advance(time.Second)
			newer := m.put(repo, images[1])
			m.pull(repo, older)
			m.pull(repo, newer)

			for _, image := range m.survey(repo).untagged {
				if want := image.digest == newer; image.goes.IsZero() != want {
					m.Errorf("the image of %s from %v goes at %v, want it kept: %t", repo, image.since, image.goes, want)
				}
			}
		}
	})
}

func TestLastSignedImageStaysBesideReferrersAndBlockedTags(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], untagged: 2d}`)
		signed := m.pushRelease("app")[0]
		m.push("app")
		m.block(m.push("app", "v1")) // sorts after the tags of the signatures

		if !m.newService().MustStay("app", signed) {
			m.Error("the last signed image may go, want it kept")
		}
	})
}

func TestPullThatIsCollectedLateGetsTheFullPeriodAndItsGrace(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: [app], untagged: 2d}`)
		image := m.push("app")
		pull := metadata.Pull{Repo: "app", Digest: image, At: m.now()}
		m.advance(3 * day) // an hour beyond the period that begins at the end of the pull's day
		m.push("app", "latest")
		isHeld := func(s *Service) bool {
			return m.prepareExpiry(s).IsHeld(metadata.Candidate{Repo: "app", Digest: image})
		}
		s := m.newService()
		if isHeld(s) {
			m.Fatal("the image is held before its pull is known, want it to expire")
		}

		s.cfg.CollectPulls = func(ctx context.Context) ([]string, error) {
			return nil, m.leader().RecordPulls(ctx, []metadata.Pull{pull}, false)
		}

		if !isHeld(s) {
			m.Error("the image expires although a member has reported its pull, want it held")
		}
	})
}
