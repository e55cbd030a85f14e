package retention

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestImageTakesOneRankAndIsOverdueFromItsDisplacement(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: [app], newest: 2}`)
		m.push("app", "a1", "a2")
		m.push("app", "b1", "b2")
		m.push("app", "c1", "c2")
		s := m.leader().service
		current, err := s.currentSnapshot()
		m.must(err)
		r, err := s.surveyRepository(current.policy, "app", m.now())
		m.must(err)
		if images := r.groupImages(r.tags)[r.rules[0]]; len(images) != 3 {
			t.Errorf("%d images are ranked, want 3", len(images))
		}
		for ago, want := range map[time.Duration]int{0: 2, time.Second: 0} {
			if got := r.countDueAt(m.now().Add(-ago)); got != want {
				t.Errorf("%d tags were due %v ago, want %d", got, ago, want)
			}
		}
	})
}

func TestOlderTagSharesTheRankOfATiedImage(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	var first, tied metadata.TagDetails
	first.Digest, first.Set = "first", now
	tied.Digest, tied.Set = "tied", now
	older := tied
	older.Set = now.Add(-day)
	if got := newRanking([]*metadata.TagDetails{&first, &tied}, 1, nil).rankOf(older); got != 1 {
		t.Errorf("the rank is %d, want 1", got)
	}
}

func TestFastClockDoesNotAgeAPull(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: [app], untagged: 2d}`)
		m.push("app", "latest")
		d := m.push("app")
		m.advance(3 * day / 2)
		m.pull("app", d)
		n := m.leader()
		n.skew.Store(int64(100 * day))
		if !n.service.MustStay("app", d) {
			t.Error("an image that was just pulled may go")
		}
	})
}

func TestTiedImagesAreOrderedByName(t *testing.T) {
	rules, _ := compileRules([]admin.RetentionRule{{Repositories: []string{"app"}, Newest: 1}}, day)
	for _, names := range [][]string{{"a", "b"}, {"b", "a"}} {
		tags := make([]metadata.TagDetails, len(names))
		for i, name := range names {
			tags[i].Name = name
			tags[i].Digest = digest.FromString(name)
		}

		images := judge{rules: rules}.groupImages(tags)[rules[0]]

		if got := []string{images[0].Name, images[1].Name}; !slices.IsSorted(got) {
			t.Errorf("the tags %q of one moment are ranked as %q, want them by name", names, got)
		}
	}
}

// A cached judge may be older than the tag that it explains.
func TestTagThatIsNewerThanTheRankingComesFirst(t *testing.T) {
	var first, second metadata.TagDetails
	first.Digest = "first"
	first.Set = time.Unix(2, 0)
	second.Digest = "second"
	second.Set = time.Unix(1, 0)
	newer := second
	newer.Set = time.Unix(3, 0)

	if got := newRanking([]*metadata.TagDetails{&first, &second}, 2, nil).rankOf(newer); got != 1 {
		t.Errorf("a new tag of the second image has the rank %d, want 1", got)
	}
}

func (m *testMesh) survey(repo string) repoSurvey {
	m.Helper()
	r, err := m.newService().surveyRepository(m.snapshot().policy, repo, m.now())
	m.must(err)
	return r
}

func TestSearchForIndexesEndsBeyondTheNewestImages(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 1}`)
		const want = 1 + extraIndexReads
		for i := range want + 1 {
			m.push("app", fmt.Sprint(i))
		}

		if got := len(m.survey("app").platforms); got != want {
			m.Errorf("the survey has read %d of %d images, want %d", got, want+1, want)
		}
	})
}

func TestDisplacedTagHasNoPeriodAndCountsForTheForecast(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 1}`)
		m.push("app", "old")
		m.advance(30 * day)
		m.push("app", "new")

		r := m.survey("app")
		f := newForecast(m.now(), day, m.now())
		f.addRepository(r)

		if v := r.decide(r.listDue()[0]); !v.until.IsZero() || v.isPulled {
			m.Errorf("the displaced tag has the verdict %+v, want no period and no pull", v)
		}
		if f.weekTags != 1 {
			m.Errorf("the forecast has %d tags that go within a week, want the displaced one", f.weekTags)
		}
	})
}

func TestPlatformIsNotOverdueBeforeItsIndex(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 1}`)
		m.pushIndex("app", []digest.Digest{m.push("app", "1-arm")}, "1")
		beforeNextRelease := m.now()
		m.push("app", "2")

		if got := m.survey("app").countDueAt(beforeNextRelease); got != 0 {
			m.Errorf("%d tags were due while their release was the newest, want none", got)
		}
	})
}

// Tags are read in the order of their digests, so the test runs with the images in both orders.
func TestSurvivorIsTheNewestTagThatCanBePulled(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: ["**"], for: 10d}`)
		a := m.newImage()
		b := m.newImage()
		for repo, images := range map[string][2]oci.Manifest{"ab": {a, b}, "ba": {b, a}} {
			m.put(repo, images[0], "older")
			m.advance(time.Second)
			m.put(repo, images[1], "newer")
			m.block(m.push(repo, "blocked"))

			if got := m.survey(repo).survivor.Name; got != "newer" {
				m.Errorf("deletions in %s rest on the tag %q, want newer", repo, got)
			}
		}
	})
}
