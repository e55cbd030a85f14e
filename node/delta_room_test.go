package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const stablePin = `{"site":"shop-*","repo":"pos/**","tag":"stable"}`

// withRoom sets a capacity that leaves so many bytes for blobs, beside the reserve.
func withRoom(room int) func(*Config) { return withCapacity(strconv.Itoa(room * 4 / 3)) }

// newShopWithRoom starts a site of one node, see withRoom.
func (h *headOffice) newShopWithRoom(room int) *cluster {
	h.t.Helper()
	shop := h.newShop(1, alwaysDeltas, withRoom(room))
	shop.awaitEdgeState(0, admin.EdgeComplete)
	return shop
}

func (c *cluster) expectNoFailedDownload() {
	c.t.Helper()
	results, _ := c.describeDeltas(0)
	c.t.Logf("deltas: %s", results)
	if n := c.nodes[0].disk.Stats().FillsFailed; n > 0 {
		c.t.Errorf("%d downloads failed", n)
	}
}

// The room that is spare beside the old and new layers ranges from almost none to enough for all unpacked bases.
func TestSiteWithRoomForTheLayersGetsThem(t *testing.T) {
	t.Parallel()
	const baseSize = 2 << 20 // a layer of up to 1 MiB is rebuilt in one piece, and written only after its base is closed
	old := map[string]image{}
	renewed := map[string]image{}
	layerBytes := 0
	for _, repo := range []string{"pos/till", "pos/scale"} {
		v1, v2 := newUpgrade(baseSize, 100)
		old[repo] = v1
		renewed[repo] = v2
		layerBytes += len(v1.blobs[v1.layer()]) + len(v2.blobs[v2.layer()])
		for spare := baseSize / 8; spare < len(old)*baseSize+baseSize/2; spare += baseSize / 2 {
			t.Run(fmt.Sprintf("%d images and %d KiB", len(old), spare>>10), func(t *testing.T) {
				simnet.Run(t, func(t *testing.T) {
					h := newHeadOffice(t)
					h.administer(http.MethodPost, "site-pins", stablePin)
					shop := h.newShopWithRoom(layerBytes + spare)
					for _, release := range []map[string]image{old, renewed} {
						for repo, img := range release {
							h.publish(repo, "stable", img)
						}
						for repo, img := range release {
							shop.awaitImage(repo, "stable", img)
						}
					}
					shop.expectNoFailedDownload()
					if results, saved := shop.describeDeltas(0); spare > len(old)*baseSize && saved < int64(layerBytes)/3 {
						t.Errorf("the bases fit, but deltas saved only %d bytes: %s", saved, results)
					}
				})
			})
		}
	}
}

func TestLaterDownloadTakesTheRoomOfABase(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // the later download must start during the delta
		const baseSize = 1 << 20
		old, renewed := newUpgrade(baseSize, baseSize/5)
		layerSize := len(renewed.blobs[renewed.layer()])
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", stablePin)
		shop := h.newShopWithRoom(2*layerSize + baseSize*5/4)
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"rate":32768}`)
		h.publish("pos/till", "stable", old)
		shop.awaitImage("pos/till", "stable", old)
		store := shop.nodes[0].disk
		before := store.Stats().BytesWritten
		h.publish("pos/till", "stable", renewed)
		shop.await("the base is unpacked", func() error {
			if n := store.Stats().BytesWritten - before; n < baseSize {
				return fmt.Errorf("%d bytes are written", n)
			}
			return nil
		})
		later := make([]byte, baseSize*9/8)
		err := store.Obtain(t.Context(), digest.FromBytes(later), func(context.Context, int64) (io.ReadCloser, int64, error) {
			return io.NopCloser(bytes.NewReader(later)), int64(len(later)), nil
		})
		if err != nil {
			t.Fatal(err)
		}
		shop.awaitImage("pos/till", "stable", renewed)
		shop.expectNoFailedDownload()
	})
}

// A scratch file that belongs to no download, such as a sender's, keeps its space until it is closed.
func TestSiteRetriesIfRoomReturnsDuringAPass(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // the small image must outlast the refusal
		const size = 1 << 20
		h := newHeadOffice(t)
		shop := h.newShopWithRoom(size * 7 / 4)
		store := shop.nodes[0].disk
		scratch, err := store.Scratch(t.Context(), bytes.NewReader(make([]byte, size)), size)
		if err != nil {
			t.Fatal(err)
		}
		large := newImage(size)
		h.publish("pos/large", "stable", large)
		h.publish("pos/small", "stable", newImage(size/2))
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"rate":65536}`)
		h.administer(http.MethodPost, "site-pins", stablePin)
		shop.await("a refused download", func() error {
			if store.Stats().FillsFailed == 0 {
				return errors.New("there is none")
			}
			return nil
		})
		if err := scratch.Close(); err != nil {
			t.Fatal(err)
		}
		shop.awaitImage("pos/large", "stable", large)
	})
}
