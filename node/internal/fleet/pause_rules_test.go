package fleet

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestWhichSitesAreOutdated(t *testing.T) {
	t.Parallel()
	for version, isOutdated := range map[string]bool{"v0.9.3": true, "v0.10.0": false, "v1.0.0": false, "": false} {
		v := newRunningView("shop", sitelist.Runs{})
		v.known.Report.Version = version
		class := &SiteClass{members: []*siteView{&v}}

		isNamed := slices.Equal(class.ListOutdatedSites(), []string{"shop"})

		if isNamed != isOutdated {
			t.Errorf("a site with %q is named as outdated: %t, want %t", version, isNamed, isOutdated)
		}
	}
}

func TestOnlyAReportOnAPausedListConfirmsAPause(t *testing.T) {
	t.Parallel()
	thenSent := func(hash string) func(*siteView) {
		return func(v *siteView) { v.sent = v.sent.withList(hash) }
	}
	for name, row := range map[string]struct {
		change   func(*siteView)
		want     string
		isStaged bool
	}{
		"confirmed":             {func(*siteView) {}, admin.PauseConfirmed, true},
		"still copying":         {func(v *siteView) { v.known.Report.Reason = "" }, admin.PauseConfirmed, false},
		"not paused":            {func(v *siteView) { v.site.Settings = sitelist.Settings{} }, "", false},
		"an older site":         {func(v *siteView) { v.known.Report.Paused = false }, admin.PauseUnsupported, false},
		"no list yet":           {func(v *siteView) { v.known.Report.Current = "" }, admin.PauseRequested, false},
		"another machine":       {func(v *siteView) { v.known.Cloned = v.at }, admin.PauseRequested, false},
		"another paused list":   {thenSent("also paused"), admin.PauseConfirmed, false},
		"a resume in between":   {thenSent("resumed"), admin.PauseRequested, false},
		"asked to hold as well": {func(v *siteView) { v.site.Settings = v.site.Settings.WithNewTagsHeld() }, admin.PauseRequested, false},
	} {
		v := newRunningView("shop", sitelist.Runs{})
		v.site.Settings = v.site.Settings.WithPause()
		v.site.lists = &listHistory{recent: []siteList{{hash: "paused", isPaused: true}, {hash: "also paused", isPaused: true}, {hash: "resumed"}}}
		v.list.hash = "paused"
		v.sent = v.sent.withList("paused")
		v.known.SentCount = 1
		v.known.Report = sitelist.Report{Current: "paused", Paused: true, Reason: sitelist.ReasonStaged}
		row.change(&v)

		if got := v.pause(); got != row.want || v.isStaged() != row.isStaged {
			t.Errorf("%s: the pause is %q, staged: %t; want %q and %t", name, got, v.isStaged(), row.want, row.isStaged)
		}
	}
}

func TestAPauseWarnsOnlyOfOutdatedSites(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		m.pin(admin.SitePin{Site: "*", Repo: "pos/**"})
		m.pin(admin.SitePin{Site: "*", Repo: "pos/till"})
		m.addSite("shop", "**").report(0, sitelist.Report{Version: "v0.10.0"})
		m.addSite("outdated", "**").report(0, sitelist.Report{Version: "v0.9.0"})

		for _, step := range []struct {
			site            string
			holds, isDryRun bool
			warnsOf         string
		}{
			{"shop", true, true, ""},
			{"shop", false, false, ""},
			{"outdated", true, true, "outdated"},
			{"outdated", true, false, "outdated"},
			{"outdated", false, false, "outdated"},
		} {
			ctx := oci.WithDryRun(t.Context(), step.isDryRun)

			done, err := m.nodes[0].PauseSites(ctx, "root", admin.SiteSelector{Site: step.site}, step.holds)

			m.must(err)
			text := strings.Join(done.Warnings, "")
			if len(done.Warnings) != min(len(step.warnsOf), 1) || !strings.Contains(text, step.warnsOf) {
				t.Errorf("the pause %+v gives the warnings %q, want only one that names %q, if any", step, done.Warnings, step.warnsOf)
			}
			s, err := m.nodes[0].findSite(step.site)
			m.must(err)
			if !step.isDryRun && !s.Settings.IsPaused() {
				t.Errorf("after the pause %+v the settings are %+v, want them paused", step, s.Settings)
			}
		}
	})
}
