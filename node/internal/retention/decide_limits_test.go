package retention

import (
	"fmt"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func (m *testMesh) wantReason(repo, tag, want string) {
	m.Helper()
	reasons, err := m.leader().service.ExplainTags(repo, m.tags(repo))
	m.must(err)
	if got := reasons[tag].Reason; got != want {
		m.Errorf("%s:%s: got %q, want %q", repo, tag, got, want)
	}
}

func TestEachKeptTagHasItsReason(t *testing.T) {
	runWithMediaTypes(t, func(m *testMesh) {
		m.setRules(`{repositories: [all], tags: [v1]}`, `{repositories: [up.example/named], newest: 1, mirrored: true}`, `{repositories: [app, "up.example/*"], newest: 1}`)
		m.push("all", "v1", "other")
		m.push("up.example/named", "1")
		m.push("up.example/other", "1")
		m.block(m.push("app", "1"))
		m.push("app", "2")
		m.block(m.push("app", "3"))
		m.wantReason("all", "v1", "always kept, rule 1")
		m.wantReason("all", "other", "no rule matches")
		m.wantReason("up.example/named", "1", "newest (the rule keeps 1), rule 2")
		m.wantReason("up.example/other", "1", "mirrored, rule 3")
		m.wantReason("app", "1", "eligible for deletion, rule 3")
		m.wantReason("app", "3", "blocked, kept beside the newest 1, rule 3")
	})
}

func TestPeriodCountsFromThePushOrThePullWhicheverIsLater(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], for: 10d, newest: 1}`, `{repositories: [short], for: 2d, newest: 1}`, `{repositories: [ageing], for: 2d}`)
		image := m.newImage()
		repos := []string{"app", "short", "ageing"}
		for _, repo := range repos {
			m.put(repo, image, "pulled")
		}
		m.advance(day)
		for _, repo := range repos {
			m.pull(repo, image.Digest)
			m.push(repo, "fixed")
		}
		m.wantReason("short", "pulled", "kept until 2030-01-10 00:00 UTC because it was pulled, rule 2")
		m.wantReason("ageing", "pulled", "kept until 2030-01-05 00:00 UTC because it was pulled, rule 3")
		m.advance(4 * day)
		m.put("app", image, "promoted")
		m.push("app", "new")
		m.wantReason("app", "pulled", "kept until 2030-01-13 00:00 UTC because it was pulled, rule 1")
		m.advance(10*day - 2*time.Second)
		m.wantReason("app", "promoted", "kept until 2030-01-16 00:00 UTC, rule 1")
		m.advance(2 * time.Second)
		m.wantReason("app", "promoted", "eligible for deletion, rule 1")
	})
}

// Tags are read in the order of their digests, so each case runs with the images in both orders.
func TestLastImageIsTheOneThatWouldGoLast(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: ["**"], tags: [scratch], for: 2d, ignore: [lastImage]}`, `{repositories: ["**"], for: 2d}`)
		a := m.newImage()
		b := m.newImage()
		for i, images := range [][2]oci.Manifest{{a, b}, {b, a}} {
			for name, row := range map[string]struct {
				gap        time.Duration // from the push of 10 to that of 9
				pulled     []oci.Manifest
				last, gone string
			}{
				"pushed-later":   {time.Second, nil, "9", "10"},
				"pulled-later":   {time.Second, images[:1], "10", "9"},
				"both-pulled":    {time.Second, images[:], "9", "10"},
				"higher-version": {0, nil, "10", "9"},
			} {
				repo := fmt.Sprint(name, i)
				m.put(repo, images[0], "10", "scratch")
				m.advance(row.gap)
				m.put(repo, images[1], "9")
				m.advance(day)
				for _, image := range row.pulled {
					m.pull(repo, image.Digest)
				}
				m.advance(5 * day)
				m.wantReason(repo, row.last, "last image of the repository, rule 2")
				m.wantReason(repo, row.gone, "eligible for deletion, rule 2")
				m.wantReason(repo, "scratch", "eligible for deletion, rule 1")
			}
		}
	})
}

func TestImageRanksByItsLatestTag(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: ["**"], newest: 1}`)
		for repo, tags := range map[string][2]string{"ascending": {"a", "z"}, "descending": {"z", "a"}} {
			image := m.newImage()
			m.put(repo, image, tags[0])
			m.push(repo, "between")
			m.advance(time.Second)
			m.put(repo, image, tags[1])
			m.pass()
			m.wantTags(repo, "a z")
			m.push(repo, "newer")
			m.pass()
			m.wantTags(repo, "newer")
		}
	})
}

func TestPlatformsDoNotDisplaceOrHideAnIndex(t *testing.T) {
	runWithMediaTypes(t, func(m *testMesh) {
		m.setRules(`{repositories: [early], newest: 2}`, `{repositories: [late], newest: 1}`)
		m.pushIndex("early", []digest.Digest{m.push("early", "1-arm")}, "1")
		var platforms []digest.Digest
		for i := range extraIndexReads + 2 {
			platforms = append(platforms, m.push("early", fmt.Sprint("2-", i)))
		}
		m.pushIndex("early", platforms, "2")
		m.wantReason("early", "1-arm", "2nd newest (the rule keeps 2), rule 1")

		platform := m.newImage()
		m.pushIndex("late", []digest.Digest{m.put("late", platform, "before")}, "1")
		m.advance(time.Second)
		m.put("late", platform, "after")
		m.wantReason("late", "1", "newest (the rule keeps 1), rule 2")
		m.push("late", "2")
		m.put("late", platform, "after")
		m.wantReason("late", "before", "newest (the rule keeps 1), rule 2")
	})
}
