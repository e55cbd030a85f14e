package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestMirrorsApart: two upstreams have the same layer. One stops in the middle of it, and
// then denies having it. Clients of the other one get it all the same.
func TestMirrorsApart(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		at := func(host string) *registrytest.Server {
			s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host = host })
			s.Image("app", "amd64", []int{100 << 10}, "v")
			return s
		}
		bad, good := at("bad.example"), at("good.example")
		parts := c.parts(0, asNamed("bad.example", "app"), bad.Image("app", "amd64", []int{100 << 10}).Digest)
		layer := slices.MaxFunc(parts, func(a, b oci.Descriptor) int { return int(a.Size - b.Size) }).Digest
		hold := make(chan struct{})
		bad.Break(registrytest.Fault{Hold: hold, On: []string{"blobs"}})
		var pulling errgroup.Group
		defer func() { _ = pulling.Wait() }()
		defer close(hold)
		pulling.Go(func() error {
			_, err := c.try(0, http.MethodGet, asNamed("bad.example", "app")("/blobs/"+layer.String()), nil)
			return err
		})
		c.await("half of the layer", func() error {
			if bad.Counts().Sent[layer] == 0 {
				return errors.New("nothing came")
			}
			return nil
		})
		bad.Break(registrytest.Fault{Status: http.StatusNotFound, On: []string{"blobs"}})
		a := c.do(0, http.StatusOK, http.MethodGet, asNamed("good.example", "app")("/blobs/"+layer.String()), nil)
		if digest.FromBytes(a.body) != layer || good.Counts().Sent[layer] == 0 {
			t.Errorf("%d bytes, counts %+v", len(a.body), good.Counts())
		}
	})
}

// TestMirrorBrokenOff: a blob that comes and is wrong each time is not one that the upstream
// lacks.
func TestMirrorBrokenOff(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		s := c.outside(0, registrytest.Plain)
		path := asNamed(s.Host, "app")
		image := s.Image("app", "amd64", []int{200 << 10}, "v")
		parts := c.parts(0, path, image.Digest)
		s.Break(registrytest.Fault{Corrupt: true, On: []string{"blobs"}})
		var pulling errgroup.Group
		for i := range c.nodes {
			pulling.Go(func() error {
				for range 10 {
					// An answer that ends early is an error of the client's.
					if a, _ := c.try(i, http.MethodGet, path("/blobs/"+parts[1].Digest.String()), nil); a.status == http.StatusNotFound {
						return fmt.Errorf("node %d: %s", i, a.body)
					}
				}
				return nil
			})
		}
		if err := pulling.Wait(); err != nil {
			t.Error(err)
		}
	})
}

// TestMirrorSize: an upstream cannot have the mesh make room for more than the image says.
func TestMirrorSize(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		layer := s.Blob("app", v1.MediaTypeImageLayerGzip, make([]byte, 1<<20))
		config := s.Blob("app", v1.MediaTypeImageConfig, []byte("{}"))
		layer.Size = 1000
		m := v1.Manifest{MediaType: oci.TypeImage, Config: config, Layers: []oci.Descriptor{layer}}
		m.SchemaVersion = 2
		body, err := json.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		s.Manifest("app", oci.TypeImage, body, "v")
		path := asNamed(s.Host, "app")
		c.do(0, http.StatusOK, http.MethodGet, path("/manifests/v"), nil)
		a := c.do(0, http.StatusServiceUnavailable, http.MethodGet, path("/blobs/"+layer.Digest.String()), nil)
		if !strings.Contains(string(a.body), "1048576 bytes for a blob of 1000") {
			t.Errorf("%s", a.body)
		}
	})
}

// TestMirrorWithdrawn: when an upstream has refused the mesh's account for long, what is here
// is refused too, also by digest. It is served again once the account may read it.
func TestMirrorWithdrawn(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		for _, n := range c.nodes {
			n.mirror.Withdrawn = time.Second
		}
		s, path, image := c.outsidePrivate(0)
		if err := c.pullMirrored(0, path, "v", image); err != nil {
			t.Fatal(err)
		}
		layer := c.parts(0, path, image)[1].Digest
		answers := func(want int) func() error {
			return func() error {
				for i := range c.nodes {
					for _, rest := range []string{"/manifests/" + image.String(), "/blobs/" + layer.String()} {
						if a, err := c.try(i, http.MethodGet, path(rest), nil); err != nil || a.status != want {
							return fmt.Errorf("node %d: %s: %d, want %d: %.300s, %w", i, rest, a.status, want, a.body, err)
						}
					}
				}
				return nil
			}
		}
		s.Break(registrytest.Fault{Status: http.StatusForbidden, On: []string{"manifests", "blobs"}})
		if err := answers(http.StatusOK)(); err != nil {
			t.Errorf("at once: %v", err)
		}
		c.await("copies that are refused", answers(http.StatusForbidden))
		s.Break(registrytest.Fault{})
		c.await("copies that are served again", answers(http.StatusOK))
	})
}

// frozen is a way to other nodes on which one of them takes requests, and never answers.
type frozen struct {
	http.RoundTripper
	id string
}

func (f frozen) RoundTrip(q *http.Request) (*http.Response, error) {
	if q.URL.Host == f.id {
		<-q.Context().Done()
		return nil, q.Context().Err()
	}
	return f.RoundTripper.RoundTrip(q)
}

// coordinator returns the node that asks the only upstream.
func (c *cluster) coordinator() int {
	c.t.Helper()
	all, err := c.nodes[0].mirror.Upstreams(c.t.Context())
	if err != nil || len(all) != 1 {
		c.t.Fatalf("upstreams %+v, %v", all, err)
	}
	return slices.IndexFunc(c.nodes, func(n *Node) bool { return n.id() == all[0].Coordinator })
}

// TestMirrorCoordinatorFreezes: a first pull waits for a frozen coordinator much shorter than
// for a slow upstream.
func TestMirrorCoordinatorFreezes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		s := c.outside(0, registrytest.Plain)
		image := s.Image("app", "amd64", []int{10}, "v")
		coordinator := c.coordinator()
		m := c.nodes[c.others(coordinator)[0]].mirror
		m.Client = &http.Client{Transport: frozen{m.Client.Transport, c.nodes[coordinator].id()}}
		ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second) // it waited for a minute
		defer cancel()
		if d, _, err := m.Manifest(ctx, s.Host+"/app", oci.Reference{Tag: "v"}); err != nil || d != image.Digest {
			t.Errorf("%s, %v", d, err)
		}
	})
}

// TestMirrorCoordinatorCutOff: where the coordinator does not reach the upstream, a node asks
// it that does: at once for what is not here, and soon for a tag that is.
func TestMirrorCoordinatorCutOff(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		s := c.outside(0, registrytest.Plain, func(u *admin.Upstream) {
			to, err := url.Parse(u.URL)
			if err != nil {
				t.Fatal(err)
			}
			link := newProxy(t, to)
			front := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
				if strings.HasSuffix(q.UserAgent(), "cut off") {
					panic(http.ErrAbortHandler)
				}
				link.ServeHTTP(w, q)
			}))
			t.Cleanup(front.Close)
			u.URL, u.CheckAfter = front.URL, time.Nanosecond
		})
		coordinator := c.coordinator()
		c.nodes[coordinator].mirror.Version = "cut off"
		path := asNamed(s.Host, "app")
		old := s.Image("app", "amd64", []int{10}, "v")
		for i := range c.nodes {
			if err := c.pullMirrored(i, path, "v", old.Digest); err != nil {
				t.Errorf("node %d: %v", i, err)
			}
		}
		moved := s.Image("app", "amd64", []int{20}, "v")
		for i := range c.nodes {
			c.await("a tag that moved", func() error { return c.pullMirrored(i, path, "v", moved.Digest) })
		}
	})
}

// TestMirrorLoose: what clients ask for by digest alone fills neither the metadata nor the disk.
func TestMirrorLoose(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.CacheSize = "1MiB" })
		c.nodes[0].mirror.Loose = 3
		s := c.outside(0, registrytest.Plain)
		path := asNamed(s.Host, "app")
		refused := 0
		for i := range 10 {
			d := s.Image("app", "amd64", []int{i}).Digest
			a, err := c.try(0, http.MethodGet, path("/manifests/"+d.String()), nil)
			if err != nil {
				t.Fatal(err)
			}
			if a.status == http.StatusForbidden && strings.Contains(string(a.body), "which is the limit") {
				refused++
			} else if a.status != http.StatusOK {
				t.Errorf("%d %s", a.status, a.body)
			}
		}
		if refused < 5 || refused > 7 {
			t.Errorf("%d of 10 manifests were refused", refused)
		}
		tagged := s.Index("app", []oci.Descriptor{s.Image("app", "arm64", []int{1000})}, "v")
		if err := c.pullMirrored(0, path, "v", tagged.Digest); err != nil {
			t.Errorf("by its tag: %v", err)
		}

		blob := s.Blob("app", "application/octet-stream", make([]byte, 3<<20))
		c.do(0, http.StatusOK, http.MethodGet, path("/blobs/"+blob.Digest.String()), nil)
		c.heal("a blob that no image needs makes room", c.others(), func() error {
			if c.nodes[0].disk.Has(blob.Digest) {
				return errors.New("it is still here")
			}
			return nil
		})
	})
}

// TestMirrorUnpinned: when a pin has gone, what it held makes room again. What a sync holds
// stays, and so does what was pushed while the upstream was offline.
func TestMirrorUnpinned(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		pinned := s.Image("pinned", "amd64", []int{1000}, "v")
		synced := s.Image("synced", "amd64", []int{2000}, "v")
		c.sync(0, admin.Sync{Repo: s.Host + "/synced"})
		if got := c.synced(0, s.Host+"/synced"); got.State != admin.SyncCurrent {
			t.Fatalf("status %+v", got)
		}
		pin := admin.Pin{Zone: c.nodes[0].cfg.Zone, Repo: s.Host + "/*"}
		c.pin(0, pin)
		if err := c.pullMirrored(0, asNamed(s.Host, "pinned"), "v", pinned.Digest); err != nil {
			t.Fatal(err)
		}
		offline := admin.Upstream{Host: s.Host, URL: s.URL, Offline: true}
		c.addUpstream(0, offline)
		pushed := newImage(3000)
		c.push(0, s.Host+"/pinned", "own", pushed)
		offline.Offline = false
		c.addUpstream(0, offline)

		linked := func(repo string, of []oci.Descriptor) (n int) {
			for _, b := range of {
				if _, err := c.nodes[0].catalog.BlobHere(s.Host+"/"+repo, b.Digest); err == nil {
					n++
				}
			}
			return n
		}
		parts := c.parts(0, asNamed(s.Host, "pinned"), pinned.Digest)
		c.await("links of the pinned image", func() error {
			if n := linked("pinned", parts); n != len(parts) {
				return fmt.Errorf("%d of %d", n, len(parts))
			}
			return nil
		})
		c.operate(0, http.StatusOK, http.MethodDelete, "pins?"+url.Values{"zone": {pin.Zone}, "repo": {pin.Repo}}.Encode())
		c.await("no links of the image that was pinned", func() error {
			if n := linked("pinned", parts); n > 0 {
				return fmt.Errorf("%d of %d", n, len(parts))
			}
			return nil
		})
		own := c.parts(0, asNamed(s.Host, "pinned"), pushed.digest)
		if n := linked("pinned", own); n != len(own) {
			t.Errorf("%d of %d links are left of the image that was pushed", n, len(own))
		}
		more := c.parts(0, asNamed(s.Host, "synced"), synced.Digest)
		if n := linked("synced", more); n != len(more) {
			t.Errorf("%d of %d links are left of the image that was synced", n, len(more))
		}
	})
}

// TestMirrorNames: which repositories are mirrored is known without another read of the
// settings, which could wait for the caller's own lock on the metadata.
func TestMirrorNames(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		mirrored := c.nodes[0].mirror.Names()
		c.operate(0, http.StatusOK, http.MethodDelete, "upstreams?host="+s.Host)
		if repo := s.Host + "/app"; !mirrored(repo) || c.nodes[0].mirror.Names()(repo) || mirrored("own/app") {
			t.Error("the answer is not that of the settings when Names was called")
		}
	})
}
