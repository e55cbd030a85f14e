package node

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestKeptTagMovesWhenWhole: a client that learns of a new image does not cost the mesh the
// old one, and the tag follows without another pull or run.
func TestKeptTagMovesWhenWhole(t *testing.T) {
	t.Parallel()
	for _, by := range []string{"sync", "pin"} {
		t.Run(by, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 1)
				s := c.outside(0, registrytest.Plain)
				repo, path := s.Host+"/app", asNamed(s.Host, "app")
				old := s.Image("app", "riscv64", []int{1000}, "v")
				if by == "sync" {
					c.sync(0, admin.Sync{Repo: repo, Platforms: []string{"linux/riscv64"}})
					c.synced(0, repo)
				} else {
					c.pin(0, admin.Pin{Zone: c.nodes[0].cfg.Zone, Repo: repo, Tag: "v", Platform: "linux/riscv64"})
					c.await("the pinned image", func() error {
						if got := c.pinStatus(0); !got.Holds || got.Images != 1 {
							return fmt.Errorf("%+v", got)
						}
						return nil
					})
				}
				s.Break(registrytest.Fault{Status: http.StatusInternalServerError, On: []string{"blobs"}})
				images := []oci.Descriptor{s.Image("app", "riscv64", []int{1001}), s.Image("app", "mips", []int{1002})}
				next := s.Index("app", images, "v")
				// A changed upstream is asked anew, and its answers outlast the test. A pin asks at once, so the
				// tag must have moved before.
				c.addUpstream(0, admin.Upstream{Host: s.Host, URL: s.URL, CheckAfter: time.Hour})
				c.await("the new image while the upstream answers", func() error {
					if got := digest.FromBytes(c.do(0, http.StatusOK, http.MethodGet, path("/manifests/v"), nil).body); got != next.Digest {
						return fmt.Errorf("got %s", got)
					}
					return nil
				})
				if err := c.tagged(repo, "v", old.Digest); err != nil {
					t.Fatal(err)
				}
				s.Break(registrytest.Fault{Status: http.StatusInternalServerError})
				c.await("the old image", func() error { return c.pullMirrored(0, path, "v", old.Digest) })

				s.Break(registrytest.Fault{})
				c.await("the tag moves", func() error { return c.tagged(repo, "v", next.Digest) })
				s.Break(registrytest.Fault{Down: true})
				c.await("the new image", func() error { return c.pullMirrored(0, path, "v", next.Digest) })
				if here := c.indexed(0, repo, images); len(here) != 1 {
					t.Errorf("images here: %v", here)
				}
			})
		})
	}
}

// TestPullsFollowASyncAtOnce: every node has cached the tags for an hour when a sync moves one, and prunes the others.
func TestPullsFollowASyncAtOnce(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		s := c.outside(0, registrytest.Plain)
		c.addUpstream(0, admin.Upstream{Host: s.Host, URL: s.URL, CheckAfter: time.Hour})
		repo, path := s.Host+"/app", asNamed(s.Host, "app")
		expect := func(tag string, status int, want digest.Digest) {
			t.Helper()
			for i, n := range c.nodes {
				if err := n.catalog.Sync(t.Context()); err != nil {
					t.Fatal(err)
				}
				got := c.do(i, status, http.MethodGet, path("/manifests/"+tag), nil).body
				if want != "" && digest.FromBytes(got) != want {
					t.Errorf("node %d serves %s as %s, want %s", i, digest.FromBytes(got), tag, want)
				}
			}
		}

		first := s.Image("app", "amd64", []int{1000}, "v", "pulled", "unpulled")
		c.sync(0, admin.Sync{Repo: repo, Prune: true})
		c.synced(0, repo)
		expect("v", http.StatusOK, first.Digest)
		expect("pulled", http.StatusOK, first.Digest)

		second := s.Image("app", "amd64", []int{1001}, "v")
		c.again(0, repo)
		expect("v", http.StatusOK, second.Digest)

		s.Tag("app", "v", first.Digest)
		c.again(0, repo)
		expect("v", http.StatusOK, first.Digest)

		s.Tag("app", "pulled", "")
		s.Tag("app", "unpulled", "")
		if got := c.again(0, repo); got.Pruned != 2 {
			t.Fatalf("the status is %+v, want two pruned tags", got)
		}
		expect("pulled", http.StatusNotFound, "")
		expect("unpulled", http.StatusNotFound, "")
	})
}

// TestSyncOvertaken: a slow copy does not take a tag back from the image that a client got.
func TestSyncOvertaken(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		repo := s.Host + "/app"
		s.Image("app", "amd64", []int{1000}, "v")
		hold := make(chan struct{})
		release := sync.OnceFunc(func() { close(hold) })
		defer release()
		s.Break(registrytest.Fault{Hold: hold, On: []string{"blobs"}})
		c.sync(0, admin.Sync{Repo: repo})
		c.await("a download", func() error {
			if got := s.Counts(); len(got.Sent) == 0 {
				return fmt.Errorf("%+v", got)
			}
			return nil
		})
		next := s.Image("app", "amd64", []int{1001}, "v")
		c.do(0, http.StatusOK, http.MethodHead, asNamed(s.Host, "app")("/manifests/v"), nil)
		release()
		if got := c.synced(0, repo); got.State != admin.SyncCurrent {
			t.Errorf("status %+v", got)
		}
		if err := c.tagged(repo, "v", next.Digest); err != nil {
			t.Fatal(err)
		}
		s.Break(registrytest.Fault{Down: true})
		c.mustPull(s, "app", "v", next.Digest)
	})
}

// TestSyncMissingImage: an index may lack images at the upstream, but not all of them, and not
// for a platform that works here.
func TestSyncMissingImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		repo := s.Host + "/app"
		amd, arm := s.Image("app", "amd64", []int{1000}), s.Image("app", "arm64", []int{1000})
		noAMD, noARM := s.Image("other", "amd64", []int{1000}), s.Image("other", "arm64", []int{1000})
		old := s.Index("app", []oci.Descriptor{amd, noARM}, "v")
		c.sync(0, admin.Sync{Repo: repo})
		if got := c.synced(0, repo); got.State != admin.SyncCurrent {
			t.Fatalf("status %+v", got)
		}
		for _, images := range [][]oci.Descriptor{{noAMD}, {noARM}, {noAMD, arm}} {
			s.Index("app", images, "v")
			if got := c.again(0, repo); got.State != admin.SyncBehind || len(got.Failures) != 1 || !strings.Contains(got.Failures[0].Why, images[0].Digest.String()) {
				t.Errorf("status %+v", got)
			}
			if err := c.tagged(repo, "v", old.Digest); err != nil {
				t.Error(err)
			}
		}
	})
}

// TestSyncAllSignatures: those of the images of an index are copied too, and those that an
// SBOM gets later.
func TestSyncAllSignatures(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		repo := s.Host + "/app"
		image := s.Image("app", "amd64", []int{1000})
		sbom := s.Referrer("app", "application/spdx+json", s.Index("app", []oci.Descriptor{image}, "v"))
		c.sync(0, admin.Sync{Repo: repo, Tags: []string{"v"}})
		c.synced(0, repo)
		for i, of := range []oci.Descriptor{image, sbom} {
			tag := dashed(of.Digest) + ".sig"
			referrer, signature := s.Referrer("app", "application/signature", of), s.Image("app", "amd64", []int{i}, tag)
			if got := c.again(0, repo); got.State != admin.SyncCurrent {
				t.Errorf("status %+v", got)
			}
			if _, err := c.nodes[0].catalog.ManifestHere(repo, referrer.Digest); err != nil {
				t.Errorf("referrer %d: %v", i, err)
			}
			if err := c.tagged(repo, tag, signature.Digest); err != nil {
				t.Errorf("signature %d: %v", i, err)
			}
		}
	})
}

// TestUpstreamOnlineAgain: the operator is told what becomes of pushed tags.
func TestUpstreamOnlineAgain(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Offline = true })
		for _, step := range []struct{ offline, warns bool }{{true, false}, {false, true}, {false, false}} {
			body, err := marshalWhole(admin.Upstream{Host: s.Host, URL: s.URL, Offline: step.offline})
			if err != nil {
				t.Fatal(err)
			}
			a := c.operate(0, http.StatusCreated, http.MethodPost, "upstreams", body...)
			if strings.Contains(string(a.body), "--prune") != step.warns {
				t.Errorf("%+v: %s", step, a.body)
			}
		}
	})
}
