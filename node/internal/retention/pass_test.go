package retention

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestTagStaysIfItsReasonToGoEndsBeforeTheCommit(t *testing.T) {
	t.Parallel()
	deleteNew := func(m *testMesh, _ oci.Manifest) {
		_, err := m.leader().DeleteTag(m.Context(), "app", "new")
		m.must(err)
	}
	for name, row := range map[string]struct {
		limit      string
		change     func(m *testMesh, old oci.Manifest)
		app, other string
	}{
		"the newer image is deleted": {"newest: 1", deleteNew, "old", "new"},
		"the last image is deleted":  {"for: 1d", deleteNew, "old", "new"},
		"the image gets a newer tag": {"newest: 1", func(m *testMesh, old oci.Manifest) { m.put("app", old, "again") }, "again new old", "new"},
		"the tag is pushed again":    {"for: 1d", func(m *testMesh, old oci.Manifest) { m.put("app", old, "old") }, "new old", "new"},
		"the rule is removed":        {"for: 1d", func(m *testMesh, _ oci.Manifest) { m.setRules() }, "new old", "new old"},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newTestMesh(t, 1)
				m.activate(`{repositories: ["**"], ` + row.limit + "}")
				old := m.newImage()
				for _, repo := range []string{"app", "other"} {
					m.put(repo, old, "old")
					m.push(repo, "new")
				}
				m.advance(2 * day)
				m.onDelete = func(_ *testNode, mark metadata.SettingsMark, d metadata.Deletion, commit commitFunc) error {
					m.onDelete = nil
					row.change(m, old)
					return commit(mark, d)
				}
				if err := m.leader().service.runPass(t.Context()); !errors.Is(err, oci.ErrConflict) {
					t.Errorf("got %v, want a conflict", err)
				}
				m.wantTags("app", row.app)
				m.wantTags("other", row.other)
			})
		})
	}
}

func TestExpiryAsksAgainAndKeepsWhatItCannotJudge(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: [app], untagged: 2d}`)
		m.push("app", "latest")
		d := m.push("app")
		m.advance(3 * day)
		m.pass()
		type pullCollector = func(context.Context) ([]string, error)
		wantHeld := func(what string, want bool, collect pullCollector, sitesErr error) {
			t.Helper()
			cfg := m.leader().serviceConfig()
			if collect != nil {
				cfg.CollectPulls = collect
			}
			if sitesErr != nil {
				cfg.SiteImages = func(context.Context) (siteFilter, error) { return nil, sitesErr }
			}
			s := New()
			s.Connect(cfg)
			rules, err := s.PrepareExpiry(t.Context())
			m.must(err)
			if isHeld := rules.Shortest == 0 || rules.IsHeld(metadata.Candidate{Repo: "app", Digest: d}); isHeld != want {
				t.Errorf("%s: held is %t", what, isHeld)
			}
			if collect == nil && s.MustStay("app", d) != want {
				t.Errorf("%s: served is %t", what, !want)
			}
			if !want && (!rules.IsTagProtected("app", "fixed") || rules.IsTagProtected("app", "latest")) {
				t.Error("the wrong tags are protected")
			}
		}
		wantHeld("due", false, nil, nil)
		wantHeld("sites are unknown", true, nil, oci.ErrUnavailable)
		wantHeld("pulls are unknown", true, func(context.Context) ([]string, error) { return nil, oci.ErrUnavailable }, nil)
		wantHeld("a member is silent", true, func(context.Context) ([]string, error) { return []string{"n2"}, nil }, nil)
		m.atSite[d] = true
		wantHeld("at a site", true, nil, nil)
		m.atSite[d] = false
		wantHeld("a member reports a pull", true, func(context.Context) ([]string, error) {
			m.pull("app", d)
			return nil, nil
		}, nil)
		for range minLarge {
			m.push("app")
		}
		m.advance(100 * day)
		m.push("app", "latest")
		wantHeld("the clocks have leapt", true, func(context.Context) ([]string, error) { return nil, nil }, nil)
	})
}

func TestFirstRuleWithoutTagsSetsTheUntaggedPeriod(t *testing.T) {
	rules, problems := compileRules([]admin.RetentionRule{
		{Repositories: []string{"**"}, Tags: []string{"pr-*"}, For: "1d"},
		{Repositories: []string{"mirror/kept"}, Untagged: forever},
		{Repositories: []string{"mirror/named"}, Untagged: "2d", Mirrored: true},
		{Repositories: []string{"silent"}, Newest: 1},
		{Repositories: []string{"app", "silent", "listed", "mirror/*"}, Untagged: "3d"},
	}, day)
	p := policy{rules: rules, basis: basis{KeepUntagged: 9 * day}}
	p.protection.IsMirrored = func(repo string) bool { return strings.HasPrefix(repo, "mirror/") }
	p.protection.HasListed = func(repo string) bool { return repo == "listed" }
	for repo, days := range map[string]time.Duration{"app": 3, "mirror/kept": 0, "mirror/named": 2, "mirror/other": 9, "silent": 9, "listed": 9, "unmatched": 9} {
		if got, _ := p.findUntaggedPeriod(repo); got != days*day {
			t.Errorf("%s: got %v, want %d days", repo, got, days)
		}
	}
	if got := p.findShortestUntagged(); got != 2*day || len(problems) > 0 {
		t.Errorf("the shortest period is %v; problems: %v", got, problems)
	}
}
