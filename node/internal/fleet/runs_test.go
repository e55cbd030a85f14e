package fleet

import (
	"net/http"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func withRuns(report sitelist.Report, runs sitelist.Runs) sitelist.Report {
	report.Runs = &runs
	report.RunsHash = runs.ComputeHash()
	return report
}

func TestOnlyFreshKnowledgeCountsAsRunning(t *testing.T) {
	t.Parallel()
	d := digest.FromString("till")
	ids := []string{sitelist.RunID(d)}
	now := time.Now()
	for name, row := range map[string]struct {
		change func(v *siteView)
		want   admin.RunState
	}{
		"ready":                 {func(*siteView) {}, admin.RunReady},
		"offline":               {func(v *siteView) { v.isOnline = false }, admin.RunUnknown},
		"cloned":                {func(v *siteView) { v.known.Cloned = now }, admin.RunUnknown},
		"older":                 {func(v *siteView) { v.known.Report.RunsHash = "" }, admin.RunUnknown},
		"only a hash":           {func(v *siteView) { v.known.Report.Runs = nil }, admin.RunUnknown},
		"missed polls":          {func(v *siteView) { v.known.LastContact = now.Add(-3 * time.Minute) }, admin.RunUnknown},
		"missed reports":        {func(v *siteView) { v.known.Reported = now.Add(-2 * time.Hour) }, admin.RunUnknown},
		"a silent member":       {func(v *siteView) { v.hasSilentMember = true }, admin.RunUnknown},
		"but a recent report":   {func(v *siteView) { v.hasSilentMember, v.known.Reported = true, now }, admin.RunReady},
		"a silent machine":      {func(v *siteView) { v.known.Report.Runs.IsPartial = true }, admin.RunUnknown},
		"unready":               {func(v *siteView) { v.known.Report.Runs = &sitelist.Runs{Unready: ids} }, admin.RunUnready},
		"an older agent":        {func(v *siteView) { v.known.Report.Runs = &sitelist.Runs{Unknown: ids} }, admin.RunUnknown},
		"no pod":                {func(v *siteView) { v.known.Report.Runs = &sitelist.Runs{} }, admin.RunAbsent},
		"no room in the report": {func(v *siteView) { v.known.Report.Runs = &sitelist.Runs{Omitted: 1} }, admin.RunUnknown},
	} {
		v := siteView{site: &site{}, isOnline: true, at: now}
		v.site.SecretHash = "enrolled"
		v.known = observation{LastContact: now, Reported: now.Add(-30 * time.Minute)}
		v.known.Report = withRuns(sitelist.Report{}, sitelist.Runs{Ready: ids})
		row.change(&v)
		if got, why := v.judgeRun(d); got != row.want {
			t.Errorf("%s: the image is %s (%s), want %s", name, got, why, row.want)
		}
	}
}

func TestReleaseRunsOnceAllItsImagesWithPodsDo(t *testing.T) {
	t.Parallel()
	newImage := func(repo, tag string) sitelist.Image {
		return sitelist.Image{Repo: repo, Tag: tag, Digest: digest.FromString(repo + tag)}
	}
	chart, oldPay, pay, till := newImage("chart", "2"), newImage("pay", "1"), newImage("pay", "2"), newImage("till", "2")
	ids := func(images ...sitelist.Image) (ids []string) {
		for _, image := range images {
			ids = append(ids, sitelist.RunID(image.Digest))
		}
		return ids
	}
	for name, row := range map[string]struct {
		runs sitelist.Runs
		want admin.RunState
	}{
		"all but the chart":           {sitelist.Runs{Ready: ids(pay, till)}, admin.RunReady},
		"one crashes":                 {sitelist.Runs{Ready: ids(pay), Unready: ids(till)}, admin.RunUnready},
		"one is unknown":              {sitelist.Runs{Ready: ids(pay), Unknown: ids(till)}, admin.RunUnknown},
		"one runs an earlier version": {sitelist.Runs{Ready: ids(oldPay, till)}, admin.RunAbsent},
		"both versions":               {sitelist.Runs{Ready: ids(oldPay, pay, till)}, admin.RunReady},
		"no pods":                     {sitelist.Runs{}, admin.RunAbsent},
	} {
		v := siteView{site: &site{}, isOnline: true, at: time.Now()}
		v.site.SecretHash = "enrolled"
		v.known = observation{LastContact: v.at, Reported: v.at, Report: withRuns(sitelist.Report{}, row.runs)}
		v.list.content = &content{images: []sitelist.Image{chart, oldPay, pay, till}}
		if got := v.judgeRelease([]sitelist.Image{chart, pay, till}); got != row.want {
			t.Errorf("%s: the release is %s, want %s", name, got, row.want)
		}
	}
}

func TestNodesShareRunsWithoutStoringThem(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		ids := []string{sitelist.RunID(m.push("pos/till", "stable", "till", ""))}
		m.pin(admin.SitePin{Site: "*", Repo: "pos/till"})
		shop, other := m.addSite("shop-1", "pos/**"), m.addSite("shop-2", "pos/**")
		shop.update()
		other.update()
		complete := sitelist.Report{Instance: "first", Complete: shop.list.Hash, Current: shop.list.Hash}
		ready := withRuns(complete, sitelist.Runs{Ready: ids})
		expect := func(what string, want admin.RunCounts) {
			t.Helper()
			for i, n := range m.nodes {
				found, err := n.LocateImage(t.Context(), "pos/till", oci.Reference{Tag: "stable"}, admin.SiteSelector{Site: "*"})
				if err != nil || found.RunCounts != want {
					t.Fatalf("%s: node %d counts %+v, %v, want %+v", what, i, found.RunCounts, err, want)
				}
			}
		}

		hashOnly := ready
		hashOnly.Runs = nil
		m.want(m.send(1, "PUT", sitelist.ReportPath, shop.credentials(), toJSON(hashOnly)), http.StatusOK, `"wantsRuns":true`)
		expect("an unknown hash", admin.RunCounts{RunningUnknown: 2})
		shop.report(1, ready)
		other.report(1, hashOnly)
		m.nodes[1].storeSummaries(t.Context(), 0)
		expect("a shared hash", admin.RunCounts{Running: 2})

		shop.report(0, withRuns(complete, sitelist.Runs{Unready: ids}))
		expect("a newer report at another node", admin.RunCounts{Running: 1, Unready: 1})
		if n := m.nodes[0].storeSummaries(t.Context(), 0); n > 0 {
			t.Errorf("a change of readiness has stored %d summaries, want none", n)
		}

		forged := withRuns(complete, sitelist.Runs{Unready: ids})
		forged.RunsHash = ready.RunsHash
		m.want(m.send(1, "PUT", sitelist.ReportPath, shop.credentials(), toJSON(forged)), http.StatusBadRequest, "do not match their hash")
	})
}

func TestOtherNodesLearnOfRunningProblemsInTime(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		shop := m.addSite("shop-1", "pos/**")
		expectAfter := func(summary sitelist.RunningSummary, wait time.Duration, blocked, unstored int) {
			t.Helper()
			shop.report(1, sitelist.Report{Running: summary})
			m.nodes[1].storeSummaries(t.Context(), minSummaryAge)
			m.skew.Add(int64(wait))
			for i, n := range m.nodes {
				if b, u := n.CountRunningBlocked(), n.CountRunningUnstored(); b != blocked || u != unstored {
					t.Fatalf("%s after %+v, node %d counts %d and %d sites, want %d and %d", wait, summary, i, b, u, blocked, unstored)
				}
			}
		}
		delay := unstoredDelayIntervals * m.nodes[0].cfg.SummaryInterval
		expectAfter(sitelist.RunningSummary{Images: 1}, 0, 0, 0)
		expectAfter(sitelist.RunningSummary{Images: 1, Held: 1}, delay, 0, 0)
		expectAfter(sitelist.RunningSummary{Images: 1, Pending: 1}, delay, 0, 0)
		expectAfter(sitelist.RunningSummary{Images: 1}, delay-time.Minute, 0, 0)
		expectAfter(sitelist.RunningSummary{Images: 2}, time.Minute, 0, 1)
		expectAfter(sitelist.RunningSummary{Images: 2, Blocked: 1}, 0, 1, 1)
	})
}

func TestPullSufficesToCountSitesOnlyForAMirroredImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		_, _, err := m.nodes[0].auth.AddUser(t.Context(), "test", "ci", rootPassword, false)
		m.must(err)
		const policy = `{"anonymous":{"pull":["up.example/public"]},"rules":[{"who":["ci"],"repositories":["pos/**","up.example/pos/**"],"allow":["pull"]}]}`
		m.want(m.send(0, "PUT", "/flotilla/v1/policy", basic("root", rootPassword), policy), http.StatusOK, "")
		shop := m.addSite("shop-1", "up.example/**")
		for name, row := range map[string]struct {
			login, repo string
			isAllowed   bool
		}{
			"an account that may pull":  {basic("ci", rootPassword), "up.example/pos/till", true},
			"but not this repository":   {basic("ci", rootPassword), "up.example/other", false},
			"a repository with pushes":  {basic("ci", rootPassword), "pos/till", false},
			"anonymous, which may pull": {"", "up.example/public", false},
			"a site that may pull":      {shop.credentials(), "up.example/pos/till", false},
		} {
			got := m.send(0, "GET", "/flotilla/v1/site-where?site=*&ref=stable&repo="+row.repo, row.login, "")
			isRefused := got.status == http.StatusUnauthorized || got.status == http.StatusForbidden
			if isRefused == row.isAllowed || (row.isAllowed && got.status != http.StatusNotFound) {
				t.Errorf("%s asks for an absent tag: %d %s, want it allowed: %t", name, got.status, got.body, row.isAllowed)
			}
		}
	})
}
