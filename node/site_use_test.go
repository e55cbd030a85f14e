package node

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// awaitShopUse waits until the centre knows that shop-1 uses n images beside its list.
func (h *headOffice) awaitShopUse(n int) {
	h.t.Helper()
	h.await("what the shop uses", func() error {
		site, err := h.webhookClient(0).Site(h.t.Context(), "shop-1")
		if err != nil || site.UseUnknown != "" || len(site.Report.Use.Images) != n {
			return fmt.Errorf("%+v, %q, %v", site.Report.Use, site.UseUnknown, err)
		}
		return nil
	})
}

func (h *headOffice) nameImage(name string) string {
	return strings.TrimPrefix(h.proxy.URL, "https://") + "/" + name
}

func TestUseAtASiteCountsAtTheCentre(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // minutes pass
		const day = 10 * time.Second
		shortDays := func(cfg *Config) { cfg.Unused = day }
		h := newHeadOffice(t, shortDays)
		listed, pulled, running, promoted, idle := newImage(100), newImage(101), newImage(102), newImage(103), newImage(104)
		h.publish("pos/app", "stable", listed)
		h.publish("pos/app", pulled.digest.String(), pulled)
		h.publish("pos/app", "1", running)
		h.publish("pos/app", "2", idle)
		h.publish("pos/app", "prod", promoted)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/app","tag":"stable"}`)
		shop := h.newShop(1, shortDays)
		h.awaitShop(admin.SiteComplete, "", listed)
		shop.pull(0, "pos/app", promoted.digest.String(), promoted)
		h.publish("pos/app", "prod", listed)
		h.applyDocument(`retention: [{repositories: ["**"], for: 30s, untagged: 20s}]`)
		passDays := func(n int, use func()) {
			for range 2 * n {
				use()
				retention := h.nodes[0].retention
				if status, err := retention.RetentionStatus(t.Context()); err == nil && status.State == admin.RetentionHeld {
					_, _ = retention.ConfirmRetention(t.Context(), "ann", admin.RetentionConfirmation{Tags: status.NumberToConfirm()}) // repeated
				}
				_ = h.webhookClient(0).CollectGarbage(t.Context()) // repeated
				time.Sleep(day / 2)
			}
		}
		expectStored := func(want bool, images ...image) {
			t.Helper()
			for i, img := range images {
				if _, err := h.nodes[0].catalog.ManifestHere("pos/app", img.digest); (err == nil) != want {
					t.Fatalf("image %d: %v", i, err)
				}
			}
		}
		use := func() {
			shop.pull(0, "pos/app", pulled.digest.String(), pulled)
			shop.reportRunning(0, "till",
				admin.RunningImage{Name: h.nameImage("pos/app:1"), AliasDigest: digest.FromString("another manifest")},
				admin.RunningImage{Name: h.nameImage("pos/app:prod"), AliasDigest: promoted.digest})
		}
		passDays(10, use)
		expectStored(false, idle)
		expectStored(true, pulled, running, promoted)
		h.awaitShopUse(3)
		found, err := h.webhookClient(0).WhereAtSites(t.Context(), "pos/app", promoted.digest.String(), admin.SiteSelector{Site: "*"})
		if err != nil || found.InUse != 1 || !found.InUseAt[0].Running {
			t.Fatalf("where: %+v, %v", found, err)
		}

		t.Log("the centre is down for longer than its rules keep an image")
		h.nodes[0].Stop()
		for range 6 {
			use()
			time.Sleep(day)
		}
		h.target.Store(&url.URL{})
		h.restart(0)
		passDays(2, use)
		h.target.Store(&url.URL{Scheme: "http", Host: h.nodes[0].Addr()})
		passDays(4, use)
		h.awaitShopUse(3)
		expectStored(true, pulled, running, promoted)
		if err := h.tagged("pos/app", "1", running.digest); err != nil {
			t.Fatal(err)
		}

		t.Log("the images go once the site has stopped using them")
		passDays(12, func() { shop.reportRunning(0, "till") })
		h.awaitShopUse(0)
		expectStored(false, pulled, running, promoted)
	})
}

// A block takes an image off the list, but stops no pod.
func TestSiteReportsABlockedImageThatStillRuns(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		flawed := newImage(100)
		h.publish("pos/till", "v1", flawed)
		h.publish("pos/till", "v2", newImage(101))
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till"}`)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", flawed)
		shop.reportRunning(0, "till", admin.RunningImage{Name: h.nameImage("pos/till:v1"), Digest: flawed.digest})
		time.Sleep(10 * time.Second) // the site looks at its machines several times
		h.awaitShopUse(0)
		h.blockTill(flawed.digest)
		h.awaitShopUse(1)
	})
}

func TestIdleSiteStaysBelow100BitsPerSecond(t *testing.T) {
	t.Parallel()
	for _, count := range []int{0, 100} {
		t.Run(fmt.Sprint(count, " running images"), func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) { checkIdleTraffic(t, count) }) // minutes pass
		})
	}
}

func checkIdleTraffic(t *testing.T, runningCount int) {
	h := newHeadOffice(t, withProductionTiming)
	listed := newImage(100)
	h.publish("pos/till", "stable", listed)
	h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till"}`)
	var running []admin.RunningImage
	for i := range runningCount {
		repo := fmt.Sprint("pos/back-office/service-", i)
		h.publish(repo, "v1", listed)
		running = append(running, admin.RunningImage{Name: h.nameImage(repo + ":v1"), Digest: listed.digest})
	}
	shop := h.newShop(1, withProductionTiming)
	h.awaitShop(admin.SiteComplete, "", listed)
	runFor := func(d time.Duration) {
		for began := time.Now(); time.Since(began) < d; time.Sleep(4 * time.Minute) {
			shop.reportRunning(0, "till", running...)
		}
	}
	runFor(8 * time.Minute)
	h.awaitShopUse(runningCount)
	h.bytes.Store(0)
	h.polls.Store(0)
	runFor(sitelist.IdleReportInterval)
	const packetHeaders = 4 * 52 // of a request, its response and their acknowledgements
	const reports = 2            // the hourly one has twice the packets of a poll
	rate := float64(8*(h.bytes.Load()+(h.polls.Load()+reports)*packetHeaders)) / sitelist.IdleReportInterval.Seconds()
	t.Logf("%d bytes of TLS in %d polls and a report: %.0f bit/s with packet headers", h.bytes.Load(), h.polls.Load(), rate)
	if rate >= 100 {
		t.Error("that is too much")
	}
}
