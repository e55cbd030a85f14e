package node

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// offer puts img into a fake registry under the tag v, and returns its layer.
func (img image) offer(s *registrytest.Server, name string) digest.Digest {
	for _, b := range img.blobs {
		s.Blob(name, "application/octet-stream", b)
	}
	s.Manifest(name, oci.TypeImage, img.manifest, "v")
	return img.largest()
}

// TestTruncatedCopy: a file that has lost its end is replaced, and the client notices nothing.
func TestTruncatedCopy(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		s := c.outside(0, registrytest.Plain)
		for _, size := range []int64{100_000, 0} {
			truncate := func(i int, d digest.Digest) {
				if err := os.Truncate(c.blobFile(i, d), size); err != nil {
					t.Fatal(err)
				}
			}
			own := newImage(300_000)
			c.push(0, "own", "v", own)
			c.awaitCopies(own.largest(), 2)
			truncate(0, own.largest())
			c.pull(0, "own", own.digest.String(), own)

			for _, here := range []bool{true, false} { // whether the node that is asked has a copy
				img := newImage(300_000)
				layer := img.offer(s, "app")
				for i := range c.nodes {
					c.pull(i, s.Host+"/app", img.digest.String(), img)
				}
				c.awaitCopies(layer, 2)
				truncate(0, layer)
				truncate(1, layer)
				if !here {
					if err := os.Remove(c.blobFile(0, layer)); err != nil {
						t.Fatal(err)
					}
				}
				c.pull(0, s.Host+"/app", img.digest.String(), img)
			}
		}
	})
}

// TestMirrorMisstatedSize: a manifest with a wrong size costs no good copy, and one check.
func TestMirrorMisstatedSize(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		img := newImage(300_000)
		c.push(0, "own", "v", img)
		img.manifest = bytes.Replace(img.manifest, []byte(":300000"), []byte(":400000"), 1)
		img.offer(s, "app")
		for range 6 {
			c.pull(0, s.Host+"/app", "v", img)
		}
		// The second read of any blob queues one more check, which may not have run yet.
		stats := c.nodes[0].disk.Stats()
		if checks := stats.BytesScrubbed / 300_000; stats.BlobsBad != 0 || checks < 1 || checks > 2 {
			t.Errorf("disk %+v", stats)
		}
	})
}

// TestBehindEvicts: blobs from the upstream for all names are a cache, and the pulls that fill
// it bring about the eviction. The shop's own, pinned and synced images stay.
func TestBehindEvicts(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head, shop := newCluster(t, 1), newCluster(t, 1, func(cfg *Config) { cfg.CacheSize = "1MiB" })
		kept := map[string]image{"own": newImage(300 << 10), "apps/pinned": newImage(300 << 10), "apps/synced": newImage(300 << 10)}
		shop.push(0, "own", "v", kept["own"])
		shop.mirrorMesh(head)
		for repo, img := range kept {
			head.push(0, repo, "v", img)
			shop.pull(0, repo, "v", img)
		}
		shop.pin(0, admin.Pin{Zone: shop.nodes[0].cfg.Zone, Repo: "apps/pinned"})
		shop.sync(0, admin.Sync{Repo: "apps/synced"})
		shop.synced(0, "apps/synced")
		shop.await("the pinned layer is kept", func() error {
			_, err := shop.nodes[0].catalog.BlobHere("apps/pinned", kept["apps/pinned"].largest())
			return err
		})
		for _, repo := range []string{"tools", "apps/till", "apps/scale"} {
			img := newImage(2 << 20)
			head.push(0, repo, "v", img)
			before := shop.nodes[0].blobs.Stats().EvictedBytes
			shop.pull(0, repo, "v", img)
			shop.await("the eviction of "+repo, func() error {
				if n := shop.nodes[0].blobs.Stats().EvictedBytes - before; n < 2<<20 {
					return fmt.Errorf("%d bytes were evicted", n)
				}
				return nil
			})
		}
		for repo, img := range kept {
			if !shop.nodes[0].disk.Has(img.largest()) {
				t.Errorf("%s was evicted", repo)
			}
		}
	})
}

// TestPushOfMirroredLayers: a client that uploads only what HEAD does not find can push to an
// offline upstream, whether an earlier pull brought the layers or only their names.
func TestPushOfMirroredLayers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		s := c.outside(0, registrytest.Plain)
		repo := s.Host + "/app"
		cached, named, private := newImage(100_000), newImage(100_000), newImage(1000)
		cached.offer(s, "app")
		c.pull(0, repo, "v", cached)
		c.push(0, "private", "v", private)
		named.offer(s, "app")
		c.do(0, http.StatusOK, http.MethodGet, "/v2/"+repo+"/manifests/"+named.digest.String(), nil)
		c.addUpstream(0, admin.Upstream{Host: s.Host, Offline: true})
		for found, img := range map[int]image{http.StatusOK: cached, http.StatusNotFound: named} {
			for d, b := range img.blobs {
				c.do(1, found, http.MethodHead, "/v2/"+repo+"/blobs/"+d.String(), nil)
				if found != http.StatusOK {
					c.do(1, http.StatusCreated, http.MethodPost, "/v2/"+repo+"/blobs/uploads/?digest="+d.String(), b)
				}
			}
			tag := fmt.Sprint(found)
			c.do(1, http.StatusCreated, http.MethodPut, "/v2/"+repo+"/manifests/"+tag, img.manifest, "Content-Type", oci.TypeImage)
			c.awaitCopies(img.largest(), 2)
			c.pull(0, repo, tag, img)
		}
		c.do(1, http.StatusBadRequest, http.MethodPut, "/v2/"+repo+"/manifests/x", private.manifest, "Content-Type", oci.TypeImage)
	})
}

// TestPushOfMirroredPlatforms: a client that pushes an index skips the images that HEAD finds,
// with all their layers. The push is acknowledged only when those are stored like its own.
func TestPushOfMirroredPlatforms(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		s := c.outside(0, registrytest.Plain)
		repo := s.Host + "/app"
		cached, named := newImage(100_000), newImage(100_000)
		cached.offer(s, "app")
		c.pull(0, repo, "v", cached)
		named.offer(s, "app")
		c.do(0, http.StatusOK, http.MethodGet, "/v2/"+repo+"/manifests/"+named.digest.String(), nil)
		c.addUpstream(0, admin.Upstream{Host: s.Host, Offline: true})
		pushIndex := func(img image, status int) string {
			index := []byte(indexOf(img, digest.FromString("another platform")))
			return string(c.do(1, status, http.MethodPut, "/v2/"+repo+"/manifests/all", index, "Content-Type", oci.TypeIndex).body)
		}

		pushIndex(cached, http.StatusCreated)
		for d := range cached.blobs {
			if _, err := c.nodes[1].catalog.BlobHere(repo, d); err != nil {
				t.Fatalf("%s is only cached: %v", d, err)
			}
			c.awaitCopies(d, 2)
		}

		if output := pushIndex(named, http.StatusBadRequest); !strings.Contains(output, named.digest.String()) {
			t.Errorf("the answer does not name the image: %s", output)
		}
		c.push(1, repo, "one", named) // as the answer advises
		pushIndex(named, http.StatusCreated)
	})
}

// TestMirrorCannotResume: an upstream that cuts each answer and ignores Range is given up soon,
// and all that it sent is counted.
func TestMirrorCannotResume(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const cut = 256 << 10
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		img := newImage(8 * cut)
		path := asNamed(s.Host, "app")("/blobs/" + img.offer(s, "app").String())
		s.Break(registrytest.Fault{Cut: cut, NoRange: true})
		if a, err := c.try(0, http.MethodGet, path, nil); err == nil && a.status != http.StatusServiceUnavailable {
			t.Fatalf("%d, %d bytes", a.status, len(a.body))
		}
		c.await("few bytes, all counted", func() error {
			if sent, counted := s.Counts().Bytes, c.nodes[0].mirror.Counts()[0].Received["pull"]; sent > 6*cut || counted != int64(sent) {
				return fmt.Errorf("%d sent, %d counted", sent, counted)
			}
			return nil
		})
		s.Break(registrytest.Fault{})
		c.await("a pull that works", func() error { return c.tryPull(0, s.Host+"/app", "v", img) })
	})
}

// TestMirrorMidBlob: clients of all nodes get the first byte while the upstream holds back the
// second half. Then the token or password expires and the connection is cut; the download resumes.
func TestMirrorMidBlob(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		helpers := t.TempDir()
		t.Setenv("PATH", helpers+string(os.PathListSeparator)+os.Getenv("PATH"))
		c := newCluster(t, 2)
		for _, system := range []registrytest.System{registrytest.DockerHub, registrytest.Amazon} {
			s := registry(t, system)
			helper, err := s.Helper(helpers)
			if err != nil {
				t.Fatal(err)
			}
			c.addUpstream(0, admin.Upstream{Host: s.Host, URL: s.URL, Helper: helper})
			img, path := newImage(4<<20), asNamed(s.Host, s.Name("app"))
			layer := img.offer(s, s.Name("app"))
			c.parts(0, path, img.digest)
			hold := make(chan struct{})
			s.Break(registrytest.Fault{Hold: hold, Cut: 3 << 20, On: []string{"storage"}})
			var bodies []io.Reader
			for i := range c.nodes {
				bodies = append(bodies, c.firstByte(i, path("/blobs/"+layer.String())))
			}
			s.Expire()
			if _, err := s.Helper(helpers); err != nil {
				t.Fatal(err)
			}
			close(hold)
			for i, body := range bodies {
				if d, err := digest.FromReader(body); err != nil || d != layer {
					t.Errorf("%s, node %d: %s, %v", system, i, d, err)
				}
			}
			if n := s.Counts(); n.Requests["GET storage"] < 2 || n.Sent[layer] > 1.3 || len(n.Strays) > 0 {
				t.Errorf("%s: counts %+v", system, n)
			}
		}
	})
}

// firstByte returns the whole body of a GET at node i, once its first byte has come.
func (c *cluster) firstByte(i int, path string) io.Reader {
	c.t.Helper()
	req, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet, c.url(i, path), nil)
	if err != nil {
		c.t.Fatal(err)
	}
	resp, err := (&http.Client{Transport: simnet.Of(c.t).Client().Transport, Timeout: patience}).Do(req)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = resp.Body.Close() })
	first := make([]byte, 1)
	if _, err := io.ReadFull(resp.Body, first); err != nil || resp.StatusCode != http.StatusOK {
		c.t.Fatalf("the first byte at node %d: %d, %v", i, resp.StatusCode, err)
	}
	return io.MultiReader(bytes.NewReader(first), resp.Body)
}

// TestMirrorFollowerGivesUp: once the fetchers have given up, a node that follows them ends its answer.
func TestMirrorFollowerGivesUp(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.add(func(cfg *Config) { cfg.NoOutside = true })
		s := c.outside(0, registrytest.Plain)
		img, path := newImage(2<<20), asNamed(s.Host, "app")
		layer := img.offer(s, "app")
		c.parts(1, path, img.digest)
		hold := make(chan struct{})
		s.Break(registrytest.Fault{Hold: hold, Cut: 3 << 19, NoRange: true, On: []string{"blobs"}})
		body := c.firstByte(1, path("/blobs/"+layer.String()))
		close(hold)
		if n, err := io.Copy(io.Discard, body); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("%d bytes, %v", n, err)
		}
	})
}
