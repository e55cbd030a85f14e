package node

import (
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestMissingSignatureInOutage: clients get a 404 that lets their pull go on. Other meshes do not, and
// it ends with the outage.
func TestMissingSignatureInOutage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		path, image := asNamed(s.Host, "app"), s.Image("app", "amd64", []int{1000}, "v1")
		c.mustPull(s, "app", "v1", image.Digest)
		tags := oci.AttachmentTags(image.Digest)
		s.Image("app", "amd64", []int{10}, tags[0])
		wantPresumed := func(tag string) {
			t.Helper()
			if a := c.do(0, http.StatusNotFound, http.MethodGet, path("/manifests/"+tag), nil); !strings.Contains(a.header.Get("Warning"), "may exist") {
				t.Errorf("%s: %v", tag, a.header)
			}
		}

		hold := make(chan struct{})
		s.Break(registrytest.Fault{Hold: hold})
		wantPresumed(tags[0])
		s.Break(registrytest.Fault{})
		close(hold)
		c.await("the signature", func() error {
			if a, err := c.try(0, http.MethodGet, path("/manifests/"+tags[0]), nil); err != nil || a.status != http.StatusOK {
				return fmt.Errorf("%d, %w", a.status, err)
			}
			return nil
		})

		// The upstream has this tag, and only the download fails, so the tag is never presumed absent.
		s.Manifest("app", oci.TypeImage, []byte("<html>"), tags[1])
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, path("/manifests/"+tags[1]), nil)

		s.Break(registrytest.Fault{Down: true})
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, path("/manifests/"+tags[1]), nil)
		c.do(0, http.StatusOK, http.MethodGet, path("/manifests/"+tags[0]), nil)
		for _, tag := range tags[2:] {
			wantPresumed(tag)
			c.do(0, http.StatusServiceUnavailable, http.MethodGet, path("/manifests/"+tag), nil, oci.PassedHeader, "site")
			c.do(0, http.StatusServiceUnavailable, http.MethodGet, path("/manifests/"+tag), nil, "User-Agent", "flotilla/1")
		}
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, path("/manifests/sha256-"+strings.Repeat("0", 64)+".sig"), nil)
	})
}

// TestPatternsBehindAMesh: a pattern of names that the centre mirrors is complete only once the centre
// has synced it. Until then the site holds what the centre has cached.
func TestPatternsBehindAMesh(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newCluster(t, 1), newCluster(t, 1)
		s := centre.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host = "far.example" })
		image := s.Image("app", "amd64", []int{1000}, "v1")
		s.Image("unpulled", "arm64", []int{1001}, "v1")
		if err := centre.pullMirrored(0, asNamed("far.example", "app"), "v1", image.Digest); err != nil {
			t.Fatal(err)
		}
		centre.push(0, "team.own/app", "v1", newImage(100))
		site.addUpstream(0, admin.Upstream{Host: "*", URL: centre.url(0, ""), CheckAfter: time.Millisecond})
		const pattern, reason = "far.example/**", "that it has cached"
		for repos, hasWarning := range map[string]bool{"team.own/**": false, "**": true} {
			pin := admin.Pin{Zone: defaultZone, Repo: repos, Tag: "v1"}
			site.pin(0, pin)
			site.await("a complete pin of "+repos, func() error {
				if got := site.pinStatus(0); !got.Holds || strings.Contains(got.Warning, reason) != hasWarning {
					return fmt.Errorf("%#v", got)
				}
				return nil
			})
			site.unpin(0, pin)
		}

		site.pin(0, admin.Pin{Zone: defaultZone, Repo: pattern, Tag: "v1"})
		site.awaitPinReason(reason)
		site.sync(0, admin.Sync{Repo: pattern})
		if got := site.synced(0, pattern); got.State != admin.SyncBehind || got.Tags != 1 || !strings.Contains(fmt.Sprint(got.Failures), reason) {
			t.Errorf("the sync: %+v", got)
		}

		centre.sync(0, admin.Sync{Repo: pattern})
		centre.synced(0, pattern)
		site.await("both images, without a warning", func() error {
			if got := site.pinStatus(0); !got.Holds || got.Images != 2 || got.Warning != "" {
				return fmt.Errorf("%#v", got)
			}
			return nil
		})
		site.sync(0, admin.Sync{Repo: pattern, Every: time.Hour})
		if got := site.synced(0, pattern); got.State != admin.SyncCurrent || got.Tags != 2 {
			t.Errorf("the sync: %+v", got)
		}

		centre.restrictTo("far.example/team/**")
		for repos, want := range map[string]string{"far.example/team/**": "false", pattern: "true", "far.example/%zz": "false"} {
			if a := centre.do(0, http.StatusOK, http.MethodGet, "/v2/_catalog?pattern="+url.QueryEscape(repos), nil); a.header.Get(oci.CachedOnlyHeader) != want {
				t.Errorf("%s, for a client that may list only a part: %v", repos, a.header)
			}
		}
	})
}

// TestPatternsAtFilteredWildcard: a pattern follows the upstream for all names unless its filters leave
// out every match.
func TestPatternsAtFilteredWildcard(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) {
			u.Host, u.Allow, u.Deny = "*", []string{"apps/**", "tools/*-cli"}, []string{"apps/local/**", "apps/flat/*"}
		})
		for pattern, want := range map[string]bool{
			"**": true, "apps/**": true, "apps/t*": true, "*/till": true, "tools/a*": true, "apps/flat/**": true,
			"own/**": false, "tools/*/x": false, "apps/local/**": false, "apps/local/a*": false, "apps/flat/*": false,
		} {
			if _, got := c.nodes[0].mirror.Resolve("", pattern); got != want {
				t.Errorf("%s is mirrored: %t", pattern, got)
			}
		}
		s.Image("apps/till", "amd64", []int{1000}, "v1")
		s.Image("apps/local/till", "arm64", []int{1001}, "v1")
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: "apps/**"})
		c.awaitPinComplete(2)
		c.sync(0, admin.Sync{Repo: "apps/**"})
		if got := c.synced(0, "apps/**"); got.State != admin.SyncCurrent || got.Repositories != 1 {
			t.Errorf("the sync: %+v", got)
		}
	})
}

// TestPatternsWithExpiredPassword: a pin and a sync name the cause, and a new password restarts the sync.
func TestPatternsWithExpiredPassword(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := registry(t, registrytest.DockerHub)
		s.Private("library/app")
		user, password := s.Account()
		u, pattern := admin.Upstream{Host: s.Host, URL: s.URL, Username: user, Password: "expired"}, s.Host+"/**"
		c.addUpstream(0, u)
		c.pin(0, admin.Pin{Zone: defaultZone, Repo: pattern})
		c.awaitPinReason("password has expired")
		c.sync(0, admin.Sync{Repo: pattern, Every: time.Hour})
		failed := c.synced(0, pattern)
		wantText(t, fmt.Append(nil, failed.Failures), "password has expired")
		u.Password = password
		c.addUpstream(0, u)
		c.nodes[0].mirror.StartSyncs(t.Context())
		if got := c.synced(0, pattern); !got.Began.After(failed.Began) {
			t.Errorf("the sync has not run again: %+v", got)
		}
	})
}

// lossyListener accepts connections that drop what they receive while isDropping is set. A client then waits for
// the timeout of its TLS handshake, which equals that of a connection attempt, or longer on an open connection.
type lossyListener struct {
	net.Listener
	isDropping *atomic.Bool
}

func (l lossyListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return lossyConn{conn, l.isDropping}, err
}

type lossyConn struct {
	net.Conn
	isDropping *atomic.Bool
}

func (c lossyConn) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.isDropping.Load() {
			return n, err
		}
	}
}

// TestASilentUpstreamCostsOneTimeout: a node's timeout is 10 s for a new connection, and 30 s or more for an open one.
func TestASilentUpstreamCostsOneTimeout(t *testing.T) {
	t.Parallel()
	for _, first := range []string{"manifest", "blob"} {
		t.Run(first, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) { // asserts durations
				var isDropping atomic.Bool
				c := newCluster(t, 3, steady)
				s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) {
					to, err := url.Parse(u.URL)
					if err != nil {
						t.Fatal(err)
					}
					front := simnet.Of(t).NewServer(newProxy(t, to))
					front.Listener = lossyListener{front.Listener, &isDropping}
					front.StartTLS()
					t.Cleanup(front.Close)
					u.URL, u.CA = front.URL, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw}))
				})
				path := asNamed(s.Host, "app")
				cached, uncached := s.Image("app", "amd64", []int{10}, "cached"), s.Image("app", "amd64", []int{20}, "new")
				if err := c.pullMirrored(0, path, "cached", cached.Digest); err != nil {
					t.Fatal(err)
				}
				blobs := c.parts(0, path, s.Image("app", "amd64", []int{1, 2, 3, 4, 5, 6}, "listed").Digest)
				refusedWithin := func(limit time.Duration, i int, rest string) {
					t.Helper()
					began := time.Now()
					a := c.do(i, http.StatusServiceUnavailable, http.MethodGet, path(rest), nil)
					if took := time.Since(began); took > limit || !strings.Contains(string(a.body), "cannot be reached") {
						t.Errorf("%s at node %d took %v: %s", rest, i, took, a.body)
					}
				}

				isDropping.Store(true)
				refusedWithin(25*time.Second, 0, map[string]string{"manifest": "/manifests/new", "blob": "/blobs/" + blobs[0].Digest.String()}[first])
				for i, blob := range blobs {
					refusedWithin(8*time.Second, i%3, "/blobs/"+blob.Digest.String())
					refusedWithin(8*time.Second, i%3, "/manifests/"+uncached.Digest.String())
				}
				if err := c.pullMirrored(2, path, "cached", cached.Digest); err != nil {
					t.Error(err)
				}
				c.noted(1, s.Host+" cannot be reached", true)

				isDropping.Store(false)
				c.noted(1, s.Host+" cannot be reached", false)
				c.await("the upstream to be used again", func() error { return c.pullMirrored(1, path, "new", uncached.Digest) })
			})
		})
	}
}
