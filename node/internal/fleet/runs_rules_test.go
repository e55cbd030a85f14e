package fleet

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// newRunningView returns an enrolled site that has just reported runs.
func newRunningView(name string, runs sitelist.Runs) siteView {
	v := siteView{site: &site{name: name}, isOnline: true, isUseKnown: true, at: time.Now()}
	v.site.SecretHash = "enrolled"
	v.list.content = &content{}
	v.known = observation{LastContact: v.at, Reported: v.at, Report: withRuns(sitelist.Report{}, runs), BlockedRuns: runs.Blocked}
	return v
}

func runIDsOf(names ...string) (ids []string) {
	for _, name := range names {
		ids = append(ids, sitelist.RunID(digest.FromString(name)))
	}
	return ids
}

func TestLimitsOfWhatCountsAsRunning(t *testing.T) {
	t.Parallel()
	const every = time.Hour
	silentFor := func(d time.Duration) func(*siteView) {
		return func(v *siteView) { v.known.LastContact = v.at.Add(-d) }
	}
	reportedBefore := func(d time.Duration, hasSilentMember bool) func(*siteView) {
		return func(v *siteView) {
			v.known.Reported = v.at.Add(-d)
			v.hasSilentMember = hasSilentMember
		}
	}
	const maxAge = sitelist.IdleReportInterval + offlineTimeout + 2*every

	for name, row := range map[string]struct {
		change  func(*siteView)
		isKnown bool
	}{
		"no link":                        {func(v *siteView) { v.site.SecretHash = "" }, false},
		"one lost poll":                  {silentFor(runsSilenceTimeout + 2*every), true},
		"more than that":                 {silentFor(runsSilenceTimeout + 2*every + 1), false},
		"the oldest report":              {reportedBefore(maxAge, false), true},
		"an older one":                   {reportedBefore(maxAge+1, false), false},
		"the oldest beside a silent one": {reportedBefore(runsDoubtTimeout, true), true},
		"an older one beside that":       {reportedBefore(runsDoubtTimeout+1, true), false},
	} {
		v := newRunningView("shop", sitelist.Runs{})
		v.site.Settings.Every = every
		row.change(&v)

		if why := v.explainUnknownRuns(); (why == "") != row.isKnown {
			t.Errorf("%s: the runs are unknown because %q; want them known: %t", name, why, row.isKnown)
		}
	}
}

// Each cause has its own remedy, so none may pass for another.
func TestUnknownRunsHaveDistinctExplanations(t *testing.T) {
	t.Parallel()
	causeOf := map[string]string{}
	for name, change := range map[string]func(*siteView){
		"no report":     func(v *siteView) { v.known = observation{} },
		"no agent":      func(v *siteView) { v.known.Report = sitelist.Report{} },
		"an old site":   func(v *siteView) { v.known.Report = sitelist.Report{Running: sitelist.RunningSummary{Machines: 1}} },
		"only a hash":   func(v *siteView) { v.known.Report.Runs = nil },
		"an old report": func(v *siteView) { v.known.Reported = v.at.Add(-24 * time.Hour) },
	} {
		v := newRunningView("shop", sitelist.Runs{})
		change(&v)

		why := v.explainUnknownRuns()
		if other, exists := causeOf[why]; exists || why == "" {
			t.Errorf("%s is explained by %q, like %q; want an explanation of its own", name, why, other)
		}
		causeOf[why] = name
	}
}

func TestAnotherVersionCountsOnlyForAnImageWithoutPods(t *testing.T) {
	t.Parallel()
	image := func(repo, name string) sitelist.Image {
		return sitelist.Image{Repo: repo, Tag: name, Digest: digest.FromString(name)}
	}
	release := []sitelist.Image{image("pay", "pay2"), image("pay", "chart2"), image("till", "till2")}
	listed := append([]sitelist.Image{image("menu", "menu1"), image("pay", "pay1"), image("till", "till1")}, release...)

	for name, row := range map[string]struct {
		runs sitelist.Runs
		want admin.RunState
	}{
		"a chart beside a ready image":  {sitelist.Runs{Ready: runIDsOf("pay1", "pay2")}, admin.RunReady},
		"an image outside the release":  {sitelist.Runs{Ready: runIDsOf("pay2"), Unready: runIDsOf("menu1")}, admin.RunReady},
		"an unknown image with pods":    {sitelist.Runs{Ready: runIDsOf("pay2", "till1"), Unknown: runIDsOf("till2")}, admin.RunUnknown},
		"an earlier version is unknown": {sitelist.Runs{Ready: runIDsOf("pay2"), Unknown: runIDsOf("till1")}, admin.RunAbsent},
		"another ring runs":             {sitelist.Runs{Ready: runIDsOf("pay2", "till1")}, admin.RunAbsent},
		"unready beside unknown":        {sitelist.Runs{Unready: runIDsOf("pay2"), Unknown: runIDsOf("till2")}, admin.RunUnready},
	} {
		v := newRunningView("shop", row.runs)
		v.list.content.images = listed

		if got := v.judgeRelease(release); got != row.want {
			t.Errorf("%s: the release is %s, want %s", name, got, row.want)
		}
	}
}

func TestSitesWithEqualRunsAreJudgedByTheirOwnContact(t *testing.T) {
	t.Parallel()
	ready := sitelist.Runs{Ready: runIDsOf("till")}
	views := []siteView{
		newRunningView("offline first", ready),
		newRunningView("ready", ready),
		newRunningView("offline later", ready),
		newRunningView("unready", sitelist.Runs{Unready: ready.Ready}),
	}
	views[0].isOnline = false
	views[2].isOnline = false
	class := &SiteClass{}
	for i := range views {
		class.members = append(class.members, &views[i])
	}

	var got admin.RunCounts
	class.CountRuns(&got, []sitelist.Image{{Repo: "till", Digest: digest.FromString("till")}})

	if want := (admin.RunCounts{Running: 1, Unready: 1, RunningUnknown: 2}); got != want {
		t.Errorf("the counts are %+v, want %+v", got, want)
	}
}

func TestAnImageRunsOnlyWhereItIsServed(t *testing.T) {
	t.Parallel()
	ready := newRunningView("ready", sitelist.Runs{Ready: runIDsOf("till")})
	unready := newRunningView("unready", sitelist.Runs{Unready: runIDsOf("till")})
	result := admin.ImageAtSites{Digest: digest.FromString("till")}

	states := []admin.RunState{ready.addRun(&result, false), ready.addRun(&result, true)}
	for range maxLackingSites + 1 {
		unready.addRun(&result, true)
	}

	if want := []admin.RunState{admin.RunUnknown, admin.RunReady}; !slices.Equal(states, want) {
		t.Errorf("without and with the image, a site is %v, want %v", states, want)
	}
	if want := (admin.RunCounts{Running: 1, Unready: maxLackingSites + 1, RunningUnknown: 1}); result.RunCounts != want {
		t.Errorf("the counts are %+v, want %+v", result.RunCounts, want)
	}
	if len(result.NotRunningAt) != maxLackingSites {
		t.Fatalf("%d sites are named, want %d", len(result.NotRunningAt), maxLackingSites)
	}
	if got := result.NotRunningAt[0]; got.Name != "unready" || got.State != admin.RunUnready || got.Why == "" {
		t.Errorf("the first named site is %+v, want the unready one with a reason", got)
	}
}

func TestDetailsHaveTheStatesOfServedTagsWithPods(t *testing.T) {
	t.Parallel()
	versions := map[string]admin.TagAtSite{"till": {Served: digest.FromString("till")}, "chart": {Served: digest.FromString("chart")}, "unset": {}}
	for name, row := range map[string]struct {
		runs     sitelist.Runs
		isOnline bool
		want     map[string]admin.RunState
	}{
		"all machines report": {sitelist.Runs{Ready: runIDsOf("till")}, true, map[string]admin.RunState{"till": admin.RunReady}},
		"a silent machine":    {sitelist.Runs{IsPartial: true}, true, map[string]admin.RunState{"till": admin.RunUnknown, "chart": admin.RunUnknown}},
		"offline":             {sitelist.Runs{Ready: runIDsOf("till")}, false, nil},
	} {
		v := newRunningView("shop", row.runs)
		v.isOnline = row.isOnline
		details := admin.SiteDetails{Versions: versions}

		v.addRuns(&details)

		if !maps.Equal(details.Runs, row.want) || (details.RunsUnknown == "") != row.isOnline {
			t.Errorf("%s: the states are %v, unknown because %q; want %v", name, details.Runs, details.RunsUnknown, row.want)
		}
	}
}

func TestOnlyTheMemberThatHeardTheLastReportVouchesForItsRuns(t *testing.T) {
	t.Parallel()
	now := time.Now()
	for name, row := range map[string]struct {
		heard, known time.Time
		isTaken      bool
	}{
		"the last report":   {now, now, true},
		"an earlier report": {now.Add(-time.Second), now, false},
		"no report":         {time.Time{}, time.Time{}, false},
	} {
		v := newRunningView("shop", sitelist.Runs{Ready: runIDsOf("till")})
		heard := v.known
		heard.Reported = row.heard
		var answer surveyResponse
		answer.moveRuns(&heard)
		answer.moveRuns(&observation{Report: withRuns(sitelist.Report{}, sitelist.Runs{})})
		answer.Heard = map[string]observation{"shop": heard}
		v.known.Reported = row.known
		v.known.Report.Runs = nil

		v.takeRuns([]surveyResponse{answer})

		if isTaken := v.known.Report.Runs != nil; isTaken != row.isTaken || heard.Report.Runs != nil {
			t.Errorf("%s: the runs are taken: %t, want %t; the observation repeats %v, want nil", name, isTaken, row.isTaken, heard.Report.Runs)
		}
	}

	withoutRuns := observation{Reported: now, Report: sitelist.Report{RunsHash: "hash"}}
	new(surveyResponse).moveRuns(&withoutRuns)
	if !withoutRuns.RunsReported.IsZero() {
		t.Error("a member that has only the hash vouches for the runs, want it not to")
	}
}

func TestSharedRunsAreBoundedAndKeepThoseOfSites(t *testing.T) {
	t.Parallel()
	c := New()
	kept := withRuns(sitelist.Report{}, sitelist.Runs{IsPartial: true})
	c.contacts["shop"] = &observation{Report: kept}
	c.contacts["asked"] = &observation{Report: sitelist.Report{RunsHash: "unknown"}}
	c.contacts["older"] = &observation{}
	c.shareRuns(kept)

	largest := 0
	for i := range 20 {
		report := withRuns(sitelist.Report{}, sitelist.Runs{Omitted: i})
		if got := c.shareRuns(report); got != report.Runs {
			t.Fatalf("new runs give %+v, want %+v", got, report.Runs)
		}
		largest = max(largest, len(c.runs))
	}

	if want := 2*len(c.contacts) + 1; largest != want {
		t.Errorf("the table had up to %d values, want %d", largest, want)
	}
	if got := c.shareRuns(withRuns(sitelist.Report{}, *kept.Runs)); got != kept.Runs {
		t.Errorf("runs that equal those of a site give %p, want the shared %p", got, kept.Runs)
	}
	if got := c.shareRuns(sitelist.Report{RunsHash: "unknown"}); got != nil || slices.Contains(slices.Collect(maps.Values(c.runs)), nil) {
		t.Errorf("an unknown hash gives %+v and the table %v, want nil and no entry for it", got, c.runs)
	}
	for name, want := range map[string]bool{"shop": false, "asked": true, "older": false, "absent": false} {
		if got := c.WantsRuns(name); got != want {
			t.Errorf("the runs of %s are wanted: %t, want %t", name, got, want)
		}
	}
}

func TestWhatAnObservationKeepsOfRunningProblems(t *testing.T) {
	t.Parallel()
	now, earlier := time.Unix(200, 0), time.Unix(100, 0)
	old, recent := runIDsOf("old"), runIDsOf("new")
	for name, row := range map[string]struct {
		report      sitelist.Report
		before      time.Time
		wantBlocked []string
		wantSince   time.Time
	}{
		"new runs": {sitelist.Report{Runs: &sitelist.Runs{Blocked: recent}}, earlier, recent, time.Time{}},
		"a restarted site": {
			sitelist.Report{Runs: &sitelist.Runs{IsPartial: true}, RunDetails: sitelist.RunDetails{AwaitsAgents: true}},
			earlier, old, time.Time{},
		},
		"a silent machine":  {sitelist.Report{Runs: &sitelist.Runs{IsPartial: true}}, earlier, nil, time.Time{}},
		"only a count":      {sitelist.Report{Running: sitelist.RunningSummary{Blocked: 1}}, earlier, old, time.Time{}},
		"an unstored image": {sitelist.Report{Running: sitelist.RunningSummary{Images: 1}}, time.Time{}, nil, now},
		"still unstored":    {sitelist.Report{Running: sitelist.RunningSummary{Images: 1}}, earlier, nil, earlier},
	} {
		o := observation{Report: row.report, Reported: now, BlockedRuns: runIDsOf("outdated"), UnstoredSince: time.Unix(1, 0)}

		o.noteRunningProblems(&observation{BlockedRuns: old, UnstoredSince: row.before})

		if !slices.Equal(o.BlockedRuns, row.wantBlocked) || !o.UnstoredSince.Equal(row.wantSince) {
			t.Errorf("%s: blocked are %v, unstored since %v; want %v and %v", name, o.BlockedRuns, o.UnstoredSince, row.wantBlocked, row.wantSince)
		}
	}
}

func TestWhichRunningProblemsOtherNodesMustLearnAtOnce(t *testing.T) {
	t.Parallel()
	blocked := func(count int, names ...string) observation {
		return observation{Report: sitelist.Report{Running: sitelist.RunningSummary{Blocked: count}}, BlockedRuns: runIDsOf(names...)}
	}
	unstored := observation{UnstoredSince: time.Unix(1, 0)}
	for name, row := range map[string]struct {
		stored, next observation
		want         bool
	}{
		"the same blocked image":  {blocked(1, "a"), blocked(1, "a"), false},
		"one more, without an ID": {blocked(1, "a"), blocked(2, "a"), true},
		"another in its place":    {blocked(1, "a"), blocked(1, "b"), true},
		"one less":                {blocked(2, "a", "b"), blocked(1, "b"), false},
		"an image is unstored":    {observation{}, unstored, false},
		"it stays so":             {unstored, unstored, false},
		"it is stored":            {unstored, observation{}, true},
	} {
		if got := row.next.changesWarningsOf(&row.stored); got != row.want {
			t.Errorf("%s: the summary is urgent: %t, want %t", name, got, row.want)
		}
	}
}

func TestWhereEachBlockedImageRuns(t *testing.T) {
	t.Parallel()
	blocks := []sitelist.Block{
		{Digest: digest.FromString("first")},
		{Digest: digest.FromString("second"), Parts: []digest.Digest{digest.FromString("platform")}},
	}
	ranks := blockRanks{"first": 1, "second": 2}
	confirming := func(mark string, blocked ...string) siteView {
		v := newRunningView("shop", sitelist.Runs{Blocked: runIDsOf(blocked...)})
		v.known.Report.Blocks = []string{mark}
		return v
	}
	offline := confirming("second")
	offline.isOnline = false
	counted := confirming("second")
	counted.known.Report.Running.Blocked = 1
	pending := siteView{site: &site{name: "shop"}, list: siteList{content: &content{}}}

	for name, row := range map[string]struct {
		view      siteView
		want      string // for each block, the sites that run it and the number of those that may
		isRunning bool
		indexes   []int
	}{
		"both are ruled out": {confirming("second"), "[]0 []0 ", false, nil},
		"one is unconfirmed": {confirming("first"), "[]0 []1 ", false, nil},
		"none is confirmed":  {confirming(""), "[]1 []1 ", false, nil},
		"offline":            {offline, "[]1 []1 ", false, nil},
		"never had a list":   {pending, "[]0 []0 ", false, nil},
		"a platform runs":    {confirming("second", "platform"), "[]0 [shop]0 ", true, []int{1}},
		"all run":            {confirming("second", "second", "first", "platform"), "[shop]0 [shop]0 ", true, []int{0, 1}},
		"a block of its own": {counted, "[]0 []0 ", true, nil},
	} {
		list := admin.BlockList{Blocks: []admin.Block{{Block: blocks[0]}, {Block: blocks[1]}}}
		sites := []siteView{row.view}

		addRunningAt(&list, survey{sites: sites}, ranks)

		got := ""
		for _, b := range list.Blocks {
			got += fmt.Sprintf("%v%d ", b.RunningAt.Sites.Names, b.RunningAt.Unknown)
		}
		if got != row.want {
			t.Errorf("%s: the blocks run at %q, want %q", name, got, row.want)
		}

		var want []admin.SiteRunningBlocked
		if row.isRunning {
			want = []admin.SiteRunningBlocked{{Name: "shop", Reported: row.view.known.Reported}}
			want[0].State, _ = row.view.state()
			for _, i := range row.indexes {
				want[0].Blocks = append(want[0].Blocks, blocks[i].Digest)
			}
		}
		e := &evaluation{directives: sitelist.Directives{Blocks: blocks}}
		if listed := e.listRunningBlocked(sites); !reflect.DeepEqual(list.Running, want) || !reflect.DeepEqual(listed, want) {
			t.Errorf("%s: the sites with a blocked image are %+v and %+v, want %+v", name, list.Running, listed, want)
		}
	}
}

func TestABlockCountsAllSitesThatRunItAndNamesAFew(t *testing.T) {
	t.Parallel()
	list := admin.BlockList{Blocks: []admin.Block{{Block: sitelist.Block{Digest: digest.FromString("bad")}}}}
	v := newRunningView("shop", sitelist.Runs{Blocked: runIDsOf("bad")})

	addRunningAt(&list, survey{sites: slices.Repeat([]siteView{v}, maxNamedSites+1)}, nil)

	if got := list.Blocks[0].RunningAt.Sites; got.Count != maxNamedSites+1 || len(got.Names) != maxNamedSites {
		t.Errorf("the block runs at %+v, want %d sites of which %d are named", got, maxNamedSites+1, maxNamedSites)
	}
}

func TestEachRunningProblemHasItsOwnWarning(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		shop := m.addSite("shop", "**")
		n := m.nodes[0]
		texts := map[string]bool{}
		for _, row := range []struct {
			summary           sitelist.RunningSummary
			blocked, unstored int
		}{
			{sitelist.RunningSummary{Images: 1, Held: 1}, 0, 0},
			{sitelist.RunningSummary{Images: 1, Blocked: 1}, 1, 0},
			{sitelist.RunningSummary{Images: 1}, 0, 1},
			{sitelist.RunningSummary{Images: 2, Blocked: 1}, 1, 1},
		} {
			shop.report(0, sitelist.Report{Running: row.summary})
			m.skew.Add(int64(unstoredDelayIntervals * n.cfg.SummaryInterval))

			blocked, unstored := n.RunningBlockedWarnings(), n.RunningUnstoredWarnings()
			if len(blocked) != row.blocked || len(unstored) != row.unstored {
				t.Errorf("%+v gives the warnings %q and %q, want %d and %d", row.summary, blocked, unstored, row.blocked, row.unstored)
			}
			text := describeRunningProblems(row.summary)
			if texts[text] || (text == "") != (row.blocked+row.unstored == 0) {
				t.Errorf("%+v is described by %q, want a text of its own, and none without a problem", row.summary, text)
			}
			texts[text] = true

			if all := fmt.Sprint(blocked, unstored, text); strings.Count(all, ": 1") != 2*(row.blocked+row.unstored) {
				t.Errorf("%+v gives the texts %s, want each problem with the count 1", row.summary, all)
			}
		}
	})
}

func TestAPlatformOfTwoBlockedIndexesCountsForBoth(t *testing.T) {
	t.Parallel()
	shared := []digest.Digest{digest.FromString("platform")}
	finder := newBlockFinder([]sitelist.Block{{Digest: digest.FromString("a"), Parts: shared}, {Digest: digest.FromString("b"), Parts: shared}})
	v := newRunningView("shop", sitelist.Runs{Blocked: runIDsOf("platform")})

	// The site lacks the newest block, and this node has only its summary.
	v.directives = "new"
	v.known.Report.Runs = nil

	if got := finder.findRunning(&v); !slices.Equal(got, []int{0, 1}) {
		t.Errorf("the running blocks are %v, want both", got)
	}
}

func TestAnOlderSiteRunsABlockedImageByItsListOfUse(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		use := sitelist.Use{Images: []sitelist.UsedImage{{Repo: "app", Digest: digest.FromString("test-block/a"), Running: true}}}
		m.addSite("shop", "**").report(0, sitelist.Report{Use: use.Limit(sitelist.MaxUseBytes)})
		m.setTestBlock("a", []byte("bad"))
		_, err := m.nodes[0].syncEvaluation(t.Context())
		m.must(err)

		if got := m.nodes[0].CountRunningBlocked(); got != 1 {
			t.Errorf("%d sites run a blocked image, want 1", got)
		}
	})
}

func TestAnUnstoredImageInAnOlderSummaryAgesFromItsReport(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 0)
		n := m.nodes[0]
		m.addSite("shop", "**").report(0, sitelist.Report{Running: sitelist.RunningSummary{Images: 1}})
		n.contactsMu.Lock()
		n.contacts["shop"].UnstoredSince = time.Time{}
		n.contactsMu.Unlock()

		before := n.CountRunningUnstored()
		m.skew.Add(int64(unstoredDelayIntervals * n.cfg.SummaryInterval))

		if after := n.CountRunningUnstored(); before != 0 || after != 1 {
			t.Errorf("%d sites count before the delay and %d after it, want 0 and 1", before, after)
		}
	})
}
