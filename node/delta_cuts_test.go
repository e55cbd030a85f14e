package node

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

var errLinkCut = errors.New("the link is cut")

// cutAfter returns a body that fails once n bytes are read, unless it ends before.
func cutAfter(body io.ReadCloser, n int64) io.ReadCloser { return &cutShortBody{body, n} }

type cutShortBody struct {
	io.ReadCloser
	left int64
}

func (b *cutShortBody) Read(p []byte) (int, error) {
	if b.left == 0 {
		time.Sleep(100 * time.Millisecond) // the proxy passes on what it has
		return 0, errLinkCut
	}
	n, err := b.ReadCloser.Read(p[:min(int64(len(p)), b.left)])
	b.left -= int64(n)
	return n, err
}

// changeAnswers puts throughProxy between the centre and its sites.
func (h *headOffice) changeAnswers(answer func(resp *http.Response, delta int32)) {
	proxy, err := url.Parse(h.throughProxy(nil, answer))
	if err != nil {
		h.t.Fatal(err)
	}
	h.target.Store(proxy)
}

func TestRebuildOutlastsCuts(t *testing.T) {
	t.Parallel()
	const baseSize, freshSize, cuts = 1 << 20, 200_000, 7
	old, renewed := newUpgrade(baseSize, freshSize)
	for name, cut := range map[string]func(resp *http.Response, delta int32){
		"resets": func(resp *http.Response, _ int32) { resp.Body = cutAfter(resp.Body, freshSize/(cuts+1)) },
		"early ends": func(resp *http.Response, _ int32) {
			resp.Body = replacedBody{io.LimitReader(resp.Body, freshSize/(cuts+1)), resp.Body}
		},
		"answers without a byte": func(resp *http.Response, delta int32) {
			resp.Body = cutAfter(resp.Body, int64(delta%2)*freshSize/(cuts+1))
		},
		"silence": func(resp *http.Response, delta int32) {
			var end io.Reader = iotest.ErrReader(errLinkCut)
			if delta == 1 {
				end = silentBody{resp.Request.Context().Done()}
			}
			resp.Body = replacedBody{io.MultiReader(io.LimitReader(resp.Body, freshSize/(cuts+1)), end), resp.Body}
		},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) { // waits for timeouts
				h := newHeadOffice(t)
				var responses atomic.Int32
				h.changeAnswers(func(resp *http.Response, delta int32) {
					if delta > 0 && responses.Add(1) <= cuts {
						cut(resp, delta)
					}
				})
				shop := h.startShopWith(old)
				before := shop.nodes[0].disk.Stats().BytesWritten

				h.publish("pos/till", "stable", renewed)
				cost := h.awaitRollout("stable", 1)

				written := shop.nodes[0].disk.Stats().BytesWritten - before
				needed := baseSize + freshSize + renewed.sumBlobs()
				if written > needed*11/10 || responses.Load() <= cuts {
					t.Errorf("the site wrote %d bytes for %d responses, want about %d for more than %d", written, responses.Load(), needed, cuts)
				}
				expectWithinTenPercent(t, "the bytes on the link", cost.Bytes, freshSize)
				shop.pull(0, "pos/till", "stable", renewed)
			})
		})
	}
}

type replacedBody struct {
	io.Reader
	io.Closer
}

// silentBody yields nothing until its request has ended.
type silentBody struct{ ended <-chan struct{} }

func (b silentBody) Read([]byte) (int, error) {
	<-b.ended
	return 0, errLinkCut
}
