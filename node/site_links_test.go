package node

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// newRandomVersions returns images of one gzip layer of random bytes. Each differs from the one before in 3 %.
func newRandomVersions(n, size int) (versions []image) {
	content := make([]byte, size)
	rand.Read(content)
	for i := range n {
		changed := size * 3 / 100
		rand.Read(content[i*changed:][:changed])
		var layer bytes.Buffer
		z := gzip.NewWriter(&layer)
		_, _ = z.Write(content) // to memory
		_ = z.Close()
		versions = append(versions, imageOf(layer.Bytes()))
	}
	return versions
}

// linkedShop is a site with default settings, and its centre. They talk through the centre's proxy, which has a host of its own.
type linkedShop struct {
	*headOffice
	shop *cluster
}

const (
	shopHost  = "shop"
	proxyHost = "" // the test's own
)

func onHost(t *testing.T, name string) func(*Config) {
	return func(cfg *Config) { cfg.Network = network.New(simnet.Of(t).Host(name)) }
}

func newLinkedShop(t *testing.T, link func(linkedShop)) linkedShop {
	s := linkedShop{headOffice: newHeadOffice(t, steady)}
	link(s)
	s.shop = s.newShop(1, steady, onHost(t, shopHost))
	s.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till","tag":"stable"}`)
	return s
}

func (s linkedShop) setLink(megabits float64, roundTrip time.Duration) {
	proxy := simnet.Of(s.t)
	proxy.SetBandwidth(1e10, 1e10)
	proxy.Host(shopHost).SetBandwidth(megabits*1e6, megabits*1e6)
	proxy.Delay(shopHost, proxyHost, roundTrip/2)
}

func overLink(megabits float64, roundTrip time.Duration) func(linkedShop) {
	return func(s linkedShop) { s.setLink(megabits, roundTrip) }
}

// release returns the bytes that the site's link has carried for img, once the site has reported it.
func (s linkedShop) release(img image) int64 {
	s.t.Helper()
	before := s.bytes.Load()
	s.publish("pos/till", "stable", img)
	s.awaitShop(admin.SiteComplete, "", img)
	return s.bytes.Load() - before
}

func (s linkedShop) restartShop() {
	s.shop.nodes[0].crash()
	s.shop.restart(0)
}

// expectRelease checks whether img crosses as a delta, and that the forecast has said so.
func (s linkedShop) expectRelease(img image, wantsDelta bool) {
	s.t.Helper()
	time.Sleep(sitelist.DefaultWait / 4) // over two polls and a report, in the shortened seconds of a test
	s.publish("pos/till", "next", img)
	forecast := s.forecast("*", "pos/till:next")

	crossed := s.release(img)
	if isDelta := crossed < img.sumBlobs()/20; isDelta != wantsDelta {
		s.t.Errorf("a release of %d bytes took %d on the link; want a delta: %t", img.sumBlobs(), crossed, wantsDelta)
	}
	layers := s.readLastUpdate("shop-1").Bytes
	if ratio := float64(forecast.Bytes) / float64(layers); ratio < 0.85 || ratio > 1.15 {
		s.t.Errorf("the forecast was %d bytes, and the layers took %d; want them within 15 %%", forecast.Bytes, layers)
	}
}

func TestSiteTakesWholeLayersOnlyOnALAN(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	versions := newRandomVersions(3, 8<<20)
	lan := overLink(1000, ms)
	for name, row := range map[string]struct {
		first, later   func(linkedShop)
		restarts       bool
		isDeltaAtFirst bool
		isDeltaLater   bool
	}{
		"a LAN":                 {first: lan, later: lan, restarts: true},
		"a slow LAN":            {first: overLink(20, ms), later: overLink(20, ms), restarts: true, isDeltaAtFirst: true, isDeltaLater: true},
		"a fast link":           {first: overLink(1000, 30*ms), later: overLink(1000, 30*ms), restarts: true, isDeltaAtFirst: true, isDeltaLater: true},
		"a failover from fibre": {first: overLink(500, 10*ms), later: overLink(90, 40*ms), isDeltaAtFirst: true, isDeltaLater: true},
		"a failover from a LAN": {first: lan, later: overLink(1000, 10*ms), isDeltaLater: true},
		"a return to the LAN":   {first: overLink(1000, 30*ms), later: lan, restarts: true, isDeltaAtFirst: true},
		"a proxy at the site": {first: lan, restarts: true, isDeltaLater: true, later: func(s linkedShop) {
			simnet.Of(s.t).Delay(proxyHost, "n0", 5*ms)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				s := newLinkedShop(t, row.first)
				s.release(versions[0])
				s.expectRelease(versions[1], row.isDeltaAtFirst)

				row.later(s)
				if row.restarts {
					s.restartShop()
				}
				s.expectRelease(versions[2], row.isDeltaLater)
			})
		})
	}
}

// No poll has ended since the failover, so only the check before the release can notice it.
func TestReleaseRightAfterAFailoverTakesADelta(t *testing.T) {
	t.Parallel()
	versions := newRandomVersions(3, 8<<20)
	simnet.RunSimulated(t, func(t *testing.T) {
		s := newLinkedShop(t, overLink(1000, time.Millisecond))
		s.release(versions[0])
		s.expectRelease(versions[1], false)

		s.setLink(1000, 30*time.Millisecond)
		if crossed := s.release(versions[2]); crossed > versions[2].sumBlobs()/20 {
			t.Errorf("the release took %d bytes on the link; want a delta", crossed)
		}
	})
}

// The size of a layer decides on a LAN, so the last update says nothing about the next.
func TestForecastDoesNotFollowTheLastUpdate(t *testing.T) {
	t.Parallel()
	small := newRandomVersions(2, 1<<20)
	large := newRandomVersions(2, 8<<20)
	simnet.RunSimulated(t, func(t *testing.T) {
		s := newLinkedShop(t, overLink(1000, time.Millisecond))
		s.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/base"}`)
		s.publish("pos/base", "large", large[0])
		s.publish("pos/base", "small", small[0])
		s.release(small[0])
		s.expectRelease(small[1], true)
		s.expectRelease(large[1], false)
	})
}

func TestSpeedDecidesForAClientOfASite(t *testing.T) {
	t.Parallel()
	versions := newRandomVersions(2, 8<<20)
	simnet.RunSimulated(t, func(t *testing.T) {
		s := newLinkedShop(t, overLink(1000, 30*time.Millisecond))
		s.release(versions[0])
		s.publish("pos/till", "next", versions[1])
		s.restartShop()

		before := s.bytes.Load()
		s.shop.pullAndStore(0, "pos/till", "next", versions[1])
		if crossed := s.bytes.Load() - before; crossed < versions[1].sumBlobs() {
			t.Errorf("a client's pull took %d bytes; want the whole layer, which is faster", crossed)
		}
	})
}

// The centre's upstream, and not the link, makes the first downloads slow.
func TestSlowDownloadDoesNotKeepALinkThin(t *testing.T) {
	t.Parallel()
	versions := newRandomVersions(3, 6<<20)
	for name, row := range map[string]struct {
		megabits     float64
		ignoresRange bool
		maxKiB       int64 // of the last pull; 0 for the whole layer
	}{
		"a fast link":                 {megabits: 1000},
		"a link that is still thin":   {megabits: 10, maxKiB: 6<<10*3/100 + 64},
		"a proxy that ignores ranges": {megabits: 10, ignoresRange: true, maxKiB: 6<<10*3/100 + 64},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				vendor := newCluster(t, 1, steady, onHost(t, "vendor"))
				head := newCluster(t, 1, steady)
				shop := newCluster(t, 1, steady, onHost(t, shopHost))
				simnet.Of(t).Host("vendor").SetBandwidth(16e6, 1e9)
				linkedShop{headOffice: &headOffice{cluster: head}}.setLink(row.megabits, 10*time.Millisecond)
				head.mirrorMesh(vendor, func(u *admin.Upstream) {
					u.URL = vendor.throughProxy(func(r *http.Request) { r.Header.Del("A-IM") }, nil)
				})
				var samples atomic.Int64
				shop.mirrorMesh(head, func(u *admin.Upstream) {
					u.URL = head.throughProxy(func(r *http.Request) {
						if r.Header.Get("Range") == "bytes=0-49151" {
							samples.Add(1)
						}
						if row.ignoresRange {
							r.Header.Del("Range")
						}
					}, nil)
				})
				for i, img := range versions {
					vendor.push(0, "app", string(rune('a'+i)), img)
				}

				shop.pullAndStore(0, "app", "a", versions[0])
				time.Sleep(6 * time.Minute)
				shop.pullAndStore(0, "app", "b", versions[1])
				head.pullAndStore(0, "app", "c", versions[2])
				time.Sleep(6 * time.Minute)
				shop.nodes[0].crash()
				shop.restart(0)
				known, err := os.ReadFile(filepath.Join(shop.cfgs[0].Data, datadir.LinksFile))
				if !bytes.Contains(known, []byte(`"capacity":true`)) {
					t.Fatalf("after two slow downloads, the node remembers %s, %v; want a thin link", known, err)
				}

				samples.Store(0)
				shop.pullAndStore(0, "app", "c", versions[2])
				crossed := shop.received(0)
				if row.maxKiB == 0 && crossed < versions[2].sumBlobs()-1000 {
					t.Errorf("the pull took %d bytes; want the whole layer, which is faster", crossed)
				}
				if row.maxKiB > 0 && (crossed > row.maxKiB<<10 || samples.Load() != 1) {
					t.Errorf("the pull took %d bytes and %d samples; want at most %d KiB, and one", crossed, samples.Load(), row.maxKiB)
				}
			})
		})
	}
}

func TestForecastSaysThatALANIsNotMeasured(t *testing.T) {
	t.Parallel()
	versions := newRandomVersions(3, 8<<20)
	simnet.RunSimulated(t, func(t *testing.T) {
		s := newLinkedShop(t, overLink(100, time.Millisecond))
		for i, wantsNote := range []bool{true, false} {
			s.release(versions[i])
			time.Sleep(sitelist.DefaultWait / 4)
			s.publish("pos/till", "next", versions[i+1])

			notes := s.forecast("*", "pos/till:next").Notes
			if hasNote := strings.Contains(strings.Join(notes, " "), "of unknown speed"); hasNote != wantsNote {
				t.Errorf("the forecast after %d releases has the notes %q; want one about the unknown speed: %t", i+1, notes, wantsNote)
			}
		}
	})
}

func TestForecastNotesSitesThatReportNoRule(t *testing.T) {
	t.Parallel()
	versions := newRandomVersions(2, 1<<20)
	simnet.RunSimulated(t, func(t *testing.T) {
		s := newLinkedShop(t, overLink(1000, 30*time.Millisecond))
		s.hidesFromReports.Store(new("minWholeSize"))
		s.release(versions[0])
		s.publish("pos/till", "next", versions[1])
		hasNote := func() bool {
			return slices.ContainsFunc(s.forecast("*", "pos/till:next").Notes, func(note string) bool {
				return strings.Contains(note, "may download more or less")
			})
		}

		if !hasNote() {
			t.Error("the forecast for a site that reports no rule has no note; want one")
		}
		s.administer(http.MethodPatch, "sites?site=shop-1", `{"budget":100000000}`)
		if hasNote() {
			t.Error("the forecast for such a site with a budget has the note; want none, because it takes deltas")
		}
	})
}
