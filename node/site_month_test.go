package node

import (
	"cmp"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const (
	monthShops, monthCanaries = 20, 3
	// monthDay is short, because idle nodes cost time too. Only what ages in days is faster: reports have the intervals of production.
	monthDay = 30 * time.Second
	// gateGoal is how soon the centre must agree with the pods.
	gateGoal  = 45 * time.Second
	monthTick = 15 * time.Second
)

// shopRelease has the builds of one release by their repositories.
type shopRelease map[string]serviceBuild

// shopMonth is a centre with its shops, and the truth about them.
type shopMonth struct {
	*headOffice
	shops   []*modelShop
	rings   map[string]shopRelease
	blocked []digest.Digest // images
	began   time.Time
}

func TestOrdinaryMonthInTwentyShops(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // a quarter of an hour passes
		m := startShopMonth(t)
		pay := newImage(100)
		m.install(m.build("1", newImage(101), pay, newImage(102)))

		m.awaitDay(3, "a release in which pay and api are built again without a change")
		second := m.build("2", newImage(103), pay, newImage(104))
		m.rollOut("canary", second)
		m.rollOut("stable", second)

		m.awaitDay(7, "a shop and the centre restart")
		m.restartShop(m.shops[5])
		m.restartCentre()

		m.awaitDay(10, "a release whose terminal finds no room in one shop")
		third := m.build("3", second["pos/till"].image, newImage(105), second["pos/report"].image)
		m.shops[0].setPod(modelPod{"terminal", third["pos/pay"], "canary", admin.ContainerUnready, admin.PodUnscheduled})
		m.rollOut("canary", third)
		m.expectCause("pos/pay", m.shops[0], "unscheduled pod pos/terminal")
		m.shops[0].removePod("terminal")
		m.settle("the terminal is gone", gateGoal)
		m.rollOut("stable", third)

		m.awaitDay(15, "a release whose nightly report fails")
		bad := m.build("4", newImage(106), newImage(107), newImage(108))
		m.rollOut("canary", bad)
		m.rollOut("stable", bad)
		for _, s := range m.shops {
			s.setPod(modelPod{name: "report-failed", build: bad["pos/report"], phase: admin.PodEnded})
		}

		m.awaitDay(18, "it is recalled, and one shop is late")
		m.recall(bad, third)
		m.deploy(m.shops[:monthShops-1], third)
		late := m.shops[monthShops-1]
		m.restartShop(late)
		m.deploy([]*modelShop{late}, third)
		m.restartShop(m.shops[1])

		m.awaitDay(25, "an agent loses its role until the fix, which again has an unchanged pay")
		m.shops[7].listErr = "403 Forbidden"
		m.settle("it cannot list the pods", gateGoal)
		m.expectCause("pos/till", m.shops[7], "Kubernetes node n1: 403 Forbidden")
		m.shops[7].listErr = ""
		fixed := m.build("5", newImage(109), third["pos/pay"].image, newImage(110))
		m.rollOut("canary", fixed)
		m.rollOut("stable", fixed)

		m.awaitDay(30, "the month ends")
		m.settle("at the end", 0)
		if status := m.nodes[0].Status(t.Context()); status.Health != "ok" {
			t.Errorf("the month ends with the health %q and %+v, want ok", status.Health, status.Warnings)
		}
	})
}

func startShopMonth(t *testing.T) *shopMonth {
	withShortDays := func(cfg *Config) { cfg.Unused = monthDay }
	m := &shopMonth{headOffice: newHeadOffice(t, withProductionTiming, withShortDays), rings: map[string]shopRelease{}}
	token, ca := filepath.Join(m.dir, "token"), filepath.Join(m.dir, "ca.pem")
	m.issueToken(token, "site-tokens", `{"name":"shops","names":"shop-*","uses":20,"allow":["pos/**"]}`)
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: m.proxy.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}

	for i := range monthShops {
		s := &modelShop{name: fmt.Sprint("shop-", i), ring: "stable", runsAPI: i%2 == 0, names: map[digest.Digest][]string{}}
		if i < monthCanaries {
			s.ring = "canary"
		}
		s.cluster = newSmallCluster(t, 1, withProductionTiming, withShortDays, func(cfg *Config) {
			cfg.EdgeOf = m.proxy.URL
			cfg.EdgeTokenFile = token
			cfg.EdgeName = s.name
			cfg.EdgeCA = ca
		})
		m.shops = append(m.shops, s)
	}
	m.began = time.Now()
	return m
}

// build pushes a release. pos/api and pos/pay come from one Dockerfile.
func (m *shopMonth) build(version string, till, pay, report image) shopRelease {
	release := shopRelease{}
	for repo, img := range map[string]image{"pos/till": till, "pos/pay": pay, "pos/api": pay, "pos/report": report} {
		m.publish(repo, img.digest.String(), img)
		release[repo] = newServiceBuild(repo, version, img)
	}
	m.tagRelease(release, "v"+version)
	return release
}

func (m *shopMonth) tagRelease(release shopRelease, tag string) {
	for _, repo := range slices.Sorted(maps.Keys(release)) {
		path := "/v2/" + repo + "/manifests/" + tag
		m.do(0, http.StatusCreated, http.MethodPut, path, release[repo].index, "Authorization", ciLogin, "Content-Type", v1.MediaTypeImageIndex)
	}
}

// moveRing waits until all shops serve the release under the ring's tag.
func (m *shopMonth) moveRing(ring string, release shopRelease) {
	m.tagRelease(release, ring)
	m.rings[ring] = release
	m.await("the shops serve "+ring, func() (err error) {
		for _, s := range m.shops {
			for repo, b := range release {
				err = cmp.Or(err, s.tagged(repo, ring, b.digest))
			}
		}
		return err
	})
}

// install starts the first release. Every fourth shop was installed from an archive, for which the import made up a digest.
func (m *shopMonth) install(release shopRelease) {
	vendor := newServiceBuild("pos/vendor", "archive", newImage(99))
	m.publish(vendor.repo, "1", vendor.image)
	for _, ring := range []string{"canary", "stable"} {
		m.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"*","repo":"pos/*","tag":%q}`, ring))
		m.moveRing(ring, release)
	}

	for i, s := range m.shops {
		if i%4 == 0 {
			s.setPod(modelPod{name: "vendor", build: vendor, tag: "1", state: admin.ContainerReady})
		}
		s.startPods(release, admin.ContainerReady)
	}
	m.reportAll()
	time.Sleep(30 * time.Second) // the shops fetch the vendor's image
	m.settle("after the installation", gateGoal)
}

// startPods replaces the pods of a release. The till names its digest, as in the guide, and the others name the ring.
func (s *modelShop) startPods(release shopRelease, state string) {
	s.setPod(modelPod{name: "till", build: release["pos/till"], state: state})
	s.setPod(modelPod{name: "pay", build: release["pos/pay"], tag: s.ring, state: state})
	s.setPod(modelPod{name: "report", build: release["pos/report"], phase: admin.PodTemplate})
	if s.runsAPI {
		s.setPod(modelPod{name: "api", build: release["pos/api"], tag: s.ring, state: state})
	}
}

func (m *shopMonth) rollOut(ring string, release shopRelease) {
	m.moveRing(ring, release)
	m.deploy(slices.DeleteFunc(slices.Clone(m.shops), func(s *modelShop) bool { return s.ring != ring }), release)
}

// deploy restarts all pods of some shops. The till has a rolling update, and pay is the last to be ready.
func (m *shopMonth) deploy(shops []*modelShop, release shopRelease) {
	for _, s := range shops {
		old := s.listServicePods("pos/till")[0]
		old.name = "till-old"
		s.startPods(release, admin.ContainerUnready)
		s.setPod(old)
	}
	m.settle("the new pods start", gateGoal)

	for _, s := range shops {
		s.removePod("till-old")
		s.setPod(modelPod{name: "till", build: release["pos/till"], state: admin.ContainerReady})
	}
	m.settle("the till is ready", gateGoal)

	for _, s := range shops {
		s.startPods(release, admin.ContainerReady)
	}
	m.settle("all pods are ready", gateGoal)
}

func (m *shopMonth) recall(bad, good shopRelease) {
	for _, repo := range []string{"pos/till", "pos/pay", "pos/report"} {
		block := admin.NewBlock{Repository: repo, Digest: bad[repo].digest, Reason: "bad"}
		if _, err := m.webhookClient(0).AddBlock(m.t.Context(), block); err != nil {
			m.t.Fatal(err)
		}
		m.blocked = append(m.blocked, bad[repo].image.digest)
	}
	m.moveRing("canary", good)
	m.moveRing("stable", good)
	m.settle("after the recall", gateGoal)
}

// restartShop checks that a restart neither brings a warning back nor ends one, also before the agent has reported.
func (m *shopMonth) restartShop(s *modelShop) {
	s.nodes[0].Stop()
	s.restart(0)
	for range 4 {
		time.Sleep(5 * time.Second)
		if err := m.checkBlocks(false); err != nil {
			m.t.Fatalf("while %s awaits its agent: %v", s.name, err)
		}
		if codes := listRunWarnings(s.cluster); slices.Contains(codes, "blocked-running") || slices.Contains(codes, "running-images") {
			m.t.Fatalf("%s has the warnings %v before its agent has reported, want none about images", s.name, codes)
		}
	}
	m.settle("after the restart of "+s.name, gateGoal)
}

func (m *shopMonth) restartCentre() {
	m.nodes[0].Stop()
	m.restart(0)
	m.target.Store(&url.URL{Scheme: "http", Host: m.nodes[0].Addr()})
	m.settle("after the restart of the centre", 2*time.Minute)
}

func (m *shopMonth) reportAll() {
	for _, s := range m.shops {
		s.report(m.nameImage(""))
	}
}

// awaitDay checks that all stays true until a day of the month.
func (m *shopMonth) awaitDay(day int, what string) {
	for time.Since(m.began) < time.Duration(day)*monthDay {
		m.reportAll()
		time.Sleep(2 * monthTick)
		if err := m.checkAll(); err != nil {
			m.t.Fatalf("before day %d: %v", day, err)
		}
	}
	m.t.Logf("day %d: %s", time.Since(m.began)/monthDay, what)
}

// settle fails unless the centre and the shops agree with the pods within the limit. Meanwhile, the centre may have no other warning
// about pods than the one for a recall.
func (m *shopMonth) settle(what string, limit time.Duration) {
	m.t.Helper()
	for began := time.Now(); ; {
		m.reportAll()
		time.Sleep(monthTick)
		if codes := listRunWarnings(m.cluster); len(m.blocked) == 0 && len(codes) > 0 {
			m.t.Fatalf("%s, the centre has the warnings %v, want none", what, codes)
		}

		err := m.checkAll()
		if err == nil {
			return
		}
		if time.Since(began) >= limit {
			m.t.Fatalf("%s, after %s: %v", what, limit, err)
		}
	}
}

func (m *shopMonth) checkAll() error {
	err := cmp.Or(m.checkGate("canary"), m.checkGate("stable"), m.checkBlocks(true))
	for _, s := range m.shops {
		var want []string
		if len(s.listPodsWith(m.blocked)) > 0 {
			want = append(want, "blocked-running")
		}
		if s.listErr != "" {
			want = append(want, "machines-unknown")
		}
		if got := listRunWarnings(s.cluster); !slices.Equal(got, want) {
			err = cmp.Or(err, fmt.Errorf("%s has the warnings %v, want %v", s.name, got, want))
		}
	}
	return err
}

func listRunWarnings(c *cluster) (codes []string) {
	for _, w := range c.nodes[0].Status(c.t.Context()).Warnings {
		if strings.Contains(w.Code, "running") || strings.Contains(w.Code, "machines") {
			codes = append(codes, w.Code)
		}
	}
	return slices.Compact(codes)
}

// askGate returns what the centre says of each shop that is not known to run a tag.
func (m *shopMonth) askGate(repo, ring string) map[string]admin.SiteRun {
	found, err := m.webhookClient(0).WhereAtSites(m.t.Context(), repo, ring, admin.SiteSelector{Site: "*"})
	if err != nil {
		m.t.Fatal(err)
	}
	runs := map[string]admin.SiteRun{}
	for _, run := range found.NotRunningAt {
		runs[run.Name] = run
	}
	if found.Running+len(runs) != monthShops { // the centre names only shops that serve the tag
		for _, s := range m.shops {
			runs[s.name] = admin.SiteRun{State: "not served"}
		}
	}
	return runs
}

// checkGate compares the state of each service with the pods. A shop of the other ring must only raise no false alarm.
func (m *shopMonth) checkGate(ring string) (err error) {
	for _, repo := range []string{"pos/till", "pos/pay", "pos/api"} {
		runs := m.askGate(repo, ring)
		for _, s := range m.shops {
			got := cmp.Or(runs[s.name].State, admin.RunReady)
			want := s.judge(m.rings[s.ring][repo])
			if want == admin.RunAbsent && len(s.listServicePods(repo)) > 0 { // only a recalled release
				want = admin.RunUnready
			}

			isWrong := got != want
			if s.ring != ring {
				hasPod := slices.ContainsFunc(s.pods, func(p modelPod) bool { return p.has(m.rings[ring][repo]) })
				isWrong = (got == admin.RunUnready && want != admin.RunUnready) || (got == admin.RunReady && !hasPod)
			}
			if isWrong || (got == admin.RunUnready && !strings.Contains(runs[s.name].Why, "pod pos/")) {
				err = cmp.Or(err, fmt.Errorf("%s:%s at %s is %s (%s), but its own ring is %s", repo, ring, s.name, got, runs[s.name].Why, want))
			}
		}
	}
	return err
}

func (m *shopMonth) expectCause(repo string, s *modelShop, want string) {
	m.t.Helper()
	if got := m.askGate(repo, s.ring)[s.name].Why; !strings.Contains(got, want) {
		m.t.Errorf("%s does not run at %s because %q, want %q", repo, s.name, got, want)
	}
}

// checkBlocks compares the centre's warning and its list of blocks with the pods.
func (m *shopMonth) checkBlocks(needsPods bool) error {
	list, err := m.webhookClient(0).Blocks(m.t.Context())
	var got, want, wantCodes []string
	for _, site := range list.Running {
		got = append(got, site.Name)
		if needsPods && !strings.Contains(site.DescribeImages(), " on n1") {
			err = errors.Join(err, fmt.Errorf("%s runs %q, want a pod and its machine", site.Name, site.DescribeImages()))
		}
	}
	for _, s := range m.shops {
		if len(s.listPodsWith(m.blocked)) > 0 {
			want = append(want, s.name)
			wantCodes = []string{"blocked-running"}
		}
	}

	slices.Sort(want)
	if codes := listRunWarnings(m.cluster); !slices.Equal(got, want) || !slices.Equal(codes, wantCodes) {
		return fmt.Errorf("the centre has the warnings %v, and names %v; want %v and %v", codes, got, wantCodes, want)
	}
	return err
}
