package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const onlyLogbookTaken = "only the logbook was taken"

// withEagerLogbooks makes a centre ask for the logbook with each report.
func withEagerLogbooks(cfg *Config) {
	adjust := cfg.adjustTiming
	cfg.adjustTiming = func(t *timing) {
		if adjust != nil {
			adjust(t)
		}
		t.logbookInterval = time.Nanosecond
	}
}

// locateAt returns what the logbook of shop-1 says about an image of pos/till.
func (c *cluster) locateAt(img image, at time.Time) admin.SiteAtTime {
	c.t.Helper()
	query := admin.ImageAtTimeQuery{Repository: "pos/till", Reference: img.digest.String(), Time: at}
	query.Site = "shop-1"
	found, err := c.webhookClient(0).WhereAtTime(c.t.Context(), query)
	if err != nil {
		c.t.Fatal(err)
	}
	return found.Sites[0]
}

// carryInventory takes an inventory of shop to the centre, as a drive would.
func (h *headOffice) carryInventory(shop *cluster) error {
	inventory, err := shop.webhookClient(0).Inventory(h.t.Context(), "")
	if err == nil {
		_, err = h.webhookClient(0).RecordInventory(h.t.Context(), "shop-1", inventory)
	}
	if err != nil && strings.Contains(err.Error(), onlyLogbookTaken) { // a linked site may have reported in the same second
		return nil
	}
	return err
}

func TestLogbookAgreesWithTheSitesHistory(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // weeks pass
		h := newHeadOffice(t, withEagerLogbooks)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till","tag":"stable"}`)
		shop := h.newShop(1)
		shop.awaitEdgeState(0, admin.EdgeComplete)

		var releases []image
		var switches, unknown []time.Time
		release := func() {
			img := newImage(100)
			h.publish("pos/till", "stable", img)
			h.awaitShop(admin.SiteComplete, "", img)
			history, err := shop.webhookClient(0).History(t.Context(), client.HistoryQuery{Repo: "pos/till", Tag: "stable", Limit: 1})
			if err != nil || history.Changes[0].Digest != img.digest {
				t.Fatalf("the site's history is %+v, %v", history, err)
			}
			releases = append(releases, img)
			switches = append(switches, history.Changes[0].Time)
			time.Sleep(5 * time.Second)
		}
		release()
		release()

		t.Log("the site starts without its centre, after both were off for days")
		var atSea []time.Time
		for range 4 {
			shop.nodes[0].Stop()
			h.nodes[0].Stop()
			time.Sleep(5 * 24 * time.Hour)
			unknown = append(unknown, time.Now())
			time.Sleep(5 * 24 * time.Hour)

			shop.restart(0)
			time.Sleep(5 * time.Second)
			atSea = append(atSea, time.Now())
			h.restart(0)
			h.target.Store(&url.URL{Scheme: "http", Host: h.nodes[0].Addr()})
			release()
		}

		t.Log("the machine is replaced, and the last entries of the old one come late")
		inventory, err := shop.webhookClient(0).Inventory(t.Context(), "")
		if err != nil {
			t.Fatal(err)
		}
		shop.nodes[0].Stop()
		h.issueToken(shop.cfgs[0].EdgeTokenFile, "sites", `{"name":"shop-1","replace":true}`)
		old := shop.cfgs[0]
		shop = newSmallCluster(t, 1, func(cfg *Config) {
			cfg.EdgeOf, cfg.EdgeTokenFile, cfg.EdgeCA = old.EdgeOf, old.EdgeTokenFile, old.EdgeCA
		})
		h.awaitShop(admin.SiteComplete, "", releases[len(releases)-1])
		release()
		if _, err := h.webhookClient(0).RecordInventory(t.Context(), "shop-1", inventory); !strings.Contains(fmt.Sprint(err), onlyLogbookTaken) {
			t.Errorf("the late inventory gets %v", err)
		}
		if err := h.carryInventory(shop); err != nil {
			t.Fatal(err)
		}

		t.Log("a restored centre knows all that of a removed site")
		h.administer(http.MethodDelete, "sites/shop-1", "")
		restored := h.newMesh(t)
		restored.restore(h.backup(0, ""))
		const accuracy = 2 * time.Second
		for i, img := range releases {
			before, after := restored.locateAt(img, switches[i].Add(-accuracy)), restored.locateAt(img, switches[i].Add(accuracy))
			if before.Served == admin.LogbookYes || after.Served != admin.LogbookYes || after.Ran != admin.LogbookUnknown {
				t.Errorf("release %d is %+v before its switch, and %+v after it", i, before, after)
			}
		}
		for i := range unknown {
			off, on := restored.locateAt(releases[i+1], unknown[i]), restored.locateAt(releases[i+1], atSea[i].Add(-accuracy))
			if off.Served != admin.LogbookUnknown || on.Served != admin.LogbookYes || on.Condition != admin.LogbookRemoved {
				t.Errorf("in outage %d, the site is %+v while it is off, and %+v without its centre", i, off, on)
			}
		}
	})
}

func TestLogbookSaysWhatRan(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // minutes pass
		a, first := startShopAgent(t, 1)
		a.pass(15 * time.Second)
		whileReady := time.Now()

		second := newImage(100)
		a.publish("pos/till", "stable", second)
		a.awaitShop(admin.SiteComplete, "", second)
		a.setPods(a.newPod(second, admin.ContainerUnready))
		a.pass(15 * time.Second)
		whileCrashing := time.Now()
		a.pass(5 * time.Second)
		if err := a.carryInventory(a.shop); err != nil {
			t.Fatal(err)
		}

		var got []string
		for _, at := range []time.Time{whileReady.Add(-time.Second), whileCrashing} {
			for _, img := range []image{first, second} {
				found := a.locateAt(img, at)
				got = append(got, found.Served+"/"+found.Ran)
			}
		}
		if want := "yes/yes no/no no/no yes/unready"; strings.Join(got, " ") != want {
			t.Errorf("the two images were served and ran as %v, want %s", got, want)
		}
	})
}

func TestLogbookOfASiteWithoutALinkTravelsOnDrives(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		img := newImage(100)
		h.publish("pos/till", "stable", img)
		h.administer(http.MethodPost, "sites", `{"name":"shop-1","allow":["pos/**"]}`)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till","tag":"stable"}`)

		ship := newSmallCluster(t, 1)
		key, err := h.webhookClient(0).SigningKey(t.Context(), false)
		if err != nil {
			t.Fatal(err)
		}
		if err := ship.webhookClient(0).TrustKey(t.Context(), key.Key, []string{"pos/**"}); err != nil {
			t.Fatal(err)
		}
		ship.importBundle(http.StatusOK, string(h.administer(http.MethodPost, "bundles/export", `{"site":"shop-1"}`)))
		time.Sleep(4 * time.Second)
		if err := h.carryInventory(ship); err != nil {
			t.Fatal(err)
		}

		found := h.locateAt(img, time.Now().Add(-2*time.Second))
		if found.Served != admin.LogbookYes || !found.BySiteClock || found.Condition != admin.LogbookUnlinked {
			t.Errorf("the logbook says %+v", found)
		}
	})
}

func TestCentreNamesSitesWithoutALogbook(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.hidesFromReports.Store(new("logbook"))
		img := newImage(100)
		h.publish("pos/till", "stable", img)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till","tag":"stable"}`)
		h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", img)

		if found := h.locateAt(img, time.Now()); found.Served != admin.LogbookUnknown || found.Condition != admin.LogbookUnsupported {
			t.Errorf("a site whose reports name no logbook has %+v", found)
		}
	})
}

func TestIdleSiteWithALogbookStaysCheap(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // an hour passes
		h := newHeadOffice(t, withProductionTiming, withEagerLogbooks) // so the hour has the entries of a day
		var img image
		for i := range 10 {
			img = newImage(100)
			h.publish(fmt.Sprint("pos/app-", i), "stable", img)
		}
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"stable"}`)
		h.newShop(1, withProductionTiming)
		h.awaitShop(admin.SiteComplete, "", img)
		time.Sleep(time.Minute)

		const period = time.Hour
		bytes, polls, began := h.bytes.Load(), h.polls.Load(), time.Now()
		time.Sleep(period)
		const packetHeaders = 4 * 52 // of a request, its response and their acknowledgements
		requests := h.polls.Load() - polls + 2
		rate := float64(8*(h.bytes.Load()-bytes+requests*packetHeaders)) / period.Seconds()

		log, err := h.webhookClient(0).SiteLog(t.Context(), "shop-1")
		t.Logf("an idle site takes %.0f bit/s", rate)
		if rate >= 100 || !log.KnownUntil.After(began) {
			t.Errorf("at %.0f bit/s since %v, the logbook ends at %v: %v", rate, began, log.KnownUntil, err)
		}
	})
}

// TestUsageAgreesWithTheLink runs on sockets, whose buffers hold bytes that a stopped download never reads.
func TestUsageAgreesWithTheLink(t *testing.T) {
	t.Parallel()
	const pinnedSize, pulledSize = 4 << 20, 1 << 20
	h := newHeadOffice(t, withEagerLogbooks)
	h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till","tag":"stable"}`)
	shop := h.newShop(2)
	h.await("the enrolment", func() error {
		_, err := h.webhookClient(0).EditSites(t.Context(), admin.SiteSelector{Site: "shop-1"}, admin.SiteEdit{Rate: new(int64(512 << 10))})
		return err
	})

	for range 2 { // each download is replaced by the next release
		before := h.bytes.Load()
		h.publish("pos/till", "stable", newImage(pinnedSize))
		h.await("a part of the layer", func() error {
			if n := h.bytes.Load() - before; n < 1<<20 {
				return fmt.Errorf("%d bytes", n)
			}
			return nil
		})
	}
	for node := range shop.nodes {
		pulled := newImage(pulledSize)
		h.publish("pos/tools", fmt.Sprint(node), pulled)
		shop.pull(node, "pos/tools", fmt.Sprint(node), pulled)
	}

	h.await("the usage", func() error {
		fix := newImage(100) // its report makes the centre ask
		h.publish("pos/till", "stable", fix)
		h.awaitShop(admin.SiteComplete, "", fix)

		var log admin.SiteLog
		if err := json.Unmarshal(h.administer(http.MethodGet, "site-log?site=shop-1", ""), &log); err != nil {
			return err
		}
		var total, pulls, layers int64
		for _, day := range log.Days { // the test may run at midnight
			total += day.Metered.Bytes
			pulls += day.Metered.Pulls
			layers += day.Metered.Repositories["pos/till"]
		}

		link := h.bytes.Load()
		result := fmt.Errorf("the link has carried %d bytes; the logbook has %d, with %d for pulls and %d for pos/till", link, total, pulls, layers)
		if total < link*97/100 || total > link*110/100 || pulls < 2*pulledSize || pulls > 2*pulledSize*11/10 || layers < 512<<10 {
			return result
		}
		t.Log(result)
		return nil
	})
}
