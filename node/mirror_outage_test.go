package node

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// outages returns the ways in which an upstream fails at once.
func outages() []registrytest.Fault {
	return []registrytest.Fault{
		{Status: http.StatusUnauthorized}, {Status: http.StatusForbidden}, {Status: http.StatusOK, WebPage: true},
		{Status: http.StatusForbidden, WebPage: true}, {Status: http.StatusTooManyRequests}, {Down: true},
	}
}

// pullPlatform is pullMirrored through node 0, for one image of an index.
func (c *cluster) pullPlatform(path func(string) string, tag string, index, image oci.Descriptor) error {
	a, err := c.try(0, http.MethodGet, path("/manifests/"+tag), nil)
	if got := digest.FromBytes(a.body); err != nil || got != index.Digest {
		return fmt.Errorf("%s is %s, want %s: %d, %w", tag, got, index.Digest, a.status, err)
	}
	return c.pullManifest(0, path, image.Digest)
}

// A tag keeps its last complete image until the next one is complete for the same platforms.
func TestLastCompleteImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Nanosecond })
		path, repo := asNamed(s.Host, "app"), s.Host+"/app"
		release := func(size int) (index oci.Descriptor, images []oci.Descriptor) {
			for _, architecture := range []string{"amd64", "arm64", "s390x"} {
				images = append(images, s.Image("app", architecture, []int{size, size + 1}))
			}
			return s.Index("app", images, "v"), images
		}
		mustServe := func(when string, index oci.Descriptor, images ...oci.Descriptor) {
			t.Helper()
			for _, image := range images {
				if err := c.pullPlatform(path, "v", index, image); err != nil {
					t.Fatalf("%s: %v", when, err)
				}
			}
		}
		old, oldImages := release(1000)
		mustServe("the first pull", old, oldImages[:2]...)

		next, nextImages := release(2000)
		if a := c.do(0, http.StatusOK, http.MethodHead, path("/manifests/v"), nil); a.header.Get("Docker-Content-Digest") != next.Digest.String() {
			t.Fatalf("the moved tag: %v", a.header)
		}
		blobs := c.parts(0, path, nextImages[0].Digest)
		c.do(0, http.StatusOK, http.MethodGet, path("/blobs/"+blobs[0].Digest.String()), nil) // as skopeo inspect does
		for _, outage := range outages() {
			s.Break(outage)
			mustServe(fmt.Sprintf("with %+v", outage), old, oldImages[:2]...)
		}
		c.nodes[0].Stop()
		c.restart(0)
		mustServe("after a restart", old, oldImages[:2]...)
		if sent := s.Counts().Sent; sent[blobs[1].Digest]+sent[blobs[2].Digest] > 0 {
			t.Error("layers were fetched for an image that was only inspected")
		}

		s.Break(registrytest.Fault{Status: http.StatusInternalServerError, On: []string{"blobs"}})
		c.await("the upstream's new image", func() error { return c.pullPlatform(path, "v", next, oldImages[0]) })
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, path("/blobs/"+blobs[2].Digest.String()), nil)
		c.await("the old image, while the new one fails", func() error { return c.pullPlatform(path, "v", old, oldImages[0]) })

		s.Break(registrytest.Fault{})
		c.await("the top layer", func() error {
			if a, err := c.try(0, http.MethodGet, path("/blobs/"+blobs[2].Digest.String()), nil); err != nil || a.status != http.StatusOK {
				return fmt.Errorf("%d, %w", a.status, err)
			}
			return nil
		})
		c.await("the move of the tag", func() error { return c.tagged(repo, "v", next.Digest) })
		if n := s.Counts().Pulls[nextImages[2].Digest.String()]; n > 0 {
			t.Error("a platform was fetched that nobody pulls")
		}
		s.Break(registrytest.Fault{Down: true})
		mustServe("with the new image complete", next, nextImages[:2]...)

		superseded := c.parts(0, path, oldImages[0].Digest)[1].Digest
		awaitRanks := func(want ...mesh.EvictionRank) {
			t.Helper()
			c.await("the eviction ranks", func() error {
				c.do(0, http.StatusOK, http.MethodHead, path("/manifests/v"), nil)
				if got, err := c.nodes[0].mirror.EvictionRanks([]digest.Digest{superseded, blobs[1].Digest}); err != nil || !slices.Equal(got, want) {
					return fmt.Errorf("%v, want %v: %w", got, want, err)
				}
				return nil
			})
		}
		awaitRanks(mesh.RankUntagged, mesh.RankTagged)
		s.Break(registrytest.Fault{})
		s.Tag("app", "v", "")
		awaitRanks(mesh.RankUntagged, mesh.RankIrreplaceable)
		s.Tag("app", "v", next.Digest)
		awaitRanks(mesh.RankUntagged, mesh.RankTagged)
	})
}

// An image that a client is still pulling is not lost to a tag that moves meanwhile, whichever node the client uses.
func TestTagMovesDuringPull(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Nanosecond })
		mustResolve := func(i int, path func(string) string, want digest.Digest) {
			t.Helper()
			if a := c.do(i, http.StatusOK, http.MethodHead, path("/manifests/v"), nil); a.header.Get("Docker-Content-Digest") != want.String() {
				t.Fatalf("node %d: want %s: %v", i, want, a.header)
			}
		}
		images := map[string]digest.Digest{}
		for i := range c.nodes {
			name := fmt.Sprint("app", i)
			path, old := asNamed(s.Host, name), s.Image(name, "amd64", []int{1 << 20, 1000}, "v").Digest
			images[name] = old
			mustResolve(i, path, old)
			blobs := c.parts(i, path, old)
			c.do(i, http.StatusOK, http.MethodGet, path("/blobs/"+blobs[0].Digest.String()), nil)

			hold := make(chan struct{})
			s.Break(registrytest.Fault{Hold: hold, On: []string{"blobs"}})
			layer, err := simnet.Of(t).Client().Get(c.url(i, path("/blobs/"+blobs[1].Digest.String())))
			if err != nil {
				t.Fatal(err)
			}
			mustResolve(i, path, s.Image(name, "amd64", []int{2000}, "v").Digest)
			s.Break(registrytest.Fault{})
			close(hold)
			got, err := digest.FromReader(layer.Body)
			layer.Body.Close()
			if err != nil || got != blobs[1].Digest {
				t.Fatalf("the layer is %s: %v", got, err)
			}
			if err := c.pullManifest(i, path, old); err != nil {
				t.Fatal(err)
			}
		}
		s.Break(registrytest.Fault{Down: true})
		for name, old := range images {
			if err := c.pullMirrored(0, asNamed(s.Host, name), "v", old); err != nil {
				t.Errorf("%s in an outage: %v", name, err)
			}
		}
	})
}

// Only a registry's own refusals withdraw copies, and only those of a private repository.
func TestAccessOutlastsOutages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		const grace = 200 * time.Millisecond
		c.nodes[0].mirror.Withdrawn = grace
		s, privatePath, private := c.outsidePrivate(0)
		user, password := s.Account()
		setPassword := func(password string) {
			c.addUpstream(0, admin.Upstream{Host: s.Host, URL: s.URL, Username: user, Password: password, CheckAfter: time.Nanosecond})
		}
		publicName := s.Name("public")
		publicPath, public := asNamed(s.Host, publicName), s.Image(publicName, "amd64", []int{1001}, "v").Digest
		pullPublic := func() error { return c.pullMirrored(0, publicPath, "v", public) }
		pullPrivate := func() error { return c.pullMirrored(0, privatePath, "v", private) }
		// outlast pulls until the upstream has failed for several grace periods.
		outlast := func(what string, pull func() error) {
			t.Helper()
			began := time.Now()
			c.await(what, func() error {
				if err := pull(); err != nil {
					t.Fatalf("%s: %v", what, err)
				}
				if time.Since(began) < 3*grace {
					return fmt.Errorf("pulls work for %s", time.Since(began))
				}
				return nil
			})
		}
		setPassword(password)
		if err := pullPublic(); err != nil {
			t.Fatal(err)
		}
		// This comes before any pull of the private image, whose access check runs in the background and
		// would rightly record the 401.
		s.Break(registrytest.Fault{Status: http.StatusUnauthorized, On: []string{"manifests", "blobs"}})
		outlast("a deleted public repository", pullPublic)
		c.noted(0, "refuses the mesh's account", false)

		s.Break(registrytest.Fault{})
		if err := pullPrivate(); err != nil {
			t.Fatal(err)
		}
		c.await("the record of the private repository", func() error {
			if rows, err := c.nodes[0].catalog.Settings("upstream-private/"); len(rows) != 1 {
				return fmt.Errorf("%d rows, %w", len(rows), err)
			}
			return nil
		})

		s.Break(registrytest.Fault{Status: http.StatusForbidden, WebPage: true})
		outlast("behind a firewall", pullPrivate)
		c.noted(0, "refuses the mesh's account", false)

		s.Break(registrytest.Fault{})
		setPassword("expired")
		if err := c.pullMirrored(0, publicPath, "new", s.Image(publicName, "amd64", []int{1002}, "new").Digest); err != nil {
			t.Errorf("a new public image without the password: %v", err)
		}
		c.noted(0, "has expired", true)
		layer := privatePath("/blobs/" + c.parts(0, privatePath, private)[1].Digest.String())
		c.await("the withdrawal of the private image", func() error {
			if a, err := c.try(0, http.MethodGet, layer, nil); err != nil || a.status != http.StatusForbidden {
				return fmt.Errorf("%d, %w", a.status, err)
			}
			return nil
		})
		if err := pullPublic(); err != nil {
			t.Error(err)
		}
		c.noted(0, "1 of its private repositories", true)
		metrics := string(c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil, "Authorization", "Bearer "+c.token(time.Now())).body)
		for _, name := range []string{"login_refused", "refused_repositories"} {
			if line := fmt.Sprintf("flotilla_upstream_%s{upstream=%q} 1", name, s.Host); !strings.Contains(metrics, line) {
				t.Errorf("the metrics lack %s", line)
			}
		}

		setPassword(password)
		c.do(0, http.StatusOK, http.MethodGet, layer, nil)
		c.noted(0, "the upstream "+s.Host, false)
	})
}

// With as many cached copies as nodes, each node gets all blobs of an image of which one layer was pulled.
func TestCacheCopies(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.add(func(cfg *Config) { cfg.NoOutside = true })
		c.awaitUp()
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CacheCopies = 2 })
		path := asNamed(s.Host, "app")
		blobs := c.parts(0, path, s.Image("app", "amd64", []int{1000, 1001}).Digest)
		c.await("two copies of each blob", func() error {
			c.do(0, http.StatusOK, http.MethodGet, path("/blobs/"+blobs[2].Digest.String()), nil)
			for _, b := range blobs {
				if at := c.holders(b.Digest, c.others()); len(at) != 2 {
					return fmt.Errorf("nodes %v have %s", at, b.Digest)
				}
			}
			return nil
		})
		once(t, s)
	})
}

// Without a quorum, new images and moved tags come from the upstream. They are stored once it is back.
func TestPassThroughWithoutQuorum(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Nanosecond })
		path := asNamed(s.Host, "app")
		if err := c.pullMirrored(0, path, "moved", s.Image("app", "amd64", []int{1000}, "moved").Digest); err != nil {
			t.Fatal(err)
		}
		c.await("the tag at node 0", func() error { _, err := c.nodes[0].catalog.TagHere(s.Host+"/app", "moved"); return err })
		c.nodes[1].crash()
		c.nodes[2].crash()
		images := map[string]oci.Descriptor{
			"moved": s.Image("app", "amd64", []int{2000}, "moved"),
			"new":   s.Index("app", []oci.Descriptor{s.Image("app", "amd64", []int{3000})}, "new"),
		}
		for tag, image := range images {
			c.await("a pull of "+tag, func() error { return c.pullMirrored(0, path, tag, image.Digest) })
		}
		if w := c.do(0, http.StatusOK, http.MethodHead, path("/manifests/moved"), nil).header.Get("Warning"); w != "" {
			t.Errorf("the upstream answers, but the warning is %q", w)
		}
		s.Break(registrytest.Fault{Down: true})
		c.restart(1)
		for tag, image := range images {
			c.await("the stored tag "+tag, func() error { return c.tagged(s.Host+"/app", tag, image.Digest) })
			c.await("a pull of "+tag+" without the upstream", func() error { return c.pullMirrored(0, path, tag, image.Digest) })
		}
	})
}

func TestBlobLargerThanDiskPassesThrough(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		small := t.TempDir()
		mount(t, small, 96<<20)
		c := newCluster(t, 1, func(cfg *Config) { cfg.Data = filepath.Join(small, "data") })
		s := registry(t, registrytest.Plain)
		if _, err := c.nodes[0].mirror.Add(t.Context(), "", admin.Upstream{Host: s.Host, URL: s.URL}, admin.UpstreamEdit{}); err != nil {
			t.Fatal(err)
		}
		b := s.Blob("app", v1.MediaTypeImageLayer, make([]byte, 73<<20))
		if a := c.do(0, http.StatusOK, http.MethodGet, asNamed(s.Host, "app")("/blobs/"+b.Digest.String()), nil); int64(len(a.body)) != b.Size {
			t.Errorf("%d bytes of %d", len(a.body), b.Size)
		}
	})
}
