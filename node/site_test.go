package node

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// attachTo returns a small artifact that refers to subject.
func attachTo(subject image) image { return attachImageTo(subject, newImage(100)) }

func TestSiteFollowsItsCentre(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		till1, till2 := newUpgrade(1<<20, 1000)
		printer1, printer2, printer3, signature, sbom := newImage(1000), newImage(1000), newImage(3<<20), newImage(100), attachTo(till1)
		signatureTag := strings.Replace(till1.digest.String(), ":", "-", 1) + ".sig"
		h.publish("pos/till", "stable", till1)
		h.publish("pos/till", signatureTag, signature)
		h.publish("pos/till", sbom.digest.String(), sbom)
		h.publish("pos/printer", "stable", printer1)
		h.publish("pos/printer", "2", printer2)
		h.publish("pos/till", "2", till2)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable","together":true}`)
		oldBackup := h.backup(0, "")
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", till1)
		h.expectLocalPull(shop, "pos/till", "stable", till1)
		h.expectLocalPull(shop, "pos/till", signatureTag, signature)
		h.expectLocalPull(shop, "pos/till", sbom.digest.String(), sbom)
		if metrics := shop.do(0, http.StatusOK, http.MethodGet, "/metrics", nil).body; !bytes.Contains(metrics, []byte(`flotilla_edge_state{state="complete"} 1`)) {
			t.Error("the metrics do not show the state")
		}

		t.Log("an idle site is cheap")
		sample := func(polls int64) int64 { // returns the bytes up to the start of a poll
			h.await("a poll", func() error {
				if h.polls.Load() < polls {
					return errors.New("none")
				}
				return nil
			})
			return h.bytes.Load()
		}
		next := h.polls.Load() + 1
		start := sample(next)
		perPoll := sample(next+1) - start
		const packetHeaders = 4 * 52 // of the request, the response and their acknowledgements
		t.Logf("an idle poll takes %d bytes", perPoll)
		if (perPoll+packetHeaders)*8 > 150*int64(sitelist.DefaultWait.Seconds()) {
			t.Error("that is more than 150 bit/s")
		}

		t.Log("a new image needs only requests for its blobs")
		others := h.requests.Load() - h.blobs.Load()
		extra := newImage(1000)
		h.publish("pos/printer", "stable", extra)
		h.awaitShop(admin.SiteComplete, "", extra)
		if n := h.requests.Load() - h.blobs.Load() - others; n > 0 {
			t.Errorf("there were %d others", n)
		}

		t.Log("a release moves two tags at once, and crosses as a delta")
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":1000000000}`)
		release := `{"tags":[{"repository":"pos/till","image":"2","tag":"stable"},{"repository":"%s","image":"2","tag":"stable"}]}`
		h.do(0, http.StatusForbidden, http.MethodPost, "/flotilla/v1/tags/batch", fmt.Appendf(nil, release, "other"), "Authorization", ciLogin)
		h.do(0, http.StatusUnauthorized, http.MethodPost, "/flotilla/v1/tags/batch", fmt.Appendf(nil, release, "pos/printer"))
		before := h.bytes.Load()
		h.do(0, http.StatusOK, http.MethodPost, "/flotilla/v1/tags/batch", fmt.Appendf(nil, release, "pos/printer"), "Authorization", ciLogin)
		h.awaitShop(admin.SiteComplete, "", till2)
		if crossed, size := h.bytes.Load()-before, len(till2.blobs[till2.layer()]); crossed > int64(size/4) {
			t.Errorf("%d bytes crossed for a small change of a layer of %d", crossed, size)
		}
		h.expectLocalPull(shop, "pos/printer", "stable", printer2)
		h.expectLocalPull(shop, "pos/till", till1.digest.String(), till1)

		t.Log("the budget stops a download, which resumes after a restart; its group waits")
		h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"budget":%d,"rate":%d}`, shop.awaitEdgeState(0, admin.EdgeComplete).Report.BytesToday+(2<<20), 2<<20))
		h.publish("pos/printer", "2", printer3)
		h.publish("pos/till", "2", till1)
		before = h.bytes.Load()
		h.administer(http.MethodPost, "tags/batch", fmt.Sprintf(release, "pos/printer"))
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonBudget, printer3)
		shop.nodes[0].crash()
		shop.restart(0)
		shop.awaitEdgeState(0, admin.EdgeWaiting)
		h.expectLocalPull(shop, "pos/till", "stable", till2)
		h.expectLocalPull(shop, "pos/printer", "stable", printer2)
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":0}`)
		h.awaitShop(admin.SiteComplete, "", printer3)
		crossed := h.bytes.Load() - before
		t.Logf("%d bytes crossed for a layer of %d", crossed, 3<<20)
		if crossed > 3<<20+640<<10 { // the stop loses the receive window of 512 KiB at most
			t.Error("the download did not resume at the byte")
		}
		h.expectLocalPull(shop, "pos/till", "stable", till1)

		t.Log("a removed site keeps serving, and returns with a new token")
		h.administer(http.MethodDelete, "sites/shop-1", "")
		shop.awaitEdgeState(0, admin.EdgeRevoked)
		shop.noted(0, "this site is revoked", true)
		h.expectLocalPull(shop, "pos/printer", "stable", printer3)
		h.issueToken(shop.cfgs[0].EdgeTokenFile, "sites", `{"name":"shop-1","allow":["pos/**"]}`)
		h.awaitShop(admin.SiteComplete, "", printer3)

		t.Log("a centre that is restored from an old backup downgrades nothing until it is resumed")
		old, restored := h.cluster, h.newMesh(t)
		restored.operate(0, http.StatusOK, http.MethodPost, "restore", oldBackup...)
		h.cluster = restored
		h.issueToken(shop.cfgs[0].EdgeTokenFile, "sites", `{"name":"shop-1","allow":["pos/**"]}`)
		h.target.Store(&url.URL{Scheme: "http", Host: restored.nodes[0].Addr()})
		old.nodes[0].Stop()
		h.awaitShop(admin.SiteHeld, sitelist.ReasonHeld, printer1)
		h.expectLocalPull(shop, "pos/printer", "stable", printer3)
		h.administer(http.MethodPost, "site-resume?site=shop-*", "")
		h.awaitShop(admin.SiteComplete, "", printer1)
		h.expectLocalPull(shop, "pos/printer", "stable", printer1)
	})
}

func TestSiteShowsTodaysTrafficAfterARestartWithoutItsCentre(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const size = 1 << 20
		h := newHeadOffice(t)
		till := newImage(size)
		h.publish("pos/till", "stable", till)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", till)
		h.nodes[0].Stop()
		shop.nodes[0].Stop()
		shop.restart(0)
		shop.await("the stored count", func() error {
			status, _ := shop.nodes[0].site.LocalStatus()
			if !status.LastContact.IsZero() || status.Report.BytesToday < size {
				return fmt.Errorf("%+v", status)
			}
			return nil
		})
	})
}

func TestClientOfThePollerLiftsTheRateOfItsDownload(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const rate, size = 16 << 10, 1 << 20
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(3)
		shop.awaitEdgeState(0, admin.EdgeComplete)
		h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"rate":%d}`, rate))
		var poller int
		shop.await("a single poller", func() error {
			pollers := slices.DeleteFunc(shop.others(), func(i int) bool {
				_, isPoller := shop.nodes[i].site.LocalStatus()
				return !isPoller
			})
			if len(pollers) != 1 {
				return fmt.Errorf("the nodes %v poll", pollers)
			}
			poller = pollers[0]
			return nil
		})
		img := newImage(size)
		for shop.nodes[poller].members.Ring().Rank(img.layer())[0].ID == shop.nodes[poller].id() { // another node fetches for clients
			img = newImage(size)
		}
		before := h.bytes.Load()
		h.publish("pos/till", "stable", img)
		shop.await("a part of the layer", func() error {
			if n := h.bytes.Load() - before; n < 4*rate {
				return fmt.Errorf("%d bytes", n)
			}
			return nil
		})
		began := time.Now()
		shop.pull(poller, "pos/till", "stable", img)
		if took, crossed := time.Since(began), h.bytes.Load()-before; took > size/rate/2*time.Second || crossed > size*3/2 {
			t.Errorf("the pull took %v, and %d bytes have crossed", took, crossed)
		}
	})
}

func TestSiteKeepsToItsRateAndWindow(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const (
			rate = 64 << 10
			size = 64 * rate // takes longer than patience, so the window closes in mid-download on any machine
			// unpaced is the number of bytes that may cross ahead of the rate: a receive window, a burst, and the polls and handshakes.
			unpaced = rate + rate/8 + 32<<10
		)
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop, img := h.newShop(1), newImage(size)
		shop.awaitEdgeState(0, admin.EdgeComplete)
		setLimits := func(opensIn time.Duration, bytesPerSecond int) {
			opens := time.Now().UTC().Add(opensIn)
			h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"window":"%s-%s","rate":%d}`,
				opens.Format("15:04"), opens.Add(4*time.Hour).Format("15:04"), bytesPerSecond))
		}
		partialSize := func() (size int64) {
			names, _ := filepath.Glob(filepath.Join(shop.cfgs[0].Data, "fills", "part-*"+img.layer().Encoded()+"*"))
			for _, name := range names {
				if info, err := os.Stat(name); err == nil {
					size = max(size, info.Size())
				}
			}
			return size
		}

		t.Log("a download is no faster than the rate")
		setLimits(-2*time.Hour, rate)
		began, before := time.Now(), h.bytes.Load()
		h.publish("pos/till", "stable", img)
		shop.await("a part of the layer", func() error {
			if n := partialSize(); n < 5*rate && !shop.nodes[0].disk.Has(img.layer()) {
				return fmt.Errorf("%d bytes", n)
			}
			return nil
		})
		crossed, elapsed := h.bytes.Load()-before, time.Since(began)
		t.Logf("%d bytes crossed in %v", crossed, elapsed)
		if crossed > int64(rate*elapsed.Seconds())+unpaced {
			t.Fatalf("that is more than %d bytes per second", rate)
		}

		t.Log("a window that closes stops the download")
		setLimits(2*time.Hour, rate)
		shop.awaitEdgeState(0, admin.EdgeWaiting)
		whenClosed := h.bytes.Load()
		shop.await("the end of the download", func() error {
			if n := h.sending.Load(); n > 0 {
				return fmt.Errorf("the centre is sending %d blobs", n)
			}
			return nil
		})
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonWindow, img)
		kept := partialSize()
		if late := h.bytes.Load() - whenClosed; late > unpaced || kept < 5*rate || kept >= size {
			t.Fatalf("%d bytes crossed after the window closed, and the site keeps %d of %d as a partial file", late, kept, size)
		}

		t.Log("the download resumes at its byte when the window opens")
		h.asked.Clear()
		setLimits(-2*time.Hour, 0)
		shop.awaitEdgeState(0, admin.EdgeComplete)
		byteRange, _ := h.asked.Load(img.layer().String())
		var offset int64
		if _, err := fmt.Sscanf(fmt.Sprint(byteRange), "bytes=%d-", &offset); err != nil || offset < kept {
			t.Errorf("the site had %d bytes, and asked for the range %q", kept, byteRange)
		}
		t.Logf("%d bytes crossed for a layer of %d, which resumed at %d", h.bytes.Load()-before, size, offset)
		h.expectLocalPull(shop, "pos/till", "stable", img)
	})
}

func TestSiteMakesRoomButKeepsItsCurrentImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size = 3 << 20
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(1, func(cfg *Config) { cfg.Capacity = "14MiB" }) // three quarters are for blobs: three versions
		shop.awaitEdgeState(0, admin.EdgeComplete)
		shop.addUpstream(0, admin.Upstream{Host: "*", URL: h.proxy.URL}) // drops the credentials, which the site restores
		var versions []image
		for i := range 5 {
			versions = append(versions, newImage(size))
			h.publish("pos/till", "stable", versions[i])
			h.awaitShop(admin.SiteComplete, "", versions[i])
		}
		h.expectLocalPull(shop, "pos/till", versions[3].digest.String(), versions[3])
		if shop.nodes[0].disk.Has(versions[0].layer()) {
			t.Error("the oldest version is still on the disk")
		}
		huge := newImage(4 * size)
		h.publish("pos/till", "stable", huge)
		h.awaitShop(admin.SiteFailing, sitelist.ReasonDiskFull, huge)
		h.expectLocalPull(shop, "pos/till", "stable", versions[4])
		h.expectLocalPull(shop, "pos/till", versions[3].digest.String(), versions[3])
	})
}

func TestSiteOfThreeNodesHasOnePoller(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		first, second := newImage(1000), newImage(1000)
		h.publish("pos/till", "stable", first)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(3)
		poller := -1
		shop.await("one poller", func() error {
			var pollers []int
			for i, n := range shop.nodes {
				if _, isPoller := n.site.LocalStatus(); isPoller {
					pollers = append(pollers, i)
				}
			}
			if len(pollers) != 1 {
				return fmt.Errorf("pollers: %v", pollers)
			}
			poller = pollers[0]
			return nil
		})
		other := (poller + 1) % 3
		shop.await("the first image", func() error { return shop.tryPull(other, "pos/till", "stable", first) })
		shop.awaitEdgeState(other, admin.EdgeComplete)
		shop.nodes[poller].Stop()
		h.publish("pos/till", "stable", second)
		shop.await("the second image", func() error { return shop.tryPull(other, "pos/till", "stable", second) })
		shop.awaitEdgeState(other, admin.EdgeComplete)
	})
}

func TestSiteFlagsAreChecked(t *testing.T) {
	t.Parallel()
	for want, cfg := range map[string]Config{
		"need --edge-of":   {EdgeTokenFile: "token"},
		"the centre's URL": {EdgeOf: "https://registry.example?token=secret"},
		"--edge-name":      {EdgeOf: "https://registry.example", EdgeName: "Shop 1"},
		"--outside=false":  {EdgeOf: "https://registry.example", NoOutside: true},
	} {
		if err := cfg.Check(); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%v, want an error with %q", err, want)
		}
	}
}
