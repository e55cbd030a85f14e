package node

import (
	"encoding/json"
	"encoding/pem"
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

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// enrolSite returns the configuration of a site of h that may pull everything.
func (h *headOffice) enrolSite(name string) func(*Config) {
	h.t.Helper()
	token, ca := filepath.Join(h.dir, name+".token"), filepath.Join(h.dir, "ca.pem")
	h.issueToken(token, "sites", fmt.Sprintf(`{"name":%q,"allow":["**"]}`, name))
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: h.proxy.Certificate().Raw}), 0o600); err != nil {
		h.t.Fatal(err)
	}
	return func(cfg *Config) {
		cfg.EdgeOf, cfg.EdgeTokenFile, cfg.EdgeName, cfg.EdgeCA = h.proxy.URL, token, name, ca
	}
}

// newMeteredSite starts a site of h with a budget that no test uses up.
func (h *headOffice) newMeteredSite(name string) *cluster {
	h.t.Helper()
	site := newCluster(h.t, 1, h.enrolSite(name))
	site.awaitEdgeState(0, admin.EdgeComplete)
	h.administer(http.MethodPatch, "sites?site="+name, `{"budget":1000000000}`)
	site.await("the budget", func() error {
		if !site.nodes[0].site.IsMetered() {
			return fmt.Errorf("%s has none", name)
		}
		return nil
	})
	return site
}

// slowRegistryURL returns the URL of a proxy that makes c a registry without deltas, behind a link of 320 KiB per second.
func (c *cluster) slowRegistryURL() string {
	return c.throughProxy(func(r *http.Request) { r.Header.Del("A-IM") }, func(resp *http.Response, _ int32) {
		resp.Body = &trickle{resp.Body, time.NewTicker(50 * time.Millisecond)}
	})
}

// awaitImage waits until a site has switched a tag to img.
func (c *cluster) awaitImage(repo, tag string, img image) {
	c.t.Helper()
	c.await(repo+":"+tag+" at the site", func() error {
		for d := range img.blobs {
			if !c.nodes[0].disk.Has(d) {
				return fmt.Errorf("it lacks %s", d)
			}
		}
		return c.tagged(repo, tag, img.digest)
	})
}

// carryBundle imports a bundle with deltas from h at ship, and returns the size of the blobs in it.
func (h *headOffice) carryBundle(ship *headOffice, repo, tag string) int64 {
	h.t.Helper()
	var inventory admin.Inventory
	if err := json.Unmarshal(ship.administer(http.MethodGet, "bundles/inventory", ""), &inventory); err != nil {
		h.t.Fatal(err)
	}
	export := func(omitBlobs bool) []byte {
		request, err := json.Marshal(admin.BundleRequest{
			List: strings.NewReplacer("/", "-", ".", "-").Replace(repo) + "-" + tag, Names: admin.NameList(repo + ":" + tag),
			Have: inventory.Blobs, Deltas: true, DeltaFormats: inventory.DeltaFormats, OmitBlobs: omitBlobs,
		})
		if err != nil {
			h.t.Fatal(err)
		}
		return h.administer(http.MethodPost, "bundles/export", string(request))
	}
	archive := export(false)
	ship.administer(http.MethodPost, "bundles/import", string(archive))
	return int64(len(archive) - len(export(true)))
}

// TestEveryRouteToASiteCarriesADelta: however an image reaches the centre, and from there a site, a change of 1 % costs
// less than 5 %. Each cell has images of its own. The sites' requests arrive in a zone that owns no blobs.
func TestEveryRouteToASiteCarriesADelta(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		vendor := &headOffice{cluster: newCluster(t, 1)}
		centre := newHeadOffice(t, func(cfg *Config) { cfg.Zone = "west" })
		centre.add(func(cfg *Config) { cfg.Zone, cfg.Weight, cfg.PublicURL = "east", 0, centre.proxy.URL })
		centre.awaitUp()
		centre.target.Store(&url.URL{Scheme: "http", Host: centre.nodes[1].Addr()})
		centre.addUpstream(0, admin.Upstream{Host: "vendor.example", URL: vendor.slowRegistryURL(), CheckAfter: time.Nanosecond})
		centre.trustKeyOf(vendor)
		shop := newCluster(t, 1, centre.enrolSite("shop"))
		metered := centre.newMeteredSite("metered")
		region := newHeadOffice(t, centre.enrolSite("region"))
		kiosk := newCluster(t, 1, region.enrolSite("kiosk"))
		ship := &headOffice{cluster: newCluster(t, 1)}
		ship.trustKeyOf(centre)

		pushAt := func(node int, repo, tag string, img image) {
			for d, blob := range img.blobs {
				centre.do(node, http.StatusCreated, http.MethodPost, "/v2/"+repo+"/blobs/uploads/?digest="+d.String(), blob, "Authorization", ciLogin)
			}
			centre.do(node, http.StatusCreated, http.MethodPut, "/v2/"+repo+"/manifests/"+tag, img.manifest, "Authorization", ciLogin)
		}
		// Each arrival brings an image to the centre, and returns its repository there.
		arrivals := map[string]func(name, tag string, img image) string{
			"push-west": func(name, tag string, img image) string {
				pushAt(0, "pos/"+name, tag, img)
				return "pos/" + name
			},
			"push-east": func(name, tag string, img image) string {
				pushAt(1, "pos/"+name, tag, img)
				return "pos/" + name
			},
			"mirror": func(name, tag string, img image) string {
				vendor.push(0, name, tag, img)
				return "vendor.example/" + name
			},
			"sync": func(name, tag string, img image) string {
				repo := "vendor.example/" + name
				vendor.push(0, name, tag, img)
				centre.sync(0, admin.Sync{Repo: repo, Tags: []string{tag}})
				centre.await("the sync", func() error { return centre.tagged(repo, tag, img.digest) })
				return repo
			},
			"promotion": func(name, tag string, img image) string {
				pushAt(0, "pos/staging", tag, img)
				centre.administer(http.MethodPost, "tags/promote", fmt.Sprintf(`{"from":"pos/staging","image":%q,"repository":"pos/%s","tag":%[1]q}`, tag, name))
				return "pos/" + name
			},
			"import": func(name, tag string, img image) string {
				vendor.push(0, "pos/"+name, tag, img)
				vendor.carryBundle(centre, "pos/"+name, tag)
				return "pos/" + name
			},
		}
		pin := func(at *headOffice, site, repo, tag string) {
			at.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":%q,"repo":%q,"tag":%q}`, site, repo, tag))
		}
		measure := func(site *cluster, deliver func()) int64 {
			before := site.received(0)
			deliver()
			return site.received(0) - before
		}
		// Each delivery brings an image from the centre to a site, and returns the bytes on the link that carried most.
		deliveries := map[string]func(repo, tag string, img image) int64{
			"pin": func(repo, tag string, img image) int64 {
				return measure(shop, func() {
					pin(centre, "shop", repo, tag)
					shop.awaitImage(repo, tag, img)
				})
			},
			"list": func(repo, tag string, img image) int64 {
				return measure(shop, func() {
					list, _ := json.Marshal(admin.SitePin{Site: "shop", List: "release", Names: admin.NameList(repo + ":" + tag)})
					centre.administer(http.MethodPost, "site-pins", string(list))
					shop.awaitImage(repo, tag, img)
				})
			},
			"pull": func(repo, tag string, img image) int64 {
				return measure(metered, func() { metered.pullAndStore(0, repo, tag, img) })
			},
			"bundle": func(repo, tag string, img image) int64 {
				crossed := centre.carryBundle(ship, repo, tag)
				ship.pull(0, repo, tag, img)
				return crossed
			},
			"behind": func(repo, tag string, img image) (second int64) {
				first := measure(region.cluster, func() {
					second = measure(kiosk, func() {
						pin(region, "kiosk", repo, tag)
						kiosk.awaitImage(repo, tag, img)
					})
				})
				return max(first, second)
			},
		}
		// In the first cell, the centre's zones also measure their link, so the download of the arriving layer changes its stream.
		origins := slices.Sorted(maps.Keys(arrivals))
		first := slices.Index(origins, "mirror")
		for _, from := range slices.Concat(origins[first:], origins[:first]) {
			for _, to := range slices.Sorted(maps.Keys(deliveries)) {
				arrive := arrivals[from]
				deliver := deliveries[to]
				const text = 800 << 10 // its layer takes the vendor's link more than a second
				old, renewed := newUpgrade(text, text/100)
				name := from + "-" + to
				deliver(arrive(name, "v1", old), "v1", old)
				crossed := deliver(arrive(name, "v2", renewed), "v2", renewed)
				percent := 100 * float64(crossed) / float64(len(renewed.blobs[renewed.layer()]))
				t.Logf("%s: %.1f %%", name, percent)
				if crossed < text/100 || percent >= 5 {
					t.Errorf("%s: %d bytes crossed, %.1f %% of the layer", name, crossed, percent)
				}
			}
		}
	})
}
