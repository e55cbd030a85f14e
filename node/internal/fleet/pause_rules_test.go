package fleet

import (
	"errors"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestNoSiteIsPausedBesideAnOlderMember(t *testing.T) {
	t.Parallel()
	c := &Centre{cfg: Config{FeatureLevel: func() uint32 { return metadata.LevelLifecycle - 1 }}}
	if _, err := c.PauseSites(t.Context(), "root", admin.SiteSelector{Site: "*"}, false); !errors.Is(err, oci.ErrUnsupported) {
		t.Errorf("a pause gives %v, want ErrUnsupported", err)
	}
}

func TestWhichPinsSelectNewTags(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		pin  admin.SitePin
		want bool
	}{
		{admin.SitePin{Repo: "app"}, true},
		{admin.SitePin{Repo: "app", Tag: "1.*"}, true},
		{admin.SitePin{Repo: "pos/*", Tag: "stable"}, false},
		{admin.SitePin{List: "pods"}, false},
	} {
		if got := selectsNewTags(row.pin); got != row.want {
			t.Errorf("%+v selects new tags: %t, want %t", row.pin, got, row.want)
		}
	}
}

func TestWhichSitesOmitHeldAndBlockedTags(t *testing.T) {
	t.Parallel()
	for version, isOlder := range map[string]bool{"v0.9.3": true, "v0.10.0": false, "v1.0.0": false, "": false} {
		for _, holds := range []bool{false, true} {
			v := newRunningView("shop", sitelist.Runs{})
			v.known.Report.Version = version
			if holds {
				v.site.Settings = v.site.Settings.WithNewTagsHeld()
			}
			class := &SiteClass{members: []*siteView{&v}}

			listsBlocked := slices.Equal(class.ListSitesWithBlockedTags(), []string{"shop"})
			isHolding := class.CountSitesHoldingTags() == 1

			if listsBlocked != isOlder || isHolding != (holds && !isOlder) || v.ignoresHeldTags() != (holds && isOlder) {
				t.Errorf("%q, asked to hold: %t: it lists blocked tags: %t, holds: %t, ignores the hold: %t; want it taken for older: %t",
					version, holds, listsBlocked, isHolding, v.ignoresHeldTags(), isOlder)
			}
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
