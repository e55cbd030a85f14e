package node

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func alwaysDeltas(cfg *Config) { cfg.Deltas = "always" }

// expectShare fails the test unless node 0 receives at most that percentage of img's layer during deliver.
func (c *cluster) expectShare(what string, percent int64, img image, deliver func()) {
	c.t.Helper()
	before := c.received(0)
	deliver()
	crossed, size := c.received(0)-before, int64(len(img.blobs[img.layer()]))
	c.t.Logf("%s: %d of %d bytes", what, crossed, size)
	if crossed*100 > size*percent {
		results, _ := c.describeDeltas(0)
		c.t.Errorf("%s: %d bytes crossed for a layer of %d: %s", what, crossed, size, results)
	}
}

// A client that does not count bytes still gets a delta if the layer reaches the upstream mesh much faster than it could
// leave it. Otherwise it follows the growing copy.
func TestPullWaitsOnlyForAFastArrival(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		vendor, shop := newCluster(t, 1), newCluster(t, 1, func(cfg *Config) { cfg.ZoneRate = "64KiB" })
		head := newCluster(t, 1)
		var tick atomic.Int64
		head.mirrorMesh(vendor, func(u *admin.Upstream) {
			u.URL = vendor.throughProxy(func(r *http.Request) { r.Header.Del("A-IM") }, func(resp *http.Response, _ int32) {
				resp.Body = &trickle{resp.Body, time.NewTicker(time.Duration(tick.Load()))}
			})
		})
		shop.mirrorMesh(head)
		for _, row := range []struct {
			repo    string
			tick    time.Duration // for 16 KiB
			isDelta bool
		}{{"fast", 20 * time.Millisecond, true}, {"slow", 200 * time.Millisecond, false}} {
			old, renewed := newUpgrade(2<<20, 100)
			vendor.push(0, row.repo, "v1", old)
			vendor.push(0, row.repo, "v2", renewed)
			tick.Store(int64(row.tick))
			shop.pullAndStore(0, row.repo, "v1", old)
			before := shop.received(0)
			shop.pullAndStore(0, row.repo, "v2", renewed)
			if crossed := shop.received(0) - before; (crossed < 50<<10) != row.isDelta {
				t.Errorf("%s: %d bytes crossed", row.repo, crossed)
			}
		}
	})
}

// The wait passes along a chain of meshes, and outlasts every timeout of a request.
func TestChainOfMeshesWaitsForASlowUpstream(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // takes minutes
		vendor, head := newCluster(t, 1, steady), newCluster(t, 1, steady)
		region, shop := newCluster(t, 1, steady, alwaysDeltas), newCluster(t, 1, steady, alwaysDeltas)
		old, renewed := newUpgrade(1<<20, 100)
		vendor.push(0, "app", "v1", old)
		vendor.push(0, "app", "v2", renewed)
		head.mirrorMesh(vendor, func(u *admin.Upstream) {
			u.URL = vendor.throughProxy(func(r *http.Request) { r.Header.Del("A-IM") }, func(resp *http.Response, _ int32) {
				if strings.HasSuffix(resp.Request.URL.Path, renewed.layer().String()) {
					resp.Body = &crawlingBody{resp.Body}
				}
			})
		})
		region.mirrorMesh(head)
		shop.mirrorMesh(region)
		shop.pullAndStore(0, "app", "v1", old)
		began := time.Now()
		region.expectShare("the region", 2, renewed, func() {
			shop.expectShare("the shop", 2, renewed, func() { shop.pull(0, "app", "v2", renewed) })
		})
		if took := time.Since(began); took < 90*time.Second {
			t.Errorf("the layer took only %v", took)
		}
	})
}

// crawlingBody is a body that delivers 5 KiB per second.
type crawlingBody struct{ io.ReadCloser }

func (d crawlingBody) Read(p []byte) (int, error) {
	time.Sleep(time.Second / 5)
	return d.ReadCloser.Read(p[:min(len(p), 1<<10)])
}

// While the upstream of a mesh is silent, a request for a delta fails like any other. The next one gets the delta.
func TestSilentUpstreamEndsTheWait(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // asserts durations
		vendor, head, shop := newCluster(t, 1, steady), newCluster(t, 1, steady), newCluster(t, 1, steady, alwaysDeltas)
		old, renewed := newUpgrade(1<<20, 100)
		vendor.push(0, "app", "v1", old)
		vendor.push(0, "app", "v2", renewed)
		var isSilent atomic.Bool
		head.mirrorMesh(vendor, func(u *admin.Upstream) {
			u.URL = vendor.throughProxy(func(r *http.Request) {
				if isSilent.Load() {
					<-r.Context().Done()
				}
			}, nil)
		})
		shop.mirrorMesh(head)
		shop.pullAndStore(0, "app", "v1", old)
		shop.do(0, http.StatusOK, http.MethodGet, "/v2/app/manifests/v2", nil)
		isSilent.Store(true)
		began := time.Now()
		shop.do(0, http.StatusServiceUnavailable, http.MethodGet, "/v2/app/blobs/"+renewed.layer().String(), nil)
		if took := time.Since(began); took > patience {
			t.Errorf("the error came after %v", took)
		}
		isSilent.Store(false)
		shop.expectShare("after the silence", 2, renewed, func() {
			shop.await("the pull", func() error { return shop.tryPull(0, "app", "v2", renewed) })
		})
	})
}

// Both meshes know a manifest whose layer neither has, and each asks the other for a delta.
func TestMeshesThatMirrorEachOtherDoNotWaitInACircle(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // asserts durations
		vendor := newCluster(t, 1, steady)
		meshes := []*cluster{newCluster(t, 1, steady, alwaysDeltas), newCluster(t, 1, steady, alwaysDeltas)}
		old, renewed := newUpgrade(1<<20, 100)
		vendor.push(0, "app", "v1", old)
		vendor.push(0, "app", "v2", renewed)
		for _, c := range meshes {
			c.mirrorMesh(vendor)
			c.pullAndStore(0, "app", "v1", old)
			c.do(0, http.StatusOK, http.MethodGet, "/v2/app/manifests/v2", nil)
		}
		for i, c := range meshes { // the delay lets both start their downloads before the other's request comes
			c.mirrorMesh(meshes[1-i], func(u *admin.Upstream) {
				u.URL = meshes[1-i].throughProxy(func(*http.Request) { time.Sleep(time.Second / 10) }, nil)
			})
		}
		for _, askers := range [][]*cluster{meshes[:1], meshes} {
			began := time.Now()
			var asking sync.WaitGroup
			for _, c := range askers {
				asking.Go(func() {
					if a, err := c.try(0, http.MethodGet, "/v2/app/blobs/"+renewed.layer().String(), nil); err != nil || a.status != http.StatusNotFound {
						t.Errorf("status %d: %v", a.status, err)
					}
				})
			}
			asking.Wait()
			if took := time.Since(began); took > patience/4 {
				t.Errorf("%d requests failed only after %v", len(askers), took)
			}
		}
		meshes[1].mirrorMesh(vendor)
		meshes[0].expectShare("with a source", 2, renewed, func() {
			meshes[0].await("the pull", func() error { return meshes[0].tryPull(0, "app", "v2", renewed) })
		})
	})
}

// A site got the old version through one zone of its centre, and asks another for the new one.
func TestCentreFetchesTheBaseFromItsOtherZone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.add(func(cfg *Config) { cfg.Zone, cfg.Weight, cfg.PublicURL = "east", 0, h.proxy.URL })
		h.awaitUp()
		shop := h.newMeteredSite("shop")
		old, renewed := newUpgrade(1<<20, 100)
		h.publish("pos/till", "v1", old)
		h.publish("pos/till", "v2", renewed)
		shop.pullAndStore(0, "pos/till", "v1", old)
		h.target.Store(&url.URL{Scheme: "http", Host: h.nodes[1].Addr()})
		shop.expectShare("the pull", 2, renewed, func() { shop.pull(0, "pos/till", "v2", renewed) })
	})
}

func TestPullsAtAMeteredSiteTakeDeltas(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		shop := h.newMeteredSite("shop")
		for i, limits := range []string{`{"budget":1000000000}`, `{"budget":0,"rate":100000000}`} {
			repo := fmt.Sprint("pos/app", i)
			h.administer(http.MethodPatch, "sites?site=shop", limits)
			listed := newImage(100) // it arrives with the limits
			h.publish(repo, "listed", listed)
			h.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"shop","repo":%q,"tag":"listed"}`, repo))
			shop.awaitImage(repo, "listed", listed)
			old, renewed := newUpgrade(1<<20, 100)
			h.publish(repo, "v1", old)
			h.publish(repo, "v2", renewed)
			shop.pullAndStore(0, repo, "v1", old)
			shop.expectShare(limits, 2, renewed, func() { shop.pull(0, repo, "v2", renewed) })
		}
	})
}

// newTextVersions returns two versions of an uncompressed artifact that compresses to about half.
func newTextVersions(size int) (old, renewed image) {
	random := make([]byte, size/2)
	rand.Read(random)
	text := []byte(hex.EncodeToString(random))
	return imageOf(text), imageOf(slices.Concat(text[:size/2], []byte("a new version"), text[size/2:]))
}

// TestShapesOfReleases: what is small, attached, uncompressed or in a new repository crosses cheaply, by link and in a bundle.
func TestShapesOfReleases(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, ship := newHeadOffice(t), &headOffice{cluster: newCluster(t, 1)}
		ship.trustKeyOf(h)
		shop := h.newMeteredSite("shop")
		h.administer(http.MethodPost, "site-pins", `{"site":"shop","repo":"pos/**"}`)
		// release publishes img and its attachments, and limits the bytes to a percentage of the last one's layer.
		release := func(percent int64, repo, tag string, img image, attached ...image) {
			t.Helper()
			last := img
			h.publish(repo, img.digest.String(), img)
			for _, last = range attached {
				last = attachImageTo(img, last)
				h.publish(repo, last.digest.String(), last)
			}
			shop.expectShare(repo+":"+tag, percent, last, func() {
				h.publish(repo, tag, img)
				shop.awaitImage(repo, tag, img)
			})
			if crossed, size := h.carryBundle(ship, repo, tag), int64(len(last.blobs[last.layer()])); crossed*100 > size*percent {
				t.Errorf("%s:%s: a bundle has %d bytes for a layer of %d", repo, tag, crossed, size)
			}
			ship.pull(0, repo, last.digest.String(), last)
			shop.pull(0, repo, last.digest.String(), last)
		}
		const whole = 110

		small1, small2 := newUpgrade(100<<10, 10)
		release(whole, "pos/small", "v1", small1)
		release(6, "pos/small", "v2", small2)

		app1, app2 := newUpgrade(600<<10, 10)
		sbom1, sbom2 := newTextVersions(380 << 10)
		release(whole, "pos/app", "v1", app1)
		release(60, "pos/app", "first-sbom", app1, sbom1)
		release(3, "pos/app", "v2", app2, sbom2)

		moved1, moved2 := newUpgrade(1<<20, 10)
		release(whole, "pos/old-name", "v1", moved1)
		release(2, "pos/new-name", "v2", moved2)

		hidden1, hidden2 := newUpgrade(1400<<10, 10)
		release(whole, "pos/elsewhere", "v1", hidden1)
		release(2, "pos/new-name", "v3", hidden2) // its earlier version has nothing in common with it

		model, _ := newTextVersions(3 << 20)
		release(60, "pos/model", "v1", model)
		release(101, "pos/encrypted", "v1", newImage(1<<20))

		forOlderSite := h.administer(http.MethodPost, "bundles/export", `{"repos":["pos/model"],"deltas":true}`)
		if !bytes.Contains(forOlderSite, model.blobs[model.layer()]) {
			t.Error("a site that has not named the empty base gets a compressed blob")
		}
	})
}

// Older receivers offer no empty base, and get an uncompressed blob as it is.
func TestEmptyBaseCompressesOnlyForThoseWhoOfferIt(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head := newCluster(t, 1)
		model, _ := newTextVersions(300 << 10)
		head.push(0, "model", "v1", model)
		ask := func(status int, base, format string) answer {
			return head.do(0, status, http.MethodGet, "/v2/model/blobs/"+model.layer().String(), nil,
				"A-IM", "flotilla-delta-1", "Flotilla-A-IM", format, "Flotilla-Least", "0", "If-None-Match", `"`+base+`"`)
		}
		ask(http.StatusIMUsed, oci.EmptyDeltaBase.String(), "flotilla-delta-2")
		for result, a := range map[string]answer{
			"no_base": ask(http.StatusOK, model.digest.String(), "flotilla-delta-2"),
			"":        ask(http.StatusOK, oci.EmptyDeltaBase.String(), ""), // without a format, it is a plain request
		} {
			if !bytes.Equal(a.body, model.blobs[model.layer()]) || a.header.Get("Flotilla-Delta") != result {
				t.Errorf("%d bytes, %v", len(a.body), a.header)
			}
		}
	})
}
