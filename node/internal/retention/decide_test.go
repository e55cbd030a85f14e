package retention

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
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
