package edge

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/running"
)

func TestStateOfAServedImage(t *testing.T) {
	t.Parallel()
	const ready, unready = admin.ContainerReady, admin.ContainerUnready
	now := time.Now()
	list := func(names ...string) (digests []digest.Digest) {
		for _, name := range names {
			digests = append(digests, digest.FromString(name))
		}
		return digests
	}
	pod := func(tag, state string, manifests ...string) running.Container {
		return running.Container{Repo: "till", Tag: tag, Manifests: list(manifests...), State: state, Pod: "pod p on n1", Reported: now}
	}
	with := func(evidence running.Evidence, c running.Container) running.Container {
		c.Evidence = evidence
		return c
	}
	served := map[string][]servedTag{"till": {
		{
			Name:   sitelist.Name{Repo: "till", Tag: "canary"},
			digest: digest.FromString("v2"), platforms: list("v2 amd64", "shared"), switched: now.Add(-time.Second),
			previous: digest.FromString("v1"), previousPlatforms: list("v1 amd64", "shared"),
		},
		{Name: sitelist.Name{Repo: "till", Tag: "stable"}, digest: digest.FromString("v1")},
		{Name: sitelist.Name{Repo: "till", Tag: "legacy"}, digest: digest.FromString("legacy")},
	}}
	good := pod("", ready, "v2")
	stale := good
	stale.Reported = now.Add(-2 * time.Second)
	type pods = []running.Container

	for name, row := range map[string]struct {
		pods      pods
		isPartial bool
		want      admin.RunState
	}{
		"ready":                              {pods: pods{good}, want: admin.RunReady},
		"the runtime names the platform":     {pods: pods{pod("", ready, "v2 amd64")}, want: admin.RunReady},
		"the runtime names an index above":   {pods: pods{pod("", ready, "index", "v2")}, want: admin.RunReady},
		"a platform that both releases have": {pods: pods{pod("", ready, "shared")}, want: admin.RunReady},
		"the previous index with that one":   {pods: pods{good, pod("", ready, "v1", "shared")}, want: admin.RunUnready},
		"one container crashes":              {pods: pods{good, pod("", unready, "v2")}, want: admin.RunUnready},
		"one pod cannot pull the tag":        {pods: pods{good, pod("canary", unready)}, want: admin.RunUnready},
		"one pod cannot pull another tag":    {pods: pods{good, pod("v9", unready)}, want: admin.RunReady},
		"an imported image":                  {pods: pods{with(running.Assumed, pod("canary", ready, "v2"))}, want: admin.RunUnknown},
		"an unscheduled pod, by another tag": {pods: pods{good, with(running.Assumed, pod("2.0", unready, "v2"))}, want: admin.RunUnready},
		"another repository's index":         {pods: pods{with(running.ByRuntime, pod("2.0", ready, "web", "v2 amd64"))}, want: admin.RunReady},
		"only the digest of another ring":    {pods: pods{pod("", ready, "v1")}, want: admin.RunAbsent},
		"only that ring, and it crashes":     {pods: pods{pod("", unready, "v1")}, want: admin.RunAbsent},
		"only that ring, by a version tag":   {pods: pods{pod("1.0", ready, "v1")}, want: admin.RunAbsent},
		"an older agent":                     {pods: pods{good, pod("", "", "v2")}, want: admin.RunUnknown},
		"a report from before the switch":    {pods: pods{stale}, want: admin.RunUnknown},
		"a silent machine":                   {pods: pods{good}, isPartial: true, want: admin.RunAbsent},
		"the previous image":                 {pods: pods{good, pod("", ready, "v1")}, want: admin.RunUnready},
		"the previous platform":              {pods: pods{good, pod("", ready, "v1 amd64")}, want: admin.RunUnready},
		"the previous image, older agent":    {pods: pods{good, pod("", "", "v1")}, want: admin.RunUnready},
		"the previous image by its own tag":  {pods: pods{good, pod("stable", ready, "v1")}, want: admin.RunReady},
		"any other image under the tag":      {pods: pods{good, pod("canary", ready, "v0")}, want: admin.RunUnready},
		"a recalled image":                   {pods: pods{good, pod("", ready, "blocked")}, want: admin.RunUnready},
		"a release before the previous one":  {pods: pods{good, pod("", ready, "v0")}, want: admin.RunUnready},
		"another listed image beside it":     {pods: pods{good, pod("", ready, "legacy")}, want: admin.RunReady},
		"an unlisted tag beside it":          {pods: pods{good, pod("v0", ready, "v0")}, want: admin.RunReady},
		"only an unlisted tag":               {pods: pods{pod("v0", ready, "v0")}, want: admin.RunUnready},
		"only another tag":                   {pods: pods{pod("stable", ready, "v1")}, want: admin.RunAbsent},
	} {
		containers := running.Containers{All: row.pods, Blocked: list("blocked")}
		if row.isPartial {
			containers.Silence = "n2 is off"
		}
		runs, details := judgeRuns(containers, served)
		cause := details.FindCause(sitelist.RunID(digest.FromString("v2")))
		got := admin.RunAbsent
		for state, ids := range map[admin.RunState][]string{admin.RunReady: runs.Ready, admin.RunUnready: runs.Unready, admin.RunUnknown: runs.Unknown} {
			if slices.Contains(ids, sitelist.RunID(digest.FromString("v2"))) {
				got = state
			}
		}
		if hasCause := got == admin.RunUnready || got == admin.RunUnknown; strings.Contains(cause.Text, "pod p on n1") != hasCause {
			t.Errorf("%s: the image is %s because %q, want the pod named: %t", name, got, cause.Text, hasCause)
		}
		if got != row.want || runs.IsPartial != row.isPartial {
			t.Errorf("%s: the image is %s in %+v, want %s", name, got, runs, row.want)
		}
	}
}

// reportIfNeeded makes runs current, and returns whether they have caused a report.
func (r *runsReporter) reportIfNeeded(runs sitelist.Runs) bool {
	r.setCurrent(&runs)
	if !r.needsReport() {
		return false
	}
	var report sitelist.Report
	r.addTo(&report)
	r.recordResponse(report, sitelist.ReportResponse{})
	return true
}

func TestBadNewsOfPodsIsPromptAndRepeatedGoodNewsIsNot(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // minutes pass
		r := newRunsReporter(NewSite(SiteConfig{}))
		ready := sitelist.Runs{Ready: []string{"a"}}
		unready := sitelist.Runs{Unready: []string{"a"}}
		for _, step := range []struct {
			what     string
			after    time.Duration
			runs     sitelist.Runs
			isReport bool
		}{
			{"the pod starts", 0, unready, true},
			{"it is ready", 0, ready, true},
			{"nothing changes", time.Hour, ready, false},
			{"it crashes", 0, unready, true},
			{"it is ready again", 0, ready, false},
			{"for almost long enough", runsSettleDelay - time.Second, ready, false},
			{"for long enough", time.Second, ready, true},
			{"it crashes again", 0, unready, true},
			{"it is ready again", 0, ready, false},
			{"while the allowance is not full", 20 * time.Minute, ready, false},
			{"once it is full", 10 * time.Minute, ready, true},
			{"a blocked image starts", 0, sitelist.Runs{Ready: ready.Ready, Blocked: []string{"b"}}, true},
		} {
			time.Sleep(step.after)
			if got := r.reportIfNeeded(step.runs); got != step.isReport {
				t.Fatalf("%s: a report is due: %t, want %t", step.what, got, step.isReport)
			}
		}

		var idle sitelist.Report
		r.addTo(&idle)
		if idle.Runs != nil || idle.RunsHash == "" {
			t.Errorf("a report without a change has %+v and the hash %q, want only a hash", idle.Runs, idle.RunsHash)
		}
	})
}

func TestManyCrashingPodsKeepToTheRate(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // a day passes
		r := newRunsReporter(NewSite(SiteConfig{}))
		countReports := func() (reports int) {
			for minute := range 24 * 60 {
				var runs sitelist.Runs
				for i := range 50 {
					if (minute+i)%(7+i) == 0 {
						runs.Unready = append(runs.Unready, fmt.Sprint(i))
					} else {
						runs.Ready = append(runs.Ready, fmt.Sprint(i))
					}
				}
				if r.reportIfNeeded(runs) {
					reports++
				}
				time.Sleep(time.Minute)
			}
			return reports
		}
		countReports() // the first day has the first news of each image
		if reports := countReports(); reports > 24*4+runsBurstReports {
			t.Errorf("50 crashing pods cause %d reports in a day, want at most four in an hour", reports)
		}
	})
}
