package node

import (
	"errors"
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
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// sharedLayerSize is large enough to be fetched in ranges, and takes 15 s on the link of a farEnd.
const sharedLayerSize = 1200 << 10

// farEnd is three nodes that get images over a slow link. They are the last three of their mesh.
type farEnd struct {
	*cluster
	centre       *headOffice // nil unless the nodes are a site
	publish      func(repo, tag string, img image)
	countCrossed func() int64 // the bytes of blobs on the link so far
}

func newFarZone(t *testing.T) farEnd {
	c := newCluster(t, 1, steady)
	for range 3 {
		c.add(steady, func(cfg *Config) {
			cfg.Zone = "far"
			cfg.Weight = 0
			cfg.ZoneRate = "80KiB"
		})
	}
	c.awaitUp()
	return farEnd{cluster: c, countCrossed: c.crossed, publish: func(repo, tag string, img image) { c.push(0, repo, tag, img) }}
}

func newFarMirror(t *testing.T) farEnd {
	vendor := newCluster(t, 1, steady)
	link, crossed := vendor.startSlowLink()
	c := newCluster(t, 3, steady)
	c.mirrorMesh(vendor, func(u *admin.Upstream) { u.URL = link.String() })
	return farEnd{cluster: c, countCrossed: crossed.Load, publish: func(repo, tag string, img image) { vendor.push(0, repo, tag, img) }}
}

func newFarSite(t *testing.T) farEnd {
	h := newHeadOffice(t)
	link, crossed := h.startSlowLink()
	h.target.Store(link)
	c := h.newShop(3)
	first := newImage(100)
	h.publish("pos/first", "v1", first)
	h.administer(http.MethodPost, "site-pins", `{"site":"shop-1","repo":"pos/first"}`)
	h.awaitShop(admin.SiteComplete, "", first)
	time.Sleep(10 * time.Second) // two rounds of the election, so that each node has heard of the last one
	return farEnd{cluster: c, centre: h, countCrossed: crossed.Load, publish: h.publish}
}

// startSlowLink returns a proxy before the mesh that sends each blob at 80 KiB per second, and the count of those bytes.
func (c *cluster) startSlowLink() (*url.URL, *atomic.Int64) {
	sent := new(atomic.Int64)
	link, err := url.Parse(c.throughProxy(nil, func(resp *http.Response, _ int32) {
		if strings.Contains(resp.Request.URL.Path, "/blobs/") {
			resp.Body = slowLinkBody{resp.Body, sent}
		}
	}))
	if err != nil {
		c.t.Fatal(err)
	}
	return link, sent
}

type slowLinkBody struct {
	io.ReadCloser
	sent *atomic.Int64
}

func (b slowLinkBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p[:min(len(p), 16<<10)])
	time.Sleep(time.Duration(n) * time.Second / (80 << 10))
	b.sent.Add(int64(n))
	return n, err
}

// publishImage publishes repo:v1. At a site, the layer's hash ranks the nodes against their order in the election, so
// that no test passes by chance.
func (e farEnd) publishImage(repo string) image {
	for {
		img := newImage(sharedLayerSize)
		ranked := e.nodes[0].members.Ring().Rank(img.layer())
		if e.centre == nil || ranked[0].ID > max(ranked[1].ID, ranked[2].ID) {
			e.publish(repo, "v1", img)
			return img
		}
	}
}

// awaitFetcher returns the node that takes the layer of img over the link, once it has a fifth, and the two others.
func (e farEnd) awaitFetcher(img image) (fetcher int, others []int) {
	e.t.Helper()
	first := len(e.nodes) - 3
	e.await("a part of the layer", func() error {
		for fetcher = first; fetcher < len(e.nodes); fetcher++ {
			for _, transfer := range e.nodes[fetcher].blobs.Transfers() {
				isFromNeighbour := slices.ContainsFunc(e.nodes[first:], func(n *Node) bool { return n.id() == transfer.From })
				if transfer.Digest == img.layer() && !isFromNeighbour && transfer.Received > sharedLayerSize/5 {
					return nil
				}
			}
		}
		return errors.New("no node receives it")
	})
	return fetcher, e.others(fetcher)[first:]
}

// requester is a way to ask for an image.
type requester string

const (
	byClient         requester = "a client"
	byFetchersClient requester = "a client of the fetcher"
	byOtherClients   requester = "clients of the other nodes"
	byPin            requester = "a pin"
	bySync           requester = "a sync"
	byList           requester = "a list"
)

// request asks for repo:v1, and returns a function that waits until the requester has it.
func (e farEnd) request(by requester, repo string, img image) (await func()) {
	last := len(e.nodes) - 1
	switch by {
	case byFetchersClient:
		fetcher, _ := e.awaitFetcher(img)
		return e.startPulls(repo, img, fetcher)
	case byOtherClients:
		_, others := e.awaitFetcher(img)
		return e.startPulls(repo, img, others...)
	case byPin:
		pin := admin.Pin{Zone: e.nodes[last].cfg.Zone, Repo: repo, Tag: "v1"}
		e.pin(0, pin)
		return func() {
			e.awaitPinComplete(int64(len(img.blobs)))
			e.unpin(0, pin)
		}
	case bySync:
		e.sync(0, admin.Sync{Repo: repo, Tags: []string{"v1"}})
		return func() {
			status := e.synced(0, repo)

			// A sync that gets the layer before the list has set the tag must leave that to the list.
			leftTagToList := e.nodes[0].siteLedger.HasTag(repo, "v1") &&
				len(status.Failures) == 1 && strings.Contains(status.Failures[0].Why, "only its centre can set it")
			if status.State != admin.SyncCurrent && !leftTagToList {
				e.t.Errorf("the sync ends as %+v", status)
			}
		}
	case byList:
		e.centre.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"shop-1","repo":%q}`, repo))
		return func() { e.centre.awaitShop(admin.SiteComplete, "", img) }
	}
	return e.startPulls(repo, img, last)
}

func (e farEnd) startPulls(repo string, img image, nodes ...int) (await func()) {
	var pulling sync.WaitGroup
	for _, i := range nodes {
		pulling.Go(func() {
			if err := e.tryPull(i, repo, "v1", img); err != nil {
				e.t.Errorf("the pull of %s at node %d: %v", repo, i, err)
			}
		})
	}
	e.t.Cleanup(pulling.Wait)
	return pulling.Wait
}

// expectOneCopy fails the test if more than 1.1 times a layer crosses the link during deliver.
func (e farEnd) expectOneCopy(what string, deliver func()) {
	e.t.Helper()
	before := e.countCrossed()
	deliver()
	e.await("the end of all transfers", func() error {
		if slices.ContainsFunc(e.nodes, func(n *Node) bool { return len(n.blobs.Transfers()) > 0 }) {
			return errors.New("one is running")
		}
		return nil
	})
	copies := float64(e.countCrossed()-before) / sharedLayerSize
	e.t.Logf("%s: %.2f copies", what, copies)
	if copies < 1 || copies > 1.1 {
		e.t.Errorf("%s: the layer did not cross once", what)
	}
}

// Whoever starts a download, and whoever joins it at whichever node, the layer crosses the link once.
func TestJoinedDownloadCrossesOnce(t *testing.T) {
	t.Parallel()
	for name, place := range map[string]struct {
		start      func(*testing.T) farEnd
		background []requester
	}{
		"zone":   {newFarZone, []requester{byPin}},
		"mirror": {newFarMirror, []requester{byPin, bySync}},
		"site":   {newFarSite, []requester{byPin, bySync, byList}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) { // takes minutes
				e := place.start(t)
				for i, starter := range append([]requester{byClient}, place.background...) {
					for j, joiner := range append([]requester{byFetchersClient, byOtherClients}, place.background...) {
						if joiner == starter {
							continue
						}
						repo := fmt.Sprintf("pos/app-%d-%d", i, j)
						img := e.publishImage(repo)
						e.expectOneCopy(fmt.Sprintf("%s, then %s", starter, joiner), func() {
							awaitStarter := e.request(starter, repo, img)
							e.awaitFetcher(img)
							awaitJoiner := e.request(joiner, repo, img)
							awaitStarter()
							awaitJoiner()
						})
					}
				}
			})
		})
	}
}

// The pulls that have joined a list's download end although the poller dies. Its successor fetches only the rest, for
// them and for the list.
func TestPullOutlivesThePoller(t *testing.T) {
	t.Parallel()
	for _, death := range []string{"stopped", "silent"} {
		t.Run(death, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				e := newFarSite(t)
				img := e.publishImage("pos/app")
				// A poller that is cut off from its site downloads until it has stopped. A dead one would not.
				var afterDeath int64
				countAll := e.countCrossed
				e.countCrossed = func() int64 { return countAll() - afterDeath }
				e.expectOneCopy(death, func() {
					awaitList := e.request(byList, "pos/app", img)
					poller, others := e.awaitFetcher(img)
					awaitPulls := e.startPulls("pos/app", img, others...)
					e.await("both nodes to follow the download", func() error {
						if slices.ContainsFunc(others, func(i int) bool { return !e.nodes[i].blobs.IsReceiving(img.layer()) }) {
							return errors.New("one does not")
						}
						return nil
					})
					if death == "silent" { // the others then see no connection close
						for _, i := range others {
							simnet.Of(t).Hold(e.cfgs[poller].Name, e.cfgs[i].Name)
						}
					}
					before := countAll()
					began := time.Now()
					e.nodes[poller].Stop()
					if death == "silent" {
						afterDeath = countAll() - before
						t.Logf("the poller took %v to stop, and %d more bytes", time.Since(began), afterDeath)
					}
					awaitPulls()
					awaitList()
				})
			})
		})
	}
}
