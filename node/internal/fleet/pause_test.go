package fleet

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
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
			if !holdsNewTags {
				send = m.admin.PauseSitesAndListNewTags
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
		pause("shop", false, "")
		confirm(shop, "v0.10.0-dev")
		confirm(old, "v0.9.0")
		wantDetails(shop, admin.SiteComplete, "paused, but it lists new tags")

		for _, holds := range []bool{true, false} {
			pause("shop", holds, "")
			wantDetails(shop, admin.SiteCopying, "has not confirmed the pause")
			confirm(shop, "v0.10.0-dev")

			if s := shop.list.Settings; !s.IsPaused() || s.HoldsNewTags() != holds {
				t.Errorf("a repeated pause gives the settings %+v, want that they hold new tags: %t", s, holds)
			}
		}

		pause("*", true, "may ignore the pause, or list new tags; upgrade old")
		confirm(old, "v0.9.0")
		wantDetails(old, admin.SiteComplete, "its outdated version may list new tags")
		if !old.list.Settings.IsPaused() {
			t.Errorf("an older site gets the settings %+v, want a pause", old.list.Settings)
		}
	})
}
