package node

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// The statuses in the keep-alives of a busy sender, as version 0.7.0 sends them.
const (
	senderComputes = 1
	senderQueues   = 3
)

// busyCentre is a centre whose deltas take as long as a test wants.
type busyCentre struct {
	*headOffice
	statuses  sync.Map     // by the digest of a layer, the status that the sites get in place of its delta
	requested atomic.Int64 // requests for such layers
	waiting   atomic.Int64 // those that have not ended
}

func newBusyCentre(t *testing.T) *busyCentre {
	c := &busyCentre{headOffice: newHeadOffice(t)}
	proxy, err := url.Parse(c.throughProxy(nil, func(resp *http.Response, _ int32) {
		layer := digest.Digest(path.Base(resp.Request.URL.Path))
		if _, isHeld := c.statuses.Load(layer); isHeld && resp.StatusCode == http.StatusIMUsed {
			c.requested.Add(1)
			c.waiting.Add(1)
			resp.Header.Del("Content-Length")
			resp.ContentLength = -1
			resp.Body = &heldDelta{resp.Body, c, layer}
		}
	}))
	if err != nil {
		t.Fatal(err)
	}
	c.target.Store(proxy)
	c.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"stable"}`)
	return c
}

// heldDelta is the body of a delta, which yields keep-alives while its layer has a status.
type heldDelta struct {
	io.ReadCloser
	centre *busyCentre
	layer  digest.Digest
}

func (d *heldDelta) Read(p []byte) (int, error) {
	const keepAliveRecord = 5
	status, isHeld := d.centre.statuses.Load(d.layer)
	if !isHeld {
		return d.ReadCloser.Read(p)
	}
	time.Sleep(100 * time.Millisecond)
	return copy(p, []byte{keepAliveRecord, 0, 0, 1, byte(status.(int))}), nil
}

func (d *heldDelta) Close() error {
	d.centre.waiting.Add(-1)
	return d.ReadCloser.Close()
}

func (c *busyCentre) releaseQueued(repo string, img image) {
	c.statuses.Store(img.layer(), senderQueues)
	c.publish(repo, "stable", img)
}

func (c *busyCentre) awaitWaitingRequests(want int64) {
	c.t.Helper()
	c.await(fmt.Sprint(want, " requests for held deltas"), func() error {
		if n := c.waiting.Load(); n != want {
			return fmt.Errorf("there are %d", n)
		}
		return nil
	})
}

func (c *busyCentre) rollBackTill(bad, good image) {
	c.t.Helper()
	move := admin.Rollback{Repository: "pos/till", Tag: "stable", From: bad.digest, To: good.digest}
	if err := c.webhookClient(0).RollBack(c.t.Context(), move); err != nil {
		c.t.Fatal(err)
	}
}

// awaitAnswerWith waits until node i answers an administrator's GET of a route or page with all the texts.
func (c *cluster) awaitAnswerWith(i int, path string, texts ...string) {
	c.t.Helper()
	c.await(path, func() error {
		a, err := c.try(i, http.MethodGet, path, nil, "Authorization", "Bearer "+c.token(time.Now()), "Accept", "text/html")
		if err != nil {
			return err
		}
		for _, text := range texts {
			if !bytes.Contains(a.body, []byte(text)) {
				return fmt.Errorf("no %s in %s", text, a.body)
			}
		}
		return nil
	})
}

// newSimilarImages returns images whose layers differ little, and are too large to count as a small fix.
func newSimilarImages(n int) (images []image) {
	common := make([]byte, 1<<20)
	rand.Read(common)
	for range n {
		images = append(images, imageOf(slices.Concat(common, []byte(rand.Text()))))
	}
	return images
}

func TestRecallsAndSmallFixesPassQueuedDeltasAtASite(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const slots = 4 // for layers of this size
		c := newBusyCentre(t)
		images := newSimilarImages(42) // more than a pass copies at a time
		good, bad, bulk := images[0], images[1], images[2:]
		c.publish("pos/till", "stable", good)
		c.publish("pos/till", "stable", bad)
		shop := c.newMeteredShop(1)
		c.awaitShop(admin.SiteComplete, "", bad)

		// Half a second of this rate may be under way. Without a rate, the fast link of a test admits many more layers.
		const rate = 2 * slots << 20
		c.administer(http.MethodPatch, "sites?site=shop-1", fmt.Sprintf(`{"rate":%d}`, rate))
		for i, img := range bulk {
			c.releaseQueued(fmt.Sprint("pos/bulk", i), img)
		}
		c.awaitWaitingRequests(slots)

		fix := newImage(300 << 10)
		c.publish("pos/fix", "stable", fix)
		shop.awaitImage("pos/fix", "stable", fix)
		c.blockTill(bad.digest)
		c.rollBackTill(bad, good)
		shop.awaitImage("pos/till", "stable", good)
		if n := c.requested.Load(); n != slots {
			t.Errorf("new lists have restarted downloads, or exceeded their limit: %d requests", n)
		}
	})
}

// The centre computes a layer of 2 MiB beside larger ones, so a site must ask for it beside them too.
func TestSiteHasASlotForTheCentresSmallLane(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const slots = 4 // for layers of this size
		c := newBusyCentre(t)
		common := make([]byte, 4<<20)
		rand.Read(common)
		old := imageOf(common)
		c.publish("pos/till", "stable", old)
		shop := c.newMeteredShop(1)
		c.awaitShop(admin.SiteComplete, "", old)
		for i := range slots {
			c.releaseQueued(fmt.Sprint("pos/bulk", i), imageOf(slices.Concat(common, []byte(rand.Text()))))
		}
		c.awaitWaitingRequests(slots)

		fix := imageOf(common[:2<<20])
		c.publish("pos/fix", "stable", fix)
		shop.awaitImage("pos/fix", "stable", fix)
	})
}

func TestUrgencyPassesAChainOfMeshes(t *testing.T) {
	t.Parallel()
	for name, waits := range map[string][]string{"from the start": {"urgent"}, "after a background request": {"1", "urgent"}} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				head := newCluster(t, 1, steady)
				country := newCluster(t, 1, steady, alwaysDeltas)
				region := newCluster(t, 2, steady, alwaysDeltas)
				old, renewed := newUpgrade(1<<20, 100)
				head.push(0, "app", "v1", old)
				head.push(0, "app", "v2", renewed)
				var queue busyCentre
				queue.statuses.Store(renewed.layer(), senderQueues)
				var waitAtHead atomic.Value
				country.mirrorMesh(head, func(u *admin.Upstream) {
					u.URL = head.throughProxy(nil, func(resp *http.Response, _ int32) {
						if resp.StatusCode == http.StatusIMUsed && path.Base(resp.Request.URL.Path) == renewed.layer().String() {
							waitAtHead.Store(resp.Request.Header.Get("Flotilla-Delta-Wait"))
							resp.Body = &heldDelta{resp.Body, &queue, renewed.layer()}
						}
					})
				})
				region.mirrorMesh(country)
				region.pullAndStore(0, "app", "v1", old)
				region.do(0, http.StatusOK, http.MethodGet, "/v2/app/manifests/v2", nil)

				var requests sync.WaitGroup
				defer requests.Wait()
				defer queue.statuses.Clear()
				for _, wait := range waits {
					requests.Go(func() {
						_, err := region.try(0, http.MethodGet, "/v2/app/blobs/"+renewed.layer().String(), nil,
							"A-IM", "flotilla-delta-1", "Flotilla-A-IM", "flotilla-delta-2", "Flotilla-Least", "0",
							"If-None-Match", fmt.Sprintf("%q", old.layer()), "Flotilla-Delta-Wait", wait)
						if err != nil {
							t.Error(err)
						}
					})
					head.await("a request that waits as "+wait, func() error {
						if got := waitAtHead.Load(); got != wait {
							return fmt.Errorf("the last one has %v", got)
						}
						return nil
					})
				}
				queue.statuses.Clear()
				region.pull(0, "app", "v2", renewed)
			})
		})
	}
}

func TestAWithdrawnReleaseEndsOnlyItsOwnRequest(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newBusyCentre(t)
		images := newSimilarImages(3)
		old, withdrawn, kept := images[0], images[1], images[2]
		c.publish("pos/till", "stable", old)
		shop := c.newMeteredShop(1)
		c.awaitShop(admin.SiteComplete, "", old)
		c.releaseQueued("pos/till", withdrawn)
		c.releaseQueued("pos/menu", kept)
		c.awaitWaitingRequests(2)

		c.publish("pos/till", "stable", old)
		c.awaitShop(admin.SiteCopying, "", old)
		c.statuses.Store(kept.layer(), senderComputes)
		c.awaitAnswerWith(0, "/flotilla/v1/sites", "computing the delta")
		if n := c.waiting.Load(); n != 1 {
			t.Errorf("%d requests are open two reports after the withdrawal", n)
		}
		c.statuses.Clear()
		shop.awaitImage("pos/menu", "stable", kept)
		if n := c.requested.Load(); n != 2 {
			t.Errorf("%d requests for two layers", n)
		}
	})
}

func TestTheWaitForADeltaIsShown(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newBusyCentre(t)
		images := newSimilarImages(2)
		c.publish("pos/till", "stable", images[0])
		shop := c.newMeteredShop(2)
		c.awaitShop(admin.SiteComplete, "", images[0])
		c.releaseQueued("pos/till", images[1])
		for status, stage := range map[int]sitelist.DeltaStage{senderQueues: sitelist.DeltaQueued, senderComputes: sitelist.DeltaComputing} {
			c.statuses.Store(images[1].layer(), status)
			text := sitelist.DeltaProgress{Stage: stage}.String()
			field := fmt.Sprintf(`"delta":{"stage":%q}`, stage)
			for i := range shop.nodes {
				shop.awaitAnswerWith(i, "/flotilla/v1/edge/status", `"state":"copying"`, field)
				shop.awaitAnswerWith(i, "/flotilla/v1/status", `"background":true`, field)
				shop.awaitAnswerWith(i, "/", "copying: "+text, "prefetching; "+text)
			}
			poller := slices.IndexFunc(shop.nodes, func(n *Node) bool {
				_, isPoller := n.site.LocalStatus()
				return isPoller
			})
			shop.awaitAnswerWith(poller, "/metrics", fmt.Sprintf("flotilla_delta_incoming{stage=%q} 1", stage))
			c.awaitAnswerWith(0, "/flotilla/v1/sites", `"state":"copying"`, text, field)
			c.awaitAnswerWith(0, "/sites/shop-1", "<td>"+text+"</td>")
			found, err := c.webhookClient(0).WhereAtSites(t.Context(), "pos/till", "stable", admin.SiteSelector{Site: "*"})
			if err != nil {
				t.Fatal(err)
			}
			if found.Lacking[0].Delta.Stage != stage || found.Rollout.Stragglers[0].Why != text {
				t.Errorf("%s: %+v", stage, found)
			}
		}
		c.statuses.Clear()
		c.awaitShop(admin.SiteComplete, "", images[1])
		c.awaitAnswerWith(0, "/metrics", `flotilla_delta_jobs{stage="queued"} 0`, "flotilla_delta_computations_total")
		if idle := c.administer(http.MethodGet, "sites/shop-1", ""); strings.Contains(string(idle), `"stage"`) {
			t.Errorf("an idle site reports a delta: %s", idle)
		}
	})
}

func TestBlocksNameTheSitesThatAwaitAReplacement(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newBusyCentre(t)
		images := newSimilarImages(2)
		good, bad := images[0], images[1]
		c.releaseQueued("pos/till", good)
		c.publish("pos/till", "stable", bad)
		shop := c.newMeteredShop(1)
		c.awaitShop(admin.SiteComplete, "", bad)
		expectAwaiting := func(when string, want int) {
			t.Helper()
			list, err := c.webhookClient(0).Blocks(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if len(list.AwaitingReplacement) != want || len(list.Unconfirmed) > 0 {
				t.Errorf("%s: %+v", when, list)
			}
		}
		c.blockTill(bad.digest)
		c.awaitUnconfirmed()
		expectAwaiting("without a replacement", 0)
		shop.nodes[0].Stop()
		c.rollBackTill(bad, good)
		expectAwaiting("before the site has heard of the rollback", 1)

		shop.restart(0)
		c.awaitAnswerWith(0, "/blocks", "cannot serve the replacement image yet", "1 tag missing; delta queued")
		older := shop.awaitEdgeState(0, admin.EdgeCopying).Report
		if older.RecallCount != 1 {
			t.Errorf("the site reports %+v", older)
		}
		older.RecallCount = 0
		if err := c.nodes[0].fleet.RecordReport("shop-1", older); err != nil {
			t.Fatal(err)
		}
		expectAwaiting("with the report of an older site", 1)

		c.statuses.Clear()
		c.awaitShop(admin.SiteComplete, "", good)
		expectAwaiting("at the end", 0)
	})
}
