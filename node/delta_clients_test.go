package node

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// containerd gives up after these times without headers, and without a byte of the body.
const (
	containerdHeaderTimeout   = 30 * time.Second
	containerdProgressTimeout = 5 * time.Minute
)

// readLikeContainerd reads the layer of img from an offset at node i, and fails the test where containerd would give up.
func (c *cluster) readLikeContainerd(i int, repo string, img image, off int) {
	req, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet, c.url(i, "/v2/"+repo+"/blobs/"+img.layer().String()), nil)
	if err != nil {
		c.t.Error(err)
		return
	}
	if off > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", off))
	}
	began := time.Now()
	resp, err := simnet.Of(c.t).Client().Do(req)
	if err != nil {
		c.t.Error(err)
		return
	}
	defer resp.Body.Close()
	if took := time.Since(began); took >= containerdHeaderTimeout {
		c.t.Errorf("node %d sent the headers after %v", i, took)
	}
	body := bufio.NewReader(resp.Body)
	if _, err := body.Peek(1); err != nil || time.Since(began) >= containerdProgressTimeout {
		c.t.Errorf("node %d sent the first byte after %v: %v", i, time.Since(began), err)
	}
	if got, err := io.ReadAll(body); err != nil || !bytes.Equal(got, img.blobs[img.layer()][off:]) {
		c.t.Errorf("node %d sent status %d and %d bytes: %v", i, resp.StatusCode, len(got), err)
	}
}

// A mesh that counts every byte waits for a delta while its upstream fetches the layer. Its clients must not time out
// meanwhile, at the node that fetches or at another.
func TestClientsDoNotTimeOutWhileADeltaWaits(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		size, nodes int
		offsets     []int // a range of a large blob would get no delta
		maxPercent  int64
	}{"one minute": {600 << 10, 2, []int{0, 1000}, 3}, "six minutes": {7 << 19, 1, []int{0}, 102}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) { // takes minutes
				vendor, head, shop := newCluster(t, 1, steady), newCluster(t, 1, steady), newCluster(t, row.nodes, steady, alwaysDeltas)
				old, renewed := newUpgrade(row.size, 100)
				vendor.push(0, "app", "v1", old)
				vendor.push(0, "app", "v2", renewed)
				head.mirrorMesh(vendor, func(u *admin.Upstream) {
					u.URL = vendor.throughProxy(func(r *http.Request) { r.Header.Del("A-IM") }, func(resp *http.Response, _ int32) {
						if strings.HasSuffix(resp.Request.URL.Path, renewed.layer().String()) {
							resp.Body = &crawlingBody{resp.Body}
						}
					})
				})
				shop.mirrorMesh(head, func(u *admin.Upstream) {
					// Go 1.27 drains a closed body for reuse. Behind a pending Read it waits for a mutex, which stops the simulated clock.
					u.URL = head.throughProxy(nil, func(resp *http.Response, _ int32) { resp.Header.Set("Connection", "close") })
				})
				shop.pullAndStore(0, "app", "v1", old)
				shop.do(0, http.StatusOK, http.MethodGet, "/v2/app/manifests/v2", nil)
				shop.expectShare("the pulls", row.maxPercent, renewed, func() {
					var clients sync.WaitGroup
					for i := range row.nodes {
						for _, off := range row.offsets {
							clients.Go(func() { shop.readLikeContainerd(i, "app", renewed, off) })
						}
					}
					clients.Wait()
				})
			})
		})
	}
}

// A request for a delta opens a blob that the mesh lacks, and again if no delta can be made.
func TestMirroredBlobWithoutADeltaCountsOnce(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		vendor, head := newCluster(t, 1), newCluster(t, 1)
		img := newImage(300 << 10)
		vendor.push(0, "app", "v1", img)
		head.mirrorMesh(vendor)
		head.do(0, http.StatusOK, http.MethodGet, "/v2/app/manifests/v1", nil)
		before := head.nodes[0].mirror.Counts()[0]
		head.do(0, http.StatusOK, http.MethodGet, "/v2/app/blobs/"+img.layer().String(), nil,
			"A-IM", "flotilla-delta-1", "Flotilla-A-IM", "flotilla-delta-2", "Flotilla-Least", "0", "If-None-Match", `"`+oci.EmptyDeltaBase.String()+`"`)
		after := head.nodes[0].mirror.Counts()[0]
		if served := after.Hits + after.Misses - before.Hits - before.Misses; served != 1 {
			t.Errorf("one request counts %d times", served)
		}
	})
}

// The layers of a mirrored repository are bases for another, but only for a client that may pull both.
func TestMirroredImageMovesToANewRepository(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		vendor, h := newCluster(t, 1), newHeadOffice(t)
		old, renewed := newUpgrade(1<<20, 100)
		vendor.push(0, "old-name", "v1", old)
		vendor.push(0, "new-name", "v2", renewed)
		h.addUpstream(0, admin.Upstream{Host: "vendor.example", URL: "http://" + vendor.nodes[0].Addr()})
		shop := h.newMeteredSite("shop")
		release := func(repo, tag string, img image) {
			h.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"shop","repo":%q,"tag":%q}`, repo, tag))
			shop.awaitImage(repo, tag, img)
		}
		release("vendor.example/old-name", "v1", old)
		shop.expectShare("the move", 2, renewed, func() { release("vendor.example/new-name", "v2", renewed) })

		h.administer(http.MethodPut, "policy", `{"rules":[{"who":["ci"],"repositories":["vendor.example/new-name"],"allow":["pull"]}]}`)
		a := h.do(0, http.StatusOK, http.MethodGet, "/v2/vendor.example/new-name/blobs/"+renewed.layer().String(), nil, "Authorization", ciLogin,
			"A-IM", "flotilla-delta-1", "Flotilla-A-IM", "flotilla-delta-2", "Flotilla-Least", "0", "If-None-Match", `"`+old.layer().String()+`"`)
		if result := a.header.Get("Flotilla-Delta"); result != "no_base" {
			t.Errorf("a client that may not pull the old repository gets the result %q", result)
		}
	})
}
