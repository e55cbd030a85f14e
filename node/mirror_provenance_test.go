package node

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestLyingUpstreamOpensNoBlob: neither a 200 with the right size nor a manifest lets clients read
// a restricted repository's layer through a mirrored one.
func TestLyingUpstreamOpensNoBlob(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.add(func(cfg *Config) { cfg.NoOutside = true })
		secret, uploaded := newImage(10_000), newImage(10_000)
		c.push(0, "hr/pay", "v", secret)
		c.do(0, http.StatusCreated, http.MethodPost, "/v2/hr/pay/blobs/uploads/?digest="+uploaded.largest().String(), uploaded.blobs[uploaded.largest()])
		c.lyingUpstream("portal.test", secret)
		c.restrictTo("portal.test/**")
		shop := newCluster(t, 1)
		shop.mirrorMesh(c)

		assertClosed := func(repo string, d digest.Digest) {
			t.Helper()
			path := "/v2/" + repo + "/blobs/" + d.String()
			for i := range c.nodes {
				c.do(i, http.StatusServiceUnavailable, http.MethodGet, path, nil)
				c.do(i, http.StatusServiceUnavailable, http.MethodGet, path, nil, "Range", "bytes=1-9")
				c.do(i, http.StatusServiceUnavailable, http.MethodHead, path, nil)
				if c.nodes[i].mirror.HasHere(t.Context(), repo, d) {
					t.Errorf("node %d takes %s as a delta base in %s", i, d, repo)
				}
			}
			if _, err := c.nodes[0].catalog.BlobHere(repo, d); err == nil {
				t.Errorf("%s links %s, so it can be mounted", repo, d)
			}
		}
		assertClosed("portal.test/unnamed", secret.largest())
		assertClosed("portal.test/unnamed", uploaded.largest())
		for _, repo := range []string{"portal.test/a", "portal.test/b"} { // neither vouches for the other
			c.do(0, http.StatusOK, http.MethodGet, "/v2/"+repo+"/manifests/v", nil)
			assertClosed(repo, secret.largest())
		}
		shop.do(0, http.StatusServiceUnavailable, http.MethodGet, "/v2/portal.test/a/blobs/"+secret.largest().String(), nil)

		for _, n := range c.nodes {
			_ = n.mirror.Keep(t.Context(), "portal.test/a", secret.digest) // as for a pin; it fails at the layer's keeper
		}
		assertClosed("portal.test/a", secret.largest())

		c.sync(0, admin.Sync{Repo: "portal.test/synced"})
		if status := c.synced(0, "portal.test/synced"); status.State != admin.SyncBehind {
			t.Errorf("sync %+v", status)
		}
		assertClosed("portal.test/synced", secret.largest())

		c.addUpstream(0, admin.Upstream{Host: "portal.test", Offline: true})
		c.do(0, http.StatusNotFound, http.MethodGet, "/v2/portal.test/a/blobs/"+secret.largest().String(), nil)
	})
}

// TestLyingUpstreamOpensNoLeftover: a blob that no repository uses any more stays closed too.
func TestLyingUpstreamOpensNoLeftover(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		img := newImage(10_000)
		d := img.largest()
		c.do(0, http.StatusCreated, http.MethodPost, "/v2/hr/pay/blobs/uploads/?digest="+d.String(), img.blobs[d])
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/hr/pay/blobs/"+d.String(), nil)
		c.lyingUpstream("portal.test", img)
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, "/v2/portal.test/x/blobs/"+d.String(), nil)
	})
}

// TestProvenanceSurvivesOutage: a layer that a restricted repository shares with a mirrored one
// comes from the upstream once, whichever had it first. After a restart, every node serves it
// without the upstream.
func TestProvenanceSurvivesOutage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		s := c.outside(0, registrytest.Plain)
		images := map[string]image{"pulled-first": newImage(100_000), "pushed-first": newImage(100_000)}
		for name, img := range images {
			img.offer(s, name)
		}
		c.pull(0, s.Host+"/pulled-first", "v", images["pulled-first"])
		for name, img := range images {
			c.push(0, "hr/"+name, "v", img)
		}
		c.restrictTo(s.Host + "/**")
		s.Break(registrytest.Fault{Cut: 60_000, Times: 1, On: []string{"blobs"}}) // a verification resumes
		c.do(0, http.StatusOK, http.MethodGet, "/v2/"+s.Host+"/pushed-first/manifests/v", nil)
		c.do(0, http.StatusOK, http.MethodHead, "/v2/"+s.Host+"/pushed-first/blobs/"+images["pushed-first"].largest().String(), nil)
		for name, img := range images {
			c.pull(0, s.Host+"/"+name, "v", img)
			if sent := s.Counts().Sent[img.largest()]; sent < 0.99 || sent > 1.01 {
				t.Errorf("the layer of %s came %v times", name, sent)
			}
		}

		s.Break(registrytest.Fault{Down: true})
		for i := range c.nodes {
			c.nodes[i].Stop()
			c.restart(i)
		}
		for i := range c.nodes {
			for name, img := range images {
				c.await(fmt.Sprintf("%s at node %d", name, i), func() error { return c.tryPull(i, s.Host+"/"+name, img.digest.String(), img) })
			}
		}
	})
}

// TestSharedLayerCrossesOnce: a layer that is public, or that came from the same upstream, is not
// downloaded again for another repository.
func TestSharedLayerCrossesOnce(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		at := func(host string) *registrytest.Server {
			s := registry(t, registrytest.Harbor)
			user, password := s.Account()
			c.addUpstream(0, admin.Upstream{Host: host, URL: s.URL, Username: user, Password: password, Allow: []string{"**"}, CheckAfter: time.Hour})
			return s
		}
		public, closed := at("public.test"), at("closed.test")
		c.restrictTo("public.test/**")
		getLayer := func(want int, repo string, img image) {
			t.Helper()
			c.do(0, http.StatusOK, http.MethodGet, "/v2/"+repo+"/manifests/v", nil, "Authorization", annLogin)
			a := c.do(0, want, http.MethodGet, "/v2/"+repo+"/blobs/"+img.largest().String(), nil, "Authorization", annLogin)
			if want == http.StatusOK && !bytes.Equal(a.body, img.blobs[img.largest()]) {
				t.Errorf("%s: wrong bytes", repo)
			}
		}

		base := newImage(10_000)
		base.offer(public, "p/a")
		base.offer(closed, "p/a")
		getLayer(http.StatusOK, "public.test/p/a", base)
		getLayer(http.StatusOK, "closed.test/p/a", base)
		if sent := closed.Counts().Sent[base.largest()]; sent != 0 {
			t.Errorf("a public layer came again, %v times", sent)
		}

		own := newImage(10_000)
		own.offer(closed, "p/b")
		own.offer(closed, "p/c")
		getLayer(http.StatusOK, "closed.test/p/b", own)
		getLayer(http.StatusOK, "closed.test/p/c", own)
		if sent := closed.Counts().Sent[own.largest()]; sent > 1.01 {
			t.Errorf("a layer of the same upstream came %v times", sent)
		}
		closed.Manifest("p/sparse", oci.TypeImage, own.manifest, "v") // names the layer without having it
		getLayer(http.StatusNotFound, "closed.test/p/sparse", own)
	})
}

// TestLyingUpstreamOpensNoUntaggedBlob: a blob that a restricted repository got by digest alone
// is protected, although no manifest of that repository names it.
func TestLyingUpstreamOpensNoUntaggedBlob(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s, img := c.outside(0, registrytest.Plain), newImage(10_000)
		blob := "/blobs/" + img.offer(s, "app").String()
		c.lyingUpstream("portal.test", img)
		c.restrictTo("portal.test/**")
		c.do(0, http.StatusOK, http.MethodGet, "/v2/"+s.Host+"/app"+blob, nil, "Authorization", annLogin)
		c.awaitCopies(img.largest(), 1)
		c.do(0, http.StatusOK, http.MethodGet, "/v2/"+s.Host+"/app"+blob, nil, "Authorization", annLogin) // recorded by now
		c.do(0, http.StatusOK, http.MethodGet, "/v2/portal.test/x/manifests/v", nil)
		c.do(0, http.StatusServiceUnavailable, http.MethodGet, "/v2/portal.test/x"+blob, nil)
	})
}

// newEdgeCluster returns a mesh whose node 0 fetches and stores all blobs. Node 1 has only what its
// clients pull.
func newEdgeCluster(t *testing.T) *cluster {
	t.Helper()
	c := newCluster(t, 1)
	c.add(func(cfg *Config) { cfg.NoOutside, cfg.Weight = true, 0 })
	c.awaitUp()
	return c
}

// TestUntaggedBlobIsProtectedOnOtherNodes: a node without a record of a blob asks the fetcher for
// its record. The test is not parallel, because a node waits only briefly for that answer.
func TestUntaggedBlobIsProtectedOnOtherNodes(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		c := newEdgeCluster(t)
		s, pulled, base := c.outside(0, registrytest.Plain), newImage(10_000), newImage(10_000)
		c.restrictTo("*.test/**")
		for host, img := range map[string]image{"pulled.test": pulled, "base.test": base} {
			blob := "/v2/" + s.Host + "/app/blobs/" + img.offer(s, "app").String()
			c.lyingUpstream(host, img)
			c.do(0, http.StatusOK, http.MethodGet, blob, nil, "Authorization", annLogin)
			c.awaitCopies(img.largest(), 1)
			c.do(0, http.StatusOK, http.MethodGet, blob, nil, "Authorization", annLogin) // recorded by now
			c.do(1, http.StatusOK, http.MethodGet, "/v2/"+host+"/x/manifests/v", nil)
		}
		if c.nodes[1].mirror.HasHere(t.Context(), "base.test/x", base.largest()) {
			t.Error("the blob serves as a delta base")
		}
		for _, i := range []int{1, 1, 0} {
			c.do(i, http.StatusServiceUnavailable, http.MethodGet, "/v2/pulled.test/x/blobs/"+pulled.largest().String(), nil)
		}
	})
}

// TestSharedLayerSurvivesOutage: a layer that came for one restricted repository is served in
// another one of the same upstream during an outage. Afterwards the upstream decides again.
func TestSharedLayerSurvivesOutage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s, img := registry(t, registrytest.Harbor), newImage(10_000)
		user, password := s.Account()
		c.addUpstream(0, admin.Upstream{Host: "closed.test", URL: s.URL, Username: user, Password: password})
		c.restrictTo("public.test/**")
		blob := "/blobs/" + img.offer(s, "p/a").String()
		s.Manifest("p/b", oci.TypeImage, img.manifest, "v") // names the layer without having it
		for _, path := range []string{"a/manifests/v", "a" + blob, "b/manifests/v"} {
			c.do(0, http.StatusOK, http.MethodGet, "/v2/closed.test/p/"+path, nil, "Authorization", annLogin)
		}
		c.awaitCopies(img.largest(), 1)

		s.Break(registrytest.Fault{Down: true})
		c.do(0, http.StatusOK, http.MethodGet, "/v2/closed.test/p/b"+blob, nil, "Authorization", annLogin)
		s.Break(registrytest.Fault{})
		c.await("the upstream's refusal", func() error {
			if a, err := c.try(0, http.MethodGet, "/v2/closed.test/p/b"+blob, nil, "Authorization", annLogin); err != nil || a.status != http.StatusNotFound {
				return fmt.Errorf("status %d, %v", a.status, err)
			}
			return nil
		})
	})
}

// TestLeftoverIsNotServedAsDelta: a blob that no repository uses stays closed to a client that asks
// for a delta at a node without a copy.
func TestLeftoverIsNotServedAsDelta(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newEdgeCluster(t)
		base, secret := newUpgrade(2<<20, 100)
		d := secret.layer()
		c.do(0, http.StatusCreated, http.MethodPost, "/v2/hr/pay/blobs/uploads/?digest="+d.String(), secret.blobs[d])
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/hr/pay/blobs/"+d.String(), nil)
		c.push(0, "apps/till", "v", base)
		c.lyingUpstream("portal.test", base)
		c.pullAndStore(1, "portal.test/x", "v", base)
		c.do(1, http.StatusServiceUnavailable, http.MethodGet, "/v2/portal.test/x/blobs/"+d.String(), nil,
			"A-IM", "flotilla-delta-1", "Flotilla-A-IM", "flotilla-delta-2", "Flotilla-Least", "0", "If-None-Match", `"`+base.layer().String()+`"`)
	})
}

// TestClientLiftsRateOfVerification: a client does not wait at the background rate for a
// verification that a sync has started.
func TestClientLiftsRateOfVerification(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.RepairRate = "64KiB" })
		s, img := c.outside(0, registrytest.Plain), newImage(4<<20) // 64 s at that rate
		d := img.offer(s, "app")
		c.push(0, "hr/pay", "v", img)
		c.restrictTo(s.Host + "/**")
		c.sync(0, admin.Sync{Repo: s.Host + "/app"})
		c.await("the sync's verification", func() error {
			if got := c.received(0); got < 64<<10 {
				return fmt.Errorf("%d bytes received", got)
			}
			return nil
		})
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		if _, err := c.nodes[0].mirror.Blob(ctx, s.Host+"/app", d); err != nil {
			t.Error(err)
		}
	})
}
