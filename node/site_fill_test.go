package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// fillingShop is a site without images, and a centre whose requests from it are counted.
type fillingShop struct {
	linkedShop
	manifests, batches, deltas atomic.Int64
	hidesBatches               atomic.Bool // the centre answers sitelist.ManifestsPath with 404, as version 0.10.0 does
	login                      atomic.Pointer[string]
}

func newFillingShop(t *testing.T, megabits float64, roundTrip time.Duration) *fillingShop {
	s := &fillingShop{}
	s.linkedShop = newLinkedShop(t, overLink(megabits, roundTrip))
	proxy, err := url.Parse(s.throughProxy(s.countRequest, nil))
	if err != nil {
		t.Fatal(err)
	}
	s.target.Store(proxy)
	s.shop.awaitEdgeState(0, admin.EdgeComplete)
	return s
}

func (s *fillingShop) countRequest(r *http.Request) {
	switch {
	case r.URL.Path == sitelist.ManifestsPath:
		s.batches.Add(1)
		if s.hidesBatches.Load() {
			r.URL.Path += "-unknown"
		}
	case r.URL.Path == sitelist.ListPath:
		s.login.Store(new(r.Header.Get("Authorization")))
	case strings.Contains(r.URL.Path, "/manifests/"):
		s.manifests.Add(1)
	case r.Header.Get("A-IM") != "":
		s.deltas.Add(1)
	}
}

// publishMany pushes n images to repo, and returns the last.
func (s *fillingShop) publishMany(repo string, n int, build func() image) (last image) {
	for i := range n {
		last = build()
		s.publish(repo, fmt.Sprintf("v%03d", i), last)
	}
	return last
}

func (s *fillingShop) pin(repo string) {
	s.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"*","repo":%q,"tag":"v*"}`, repo))
}

// awaitTags returns the time until the site has switched the first n tags of publishMany.
func (s *fillingShop) awaitTags(repo string, n int) time.Duration {
	s.t.Helper()
	began := time.Now()
	s.await("the tags of "+repo, func() error {
		for i := range n {
			if tag, _ := s.shop.nodes[0].catalog.TagHere(repo, fmt.Sprintf("v%03d", i)); tag.Digest == "" {
				return fmt.Errorf("tag %d is missing", i)
			}
		}
		return nil
	})
	return time.Since(began)
}

func TestSiteFillsInFewRoundTrips(t *testing.T) {
	t.Parallel()
	const roundTrip = 300 * time.Millisecond
	for name, row := range map[string]struct {
		images, layers           int
		hidesBatches             bool
		maxManifests, maxBatches int64
	}{
		"many images":        {images: 80, layers: 1, maxBatches: 3},
		"many layers":        {images: 1, layers: 100, maxManifests: 1},
		"a centre of 0.10.0": {images: 60, layers: 1, hidesBatches: true, maxManifests: 60, maxBatches: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				s := newFillingShop(t, 1000, roundTrip)
				s.hidesBatches.Store(row.hidesBatches)
				s.publishMany("pos/fill", row.images, func() image { return newImageOfLayers(t, row.layers, 500) })

				s.pin("pos/fill")
				roundTrips := s.awaitTags("pos/fill", row.images) / roundTrip

				t.Logf("%d round trips, %d batches, %d other requests for manifests", roundTrips, s.batches.Load(), s.manifests.Load())
				if roundTrips > 12 || s.manifests.Load() > row.maxManifests || s.batches.Load() > row.maxBatches {
					t.Errorf("want at most 12, %d and %d", row.maxBatches, row.maxManifests)
				}
			})
		})
	}
}

func TestImagesCompleteInTurnOnAThinLink(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		s := newFillingShop(t, 1, 50*time.Millisecond)
		s.publishMany("pos/bulk", 10, func() image { return newImageOfLayers(t, 16, 15_000) }) // two seconds each
		s.publishMany("pos/fix", 1, func() image { return newImage(10_000) })

		s.pin("pos/bulk")
		first := s.awaitTags("pos/bulk", 2)
		s.pin("pos/fix")
		fix := s.awaitTags("pos/fix", 1)

		t.Logf("two images took %v, and the fix %v", first, fix)
		if first > 8*time.Second || fix > 5*time.Second {
			t.Error("want at most 8 s and 5 s, of the 20 s that all take")
		}
	})
}

func TestSiteStopsAskingForDeltasThatDoNotPay(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		// The requests that are under way when the site gives up still ask. Those may be 128, depending on the CPU.
		const images = 300
		s := newFillingShop(t, 1000, 100*time.Millisecond)
		s.publishMany("pos/fill", images, func() image { return newRandomVersions(1, 17_000)[0] })

		s.pin("pos/fill")
		s.awaitTags("pos/fill", images)

		t.Logf("the site has asked for %d deltas of %d unrelated layers", s.deltas.Load(), images)
		if s.deltas.Load() > images*2/3 {
			t.Error("want two thirds at most")
		}
	})
}

func TestCentreSendsOnlyManifestsThatASiteMayPull(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		s := newFillingShop(t, 1000, time.Millisecond)
		good, blocked, foreign := newImage(100), newImage(100), newImage(100)
		s.publish("pos/till", "good", good)
		s.publish("pos/till", "blocked", blocked)
		s.publish("pos/office", "foreign", foreign)
		s.administer(http.MethodPost, "blocks", fmt.Sprintf(`{"repository":"pos/till","digest":%q,"reason":"bad"}`, blocked.digest))
		s.administer(http.MethodPatch, "sites?site=shop-1", `{"allow":["pos/till"]}`)
		time.Sleep(sitelist.DefaultWait / 4) // over two polls, in the shortened seconds of a test
		ask := func(wantStatus int, refs ...sitelist.ManifestRef) (response sitelist.ManifestsResponse) {
			body, _ := json.Marshal(sitelist.ManifestsRequest{Manifests: refs})
			a := s.do(0, wantStatus, http.MethodPost, sitelist.ManifestsPath, body, "Authorization", *s.login.Load())
			_ = json.Unmarshal(a.body, &response) // the caller checks the result
			return response
		}
		inTill := func(d digest.Digest) sitelist.ManifestRef { return sitelist.ManifestRef{Repo: "pos/till", Digest: d} }

		inOffice := sitelist.ManifestRef{Repo: "pos/office", Digest: foreign.digest}
		got := ask(http.StatusOK, inTill(blocked.digest), inTill(foreign.digest), inOffice, inTill(good.digest)).Manifests

		if len(got) != 4 || got[0].Body+got[1].Body+got[2].Body != "" || got[3].Body != string(good.manifest) {
			t.Fatalf("the answers are %+v; want only the last, and none for a blocked, an absent and a forbidden one", got)
		}
		if _, _, err := got[3].Parse(blocked.digest); err == nil {
			t.Error("a manifest is accepted under another digest")
		}
		ask(http.StatusBadRequest, inTill("sha256:short"))
		ask(http.StatusBadRequest, slices.Repeat([]sitelist.ManifestRef{inOffice}, sitelist.MaxRequestedManifests+1)...)
	})
}
