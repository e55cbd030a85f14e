package fleet

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

func TestAPauseSaysWhereNewTagsPass(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.release("good")
		shop, old := m.addSite("shop", "**"), m.addSite("old", "**")
		pause := func(site string, holdsNewTags bool, want string) {
			t.Helper()
			send := m.admin.PauseSites
			if holdsNewTags {
				send = m.admin.PauseSitesAndHoldNewTags
			}
			done, err := send(t.Context(), admin.SiteSelector{Site: site})
			m.must(err)
			if got := strings.Join(done.Warnings, "\n"); !strings.Contains(got, want) || (got == "") != (want == "") || done.HoldsNewTags != holdsNewTags {
				t.Errorf("the pause of %s with holdsNewTags=%t gives %+v, want the warning %q", site, holdsNewTags, done, want)
			}
		}
		confirm := func(s *testSite, version string) {
			s.update()
			s.report(0, sitelist.Report{Complete: s.list.Hash, Current: s.list.Hash, Paused: true, Version: version})
		}
		wantDetails := func(s *testSite, state, want string) {
			t.Helper()
			if got := s.wantState(state); !strings.Contains(fmt.Sprint(got.Why), want) {
				t.Errorf("the details of %s are %q, want %q", s.name, got.Why, want)
			}
		}

		m.pin(admin.SitePin{Site: "*", Repo: "pos/**", Tag: "stable"})
		m.pin(admin.SitePin{Site: "shop", Repo: "pos/**", Tag: "1.*"})
		pause("old", false, "")
		pause("shop", false, "pause with --hold-new-tags")
		confirm(shop, "v0.10.0-dev")
		confirm(old, "v0.9.0")

		pause("shop", true, "")
		wantDetails(shop, admin.SiteCopying, "has not confirmed the pause")
		confirm(shop, "v0.10.0-dev")
		pause("shop", false, "")
		wantDetails(shop, admin.SiteComplete, "paused, and new tags are withheld")

		pause("*", true, "may ignore the pause or --hold-new-tags; upgrade old")
		confirm(old, "v0.9.0")
		wantDetails(old, admin.SiteComplete, "it may ignore --hold-new-tags")
		if !old.list.Settings.IsPaused() {
			t.Errorf("an older site gets the settings %+v, want a pause", old.list.Settings)
		}

		found, err := m.nodes[0].ClassifySites(t.Context(), admin.SiteSelector{Site: "*"})
		m.must(err)
		holding := 0
		for _, class := range found.Classes {
			holding += class.CountSitesHoldingTags()
		}
		if holding != 1 {
			t.Errorf("%d sites count as holding new tags, want only the newer one", holding)
		}

		_, err = m.admin.ResumeSites(t.Context(), admin.SiteSelector{Site: "*"})
		m.must(err)
		pause("shop", false, "pause with --hold-new-tags")
	})
}
