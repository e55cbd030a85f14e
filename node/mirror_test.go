package node

import (
	"fmt"
	"math"
	"net/http"
	"strings"
	"testing"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestMirrorForms pulls an image of Docker Hub in each form in which clients ask a
// mirror. It comes from there once.
func TestMirrorForms(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		hub := c.outside(0, registrytest.DockerHub)
		name := hub.Name("app")
		top := hub.Index(name, []oci.Descriptor{hub.Image(name, "amd64", []int{100 << 10, 10}), hub.Image(name, "arm64", []int{100})}, "3")
		short := strings.TrimPrefix(name, "library/")
		for form, path := range map[string]func(string) string{
			"query":              asNamed("docker.io", name),
			"query, an alias":    asNamed("registry-1.docker.io", name),
			"path":               func(rest string) string { return "/v2/docker.io/" + name + rest },
			"path, short":        func(rest string) string { return "/v2/docker.io/" + short + rest },
			"path and query":     asNamed("docker.io", "docker.io/"+name),
			"before the API":     func(rest string) string { return "/docker.io/v2/" + name + rest },
			"that and the query": func(rest string) string { return "/docker.io/v2/" + name + rest + "?ns=docker.io" },
		} {
			if err := c.pullMirrored(0, path, "3", top.Digest); err != nil {
				t.Errorf("%s: %v", form, err)
			}
		}
		once(t, hub)
	})
}

// once checks that nothing came from a registry more than once, and no credentials
// went where they do not belong.
func once(t *testing.T, s *registrytest.Server) {
	t.Helper()
	counts := s.Counts()
	for d, n := range counts.Sent {
		if math.Abs(n-1) > 1e-9 {
			t.Errorf("blob %s came %v times", d, n)
		}
	}
	for ref, n := range counts.Pulls {
		if n != 1 {
			t.Errorf("manifest %s came %d times", ref, n)
		}
	}
	if len(counts.Sent) == 0 || len(counts.Pulls) == 0 || len(counts.Strays) > 0 {
		t.Errorf("counts %+v", counts)
	}
}

// TestMirrorCrowd: the eight nodes of two sites pull an image at the same moment. To the
// registry they look like one client, and between the sites each blob goes once.
func TestMirrorCrowd(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) { // a fetcher that waits five seconds for the CPU is replaced
		// Not parallel: the crowd would starve the meshes of other tests.
		c := newCluster(t, 4, steady, func(cfg *Config) { cfg.Zone = "a" })
		for range 4 {
			c.add(steady, func(cfg *Config) { cfg.Zone = "b" })
		}
		c.awaitUp()
		hub := c.outside(0, registrytest.DockerHub)
		name := hub.Name("app")
		image := hub.Image(name, "amd64", []int{8 << 20, 3 << 20, 100}, "3")
		before := c.crossed()
		var pulling errgroup.Group
		for i := range c.nodes {
			for range 3 {
				pulling.Go(func() error {
					if err := c.pullMirrored(i, asNamed("docker.io", name), "3", image.Digest); err != nil {
						return fmt.Errorf("node %d: %w", i, err)
					}
					return nil
				})
			}
		}
		if err := pulling.Wait(); err != nil {
			t.Error(err)
		}
		once(t, hub)
		n := hub.Counts()
		if between := float64(c.crossed()-before) / float64(n.Bytes); between > 1.01 {
			t.Errorf("between the sites the image went %.2f times", between)
		}
		if n.Tokens != 1 || n.Requests["HEAD manifests"] > 2 { // the first is told to log in
			t.Errorf("counts %+v", n)
		}
	})
}

// TestMirrorLists: a list of tags is the same each time, also where the mesh has tags that
// the upstream has no more.
func TestMirrorLists(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		path := asNamed(s.Host, "app")
		image := s.Image("app", "amd64", []int{10}, "a", "b", "c", "d")
		if err := c.pullMirrored(0, path, "a", image.Digest); err != nil {
			t.Fatal(err)
		}
		s.Tag("app", "a", "")
		for range 3 {
			if got := string(c.do(0, http.StatusOK, http.MethodGet, path("/tags/list"), nil).body); !strings.Contains(got, `["a","b","c","d"]`) {
				t.Errorf("tags %s", got)
			}
		}
	})
}

// TestMirrorFailsOne: an image that the upstream cannot serve keeps nobody from others.
func TestMirrorFailsOne(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.nodes[0].mirror.Pause = time.Hour
		s := c.outside(0, registrytest.Plain)
		path := asNamed(s.Host, "app")
		image := s.Image("app", "amd64", []int{10}, "good", "bad")
		s.Break(registrytest.Fault{Status: http.StatusInternalServerError})
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, path("/manifests/bad"), nil)
		s.Break(registrytest.Fault{})
		if err := c.pullMirrored(0, path, "good", image.Digest); err != nil {
			t.Error(err)
		}
	})
}

// TestMirrorLogin: an upstream that refuses the mesh's account is not well.
func TestMirrorLogin(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Harbor, func(u *admin.Upstream) { u.Username, u.Password = "ann", "wrong" })
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, asNamed(s.Host, s.Name("app"))("/manifests/v"), nil)
		if list := string(c.operate(0, http.StatusOK, http.MethodGet, "upstreams").body); !strings.Contains(list, `"reachable":false`) {
			t.Errorf("upstreams %s", list)
		}
	})
}

// TestPushToOfflineUpstream: while nothing is asked outside, clients may push to the names
// of an upstream, unless they could name blobs there that they never had.
func TestPushToOfflineUpstream(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		sparse bool
		want   int
	}{{false, http.StatusCreated}, {true, http.StatusForbidden}} {
		t.Run(fmt.Sprintf("sparse images %v", row.sparse), func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 1, func(cfg *Config) { cfg.AllowSparse = row.sparse })
				c.addUpstream(0, admin.Upstream{Host: "docker.io", Offline: true})
				img := newImage(1000)
				for d, b := range img.blobs {
					c.do(0, row.want, http.MethodPost, "/v2/docker.io/library/app/blobs/uploads/?digest="+d.String(), b)
				}
				c.do(0, row.want, http.MethodPut, "/v2/docker.io/library/app/manifests/1", img.manifest, "Content-Type", v1.MediaTypeImageManifest)
				if row.want == http.StatusCreated {
					c.pull(0, "docker.io/library/app", "1", img)
				}
			})
		})
	}
}
