package node

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestMirrorFetcherGoes: the node that fetches a blob from outside dies when half of it
// is here. Another one goes on from there, and the client notices nothing.
func TestMirrorFetcherGoes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		hold := make(chan struct{})
		s := c.outside(0, registrytest.Plain)
		path := asNamed(s.Host, "app")
		image := s.Image("app", "amd64", []int{8 << 20}, "v")
		layer := slices.MaxFunc(c.parts(0, path, image.Digest), func(a, b oci.Descriptor) int { return int(a.Size - b.Size) })
		rank := c.nodes[0].members.Ring().Rank(layer.Digest)
		at := func(k int) int {
			return slices.IndexFunc(c.nodes, func(n *Node) bool { return n.id() == rank[k].ID })
		}
		fetcher, asked := at(0), at(2)

		s.Break(registrytest.Fault{Hold: hold, On: []string{"blobs", "storage"}})
		pulled := make(chan error, 1)
		go func() {
			a, err := c.try(asked, http.MethodGet, path("/blobs/"+layer.Digest.String()), nil)
			if err == nil && (a.status != http.StatusOK || digest.FromBytes(a.body) != layer.Digest) {
				err = fmt.Errorf("%d, %d bytes", a.status, len(a.body))
			}
			pulled <- err
		}()
		c.await("half of the blob where the client asked", func() error {
			for _, move := range c.nodes[asked].blobs.Transfers() {
				if move.Digest == layer.Digest && move.Received > layer.Size/3 {
					return nil
				}
			}
			return fmt.Errorf("transfers %+v", c.nodes[asked].blobs.Transfers())
		})
		c.nodes[fetcher].crash()
		defer close(hold) // not before: the registry would send the rest to a node that has gone, and count it
		s.Break(registrytest.Fault{})
		if err := <-pulled; err != nil {
			t.Error(err)
		}
		if n := s.Counts().Sent[layer.Digest]; n > 1.6 {
			t.Errorf("the blob came %v times", n)
		}
	})
}

// TestMirrorGoesOut: only nodes that may go out do, in the zones that the upstream
// names; the others get all through them.
func TestMirrorGoesOut(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Zone = "a" })
		c.add(func(cfg *Config) { cfg.Zone, cfg.NoOutside = "b", true })
		c.add(func(cfg *Config) { cfg.Zone = "b" })
		c.awaitVoters(3)
		s := c.outside(0, registrytest.DockerHub, func(u *admin.Upstream) { u.Zones = []string{"b"} })
		name := s.Name("app")
		image := s.Image(name, "amd64", []int{1 << 20, 2 << 20, 1000}, "v")
		for i := range c.nodes {
			if err := c.pullMirrored(i, asNamed("docker.io", name), "v", image.Digest); err != nil {
				t.Errorf("node %d: %v", i, err)
			}
		}
		once(t, s)
		for i, n := range c.nodes {
			for _, count := range n.mirror.Counts() {
				if i != 2 && count.Fetched > 0 {
					t.Errorf("node %d went out: %+v", i, count)
				}
			}
		}
	})
}

// TestMirrorSpace: mirrored blobs make room, whoever owns them, and need one copy. The
// mesh's own images stay, and so does what is pinned.
func TestMirrorSpace(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2, func(cfg *Config) { cfg.CacheSize = "1MiB" })
		s := c.outside(0, registrytest.Plain)
		path := asNamed(s.Host, "app")
		own := newImage(3 << 20)
		c.push(0, "own", "v", own)
		small, large := s.Image("app", "amd64", []int{100 << 10}, "small"), s.Image("app", "amd64", []int{3 << 20}, "large")
		pinned := s.Image("pinned", "amd64", []int{2 << 20}, "v")
		c.pin(0, admin.Pin{Zone: c.nodes[0].cfg.Zone, Repo: s.Host + "/pinned"})
		for tag, image := range map[string]oci.Descriptor{"small": small, "large": large} {
			if err := c.pullMirrored(0, path, tag, image.Digest); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.pullMirrored(0, asNamed(s.Host, "pinned"), "v", pinned.Digest); err != nil {
			t.Fatal(err)
		}
		held := func(path func(string) string, d digest.Digest) (copies int) {
			for _, b := range c.parts(0, path, d) {
				copies += len(c.holders(b.Digest, c.others()))
			}
			return copies
		}
		parts := len(c.parts(0, path, large.Digest))
		c.heal("only what is the mesh's own or pinned has all copies", c.others(), func() error {
			for d := range own.blobs {
				if n := len(c.holders(d, c.others())); n != 2 {
					return fmt.Errorf("the mesh's own blob has %d copies", n)
				}
			}
			if n := held(asNamed(s.Host, "pinned"), pinned.Digest); n != 2*parts {
				return fmt.Errorf("the pinned image has %d copies of %d blobs", n, parts)
			}
			for _, b := range c.parts(0, path, large.Digest) {
				if at := c.holders(b.Digest, c.others()); b.Size > 1<<20 && len(at) > 0 {
					return fmt.Errorf("nodes %v hold a layer that is larger than the cache", at)
				}
			}
			if n := c.nodes[0].blobs.Stats().EvictedBytes; n < 3<<20 {
				return fmt.Errorf("%d bytes were evicted", n)
			}
			return nil
		})
		for tag, image := range map[string]oci.Descriptor{"small": small, "large": large} {
			if err := c.pullMirrored(1, path, tag, image.Digest); err != nil {
				t.Errorf("%s: %v", tag, err)
			}
		}
	})
}

// TestMirrorAccess: the access policy holds for what is mirrored. Who may pull without
// an account is never asked for one, whatever credentials come along, and the
// upstream's password is shown to nobody.
func TestMirrorAccess(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s, path, image := c.outsidePrivate(0)
		user, password := s.Account()
		c.addUser("ann", true)
		c.do(0, http.StatusUnauthorized, http.MethodGet, path("/manifests/v"), nil)
		c.operate(0, http.StatusOK, http.MethodPut, "policy", []byte(`{"anonymous":{"pull":["`+s.Host+`/**"]}}`)...)
		for _, header := range []string{"", "Basic " + "Ym9iOndyb25n", "Bearer nonsense"} {
			a := c.do(0, http.StatusOK, http.MethodGet, path("/manifests/v"), nil, "Authorization", header)
			if digest.FromBytes(a.body) != image || a.header.Get("WWW-Authenticate") != "" {
				t.Errorf("with %q: %v", header, a.header)
			}
		}
		list := string(c.operate(0, http.StatusOK, http.MethodGet, "upstreams").body)
		if !strings.Contains(list, `"answer":"ok"`) || !strings.Contains(list, user[:3]) || strings.Contains(list, password) || strings.Contains(list, "ealed") {
			t.Errorf("upstreams: %s", list)
		}
		settings, err := c.nodes[0].catalog.Settings("upstream/")
		if err != nil || len(settings) != 1 || strings.Contains(string(settings[0].Value), password) {
			t.Errorf("settings %+v, %v", settings, err)
		}
		metrics := string(c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil, "Authorization", "Bearer "+c.token(time.Now())).body)
		if !strings.Contains(metrics, `flotilla_upstream_misses_total{upstream="`+s.Host+`"} 1`) {
			t.Error("metrics lack the miss")
		}
	})
}

// refusingPort answers every request between nodes as the peer port answers an unknown node.
type refusingPort struct{}

func (refusingPort) RoundTrip(*http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	writePeerError(w, oci.ErrDenied.Because("not a member"))
	return w.Result(), nil
}

// TestMirrorCoordinatorRefusesNode: a 403 from the coordinator's peer port never reaches clients.
// The node serves what the mesh has, and asks the upstream itself for the rest.
func TestMirrorCoordinatorRefusesNode(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		s, path, cached := c.outsidePrivate(0)
		coordinator := c.coordinator()
		if err := c.pullMirrored(coordinator, path, "v", cached); err != nil {
			t.Fatal(err)
		}
		other := c.others(coordinator)[0]
		c.nodes[other].mirror.Client = &http.Client{Transport: refusingPort{}}
		for tag, image := range map[string]digest.Digest{"v": cached, "new": s.Image(s.Name("app"), "arm64", []int{10}, "new").Digest} {
			if err := c.pullMirrored(other, path, tag, image); err != nil {
				t.Errorf("%s: %v", tag, err)
			}
		}
	})
}

// TestSyncReportsUpstreamError: a sync on a single node reports why the upstream refused a blob.
func TestSyncReportsUpstreamError(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Plain)
		s.Image("app", "amd64", []int{10}, "v")
		s.Break(registrytest.Fault{Status: http.StatusInternalServerError, On: []string{"blobs"}})
		c.sync(0, admin.Sync{Repo: s.Host + "/app"})
		if status := fmt.Sprintf("%+v", c.synced(0, s.Host+"/app")); !strings.Contains(status, "answered 500") {
			t.Errorf("status %s", status)
		}
	})
}
