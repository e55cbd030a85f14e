package node

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// shopAgent plays the agent of a shop's only machine, with the intervals of production.
type shopAgent struct {
	*headOffice
	shop       *cluster
	pods       []admin.RunningImage
	reportedAt time.Time
	reports    int
	isSilent   bool
}

// runWithShop runs test with a shop of one node and of three, which serves first as pos/till:stable and runs it.
func runWithShop(t *testing.T, test func(t *testing.T, a *shopAgent, first image)) {
	t.Parallel()
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) { // minutes pass
				a, first := startShopAgent(t, nodes)
				test(t, a, first)
			})
		})
	}
}

func startShopAgent(t *testing.T, nodes int) (*shopAgent, image) {
	h := newHeadOffice(t, withProductionTiming)
	first := newImage(100)
	h.publish("pos/till", "stable", first)
	h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till","tag":"stable"}`)
	a := &shopAgent{headOffice: h, shop: h.newShop(nodes, withProductionTiming)}
	h.awaitShop(admin.SiteComplete, "", first)
	a.expectRuns("without an agent", 0, admin.RunCounts{RunningUnknown: 1})
	a.setPods(a.newPod(first, admin.ContainerReady))

	// The other nodes learn that the site has agents only once its very first report is stored.
	a.pass(15 * time.Second)
	a.expectRuns("the first release", 15*time.Second, admin.RunCounts{Running: 1})
	return a, first
}

func (a *shopAgent) newPod(img image, state string) admin.RunningImage {
	return admin.RunningImage{Name: a.nameImage("pos/till@" + img.digest.String()), Digest: img.digest, State: state}
}

// setPods sends each report to another node, as a Service does.
func (a *shopAgent) setPods(pods ...admin.RunningImage) {
	a.pods = pods
	a.reportedAt = time.Now()
	a.reports++
	a.shop.reportRunning(a.reports%len(a.shop.nodes), "till", pods...)
}

func (a *shopAgent) pass(d time.Duration) {
	time.Sleep(d)
	if !a.isSilent && a.reports > 0 && time.Since(a.reportedAt) >= 30*time.Second {
		a.setPods(a.pods...)
	}
}

// expectWithin fails unless check passes before the limit.
func (a *shopAgent) expectWithin(what string, limit time.Duration, check func() error) {
	a.t.Helper()
	for began := time.Now(); ; a.pass(time.Second) {
		err := check()
		if err == nil {
			return
		}
		if time.Since(began) >= limit {
			a.t.Fatalf("%s, after %s: %v", what, limit, err)
		}
	}
}

// expectThroughout fails if check does at any time of the period.
func (a *shopAgent) expectThroughout(what string, period time.Duration, check func() error) {
	a.t.Helper()
	for began := time.Now(); time.Since(began) < period; a.pass(5 * time.Second) {
		if err := check(); err != nil {
			a.t.Fatalf("%s, after %s: %v", what, time.Since(began), err)
		}
	}
}

func (a *shopAgent) checkRuns(want admin.RunCounts) error {
	found, err := a.webhookClient(0).WhereAtSites(a.t.Context(), "pos/till", "stable", admin.SiteSelector{Site: "*"})
	if err == nil && (found.RunCounts != want || found.Rollout.All.RunCounts != want) {
		err = fmt.Errorf("where counts %+v, and its bar %+v, want %+v; %v", found.RunCounts, found.Rollout.All.RunCounts, want, found.NotRunningAt)
	}
	return err
}

func (a *shopAgent) expectRuns(what string, limit time.Duration, want admin.RunCounts) {
	a.t.Helper()
	a.expectWithin(what, limit, func() error { return a.checkRuns(want) })
}

// checkRunWarnings compares a mesh's warnings about running images with the wanted codes.
func checkRunWarnings(c *cluster, want ...string) error {
	var codes []string
	for _, w := range c.nodes[0].Status(c.t.Context()).Warnings {
		if slices.Contains([]string{"blocked-running", "site-running-images", "running-images"}, w.Code) {
			codes = append(codes, w.Code)
		}
	}
	if !slices.Equal(codes, want) {
		return fmt.Errorf("the status has the warnings %v, want %v", codes, want)
	}
	return nil
}

func (a *shopAgent) release(img image) {
	a.publish("pos/till", "stable", img)
	a.awaitShop(admin.SiteComplete, "", img)
}

func (a *shopAgent) expectText(path string, want ...string) {
	a.t.Helper()
	page := a.do(0, http.StatusOK, http.MethodGet, path, nil, "Authorization", "Basic YW5uOmEgbG9uZyBwYXNzd29yZA==", "Accept", "text/html")
	for _, text := range want {
		if !strings.Contains(string(page.body), text) {
			a.t.Fatalf("%s lacks %q:\n%s", path, text, page.body)
		}
	}
}

func TestCrashingReleaseIsCompleteButNotRunning(t *testing.T) {
	runWithShop(t, func(t *testing.T, a *shopAgent, first image) {
		second := newImage(101)
		a.release(second)
		a.expectRuns("before the pods change", 0, admin.RunCounts{Unready: 1})
		a.setPods(a.newPod(first, admin.ContainerReady), a.newPod(second, admin.ContainerUnready))
		a.expectThroughout("the new pod crashes", time.Minute, func() error { return a.checkRuns(admin.RunCounts{Unready: 1}) })
		a.expectText("/", "1 serving", "running at 0 sites, not ready at 1")
		a.expectText("/flotilla/v1/releases", `"running":0,"unready":1`)
		a.expectText("/flotilla/v1/sites/shop-1", `"pos/till:stable":"unready"`)
		a.expectText("/sites/shop-1", "unready")
		a.expectText("/images/pos/till:stable", "a container is not ready")

		t.Log("a rollback counts only by a report from after it")
		a.setPods(a.newPod(first, admin.ContainerReady))
		a.pass(time.Second)
		a.release(first)
		a.expectRuns("by the earlier report", 0, admin.RunCounts{RunningUnknown: 1})
		a.pass(time.Second)
		a.setPods(a.newPod(first, admin.ContainerReady))
		a.expectRuns("by a new report", 5*time.Second, admin.RunCounts{Running: 1})

		t.Log("a restarted centre asks for what it has not stored")
		a.restartCentre()
		a.expectRuns("after the restart", time.Minute, admin.RunCounts{Running: 1})

		t.Log("a silent agent proves nothing")
		a.isSilent = true
		a.expectRuns("without reports", 2*time.Minute, admin.RunCounts{RunningUnknown: 1})
	})
}

func (a *shopAgent) restartCentre() {
	a.nodes[0].Stop()
	a.restart(0)
	a.target.Store(&url.URL{Scheme: "http", Host: a.nodes[0].Addr()})
}

func TestOlderAgentNeverCountsAsRunning(t *testing.T) {
	runWithShop(t, func(_ *testing.T, a *shopAgent, first image) {
		second := newImage(101)
		a.release(second)
		a.setPods(a.newPod(first, ""), a.newPod(second, ""))
		a.expectThroughout("both images", 20*time.Second, func() error { return a.checkRuns(admin.RunCounts{Unready: 1}) })
		a.setPods(a.newPod(second, ""))
		a.expectRuns("only the new image", 6*time.Minute, admin.RunCounts{RunningUnknown: 1})
	})
}

func TestRunningBlockedImageIsNeverOK(t *testing.T) {
	runWithShop(t, func(t *testing.T, a *shopAgent, first image) {
		// No registry has this manifest, as after a pull that has bypassed the mesh.
		redis := admin.RunningImage{Name: "redis:7", Digest: digest.FromString("redis"), State: admin.ContainerReady}
		a.setPods(a.newPod(first, admin.ContainerReady), redis)
		a.blockTill(redis.Digest)
		isWarned := func() error { return checkRunWarnings(a.cluster, "blocked-running") }
		a.expectWithin("after the block", 10*time.Second, isWarned)
		a.expectWithin("at the site", 5*time.Second, func() error { return checkRunWarnings(a.shop, "blocked-running") })
		a.expectWithin("block list", 10*time.Second, func() error {
			list, err := a.webhookClient(0).Blocks(t.Context())
			if err == nil && (len(list.Running) != 1 || list.Blocks[0].RunningAt.String() != "1 site") {
				err = fmt.Errorf("got %+v, want shop-1 as running", list)
			}
			return err
		})
		if list, err := a.shop.webhookClient(0).Blocks(t.Context()); err != nil || !slices.Equal(list.Blocks[0].RunningAt.Machines, []string{"till"}) {
			t.Fatalf("block list at the site: %+v, %v, want the machine till", list, err)
		}
		a.expectText("/", "A blocked image still runs at 1 site", `href="/sites/shop-1"`)
		a.expectText("/blocks", "A blocked image still runs at 1 site")
		a.expectText("/metrics", "flotilla_sites_running_blocked 1", "flotilla_sites_running_unstored 0")

		a.restartCentre()
		a.expectThroughout("after a restart of the centre", time.Minute, isWarned)
		a.isSilent = true
		a.expectThroughout("while the agent is silent", 7*time.Minute, isWarned)

		a.isSilent = false
		a.setPods(a.newPod(first, admin.ContainerReady))
		a.expectWithin("after the pod has ended", 30*time.Second, func() error { return checkRunWarnings(a.cluster) })
		a.expectThroughout("from then on", 3*time.Minute, func() error { return checkRunWarnings(a.cluster) })
	})
}

func TestOwnBlockListDoesNotRuleOutUnidentifiedImages(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		a, good := startShopAgent(t, 1)
		bad := newImage(101)
		a.release(bad)
		a.blockTill(bad.digest)
		a.release(good)

		const unknown = "unknown in this mesh"
		for _, mesh := range []struct {
			name string
			*cluster
			till string
		}{{"the site", a.shop, a.nameImage("pos/till")}, {"the centre", a.cluster, a.nodes[0].Addr() + "/pos/till"}} {
			ready := admin.ContainerReady
			madeUp := digest.FromString("made up by an import")
			pulled := admin.RunningImage{Name: mesh.till + ":stable", Digest: good.digest, State: ready}
			system := admin.RunningImage{Name: strings.Replace(pulled.Name, "pos/till", "pos/dns", 1), Digest: madeUp, State: ready}

			for _, row := range []struct {
				name string
				pods []admin.RunningImage
				want string
			}{
				{"an import", []admin.RunningImage{{Name: pulled.Name, Digest: madeUp, State: ready}}, unknown},
				{"an import of another repository", []admin.RunningImage{pulled, system}, "-"},
				{"an import without a digest", []admin.RunningImage{{Name: pulled.Name, State: ready}}, unknown},
				{"a pod that is pulling", []admin.RunningImage{{Name: pulled.Name, State: admin.ContainerUnready}}, "-"},
				{"an import in a Job", []admin.RunningImage{pulled, {Name: pulled.Name, Digest: madeUp}}, unknown},
				{"an import that has ended", []admin.RunningImage{{Name: pulled.Name, Digest: madeUp, Phase: admin.PodEnded}}, "-"},
				{"a list without states", []admin.RunningImage{{Name: pulled.Name, Digest: good.digest}}, unknown},
				{"no pods", nil, "-"},
			} {
				mesh.reportRunning(0, "till", row.pods...)
				time.Sleep(10 * time.Second) // the last assessment expires

				list, err := mesh.webhookClient(0).Blocks(t.Context())
				failOnError(t, err)
				here := list.Blocks[0].RunningAt
				here.Unknown = 0 // counts sites
				if here.String() != row.want {
					t.Errorf("with %s at %s, the block runs at %q, want %q", row.name, mesh.name, here, row.want)
				}
			}
		}
	})
}

func TestCentreWarnsOfUnstoredImagesButNotOfReleases(t *testing.T) {
	runWithShop(t, func(t *testing.T, a *shopAgent, last image) {
		isQuiet := func() error {
			if err := checkRunWarnings(a.shop); err != nil {
				return fmt.Errorf("at the site, %w", err)
			}
			return checkRunWarnings(a.cluster)
		}
		for i := range 6 {
			next := newImage(200 + i)
			a.release(next)
			a.setPods(a.newPod(last, admin.ContainerReady), a.newPod(next, admin.ContainerUnready))
			a.expectThroughout("during a release", 30*time.Second, isQuiet)
			a.setPods(a.newPod(next, admin.ContainerReady))
			last = next
		}
		a.expectThroughout("after the releases", 3*time.Minute, isQuiet)

		absent := admin.RunningImage{Name: a.nameImage("pos/till:v9"), State: admin.ContainerUnready}
		a.setPods(a.newPod(last, admin.ContainerReady), absent)
		a.expectWithin("with an image that nobody has", 4*time.Minute, func() error { return checkRunWarnings(a.cluster, "site-running-images") })
		a.expectText("/flotilla/v1/sites", "running images that are not stored: 1")
		a.setPods(a.newPod(last, admin.ContainerReady))
		a.expectWithin("without it", 90*time.Second, isQuiet)
	})
}

// The images in use exhaust their allowance here, which must delay neither the gate nor the warning.
func TestGateOpensForEachOfManyQuickReleases(t *testing.T) {
	runWithShop(t, func(_ *testing.T, a *shopAgent, last image) {
		unlisted := a.publishUnlisted(30)
		for i := range 20 {
			next := newImage(200 + i)
			a.release(next)
			a.setPods(append(unlisted, a.newPod(last, admin.ContainerReady), a.newPod(next, admin.ContainerUnready))...)
			a.expectThroughout("while the pod starts", 30*time.Second, func() error { return a.checkRuns(admin.RunCounts{Unready: 1}) })
			a.setPods(append(unlisted, a.newPod(next, admin.ContainerReady))...)
			a.expectRuns(fmt.Sprint("release ", i), 5*time.Second, admin.RunCounts{Running: 1})
			last = next
		}
		a.blockTill(last.digest)
		a.expectWithin("after a block", 10*time.Second, func() error { return checkRunWarnings(a.cluster, "blocked-running") })
	})
}

func (a *shopAgent) publishUnlisted(count int) (pods []admin.RunningImage) {
	img := newImage(50)
	for i := range count {
		repo := fmt.Sprint("pos/back-office/service-", i)
		a.publish(repo, "v1", img)
		pods = append(pods, admin.RunningImage{Name: a.nameImage(repo + ":v1"), Digest: img.digest, State: admin.ContainerReady})
	}
	return slices.Clip(pods)
}

func TestCrashingPodCostsFewBytesAndNoLogEntry(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // hours pass
		const hours = 2
		a, img := startShopAgent(t, 1)

		// The pod lives just long enough to be called ready again, which is the worst case.
		crashFor := func(d time.Duration) {
			for began := time.Now(); time.Since(began) < d; {
				a.setPods(a.newPod(img, admin.ContainerUnready))
				a.pass(30 * time.Second)
				a.expectRuns("after a crash", 0, admin.RunCounts{Unready: 1})
				a.setPods(a.newPod(img, admin.ContainerReady))
				for range 12 {
					a.pass(30 * time.Second)
				}
			}
		}
		passUntil := func(end time.Time) {
			for time.Now().Before(end) {
				a.pass(min(30*time.Second, time.Until(end)))
			}
		}
		readIndex := func() uint64 { return a.nodes[0].catalog.Status().Applied }

		// A centre has hourly work of its own, which an idle period of the same length shows.
		passUntil(time.Now().Add(10 * time.Minute))
		applied := readIndex()
		passUntil(time.Now().Add(hours * time.Hour))
		idleEntries := readIndex() - applied

		a.bytes.Store(0)
		a.polls.Store(0)
		began := time.Now()
		applied = readIndex()
		crashFor(hours*time.Hour - 7*time.Minute)
		passUntil(began.Add(hours * time.Hour))

		const packetHeaders = 4 * 52 // of a request, its response and their acknowledgements
		const reports = 2 * 12       // at most six in an hour, with twice the packets of a poll
		rate := float64(8*(a.bytes.Load()+(a.polls.Load()+reports)*packetHeaders)) / time.Since(began).Seconds()
		t.Logf("%d bytes of TLS in %s: %.0f bit/s with packet headers", a.bytes.Load(), time.Since(began), rate)
		if rate >= 150 {
			t.Errorf("a crashing pod takes %.0f bit/s, want less than 150", rate)
		}

		// Periodic work can fall just outside either period, while stored crashes would take several entries in each hour.
		if entries := readIndex() - applied; entries > idleEntries+1 {
			t.Errorf("the centre wrote %d log entries meanwhile, want the %d of an idle one", entries, idleEntries)
		}
	})
}
