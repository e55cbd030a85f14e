package fleet

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// testVersion is the centre's version in the tests about outdated sites.
const testVersion = "v0.11.0-dev"

func TestWhichVersionsAreOutdated(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		site, centre string
		want         bool
	}{
		{"v0.1.0", testVersion, true},
		{"v0.9.9", testVersion, true},
		{"v0.9.0-dev.20260102030405-0123456789ab", testVersion, true},
		{"v0.10.0", testVersion, false},
		{"v0.10.0-dev.20260102030405-0123456789ab", testVersion, false},
		{"v0.11.0", testVersion, false},
		{"v0.13.0", testVersion, false},
		{"v1.0.0", testVersion, false},
		{"", testVersion, false},
		{"garbage", testVersion, false},
		{"v0.9", testVersion, false},
		{"v0.-1.0", testVersion, false},
		{"v0.99999999999999999999.0", testVersion, false},
		{"v0.9.9", "v0.10.3", false},
		{"v0.10.9", "v0.12.0", true},
		{"v0.11.0", "v1.0.0", true},
		{"v1.0.0", "v1.1.0", false},
		{"v1.0.0", "v1.2.0", true},
		{"v0.1.0", "", false},
		{"v0.1.0", "garbage", false},
	} {
		if got := isOutdatedVersion(row.site, row.centre); got != row.want {
			t.Errorf("a site of %q at a centre of %q is outdated: %t, want %t", row.site, row.centre, got, row.want)
		}
	}
}

func TestAnOutdatedSiteGetsItsListAndIsNamedUntilItsUpgrade(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.nodes[0].cfg.Version = testVersion
		m.release("good")
		m.pin(admin.SitePin{Site: "*", Repo: "pos/**", Tag: "stable"})
		sites := map[string]*testSite{}
		report := func(name, version string) {
			s := sites[name]
			s.report(0, sitelist.Report{Complete: s.list.Hash, Current: s.list.Hash, Version: version})
		}
		for name, version := range map[string]string{"old": "v0.9.9", "previous": "v0.10.0", "unknown": ""} {
			sites[name] = m.addSite(name, "**")
			sites[name].update()
			report(name, version)
		}

		want := []string{"sites that run an outdated version: old; flotilla edge list shows their versions"}
		if got := m.nodes[0].OutdatedWarnings(); !slices.Equal(got, want) {
			t.Errorf("the warnings are %q, want %q", got, want)
		}
		for name, s := range sites {
			why := s.wantState(admin.SiteComplete).Why
			if strings.Contains(why, "v0.9.9 is outdated") != (name == "old") {
				t.Errorf("the details of %s are %q, want only those of old to name its version", name, why)
			}
		}

		report("old", "v0.10.0")
		if got := m.nodes[0].OutdatedWarnings(); len(got) > 0 {
			t.Errorf("after the upgrade the warnings are %q, want none", got)
		}
	})
}
