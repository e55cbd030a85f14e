package fleet

import (
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

func TestWhatASiteTellsOfABlockedImage(t *testing.T) {
	t.Parallel()
	bad := digest.FromString("bad")
	ids := []string{sitelist.RunID(bad)}
	blocks := []sitelist.Block{{Digest: bad}}

	setRuns := func(v *siteView, runs sitelist.Runs) { v.known.Report = withRuns(v.known.Report, runs) }
	use := func(v *siteView, isRunning bool) {
		v.used = internImages([]sitelist.UsedImage{{Digest: bad, Running: isRunning}})
	}
	makeOlder := func(v *siteView) {
		v.known.Report.Runs = nil
		v.known.Report.RunsHash = ""
	}

	for name, row := range map[string]struct {
		change           func(v *siteView)
		runs, isComplete bool
	}{
		"nothing runs":              {func(*siteView) {}, false, true},
		"the site names it":         {func(v *siteView) { v.known.BlockedRuns = ids }, true, true},
		"an outdated list of use":   {func(v *siteView) { use(v, true) }, false, true},
		"ready, with the block":     {func(v *siteView) { setRuns(v, sitelist.Runs{Ready: ids}) }, false, true},
		"ready, without the block":  {func(v *siteView) { setRuns(v, sitelist.Runs{Ready: ids}); v.directives = "new" }, true, true},
		"in use, without the block": {func(v *siteView) { use(v, true); v.directives = "new" }, true, true},
		"offline":                   {func(v *siteView) { v.isOnline = false }, false, false},
		"a silent machine":          {func(v *siteView) { setRuns(v, sitelist.Runs{IsPartial: true}) }, false, false},
		"an agent without states":   {func(v *siteView) { setRuns(v, sitelist.Runs{Unknown: ids}) }, false, false},
		"a full report":             {func(v *siteView) { setRuns(v, sitelist.Runs{Omitted: 1}) }, false, false},

		"older":                  {makeOlder, false, false},
		"older, and it runs":     {func(v *siteView) { makeOlder(v); use(v, true) }, true, false},
		"older, and only pulled": {func(v *siteView) { makeOlder(v); use(v, false) }, false, false},
	} {
		v := siteView{site: &site{}, isOnline: true, isUseKnown: true, at: time.Now()}
		v.site.SecretHash = "enrolled"
		v.known = observation{LastContact: v.at, Reported: v.at}
		v.known.Report.Running.Machines = 1
		v.known.Report.Use.Hash = "use"
		setRuns(&v, sitelist.Runs{})
		row.change(&v)

		runs := len(newBlockFinder(blocks).findRunning(&v)) > 0
		isComplete := v.namesAllBlockedRuns()
		if runs != row.runs || isComplete != row.isComplete {
			t.Errorf("%s: the image runs: %t, and the report would tell: %t; want %t and %t", name, runs, isComplete, row.runs, row.isComplete)
		}
	}
}
