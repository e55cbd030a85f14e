package node

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestMirrorHabits runs on one node, with an upstream of its own for each row.
// It is not parallel, because its downloads and lists would starve the gossip of other tests.
func TestMirrorHabits(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		checkAlways := func(u *admin.Upstream) { u.CheckAfter = time.Nanosecond }
		mustPull := func(s *registrytest.Server, name, tag string, image oci.Descriptor) {
			t.Helper()
			if err := c.pullMirrored(0, asNamed(s.Host, name), tag, image.Digest); err != nil {
				t.Error(err)
			}
		}
		awaitRequests := func(s *registrytest.Server, kind string, n int) {
			c.await(kind, func() error {
				if got := s.Counts().Requests[kind]; got < n {
					return fmt.Errorf("%d requests", got)
				}
				return nil
			})
		}
		for name, row := range map[string]func(){
			"a short 429": func() {
				s := c.outside(0, registrytest.AmazonPublic)
				app := s.Name("app")
				index := s.Index(app, []oci.Descriptor{s.Image(app, "amd64", []int{1000})}, "v")
				s.LimitPullRate(1)
				s.Break(registrytest.Fault{Status: http.StatusTooManyRequests, On: []string{"storage"}, Times: 1})
				mustPull(s, app, "v", index)
			},
			"a small image beside ten large downloads": func() {
				hold := make(chan struct{})
				s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.URL = trickleBlobs(t, u.URL, "large", hold) })
				small := s.Image("small", "amd64", []int{10 << 10}, "v")
				var downloads sync.WaitGroup
				var ended atomic.Int32
				defer downloads.Wait()
				defer close(hold)
				const running = 4 // the limit for blobs of this size
				for i := range 10 {
					b := s.Blob("large", v1.MediaTypeImageLayer, make([]byte, 1<<20+1+i))
					m := v1.Manifest{MediaType: oci.TypeImage, Config: b, Layers: []oci.Descriptor{}}
					m.SchemaVersion = 2
					body, _ := json.Marshal(m)
					image := s.Manifest("large", oci.TypeImage, body)
					downloads.Go(func() {
						_ = c.pullManifest(0, asNamed(s.Host, "large"), image.Digest)
						ended.Add(1)
					})
				}
				awaitRequests(s, "GET manifests", 10)
				c.await("slow downloads", func() error {
					if n := len(s.Counts().Sent); n < running {
						return fmt.Errorf("%d", n)
					}
					return nil
				})
				// The order shows that the small image waits for none of them, however busy the machine is.
				// BenchmarkSmallImageBesideLargeDownloads checks the time.
				mustPull(s, "small", "v", small)
				if n := ended.Load(); n > 0 {
					t.Errorf("the small image arrived only after %d large downloads had ended", n)
				}
			},
			"a slow check of one tag": func() {
				s := c.outside(0, registrytest.Plain, checkAlways, func(u *admin.Upstream) { u.Host = "slow--one.example" })
				s.Host = "slow--one.example"
				cached, other := s.Image("app", "amd64", []int{1001}, "v"), s.Image("other", "amd64", []int{1002}, "v")
				mustPull(s, "app", "v", cached)
				hold := make(chan struct{})
				defer close(hold)
				s.Reset()
				s.Break(registrytest.Fault{Hold: hold, On: []string{"manifests"}, Times: 1})
				mustPull(s, "app", "v", cached)
				awaitRequests(s, "HEAD manifests", 1) // the check runs in the background, and the other tag must not get its fault
				mustPull(s, "other", "v", other)
			},
			"30,000 tags": func() {
				s := c.outside(0, registrytest.Azure, func(u *admin.Upstream) { u.CheckAfter = time.Hour })
				app := s.Name("app")
				image := s.Image(app, "amd64", nil)
				for i := range 30_000 {
					s.Tag(app, fmt.Sprintf("t%05d", i), image.Digest)
				}
				for _, last := range []int{0, 14_999, 29_998} {
					a := c.do(0, http.StatusOK, http.MethodGet, fmt.Sprintf("/v2/%s/%s/tags/list?n=1000&last=t%05d", s.Host, app, last), nil)
					if !strings.Contains(string(a.body), fmt.Sprintf(`["t%05d"`, last+1)) {
						t.Errorf("the page after %d: %.100s", last, a.body)
					}
				}
				if n := s.Counts().Requests["GET tags"]; n > 31 { // the first request gets the challenge
					t.Errorf("%d requests for 30 pages", n)
				}
			},
			"the last complete list": func() {
				s := c.outside(0, registrytest.Quay, checkAlways)
				s.Image("acme/app", "amd64", nil, "never-pulled")
				path := asNamed(s.Host, "acme/app")("/tags/list")
				c.do(0, http.StatusOK, http.MethodGet, path, nil)
				s.Break(registrytest.Fault{Status: http.StatusTooManyRequests, RetryAfter: time.Hour})
				if a := c.do(0, http.StatusOK, http.MethodGet, path, nil); !strings.Contains(string(a.body), "never-pulled") || a.header.Get("Warning") == "" {
					t.Errorf("%v: %s", a.header, a.body)
				}
			},
			"a list that outlasts its client": func() {
				s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host, u.CheckAfter = "slow-list.example", time.Hour })
				s.Host = "slow-list.example"
				mustPull(s, "app", "v", s.Image("app", "amd64", []int{1003}, "v", "never-pulled"))
				path, hold := asNamed(s.Host, "app")("/tags/list"), make(chan struct{})
				s.Break(registrytest.Fault{Hold: hold, On: []string{"tags"}})
				if a := c.do(0, http.StatusOK, http.MethodGet, path, nil); a.header.Get("Warning") == "" {
					t.Errorf("the mesh's own list has no warning: %s", a.body)
				}
				close(hold)
				wantText(t, c.do(0, http.StatusOK, http.MethodGet, path, nil).body, "never-pulled")
				if n := s.Counts().Requests["GET tags"]; n != 1 {
					t.Errorf("%d requests for one list", n)
				}
			},
			"non-distributable layers from an old registry": func() {
				s := c.outside(0, registrytest.Legacy)
				const foreign = "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"
				app := s.Name("app")
				stored, absent := s.Blob(app, foreign, []byte("stored")), oci.Descriptor{MediaType: foreign, Digest: digest.FromString("absent"), Size: 6}
				m := v1.Manifest{MediaType: oci.TypeImage, Config: s.Blob(app, v1.MediaTypeImageConfig, []byte("{}")), Layers: []oci.Descriptor{absent, stored}}
				m.SchemaVersion = 2
				body, _ := json.Marshal(m)
				s.Manifest(app, oci.TypeImage, body, "v")
				repo := s.Host + "/" + app
				c.sync(0, admin.Sync{Repo: repo})
				c.synced(0, repo)
				c.operate(0, http.StatusOK, http.MethodDelete, "upstreams?host="+s.Host)
				c.do(0, http.StatusOK, http.MethodGet, "/v2/"+repo+"/blobs/"+stored.Digest.String(), nil)
			},
		} {
			t.Log(name)
			row()
		}
	})
}

// A shop keeps its head office's own images while an upstream of the head office is rate-limiting or overloaded.
func TestMirrorFailureStaysWithItsName(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		office, shop := newCluster(t, 1), newCluster(t, 1)
		hub := office.outside(0, registrytest.Plain)
		shop.addUpstream(0, admin.Upstream{Host: "*", URL: "http://" + office.nodes[0].Addr()})
		own := newImage(1000)
		office.push(0, "apps/till", "v", own)
		hub.Break(registrytest.Fault{Status: http.StatusTooManyRequests, RetryAfter: time.Hour})
		a := shop.do(0, http.StatusServiceUnavailable, http.MethodGet, "/v2/"+hub.Host+"/app/manifests/v", nil)
		if !strings.Contains(string(a.body), hub.Host+" is rate-limiting or overloaded") {
			t.Errorf("the reason is missing: %s", a.body)
		}
		if err := shop.pullMirrored(0, func(rest string) string { return "/v2/apps/till" + rest }, "v", own.digest); err != nil {
			t.Error(err)
		}
	})
}

// trickleBlobs returns the URL of a proxy to a registry. It passes on the blobs of repo a byte at a time
// until hold is closed. Unlike with Fault.Hold, the downloads do not time out, so they keep their slots.
func trickleBlobs(t *testing.T, registryURL, repo string, hold <-chan struct{}) string {
	t.Helper()
	target, err := url.Parse(registryURL)
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.FlushInterval = -1
	proxy.ModifyResponse = func(r *http.Response) error {
		if strings.HasPrefix(r.Request.URL.Path, "/v2/"+repo+"/blobs/") {
			r.Body = tricklingBody{r.Body, hold}
		}
		return nil
	}
	server := simnet.Of(t).StartServer(simnet.Of(t).Relay(proxy))
	t.Cleanup(server.Close)
	return server.URL
}

type tricklingBody struct {
	io.ReadCloser
	hold <-chan struct{}
}

func (b tricklingBody) Read(p []byte) (int, error) {
	select {
	case <-b.hold:
	case <-time.After(100 * time.Millisecond):
		p = p[:min(len(p), 1)]
	}
	return b.ReadCloser.Read(p)
}
