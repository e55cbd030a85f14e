package deltas

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"
)

// fullHolder has every candidate, and lists the given layers.
type fullHolder []recentLayer

func (h fullHolder) listLayers(context.Context) []recentLayer { return slices.Clone(h) }

func (fullHolder) locate(_ context.Context, ds []digest.Digest) (held []Base) {
	for _, d := range ds {
		held = append(held, Base{Digest: d})
	}
	return held
}

func nameLayers(prefix string, n int) (ds []digest.Digest) {
	for i := range n {
		ds = append(ds, digest.Digest(fmt.Sprint(prefix, i)))
	}
	return ds
}

func TestNoKindOfBaseCrowdsOutTheLastResort(t *testing.T) {
	for _, size := range []int64{MinBlobSize, 100 << 10, 1 << 30} {
		for _, earlier := range []int{0, 1, 100} {
			c := Candidates{Size: size, Earlier: nameLayers("earlier", earlier), Nearby: nameLayers("nearby", 50), Foreign: nameLayers("foreign", 50)}
			var layers fullHolder
			for _, d := range nameLayers("recent", 100) {
				layers = append(layers, recentLayer{Digest: d, Size: 3 * size})
			}
			layers = append(layers, recentLayer{Digest: "similar", Size: size + 1}, recentLayer{Digest: "target", Size: size})
			offer := ListDigests(searchBases(t.Context(), "target", c, layers))
			if !slices.Contains(offer, "similar") || !slices.Contains(offer, "foreign0") || slices.Contains(offer, "target") {
				t.Errorf("%d bytes, %d earlier layers: %v", size, earlier, offer)
			}
			if (earlier > 0 && offer[0] != "earlier0") || len(offer) >= MaxBases || int64(len(offer))*150 > size/20 {
				t.Errorf("%d bytes, %d earlier layers: wrong order or length: %v", size, earlier, offer)
			}
		}
	}
}

// Sites that got the same layers in another order share one delta at their centre.
func TestOfferDoesNotDependOnTheOrderOfArrival(t *testing.T) {
	c := Candidates{Size: 1 << 20, Earlier: nameLayers("earlier", 1)}
	var layers fullHolder
	for i, d := range nameLayers("recent", 20) {
		layers = append(layers, recentLayer{Digest: d, Size: int64(i/2+1) << 18})
	}
	first := searchBases(t.Context(), "target", c, layers)
	slices.Reverse(layers)
	if second := searchBases(t.Context(), "target", c, layers); !slices.Equal(first, second) {
		t.Errorf("%v, and then %v", first, second)
	}
}

func TestSmallLayersDoNotDisplaceLargeOnes(t *testing.T) {
	var recent recentLayers
	recent.scanOnce.Do(func() {})
	recent.add(recentLayer{Digest: "large", Size: MinAwaitedBlobSize})
	for _, d := range nameLayers("small", 2*maxRecentLayers) {
		recent.add(recentLayer{Digest: d, Size: MinBlobSize})
	}
	if list := recent.list(t.Context(), nil); len(list) != 1+maxRecentLayers || list[0].Digest != "large" {
		t.Errorf("%d layers, the first is %v", len(list), list[0])
	}
}
