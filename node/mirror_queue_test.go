package node

import (
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// startTrickle calls pull with 0, 1, 2 and so on, one each second, until stop is called.
func startTrickle(pull func(i int)) (stop func()) {
	done := make(chan struct{})
	var pulls sync.WaitGroup
	pulls.Go(func() {
		for i := 0; ; i++ {
			pull(i)
			select {
			case <-done:
				return
			case <-time.After(time.Second):
			}
		}
	})
	return func() {
		close(done)
		pulls.Wait()
	}
}

func TestASyncGetsTheLinkBesideATrickleOfPulls(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const rate, seconds = 500_000, 6
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		s.Image("big", "amd64", []int{rate * seconds}, "v")
		s.Rate(rate)
		defer startTrickle(func(i int) {
			image := s.Image("small", "amd64", []int{20_000 + i}, fmt.Sprint("v", i))
			if err := c.pullMirrored(0, asNamed(s.Host, "small"), fmt.Sprint("v", i), image.Digest); err != nil {
				t.Error(err)
			}
		})()

		began := time.Now()
		c.sync(0, admin.Sync{Repo: s.Host + "/big"})
		got := c.synced(0, s.Host+"/big")
		if took := time.Since(began); got.State != admin.SyncCurrent || took.Seconds() > 1.2*seconds {
			t.Errorf("the sync is %s after %v, want it current after about %d s", got.State, took, seconds)
		}
	})
}

func TestAReleaseReachesASiteBesideATrickleOfPulls(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/till"}`)
		shop := h.newShop(1)
		release := func(tag string) time.Duration {
			img := newImage(2 << 20)
			h.publish("pos/till", tag, img)
			began := time.Now()
			h.awaitShop(admin.SiteComplete, "", img)
			return time.Since(began)
		}
		release("v1")
		alone := release("v2")

		defer startTrickle(func(i int) {
			img := newImage(20_000)
			h.publish("pos/other", fmt.Sprint("v", i), img)
			if err := shop.tryPull(0, "pos/other", fmt.Sprint("v", i), img); err != nil {
				t.Error(err)
			}
		})()
		if beside := release("v3"); beside > alone+2*time.Second {
			t.Errorf("a release takes %v beside the pulls, and %v without them", beside, alone)
		}
	})
}

func TestColdPullsOfDifferentImagesDoNotWaitForEachOther(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const clients = 24
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		for _, kind := range []string{"manifests", "blobs"} {
			hold := make(chan struct{})
			s.Break(registrytest.Fault{Hold: hold, On: []string{kind}})
			s.Reset()

			var pulls sync.WaitGroup
			for i := range clients {
				name := fmt.Sprint(kind, i)
				image := s.Image(name, "amd64", []int{16_000 + i, len(name)}, "v")
				layer := s.Blob(name, "application/octet-stream", []byte(name))
				pulls.Go(func() {
					path := "/manifests/" + image.Digest.String()
					if kind == "blobs" {
						path = "/blobs/" + layer.Digest.String()
					}
					if a, err := c.try(0, http.MethodGet, asNamed(s.Host, name)(path), nil); err != nil || a.status != http.StatusOK {
						t.Errorf("GET of %s: %d, %v", path, a.status, err)
					}
				})
			}

			time.Sleep(time.Second)
			if n := s.Counts().AtOnce; n < clients {
				t.Errorf("the upstream sees %d requests for %s at once, want those of all %d clients", n, kind, clients)
			}
			close(hold)
			pulls.Wait()
		}
	})
}

// The upstream is behind a proxy that serves six requests at once, as nginx does with limit_conn.
func TestASyncSlowsDownForAnUpstreamThatRefusesConcurrentRequests(t *testing.T) {
	t.Parallel()
	for _, refusal := range []int{http.StatusTooManyRequests, http.StatusServiceUnavailable} {
		t.Run(http.StatusText(refusal), func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				const images = 60
				s := registry(t, registrytest.Plain)
				for i := range images {
					s.Image("app", "amd64", []int{1000 + i}, fmt.Sprint("v", i))
				}

				target, err := url.Parse(s.URL)
				if err != nil {
					t.Fatal(err)
				}
				relay := simnet.Of(t).Relay(httputil.NewSingleHostReverseProxy(target))
				var open, refused atomic.Int32
				proxy := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					defer open.Add(-1)
					if open.Add(1) > 6 {
						refused.Add(1)
						w.WriteHeader(refusal)
						return
					}
					time.Sleep(50 * time.Millisecond)
					relay.ServeHTTP(w, r)
				}))
				t.Cleanup(proxy.Close)

				c := newCluster(t, 1)
				c.addUpstream(0, admin.Upstream{Host: s.Host, URL: proxy.URL})
				c.sync(0, admin.Sync{Repo: s.Host + "/app"})
				if got := c.synced(0, s.Host+"/app"); got.State != admin.SyncCurrent || got.Moved != images {
					t.Errorf("the sync has ended with %+v, want all %d images", got, images)
				}
				if n := refused.Load(); n == 0 || n > 30 {
					t.Errorf("the upstream has refused %d requests, want a few", n)
				}
			})
		})
	}
}
