package retention

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// Each repository has a release of ten days ago, and a new tag. Neighbouring rows differ in one setting.
func TestEachSettingOfARuleDecides(t *testing.T) {
	rows := []struct {
		repo, rule string
		tag        string // of the release, which may have none
		isPulled   bool   // three days ago
		isLast     bool   // the new tag is missing
		stays      bool
	}{
		{repo: "one", rule: "newest: 1", tag: "old"},
		{repo: "two", rule: "newest: 2", tag: "old", stays: true},
		{repo: "short", rule: "for: 9d", tag: "old"},
		{repo: "long", rule: "for: 11d", tag: "old", stays: true},
		{repo: "both-by-age", rule: "newest: 1, for: 11d", tag: "old", stays: true},
		{repo: "both-by-rank", rule: "newest: 2, for: 9d", tag: "old", stays: true},
		{repo: "selected", rule: "for: 9d, tags: [x, old]", tag: "old"},
		{repo: "unselected", rule: "for: 9d, tags: [x]", tag: "old", stays: true},
		{repo: "up.example/a", rule: "for: 9d", tag: "old", stays: true},
		{repo: "up.example/b", rule: "for: 9d, mirrored: true", tag: "old"},
		{repo: "pulled", rule: "for: 9d, ignore: [lastImage, repositoryPins]", tag: "old", isPulled: true, stays: true},
		{repo: "pull-ignored", rule: "for: 9d, ignore: [pulls]", tag: "old", isPulled: true},
		{repo: "last", rule: "for: 9d, ignore: [pulls, repositoryPins]", tag: "old", isLast: true, stays: true},
		{repo: "last-ignored", rule: "for: 9d, ignore: [lastImage]", tag: "old", isLast: true},
		{repo: "pin", rule: "for: 9d, ignore: [pulls, lastImage]", tag: "bulk", stays: true},
		{repo: "pin-ignored", rule: "for: 9d, ignore: [repositoryPins]", tag: "bulk"},
		{repo: "pin-by-name", rule: "for: 9d, ignore: [repositoryPins]", tag: "pinned", stays: true},

		{repo: "untagged-short", rule: "untagged: 9d"},
		{repo: "untagged-long", rule: "untagged: 11d", stays: true},
		{repo: "untagged-forever", rule: "untagged: forever", stays: true},
		{repo: "up.example/c", rule: "untagged: 9d", stays: true},
		{repo: "up.example/d", rule: "untagged: 9d, mirrored: true"},
		{repo: "untagged-pulled", rule: "untagged: 9d, ignore: [lastImage]", isPulled: true, stays: true},
		{repo: "untagged-pull-ignored", rule: "untagged: 9d, ignore: [pulls]", isPulled: true},
		{repo: "untagged-last", rule: "untagged: 9d, ignore: [pulls]", isLast: true, stays: true},
		{repo: "untagged-last-ignored", rule: "untagged: 9d, ignore: [lastImage]", isLast: true},
	}
	runWithMediaTypes(t, func(m *testMesh) {
		var rules []string
		releases := map[string]digest.Digest{}
		for _, row := range rows {
			rules = append(rules, fmt.Sprintf("{repositories: [%s], %s}", row.repo, row.rule))
			releases[row.repo] = m.pushIndex(row.repo, []digest.Digest{m.push(row.repo)}, strings.Fields(row.tag)...)
		}
		m.activate(rules...)

		m.advance(7 * day)
		for _, row := range rows {
			if row.isPulled {
				m.pull(row.repo, releases[row.repo])
			}
			if !row.isLast {
				m.push(row.repo, "new")
			}
		}
		m.advance(3 * day)
		m.pass()
		_, err := m.leader().Expire(m.Context())
		m.must(err)

		for _, row := range rows {
			stays := m.hasManifest(row.repo, releases[row.repo])
			if row.tag != "" {
				stays = slices.ContainsFunc(m.tags(row.repo), func(tag metadata.TagDetails) bool { return tag.Name == row.tag })
			}
			if stays != row.stays {
				m.Errorf("%s under {%s}: the release stays: %t, want %t", row.repo, row.rule, stays, row.stays)
			}
		}
	})
}

func TestRulesOverrideKeepUntaggedOfTheMesh(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.must(m.leader().SetPolicy(m.Context(), metadata.Policy{UntaggedAfter: 5 * day}))
		m.activate(
			`{repositories: ["**"], tags: [dev], newest: 1}`,
			`{repositories: [longer, up.example/exempt], untagged: 9d}`,
			`{repositories: [kept, up.example/kept], untagged: forever}`,
			`{repositories: [silent], newest: 1}`,
			`{repositories: [silent], untagged: 7d}`,
		)

		s := m.newService()
		for repo, want := range map[string]time.Duration{
			"no-rule":           5 * day,
			"longer":            9 * day,
			"up.example/exempt": 5 * day,
			"kept":              0,
			"up.example/kept":   0,
			"silent":            5 * day,
		} {
			if got := s.KeepUntagged(repo); got != want {
				m.Errorf("%s keeps untagged images for %v, want %v", repo, got, want)
			}
		}
		if got := m.prepareExpiry(s).Shortest; got != 5*day {
			m.Errorf("the shortest period is %v, want the mesh's five days", got)
		}
	})
}

func TestWeekAfterAPullIsSevenTimesLinkAge(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 1}`)
		m.pull("app", m.push("app", "old"))
		m.push("app", "new")
		s := m.newService()
		s.cfg.LinkAge = time.Hour

		reasons, err := s.ExplainTags("app", m.tags("app"))
		m.must(err)
		const want = "kept until 2030-01-01 08:00 UTC because it was pulled, rule 1"
		if got := reasons["old"].Reason; got != want {
			m.Errorf("got %q, want %q", got, want)
		}
	})
}
