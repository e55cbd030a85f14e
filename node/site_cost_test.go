package node

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// newSuccessiveVersions returns images of one gzip layer with 1 MiB of text. Each has 100 KB that the one before lacks.
func newSuccessiveVersions(n int) (versions []image) {
	random := make([]byte, 1<<19)
	rand.Read(random)
	for i := range n {
		rand.Read(random[i*50_000:][:50_000])
		var layer bytes.Buffer
		z := gzip.NewWriter(&layer)
		_, _ = z.Write([]byte(hex.EncodeToString(random))) // to memory
		_ = z.Close()
		versions = append(versions, imageOf(layer.Bytes()))
	}
	return versions
}

// newChunkedImage returns an image whose layer is marked as zstd:chunked, and has a window that no recipe reproduces.
func newChunkedImage(t *testing.T) image {
	var layer bytes.Buffer
	z, err := zstd.NewWriter(&layer, zstd.WithWindowSize(32<<20), zstd.WithEncoderConcurrency(1))
	if err != nil {
		t.Fatal(err)
	}
	_, _ = io.CopyN(z, rand.Reader, 300_000) // to memory
	_ = z.Close()
	img := imageOf(layer.Bytes())
	img.manifest = bytes.Replace(img.manifest, []byte(v1.MediaTypeImageLayerGzip+`"`),
		[]byte(v1.MediaTypeImageLayerZstd+`","annotations":{"io.github.containers.zstd-chunked.manifest-checksum":"sha256:0"}`), 1)
	img.digest = digest.FromBytes(img.manifest)
	return img
}

func (img image) sumBlobs() (size int64) {
	for _, blob := range img.blobs {
		size += int64(len(blob))
	}
	return size
}

// addMeteredSite starts a site with a budget, which connects through the proxy that newShop has prepared.
func (h *headOffice) addMeteredSite(name string, change ...func(*Config)) {
	h.t.Helper()
	token := filepath.Join(h.dir, name+".token")
	h.issueToken(token, "sites", `{"name":"`+name+`","allow":["pos/**"],"budget":100000000}`)
	newCluster(h.t, 1, append(change, func(cfg *Config) {
		cfg.EdgeOf = h.proxy.URL
		cfg.EdgeTokenFile = token
		cfg.EdgeCA = filepath.Join(h.dir, "ca.pem")
	})...)
}

// newMeteredShop starts shop-1 with a budget, so that it asks for deltas on the fast link of a test.
func (h *headOffice) newMeteredShop(nodes int) *cluster {
	h.t.Helper()
	shop := h.newShop(nodes)
	h.await("the enrolment", func() error {
		_, err := h.webhookClient(0).EditSites(h.t.Context(), admin.SiteSelector{Site: "shop-1"}, admin.SiteEdit{Budget: new(int64(100_000_000))})
		return err
	})
	return shop
}

// awaitRollout waits until so many sites serve a tag of pos/till, and returns what it has cost.
func (h *headOffice) awaitRollout(tag string, sites int) admin.LinkCost {
	h.t.Helper()
	var found admin.ImageAtSites
	h.await("the rollout of "+tag, func() (err error) {
		found, err = h.webhookClient(0).WhereAtSites(h.t.Context(), "pos/till", tag, admin.SiteSelector{Site: "*"})
		if err == nil && found.Complete != sites {
			err = fmt.Errorf("%+v", found)
		}
		return err
	})
	return found.Rollout.Cost
}

func (h *headOffice) readLastUpdate(site string) admin.LinkCost {
	h.t.Helper()
	details, err := h.webhookClient(0).Site(h.t.Context(), site)
	if err != nil || details.LastUpdate == nil {
		h.t.Fatalf("%+v, %v", details, err)
	}
	return *details.LastUpdate
}

func (h *headOffice) forecast(site string, images ...string) admin.Forecast {
	h.t.Helper()
	forecast, err := h.webhookClient(0).Forecast(h.t.Context(), admin.ForecastQuery{SiteSelector: admin.SiteSelector{Site: site}, Images: images})
	if err != nil {
		h.t.Fatal(err)
	}
	return forecast
}

func expectWithinTenPercent(t *testing.T, what string, got, want int64) {
	t.Helper()
	t.Logf("%s: %d and %d bytes", what, got, want)
	if 10*max(got-want, want-got) > want {
		t.Error("they differ by more than 10 %")
	}
}

func TestCentreShowsWhatAnUpdateCost(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		versions := newSuccessiveVersions(2)
		shop := h.newMeteredShop(1)
		h.publish("pos/till", "stable", versions[0])
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"stable"}`)
		h.awaitRollout("stable", 1)
		first := h.readLastUpdate("shop-1")
		if first.Size != versions[0].sumBlobs() || first.Bytes != first.Size || len(first.Whole) != 1 {
			t.Fatalf("the first version: %+v", first)
		}
		if l := first.Whole[0]; l.Image != "pos/till:stable" || l.Digest != versions[0].layer() || l.Reason != "no_base" || l.Remedy == "" {
			t.Errorf("its layer: %+v", l)
		}

		t.Log("a delta, and a signature that follows it")
		before := h.bytes.Load()
		h.publish("pos/till", "stable", versions[1])
		rollout := h.awaitRollout("stable", 1)
		if onLink := h.bytes.Load() - before; rollout.Bytes > onLink || rollout.Bytes < onLink-16<<10 || rollout.Size != versions[1].sumBlobs() || rollout.Bytes > rollout.Size/5 || rollout.Whole != nil {
			t.Errorf("the link has carried %d bytes: %+v", onLink, rollout)
		}
		signature := h.attach("pos/till", versions[1], 100)
		h.awaitRollout("stable", 1)
		second := h.readLastUpdate("shop-1")
		if second.Bytes != rollout.Bytes+signature.sumBlobs() || second.Unfinished > 0 {
			t.Errorf("with the signature: %+v", second)
		}
		h.expectText(http.StatusOK, "/metrics", fmt.Sprintf("flotilla_sites_update_bytes %d\n", second.Bytes))
		h.expectText(http.StatusOK, "/metrics", `flotilla_deltas_served_total{result="made"} 1`)
		h.expectText(http.StatusOK, "/metrics", `flotilla_deltas_served_total{result="no_base"} 1`)
		if saved := h.nodes[0].blobs.ServedDeltas()["made"].SavedBytes; saved < rollout.Size-rollout.Bytes || saved > rollout.Size-rollout.Bytes+100 { // keep-alives
			t.Errorf("the centre counts %d saved bytes: %+v", saved, rollout)
		}

		t.Log("a download that a budget and a crash interrupt is one update")
		used := shop.awaitEdgeState(0, admin.EdgeComplete).Report.BytesToday
		// The budget counts at the socket, so it also pays for a stream's window of bytes that the download has not read.
		h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"budget":%d,"rate":%d}`, used+512<<10, 64<<10))
		large := newImage(1 << 20)
		h.publish("pos/printer", "stable", large)
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonBudget, large)
		if part := h.readLastUpdate("shop-1"); part.Unfinished != 1 || part.Bytes < 256<<10 || part.Bytes >= 1<<20 {
			t.Errorf("at the end of the budget: %+v", part)
		}
		h.await("the site stores its count", func() error {
			rows, err := api.Settings(shop.nodes[0].catalog).List("edge-cost/")
			if err == nil && !bytes.Contains(rows[0].Value, fmt.Appendf(nil, `"bytes":%d,`, h.readLastUpdate("shop-1").Bytes)) {
				err = fmt.Errorf("it has %s", rows[0].Value)
			}
			return err
		})
		shop.nodes[0].crash()
		shop.restart(0)
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":100000000,"rate":0}`)
		h.awaitShop(admin.SiteComplete, "", large)
		third := h.readLastUpdate("shop-1")
		if third.Size != large.sumBlobs() || third.Bytes < third.Size || third.Bytes > third.Size*3/2 || third.Unfinished > 0 {
			t.Errorf("after the crash: %+v", third)
		}
		if earlier := h.awaitRollout("stable", 1); earlier.Bytes != second.Bytes {
			t.Errorf("the cost of the other repository is now %+v", earlier)
		}

		t.Log("deltas that stop show with their remedy")
		chunked := newChunkedImage(t)
		h.publish("pos/till", "stable", chunked)
		whole := h.awaitRollout("stable", 1).Whole
		if len(whole) != 1 || whole[0].Reason != "unknown_encoder" || whole[0].Remedy != "push it with --compression-level 3" {
			t.Fatalf("zstd:chunked: %+v", whole)
		}
		h.expectText(http.StatusOK, "/metrics", fmt.Sprintf(`flotilla_sites_update_whole_bytes{reason="unknown_encoder"} %d`, whole[0].Bytes))
	})
}

func TestCostCoversAllNodesOfASite(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		shop := h.newMeteredShop(3)
		shop.awaitEdgeState(0, admin.EdgeComplete)
		var size int64
		for i := range 6 { // any node may fetch a blob for a client
			img := newImage(20_000)
			size += img.sumBlobs()
			h.publish("pos/till", fmt.Sprint("v", i), img)
			shop.pull(i%3, "pos/till", fmt.Sprint("v", i), img)
		}
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till"}`)
		h.await("the report", func() error {
			if got := h.readLastUpdate("shop-1"); got.Size != size || got.Bytes < size || got.Bytes > size+1000 || got.Unfinished > 0 {
				return fmt.Errorf("want %d bytes: %+v", size, got)
			}
			return nil
		})
	})
}

func TestForecastMatchesWhatCrosses(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		versions := newSuccessiveVersions(3)
		for i, img := range versions {
			h.publish("pos/till", fmt.Sprint("v", i+1), img)
		}
		h.attach("pos/till", versions[2], 2000)
		h.newMeteredShop(1)
		for _, name := range []string{"shop-2", "shop-3", "shop-4"} {
			h.addMeteredSite(name)
		}
		h.addMeteredSite("shop-5", func(cfg *Config) { cfg.Deltas = "never" })
		for site, tag := range map[string]string{"shop-1": "v1", "shop-2": "v2", "shop-3": "v3", "shop-4": "v0", "shop-5": "v2"} {
			h.administer(http.MethodPost, "site-pins", `{"site":"`+site+`","repo":"pos/till","tag":"`+tag+`"}`)
		}
		h.awaitRollout("v1", 1)
		h.awaitRollout("v2", 2)
		h.awaitRollout("v3", 1)
		h.await("the report of the empty site", func() error {
			if h.readLastUpdate("shop-4").Unreported > 0 {
				return errors.New("none")
			}
			return nil
		})

		requests := h.requests.Load()
		forecast := h.forecast("*", "pos/till:v3")
		if h.requests.Load() != requests || forecast.Sites != 5 || len(forecast.Groups) != 5 || len(forecast.Notes) > 0 {
			t.Fatalf("%+v", forecast)
		}
		var reasons []string
		for _, layer := range forecast.Whole {
			reasons = append(reasons, layer.Reason)
		}
		if !slices.Equal(reasons, []string{"no_base", "unsupported"}) {
			t.Errorf("whole layers: %+v", forecast.Whole)
		}
		before := h.bytes.Load()
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till","tag":"v3"}`)
		h.awaitRollout("v3", 5)
		expectWithinTenPercent(t, "the forecast and all bytes on the links", forecast.Bytes, h.bytes.Load()-before)
		predicted := map[string]int64{}
		for _, group := range forecast.Groups {
			name := group.Names[0]
			predicted[name] = group.Bytes
			if name != "shop-3" {
				expectWithinTenPercent(t, "the forecast and the report of "+name, group.Bytes, h.readLastUpdate(name).Bytes)
			}
		}
		if predicted["shop-3"] != 0 || predicted["shop-2"] >= predicted["shop-1"] || predicted["shop-1"] >= predicted["shop-4"]/3 {
			t.Errorf("the groups: %v", predicted)
		}
	})
}

func TestForecastOfRollbacksAndPlatforms(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		old, current, amd, arm := newImage(20_000), newImage(20_000), newImage(30_000), newImage(40_000)
		h.newMeteredShop(1)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till","tag":"stable","platforms":["linux/amd64"]}`)
		for _, img := range []image{old, current} {
			h.publish("pos/till", "stable", img)
			h.awaitShop(admin.SiteComplete, "", img)
		}
		if got := h.forecast("*", "pos/till@"+old.digest.String()); got.Sites != 1 || got.Size != 0 {
			t.Errorf("the site has kept the previous image: %+v", got)
		}

		h.publish("pos/till", "amd", amd)
		h.publish("pos/till", "arm", arm)
		h.publishIndex("pos/till", "v2", newLinuxIndex(amd, arm))
		if got := h.forecast("*", "pos/till:v2", "pos/till:amd"); got.Size != amd.sumBlobs() || got.Groups[0].Have[0].Digest != current.digest {
			t.Errorf("only one platform counts, and once: %+v", got)
		}
		for platform, images := range map[string][]string{"linux/s390x": {"pos/till:v2"}, "linux/arm64": {"pos/till:amd"}} {
			got, err := h.webhookClient(0).Forecast(t.Context(), admin.ForecastQuery{Images: images, Platforms: []string{platform}})
			if err != nil || got.Size != 0 || !strings.Contains(strings.Join(got.Notes, "\n"), "has no image for "+platform) {
				t.Errorf("%s: %+v, %v", platform, got, err)
			}
		}

		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":10000}`)
		if got := h.forecast("*", "pos/till:v2"); got.OverBudget != 1 || got.Days != 5 { // today's is used up
			t.Errorf("with a small budget: %+v", got)
		}
		for name, status := range map[string]int{"pos/till": 400, "pos/till:none": 404, "Pos:v1": 400, "pos/till@sha256:12": 400, "pos/till:v2&site=ship": 404, "pos/till:v2&platform=x": 400} {
			h.operate(0, status, http.MethodGet, "site-forecast?image="+name)
		}
	})
}

func TestForecastOfAnUnknownGzipEncoder(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.newMeteredShop(1)
		var versions []image
		for _, img := range newSuccessiveVersions(2) {
			text, err := gzip.NewReader(bytes.NewReader(img.blobs[img.layer()]))
			var layer bytes.Buffer
			for z := gzip.NewWriter(&layer); err == nil; z.Reset(&layer) { // one member for each file, as in eStargz
				_, err = io.CopyN(z, text, 30_000)
				_ = z.Close() // to memory
			}
			versions = append(versions, imageOf(layer.Bytes()))
		}
		h.publish("pos/till", "stable", versions[0])
		h.publish("pos/till", "v2", versions[1])
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till","tag":"stable"}`)
		h.awaitRollout("stable", 1)
		forecast := h.forecast("*", "pos/till:v2")
		if forecast.Bytes > forecast.Size/3 {
			t.Errorf("the site's formats were not used: %+v", forecast)
		}
		h.publish("pos/till", "stable", versions[1])
		expectWithinTenPercent(t, "the forecast and the report", forecast.Bytes, h.awaitRollout("stable", 1).Bytes)
	})
}

func TestForecastAsksNoUpstream(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		upstream := h.outside(0, registrytest.Plain)
		repo := strings.ReplaceAll(upstream.Host, ":", "_") + "/app"
		upstream.Image("app", "amd64", []int{50_000}, "v1")
		h.newMeteredShop(1)
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"allow":["`+repo+`"]}`)
		query := admin.ForecastQuery{Images: []string{repo + ":v1"}}
		if _, err := h.webhookClient(0).Forecast(t.Context(), query); err == nil || !strings.Contains(err.Error(), "has not fetched") {
			t.Errorf("without the manifest: %v", err)
		}
		if _, _, err := h.nodes[0].mirror.Manifest(t.Context(), repo, oci.Reference{Tag: "v1"}); err != nil {
			t.Fatal(err)
		}
		got := h.forecast("*", query.Images...)
		if got.Bytes != got.Size || len(got.Whole) != 1 || got.Whole[0].Reason != admin.WholeNotFetched || h.nodes[0].disk.Has(got.Whole[0].Digest) {
			t.Errorf("without the layer: %+v", got)
		}
	})
}

// startShopWith starts a metered shop, and waits until it serves img as pos/till:stable.
func (h *headOffice) startShopWith(img image) *cluster {
	shop := h.newMeteredShop(1)
	h.publish("pos/till", "stable", img)
	h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"stable"}`)
	h.awaitRollout("stable", 1)
	return shop
}

func TestADeltaThatSavesLittleIsNamed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		var versions []image
		random := make([]byte, 1<<19)

		// The delta saves about 18 %, and rarely four points more. From 25 % on, a layer is not named.
		for _, changed := range []int{len(random), len(random) * 89 / 100} {
			rand.Read(random[len(random)-changed:])
			var layer bytes.Buffer
			z := gzip.NewWriter(&layer)
			_, _ = z.Write([]byte(hex.EncodeToString(random))) // to memory
			_ = z.Close()
			versions = append(versions, imageOf(layer.Bytes()))
		}
		h := newHeadOffice(t)
		h.startShopWith(versions[0])
		h.publish("pos/till", "v2", versions[1])
		forecast := h.forecast("*", "pos/till:v2")
		h.publish("pos/till", "stable", versions[1])
		cost := h.awaitRollout("stable", 1)
		for _, named := range [][]admin.WholeLayer{forecast.Whole, cost.Whole} {
			if len(named) != 1 || named[0].Reason != "not_worth_it" || named[0].Bytes >= named[0].Size {
				t.Errorf("%s: %+v", cost.Summarize(), named)
			}
		}
	})
}

func TestCostAndForecastAfterAStoppedRollout(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		good, staged, stopped := newImage(20_000), newImage(100_000), newImage(1<<20)
		shop := h.startShopWith(good)
		h.administer(http.MethodPost, "site-pause?site=shop-1", "")
		h.publish("pos/till", "stable", staged)
		h.awaitShop(admin.SiteStaged, sitelist.ReasonStaged, staged)
		h.publish("pos/till", "stable", good)
		h.awaitRollout("stable", 1)
		if got := h.forecast("*", "pos/till@"+staged.digest.String()); got.Size != 0 {
			t.Errorf("the site still stores what it has staged: %+v", got)
		}

		used := shop.awaitEdgeState(0, admin.EdgeComplete).Report.BytesToday
		h.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"budget":%d,"rate":%d}`, used+256<<10, 64<<10))
		h.publish("pos/till", "stable", stopped)
		h.awaitShop(admin.SiteWaiting, sitelist.ReasonBudget, stopped)
		h.publish("pos/till", "stable", good)
		h.awaitRollout("stable", 1)
		if got := h.readLastUpdate("shop-1").Summarize(); !strings.HasSuffix(got, "for cancelled downloads") {
			t.Errorf("after the rollback: %s", got)
		}

		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":100000000,"rate":0}`)
		h.publish("pos/till", "stable", stopped)
		h.awaitShop(admin.SiteStaged, sitelist.ReasonStaged, stopped)
		if got := h.readLastUpdate("shop-1").Summarize(); !strings.Contains(got, "downloaded 1.0 MiB in full") {
			t.Errorf("after the download was resumed: %s", got)
		}
	})
}
