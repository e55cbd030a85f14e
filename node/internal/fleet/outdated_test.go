package fleet

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

func TestAnOutdatedSiteGetsItsListAndIsNamedUntilItsUpgrade(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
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

		want := []string{"sites that run a version before 0.10.0: 1"}
		if got := m.nodes[0].ListOutdated(); !slices.Equal(got, []string{"old"}) {
			t.Errorf("the outdated sites are %q, want only old", got)
		}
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
