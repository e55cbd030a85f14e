package node

import (
	"bytes"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// expectRanges reads length bytes at each offset of a blob in one request, and compares them with content.
func (c *cluster) expectRanges(i int, path string, content []byte, length int, offsets ...int) {
	c.t.Helper()
	var specs []string
	var want []byte
	for _, off := range offsets {
		specs, want = append(specs, fmt.Sprintf("%d-%d", off, off+length-1)), append(want, content[off:off+length]...)
	}
	a := c.do(i, http.StatusPartialContent, http.MethodGet, path, nil, "Range", "bytes="+strings.Join(specs, ","))
	got := a.body
	if _, params, _ := mime.ParseMediaType(a.header.Get("Content-Type")); params["boundary"] != "" {
		got = nil
		parts := multipart.NewReader(bytes.NewReader(a.body), params["boundary"])
		for part, err := parts.NextPart(); err == nil; part, err = parts.NextPart() {
			body, _ := io.ReadAll(part)
			got = append(got, body...)
		}
	}
	if !bytes.Equal(got, want) {
		c.t.Errorf("node %d sends other bytes for %v", i, specs)
	}
}

// TestLazyReadsThroughMirror: every node serves ranges of a blob that the mesh lacks, whatever the upstream makes of
// ranges, and a later pull gets the whole blob.
func TestLazyReadsThroughMirror(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size = 2 << 20
		c := newCluster(t, 3, func(cfg *Config) { cfg.CacheSize = "1MiB" }) // so that nothing is fetched in the background
		s := c.outside(0, registrytest.Plain)
		for name, row := range map[string]struct {
			registrytest.Fault
			maxSent float64 // for the ranges, as a part of the blob
		}{
			"healthy":        {maxSent: 0.1},
			"breaks a range": {registrytest.Fault{Cut: 10, Times: 2}, 0.1},
			"ignores ranges": {registrytest.Fault{NoRange: true}, 2},
			"cold cache":     {registrytest.Fault{NoRange: true, Times: 1}, 2},
			"refuses ranges": {registrytest.Fault{Unsatisfiable: func(string) bool { return true }}, 1},
		} {
			img := newImage(size)
			content := img.blobs[img.largest()]
			d := s.Blob("app", "application/octet-stream", content).Digest
			path := asNamed(s.Host, "app")("/blobs/" + d.String())
			row.On = []string{"blobs", "storage"}
			s.Break(row.Fault)
			for i := range c.nodes {
				c.expectRanges(i, path, content, 2, 0)
				s.Expire() // a lazy reader outlives the upstream's tokens
				c.expectRanges(i, path, content, 51, size-51)
				c.expectRanges(i, path, content, 4096, size/2+i*10_000, 100_000, 102_000, 500_000)
			}
			if sent := s.Counts().Sent[d]; sent > row.maxSent {
				t.Errorf("%s: %.2f of the blob was sent", name, sent)
			}
			c.do(0, http.StatusRequestedRangeNotSatisfiable, http.MethodGet, path, nil, "Range", fmt.Sprintf("bytes=%d-", 2*size))
			for i, header := range [][]string{{"Range", "bytes=5-9", "If-Range", `"another"`}, nil} {
				if a := c.do(i, http.StatusOK, http.MethodGet, path, nil, header...); !bytes.Equal(a.body, content) {
					t.Errorf("%s: the whole blob differs at node %d", name, i)
				}
			}
		}
	})
}

// TestRangeReaderOutlivesFetchersCopy: the fetcher completes and evicts a blob of which another node's reader has
// only a part.
func TestRangeReaderOutlivesFetchersCopy(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size = 2 << 20
		c := newCluster(t, 2, func(cfg *Config) { cfg.CacheSize = "1MiB" })
		s, img := c.outside(0, registrytest.Plain), newImage(size)
		content := img.blobs[img.largest()]
		d := s.Blob("app", "application/octet-stream", content).Digest
		path, fetcher := asNamed(s.Host, "app")("/blobs/"+d.String()), 0
		if c.nodes[0].members.Ring().Rank(d)[0].ID != c.nodes[0].id() {
			fetcher = 1
		}
		c.expectRanges(1-fetcher, path, content, 2, 0)
		f, _, err := c.nodes[1-fetcher].mirror.Open(t.Context(), s.Host+"/app", d, oci.Read{Partial: &oci.PartialRead{Size: size}})
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		c.do(fetcher, http.StatusOK, http.MethodGet, path, nil)
		c.await("the fetcher's copy is evicted", func() error {
			if isRemoved, err := c.nodes[fetcher].disk.Remove(d, time.Now().Add(time.Hour)); !isRemoved {
				return fmt.Errorf("not stored yet: %v", err)
			}
			return nil
		})
		if got, err := io.ReadAll(f); err != nil || !bytes.Equal(got, content) {
			t.Errorf("%d bytes, %v", len(got), err)
		}
	})
}

// TestLazyReadKeepsSiteBudget: a client gets its ranges although the budget is used up, and the rest waits for a new one.
func TestLazyReadKeepsSiteBudget(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size = 2 << 20
		h, img := newHeadOffice(t), newImage(size)
		h.publish("pos/till", "v1", img)
		shop, d := h.newShop(1), img.largest()
		shop.awaitEdgeState(0, admin.EdgeComplete)
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":1}`)
		shop.await("the budget is used up", func() error {
			if _, err := shop.nodes[0].site.BackgroundLimits(); err == nil {
				return fmt.Errorf("background downloads are allowed")
			}
			return nil
		})
		shop.expectRanges(0, "/v2/pos/till/blobs/"+d.String(), img.blobs[d], 51, size-51, 1000)
		mirror := shop.nodes[0].mirror
		if _, err := mirror.FetchRangeInBackground(t.Context(), d, 5000, 6000); err == nil || mirror.ReceivedFromCentre() > size/100 {
			t.Errorf("%d bytes came, and the rest gets %v", mirror.ReceivedFromCentre(), err)
		}
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":0}`)
		shop.await("the rest arrives", func() error {
			if !shop.nodes[0].disk.Has(d) {
				return fmt.Errorf("%d bytes came", mirror.ReceivedFromCentre())
			}
			return nil
		})
		if n := shop.received(0); n > size*101/100 {
			t.Errorf("%d bytes came for a blob of %d", n, size)
		}
	})
}
