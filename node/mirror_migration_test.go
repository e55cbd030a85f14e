package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// outsideWithAccount starts a fake registry, and adds it as an upstream with its account.
func (c *cluster) outsideWithAccount(system registrytest.System) *registrytest.Server {
	c.t.Helper()
	s := registry(c.t, system)
	user, password := s.Account()
	c.addUpstream(0, admin.Upstream{Host: s.Host, URL: s.URL, Username: user, Password: password, CheckAfter: time.Nanosecond})
	return s
}

// TestSyncWithoutList uses an account that may only pull.
func TestSyncWithoutList(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outsideWithAccount(registrytest.Amazon)
		s.AllowOnlyPulls()
		repo := s.Host + "/app"
		image := s.Image("app", "amd64", []int{1000}, "v1", "v2")
		signatureTag := dashed(image.Digest) + ".sig"
		artifact(s, "app", v1.MediaTypeImageConfig, s.Blob("app", "application/json", []byte("signed")), signatureTag)
		awaitTag := func(tag string, want bool) {
			t.Helper()
			c.await("the tag "+tag, func() error {
				if _, err := c.nodes[0].catalog.Manifest(t.Context(), repo, oci.Reference{Tag: tag}); (want && err != nil) || (!want && !oci.IsManifestUnknown(err)) {
					return fmt.Errorf("want %t: %w", want, err)
				}
				return nil
			})
		}

		c.sync(0, admin.Sync{Repo: repo, Tags: []string{"v1", "v2", "none"}, Prune: true})
		if got := c.synced(0, repo); got.State != admin.SyncCurrent || got.Tags != 2 || got.Removed != 0 {
			t.Fatalf("status %+v", got)
		}
		awaitTag(signatureTag, true)

		s.Tag("app", "v2", "")
		if got := c.again(0, repo); got.State != admin.SyncCurrent || got.Removed != 1 {
			t.Errorf("after a deletion: %+v", got)
		}
		awaitTag("v2", false)

		moved := s.Image("app", "amd64", []int{1001}, "v1")
		c.await("the new image", func() error { return c.pullMirrored(0, asNamed(s.Host, "app"), "v1", moved.Digest) })
		c.await("the move of the synced tag", func() error {
			if stored, err := c.nodes[0].catalog.Manifest(t.Context(), repo, oci.Reference{Tag: "v1"}); stored.Digest != moved.Digest {
				return fmt.Errorf("it names %s, %w", stored.Digest, err)
			}
			return nil
		})

		s.Image("other", "amd64", []int{1002}, "v1", "v2")
		c.sync(0, admin.Sync{Repo: s.Host + "/other", Tags: []string{"v1", "v2*"}})
		if got := c.synced(0, s.Host+"/other"); got.State != admin.SyncBehind || got.Tags != 1 || !strings.Contains(fmt.Sprint(got.Failures), "list the tags") {
			t.Errorf("with a pattern: %+v", got)
		}
	})
}

func TestSyncOutlastsRateLimitOfList(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outsideWithAccount(registrytest.Quay)
		name := s.Name("app")
		image := s.Image(name, "amd64", []int{1000}, "v1")
		s.Private(name)
		for i := range 250 {
			s.Tag(name, fmt.Sprint("t", i), image.Digest)
		}
		s.LimitPages(2)
		c.sync(0, admin.Sync{Repo: s.Host + "/**", Tags: []string{"v*"}})
		if got := c.synced(0, s.Host+"/**"); got.State != admin.SyncCurrent || got.Tags != 1 {
			t.Errorf("status %+v", got)
		}
	})
}

// TestBlockedImageIsForbidden asks both nodes, so that the refusal of the coordinator or fetcher
// also crosses the network.
func TestBlockedImageIsForbidden(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		s := c.outsideWithAccount(registrytest.Artifactory)
		name := s.Name("app")
		path, cached := asNamed(s.Host, name), s.Image(name, "amd64", []int{1000}, "cached")
		s.Private(name)
		c.mustPull(s, name, "cached", cached.Digest)
		blocked, layer := s.Image(name, "amd64", []int{1001}, "blocked"), s.Blob(name, v1.MediaTypeImageLayer, []byte("blocked"))
		artifact(s, name, v1.MediaTypeImageConfig, layer, "layer")
		s.Block(name, cached.Digest)
		s.Block(name, blocked.Digest)
		s.Block(name, layer.Digest)
		for i := range c.nodes {
			c.do(i, http.StatusOK, http.MethodGet, path("/manifests/layer"), nil)
			for _, rest := range []string{"/manifests/blocked", "/manifests/" + blocked.Digest.String(), "/blobs/" + layer.Digest.String()} {
				c.await("the refusal of "+rest, func() error {
					if a, err := c.try(i, http.MethodGet, path(rest), nil); a.status != http.StatusForbidden || !strings.Contains(string(a.body), "Xray") {
						return fmt.Errorf("node %d: %d, %s, %w", i, a.status, a.body, err)
					}
					return nil
				})
			}
			c.await("the reason beside the copy", func() error {
				if a, err := c.try(i, http.MethodGet, path("/manifests/cached"), nil); a.status != http.StatusOK || !strings.Contains(a.header.Get("Warning"), "Xray") {
					return fmt.Errorf("node %d: %d, %v, %w", i, a.status, a.header, err)
				}
				return nil
			})
		}
		for _, n := range c.nodes {
			if problem := n.mirror.AccountProblem(); problem != "" {
				t.Error(problem)
			}
		}
	})
}
