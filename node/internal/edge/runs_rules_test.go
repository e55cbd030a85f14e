package edge

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/running"
)

func runIDsOf(contents ...string) (ids []string) {
	for _, content := range contents {
		ids = append(ids, sitelist.RunID(digestOf(content)))
	}
	slices.Sort(ids)
	return ids
}

// podSite is a site whose containers the test sets.
type podSite struct {
	*testMesh
	reporter   *runsReporter
	containers running.Containers
	hasAgents  bool
	looks      int // calls of SiteConfig.ListContainers
}

func runAtPodSite(t *testing.T, test func(*testing.T, *podSite)) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		s := &podSite{testMesh: newTestMesh(t), hasAgents: true}
		s.reporter = newRunsReporter(NewSite(SiteConfig{
			Applier: s.Applier,
			Log:     slog.New(slog.DiscardHandler),
			ListContainers: func(context.Context) (running.Containers, bool) {
				s.looks++
				return s.containers, s.hasAgents
			},
		}))
		test(t, s)
	})
}

// runReady replaces the containers with ready ones in the repository a, which have just been reported.
func (s *podSite) runReady(contents ...string) {
	s.containers.All = nil
	for _, content := range contents {
		c := running.Container{Repo: "a", Manifests: []digest.Digest{digestOf(content)}, State: admin.ContainerReady, Reported: time.Now()}
		s.containers.All = append(s.containers.All, c)
	}
}

// expectRuns looks at the containers after the idle interval, and compares the runs.
func (s *podSite) expectRuns(when string, want sitelist.Runs) {
	s.t.Helper()
	time.Sleep(runsIdleInterval)
	s.reporter.refresh(s.t.Context(), &sitelist.Report{})
	if got := s.reporter.current; hashRuns(got) != want.ComputeHash() {
		s.t.Errorf("%s, the runs are %+v, want %+v", when, got, want)
	}
}

func listChildren(index testImage) (digests []digest.Digest) {
	for _, child := range index.children {
		digests = append(digests, child.Digest)
	}
	slices.Sort(digests)
	return digests
}

func TestAServedTagKnowsItsPlatformsAndItsPreviousImage(t *testing.T) {
	runAtPodSite(t, func(t *testing.T, s *podSite) {
		first, second, third, signature := newIndex("1"), newIndex("2"), newIndex("3"), newImage("signature")
		expect := func(when string, want ...servedTag) {
			t.Helper()
			byRepo, err := s.reporter.site.readServedTags(func(repo string) bool { return repo == "a" })
			for _, tag := range byRepo["a"] {
				slices.Sort(tag.platforms)
				slices.Sort(tag.previousPlatforms)
			}
			if !reflect.DeepEqual(byRepo["a"], want) || len(byRepo["b"]) > 0 || err != nil {
				t.Errorf("%s, the served tags are %+v, %v; want %+v", when, byRepo, err, want)
			}
		}
		served := func(tag string, current, previous testImage) servedTag {
			return servedTag{
				Name:   sitelist.Name{Repo: "a", Tag: tag},
				digest: current.Digest, platforms: listChildren(current),
				previous: previous.Digest, previousPlatforms: listChildren(previous),
			}
		}
		expect("without a list")

		s.place("a", first, second, third, signature)
		s.place("b", first)
		others := []sitelist.Image{first.as("a:u"), newImage("absent").as("a:t"), signature.as(expandSignatureTag("a:sig")), first.as("b:v")}
		s.apply(append(others, first.as("a:v"))...)
		s.apply(append(others, second.as("a:v"))...)
		unmoved := served("u", first, testImage{})
		expect("after a switch", unmoved, served("v", second, first))

		s.must(s.catalog.SetTags(t.Context(), []metadata.TagTarget{{Repo: "a", Tag: "v", Digest: third.Digest}}))
		expect("before the ledger has the next switch", unmoved, served("v", third, second))

		_, err := s.catalog.DeleteManifest(t.Context(), "a", second.Digest)
		s.must(err)
		expect("after the deletion of the previous image", unmoved, served("v", third, testImage{Manifest: oci.Manifest{Digest: second.Digest}}))
	})
}

func TestTheWorstTagOfAnImageGivesItsState(t *testing.T) {
	t.Parallel()
	pod := func(tag, state string, contents ...string) running.Container {
		c := running.Container{Repo: "a", Tag: tag, State: state}
		for _, content := range contents {
			c.Manifests = append(c.Manifests, digestOf(content))
		}
		return c
	}
	const ready, unready = admin.ContainerReady, admin.ContainerUnready
	type pods = []running.Container
	served := map[string][]servedTag{"a": {
		{Name: parseName("a:x"), digest: digestOf("2"), previous: digestOf("1"), previousPlatforms: []digest.Digest{digestOf("1 arm64")}},
		{Name: parseName("a:y"), digest: digestOf("2")},
		{Name: parseName("a:z"), digest: digestOf("3")},
	}}
	good := pod("", ready, "2")
	two, three := runIDsOf("2"), runIDsOf("3")

	for name, row := range map[string]struct {
		containers running.Containers
		want       sitelist.Runs
	}{
		"the first tag fails":         {running.Containers{All: pods{good, pod("x", unready)}}, sitelist.Runs{Unready: two}},
		"the last tag fails":          {running.Containers{All: pods{pod("y", unready), good}}, sitelist.Runs{Unready: two}},
		"unready before unknown":      {running.Containers{All: pods{pod("x", unready), pod("x", "")}}, sitelist.Runs{Unready: two}},
		"no digest and no listed tag": {running.Containers{All: pods{pod("other", ready)}}, sitelist.Runs{}},
		"the previous image by a lost tag": {
			running.Containers{All: pods{good, pod("z", ready, "3"), pod("old", ready, "1")}}, sitelist.Runs{Unready: two, Ready: three},
		},
		"its platform by a lost tag": {
			running.Containers{All: pods{good, pod("z", ready, "3"), pod("old", ready, "1 arm64")}}, sitelist.Runs{Unready: two, Ready: three},
		},
		"the previous image by a moved tag": {
			running.Containers{All: pods{good, pod("z", ready, "1")}}, sitelist.Runs{Unready: runIDsOf("2", "3")},
		},
		"a blocked image by its own tag": {
			running.Containers{All: pods{good, pod("old", ready, "index", "bad")}, Blocked: []digest.Digest{digestOf("bad")}},
			sitelist.Runs{Unready: runIDsOf("2", "3"), Blocked: runIDsOf("bad")},
		},
		"a failure beside a silent machine": {
			running.Containers{All: pods{pod("x", unready), pod("z", "")}, Silence: "n2 is off"}, sitelist.Runs{Unready: two, IsPartial: true},
		},
	} {
		if got, _ := judgeRuns(row.containers, served); got.ComputeHash() != row.want.ComputeHash() {
			t.Errorf("%s: the runs are %+v, want %+v", name, got, row.want)
		}
	}
}

func TestTheCentreLearnsOfAnImportInAnyState(t *testing.T) {
	runAtPodSite(t, func(t *testing.T, s *podSite) {
		image := newImage("1")
		id := sitelist.RunID(image.Digest)
		s.place("a", image)
		s.apply(image.as("a:v"))
		imported := running.Container{Repo: "a", Tag: "v", Manifests: []digest.Digest{image.Digest}, Evidence: running.Assumed}
		crashing := imported
		crashing.State = admin.ContainerUnready

		for name, row := range map[string]struct {
			all, imported []running.Container
			want          bool
		}{
			"a Job":                      {nil, []running.Container{imported}, true},
			"a pod that crashes":         {[]running.Container{crashing}, []running.Container{crashing}, true},
			"a pod that is being pulled": {[]running.Container{crashing}, nil, false},
			// The centre would take the mark to mean that the agent tells the states.
			"an agent without states": {[]running.Container{imported}, []running.Container{imported}, false},
		} {
			s.containers = running.Containers{All: row.all, Imported: row.imported}

			_, details := s.reporter.findRuns(t.Context())

			if cause := details.FindCause(id); len(details.Causes) != 1 || cause.Text == "" || cause.IsImported != row.want {
				t.Errorf("for %s, the causes are %+v, want one that is imported: %t", name, details.Causes, row.want)
			}
		}
	})
}

func TestContainersAreReadAgainAtEachChangeAndOftenAfterIt(t *testing.T) {
	runAtPodSite(t, func(t *testing.T, s *podSite) {
		s.containers.Blocked = []digest.Digest{digestOf("bad")}
		report := sitelist.Report{Directives: sitelist.NoDirectives}
		wait := func(d time.Duration) func() { return func() { time.Sleep(d) } }

		for _, step := range []struct {
			what   string
			change func()
			looks  bool
		}{
			{"the start", wait(0), true},
			{"just before the short interval", wait(runsRolloutInterval - 1), false},
			{"the short interval", wait(1), true},
			{"a complete list", func() { report.Complete = "a" }, true},
			{"a new list", func() { report.Current = "b" }, true},
			{"an incomplete tag", func() { report.IncompleteCount = 1 }, true},
			{"new directives", func() { report.Directives = "c" }, true},
			{"a change of the ledger", func() { s.applyInTurn("a:v=1") }, true},
			{"almost the end of the rollout", wait(runsRolloutPeriod - runsRolloutInterval), true},
			{"the short interval after its end", wait(runsRolloutInterval), false},
			{"the long interval", wait(runsIdleInterval - runsRolloutInterval), true},
		} {
			before := s.looks
			report.Running.Blocked = 0
			step.change()

			s.reporter.refresh(t.Context(), &report)

			if looks := s.looks > before; looks != step.looks || report.Running.Blocked != 1 {
				t.Errorf("after %s, the containers are read: %t, and %d images count as blocked; want %t and 1",
					step.what, looks, report.Running.Blocked, step.looks)
			}
		}

		s.hasAgents = false
		report = sitelist.Report{Running: sitelist.RunningSummary{Blocked: 2}}
		s.reporter.refresh(t.Context(), &report)
		s.reporter.addTo(&report)
		if report.RunsHash != "" || report.Running.Blocked != 2 {
			t.Errorf("without agents, the report has the runs %q and %d blocked images; want none and the summary's 2",
				report.RunsHash, report.Running.Blocked)
		}
	})
}

func TestAnImageThatReturnsMustBeReportedReadyAgain(t *testing.T) {
	runAtPodSite(t, func(t *testing.T, s *podSite) {
		ready := sitelist.Runs{Ready: runIDsOf("1")}
		s.applyInTurn("a:v=1 a:w=1")
		s.runReady("1")
		s.expectRuns("at the start", ready)
		s.reporter.reportIfNeeded(sitelist.Runs{Unready: ready.Ready})
		s.reporter.reportIfNeeded(ready)
		s.reporter.reportIfNeeded(sitelist.Runs{Unready: ready.Ready})

		// The pods come and go, and another tag keeps the image served.
		s.runReady()
		s.expectRuns("without pods", sitelist.Runs{})
		s.runReady("1")
		s.expectRuns("with the same pods again", ready)
		if s.reporter.hasFirstNews() {
			t.Error("the return of the same pods is news, want it to wait for the allowance")
		}
		s.applyInTurn("a:v=2 a:w=1")
		s.expectRuns("after a release", ready)
		s.runReady()
		s.expectRuns("without pods after that", sitelist.Runs{})
		s.runReady("1")

		s.applyInTurn("a:v=1 a:w=1")

		s.expectRuns("with a report from before the rollback", sitelist.Runs{Unknown: ready.Ready})
		s.expectRuns("with that report at the next look", sitelist.Runs{Unknown: ready.Ready})
		s.runReady("1")
		s.expectRuns("with a later report", ready)
		if len(s.reporter.isTold) > 0 {
			t.Errorf("after the rollback, %v count as told, want every state to be news", s.reporter.isTold)
		}
	})
}

func TestTheReporterForgetsTagsThatAreNoLongerServed(t *testing.T) {
	runAtPodSite(t, func(t *testing.T, s *podSite) {
		for _, next := range []string{"a:w=2", "b:v=2"} {
			s.applyInTurn("a:v=1 older")
			s.runReady("1")
			s.expectRuns("at first", sitelist.Runs{Ready: runIDsOf("1")})
			s.reporter.reportIfNeeded(*s.reporter.current)

			s.applyInTurn(next + " older")
			s.reporter.refresh(t.Context(), &sitelist.Report{})

			if _, isKnown := s.reporter.tags[parseName("a:v")]; isKnown || len(s.reporter.isTold) > 0 {
				t.Errorf("after the list %s, the reporter keeps %v and %v, want nothing of a:v", next, s.reporter.tags, s.reporter.isTold)
			}
		}
	})
}

// unreadableTags is a Catalog whose tags cannot be read.
type unreadableTags struct{ Catalog }

func (unreadableTags) TagHere(string, string) (metadata.TagDetails, error) {
	return metadata.TagDetails{}, oci.ErrUnavailable
}

func TestUnreadableTagsMakeTheRunsPartial(t *testing.T) {
	runAtPodSite(t, func(_ *testing.T, s *podSite) {
		s.applyInTurn("a:v=1")
		s.runReady("1")
		s.cfg.Catalog = unreadableTags{s.catalog}

		s.expectRuns("without the tags", sitelist.Runs{IsPartial: true})
	})
}

func TestWhatTheAllowanceOfRunsPaysFor(t *testing.T) {
	t.Parallel()
	const fullDebt = (runsBurstReports - 1) * runsReportInterval
	ready, unready := &sitelist.Runs{Ready: []string{"a"}}, &sitelist.Runs{Unready: []string{"a"}}
	blocked := &sitelist.Runs{Blocked: []string{"b"}}

	for name, row := range map[string]struct {
		sent, current  *sitelist.Runs
		isWanted       bool
		debt           time.Duration
		isDue, charges bool
	}{
		"bad news with the last of it":   {sent: ready, current: unready, debt: fullDebt, isDue: true, charges: true},
		"bad news beyond it":             {sent: ready, current: unready, debt: fullDebt + 1},
		"bad news after a long calm":     {sent: ready, current: unready, debt: -time.Hour, isDue: true, charges: true},
		"the agents are gone":            {sent: unready, isDue: true, charges: true},
		"the agents are back":            {current: unready, isDue: true, charges: true},
		"a blocked image has ended":      {sent: blocked, current: &sitelist.Runs{}, isDue: true, charges: true},
		"good news":                      {sent: unready, current: ready},
		"good news beside a ready image": {sent: &sitelist.Runs{Ready: ready.Ready, Unknown: []string{"b"}}, current: ready},
		"first news is free":             {sent: ready, current: &sitelist.Runs{Unready: []string{"new"}}, debt: 2 * fullDebt, isDue: true},
		"an answer is free":              {sent: ready, current: ready, isWanted: true, debt: 2 * fullDebt, isDue: true},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				r := newRunsReporter(NewSite(SiteConfig{}))
				r.isTold = map[runNews]bool{{"a", admin.RunReady}: true, {"a", admin.RunUnready}: true}
				r.sent = row.sent
				r.isWanted = row.isWanted
				r.paidUntil = time.Now().Add(row.debt)
				r.setCurrent(row.current)
				wantDebt := row.debt
				if row.charges {
					wantDebt = max(0, row.debt) + runsReportInterval
				}

				isDue := r.needsReport()
				var report sitelist.Report
				r.addTo(&report)
				r.recordResponse(report, sitelist.ReportResponse{})

				if debt := time.Until(r.paidUntil); isDue != row.isDue || debt != wantDebt {
					t.Errorf("a report is due: %t, and leaves a debt of %s; want %t and %s", isDue, debt, row.isDue, wantDebt)
				}
				if report.Runs != row.current || r.needsReport() {
					t.Errorf("the report has %+v, and another is due: %t; want %+v and none", report.Runs, r.needsReport(), row.current)
				}
			})
		})
	}
}

func TestTheCentreGetsRunsAgainOnlyIfTheReportLackedThem(t *testing.T) {
	t.Parallel()
	for runs, want := range map[*sitelist.Runs]bool{nil: true, {}: false} {
		r := newRunsReporter(NewSite(SiteConfig{}))

		r.recordResponse(sitelist.Report{Runs: runs}, sitelist.ReportResponse{WantsRuns: true})

		if got := r.needsReport(); got != want {
			t.Errorf("after a report with the runs %v, another is due: %t, want %t", runs, got, want)
		}
	}
}

func TestAChangeOfPodsThatEndsBeforeItsReportNeedsNone(t *testing.T) {
	t.Parallel()
	r := newRunsReporter(NewSite(SiteConfig{}))
	ready := sitelist.Runs{Ready: []string{"a"}}
	r.reportIfNeeded(ready)

	r.setCurrent(&sitelist.Runs{})
	r.setCurrent(&ready)

	var report sitelist.Report
	r.addTo(&report)
	if report.Runs != nil {
		t.Errorf("the next report has the runs %+v, want only their hash", report.Runs)
	}
}

func TestATagThatNoListHasSetIsServedWithoutAPreviousImage(t *testing.T) {
	runRows(t, map[string]string{"a tag of its own digest": "a:sig=1"}, func(m *testMesh, script string) {
		m.applyInTurn(script)
		m.must(m.cfg.Ledger.update(m.t.Context(), func(l *ledger) error {
			clear(l.Tags)
			return nil
		}))

		byRepo, err := NewSite(SiteConfig{Applier: m.Applier}).readServedTags(func(string) bool { return true })

		if tags := byRepo["a"]; len(tags) != 1 || tags[0].previous != "" || err != nil {
			m.t.Errorf("the served tags are %+v, %v; want one without a previous image", tags, err)
		}
	})
}

func TestAnImageThatHasJustBeenDeletedHasNoPlatforms(t *testing.T) {
	runRows(t, map[string]servedTag{"a served one": {digest: digestOf("gone")}}, func(m *testMesh, tag servedTag) {
		err := m.catalog.ViewTags(func(view *metadata.TagView) error { return addPlatforms(view, map[string][]servedTag{"a": {tag}}) })
		if err != nil {
			m.t.Errorf("reading its platforms gives %v, want no error", err)
		}
	})
}

// Without its platforms, the pods of an index would count as those of another image.
func TestADamagedImageIsNotTakenForOneWithoutPlatforms(t *testing.T) {
	image := newImage("damaged")
	runRows(t, map[string]servedTag{
		"a served one":   {digest: image.Digest},
		"a previous one": {digest: digestOf("gone"), previous: image.Digest},
	}, func(m *testMesh, tag servedTag) {
		if err := m.storeManifest(m.t.Context(), "a", image); err != nil {
			m.t.Fatal(err)
		}
		const manifestsOfA = "\x10a\x00m"
		damaged := catalogtest.CopyWithDamage(m.t, m.catalog, manifestsOfA)

		err := damaged.ViewTags(func(view *metadata.TagView) error { return addPlatforms(view, map[string][]servedTag{"a": {tag}}) })

		if err == nil {
			m.t.Error("reading its platforms succeeds, want an error")
		}
	})
}

func TestAfterAReleaseTheFirstRecoveryOfAnUnchangedImageIsNews(t *testing.T) {
	runAtPodSite(t, func(t *testing.T, s *podSite) {
		s.applyInTurn("a:pay=1 a:till=2")
		s.runReady("1", "2")
		s.expectRuns("at first", sitelist.Runs{Ready: runIDsOf("1", "2")})
		s.reporter.reportIfNeeded(*s.reporter.current)
		s.applyInTurn("a:pay=1 a:till=3")
		s.expectRuns("after the release", sitelist.Runs{Unready: runIDsOf("1", "3")})
		s.reporter.paidUntil = time.Now().Add(24 * time.Hour)

		for _, step := range []struct {
			what, ready, unready string
			isReport             bool
		}{
			{"the new image starts", "1", "3", true},
			{"the unchanged one restarts", "", "1 3", true},
			{"the new one is ready", "3", "1", true},
			{"the unchanged one is ready", "1 3", "", true},
			{"it crashes", "3", "1", true},
			{"it is ready a second time", "1 3", "", false},
		} {
			runs := sitelist.Runs{Ready: runIDsOf(strings.Fields(step.ready)...), Unready: runIDsOf(strings.Fields(step.unready)...)}
			if got := s.reporter.reportIfNeeded(runs); got != step.isReport {
				t.Errorf("%s: a report is due: %t, want %t", step.what, got, step.isReport)
			}
		}
	})
}

func TestNewNamesOfPodsCauseOnlyAFewReports(t *testing.T) {
	runAtPodSite(t, func(t *testing.T, s *podSite) {
		s.applyInTurn("a:v=1")
		s.runReady("1")
		s.containers.All[0].State = admin.ContainerUnready
		s.expectRuns("at first", sitelist.Runs{Unready: runIDsOf("1")})
		s.reporter.reportIfNeeded(*s.reporter.current)

		for i := range 2 * detailsReports {
			s.containers.All[0].Pod = fmt.Sprint("pod ", i)
			s.expectRuns("with another pod", *s.reporter.current)
			isEarly := s.reporter.needsReport()
			time.Sleep(detailsSettleDelay)

			if got, want := s.reporter.reportIfNeeded(*s.reporter.current), i < detailsReports; got != want || isEarly {
				t.Errorf("pod %d causes a report at once: %t, and later: %t; want false and %t", i, isEarly, got, want)
			}
		}
	})
}
