package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestBehindNames: a mesh behind another one has its images under the same names, those
// that it mirrors too. What is its own stays its own.
func TestBehindNames(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head, shop := newCluster(t, 1), newCluster(t, 1)
		hub := head.outside(0, registrytest.DockerHub)
		alpine := hub.Image("library/alpine", "amd64", []int{100 << 10}, "3")
		app, other, own, local := newImage(200<<10), newImage(1000), newImage(1000), newImage(1000)
		head.push(0, "apps/till", "v", app)
		head.push(0, "tools", "v", other)
		head.push(0, "own", "v", other)
		shop.push(0, "own", "v", own)
		shop.mirrorMesh(head, func(u *admin.Upstream) { u.Deny = []string{"local/**"} })
		home := head.nodes[0].Addr()

		for range 2 { // the second time from the copy
			shop.pull(0, "apps/till", "v", app)
			shop.pull(0, "tools", "v", other)
			shop.pull(0, "own", "v", own)
			for form, path := range map[string]func(string) string{
				"query":          asNamed("docker.io", "library/alpine"),
				"path":           func(rest string) string { return "/v2/docker.io/library/alpine" + rest },
				"path, short":    func(rest string) string { return "/v2/docker.io/alpine" + rest },
				"before the API": func(rest string) string { return "/docker.io/v2/library/alpine" + rest },
			} {
				if err := shop.pullMirrored(0, path, "3", alpine.Digest); err != nil {
					t.Errorf("%s: %v", form, err)
				}
			}
			for form, path := range map[string]func(string) string{
				"in the name of the upstream": asNamed(home, "apps/till"),
				"in its own name":             asNamed(shop.nodes[0].Addr(), "apps/till"),
			} {
				if err := shop.pullMirrored(0, path, "v", app.digest); err != nil {
					t.Errorf("%s: %v", form, err)
				}
			}
		}
		once(t, hub)

		for path, want := range map[string]int{
			"/v2/none/manifests/v":                   http.StatusNotFound,
			"/v2/app/manifests/v?ns=ghcr.io":         http.StatusNotFound,
			"/v2/own/manifests/v?ns=" + home:         http.StatusNotFound, // which is another one there
			"/v2/local/app/manifests/v":              http.StatusNotFound,
			"/v2/apps/till/tags/list":                http.StatusOK,
			"/v2/docker.io/library/alpine/tags/list": http.StatusOK,
		} {
			shop.do(0, want, http.MethodGet, path, nil)
		}
		for _, repo := range []string{"apps/till", "apps/new", "docker.io/library/alpine"} {
			a := shop.do(0, http.StatusForbidden, http.MethodPost, "/v2/"+repo+"/blobs/uploads/", nil)
			if !strings.Contains(string(a.body), "mirrored from "+home) {
				t.Errorf("a push to %s is refused with %s", repo, a.body)
			}
		}
		shop.push(0, "own", "w", local)
		shop.push(0, "local/app", "v", local)
		shop.pull(0, "local/app", "v", local)

		// Once the upstream has gone, what came from it is served, and other names are free.
		shop.operate(0, http.StatusOK, http.MethodDelete, "upstreams?host=*")
		shop.pull(0, "apps/till", "v", app)
		shop.do(0, http.StatusForbidden, http.MethodPost, "/v2/apps/till/blobs/uploads/", nil)
		shop.push(0, "apps/new", "v", local)
		shop.mirrorMesh(head)
		shop.pull(0, "apps/new", "v", local)
		shop.push(0, "local/app", "w", own)
	})
}

// TestBehindInCircle: two meshes that are upstreams of each other answer at once that they lack what neither has.
// One that is its own upstream cannot know that, and answers at once that the upstream is unavailable.
func TestBehindInCircle(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		a, b := newCluster(t, 1), newCluster(t, 1)
		a.mirrorMesh(a)
		image := newImage(1000)
		b.push(0, "b", "v", image)
		none := "/blobs/" + digest.FromString("none").String()
		expectQuick := func(c *cluster, status int) {
			t.Helper()
			began := time.Now()
			for _, rest := range []string{"/manifests/v", "/manifests/" + digest.FromString("none").String(), none, "/tags/list"} {
				c.do(0, status, http.MethodGet, "/v2/none"+rest, nil)
			}
			if took := time.Since(began); took > patience/4 {
				t.Errorf("the answers took %s", took)
			}
		}
		expectQuick(a, http.StatusServiceUnavailable)
		b.mirrorMesh(a)
		a.mirrorMesh(b)
		answers := make(chan error)
		for range 2 {
			for i, c := range []*cluster{a, b} {
				go func() {
					got, err := c.try(0, http.MethodGet, fmt.Sprintf("/v2/both/manifests/v%d", i), nil)
					if err == nil && got.status != http.StatusNotFound {
						err = fmt.Errorf("%d: %s", got.status, got.body)
					}
					answers <- err
				}()
			}
		}
		for range 4 {
			if err := <-answers; err != nil {
				t.Error(err)
			}
		}
		expectQuick(b, http.StatusNotFound)
		a.pull(0, "b", "v", image)
	})
}

// TestBehindPowerCut: a node that loses power in the middle of a download goes on with it
// when it is back. What comes from outside counts, and is held back, as from a zone of its
// own.
func TestBehindPowerCut(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size, rate = 6 << 20, 1 << 20
		head := newCluster(t, 1)
		shop := newCluster(t, 1, func(cfg *Config) { cfg.ZoneRate = "1MiB" })
		image := newImage(size)
		head.push(0, "apps/till", "v", image)
		shop.mirrorMesh(head)
		began := time.Now()
		pulled := make(chan error, 1)
		go func() { pulled <- shop.tryPull(0, "apps/till", "v", image) }()
		shop.await("a third of the layer", func() error {
			for _, move := range shop.nodes[0].blobs.Transfers() {
				if move.Received > size/3 {
					return nil
				}
			}
			return fmt.Errorf("transfers %+v", shop.nodes[0].blobs.Transfers())
		})
		if took := time.Since(began); took < time.Second/2 {
			t.Errorf("a third of the layer took %s at a rate of %d bytes a second", took, rate)
		}
		counted := int64(0)
		received, _ := shop.nodes[0].blobs.Traffic()
		for _, way := range received {
			if way.From == "outside" {
				counted += way.Bytes
			}
		}
		if counted < size/3 {
			t.Errorf("%d bytes counted as from outside: %+v", counted, received)
		}
		shop.nodes[0].crash()
		if err := <-pulled; err == nil {
			t.Fatal("the image came whole")
		}

		shop.cfgs[0].ZoneRate = "0"
		shop.restart(0)
		shop.pull(0, "apps/till", "v", image)
		if n := shop.received(0); n > size*2/3+768<<10 {
			t.Errorf("%d of %d bytes came after a third was here", n, size)
		}
	})
}

// TestPinBehindIsIncomplete: a pinned image is complete only when all of it has come from the
// upstream. Until then its status says what is missing, also while the upstream is offline.
func TestPinBehindIsIncomplete(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size = 3 << 20
		head := newCluster(t, 1)
		shop := newCluster(t, 1, func(cfg *Config) { cfg.ZoneRate = "1MiB" })
		image := newImage(size)
		shop.mirrorMesh(head)
		shop.pin(0, admin.Pin{Zone: shop.nodes[0].cfg.Zone, Repo: "apps/till", Tag: "v"})
		if s := shop.pinStatus(0); s.Holds || !strings.Contains(s.Why, "upstream") {
			t.Errorf("an image that the upstream lacks: %+v", s)
		}
		head.push(0, "apps/till", "v", image)
		incomplete := func() error {
			if s := shop.pinStatus(0); s.Holds || s.Images != 1 || s.MissingBlobs == 0 || s.MissingBytes == 0 || s.Bytes < size {
				return fmt.Errorf("%+v", s)
			}
			return nil
		}
		shop.await("an image of which a part is here", incomplete)
		shop.nodes[0].crash()
		head.cfgs[0].Listen = head.nodes[0].Addr()
		head.nodes[0].Stop()
		shop.restart(0)
		if err := incomplete(); err != nil {
			t.Errorf("without the upstream: %v", err)
		}
		head.nodes[0] = head.start(head.cfgs[0])
		shop.await("the whole image", func() error {
			if s := shop.pinStatus(0); !s.Holds || s.Images != 1 || s.Bytes < size {
				return fmt.Errorf("%+v", s)
			}
			return nil
		})
		head.nodes[0].Stop()
		shop.pull(0, "apps/till", "v", image)
	})
}

// TestTenShops: ten shops of one node each behind a head office of three. Its account may pull
// the shops' images, and no others. What they pin is there before anybody pulls it, and is
// served while the head office is offline.
func TestTenShops(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head := newCluster(t, 3)
		till, secret, next := newImage(3<<20), newImage(1000), newImage(100<<10)
		head.push(0, "apps/till", "v1", till)
		head.push(0, "apps/till", "v2", next)
		head.push(1, "office/wages", "v1", secret)
		password := head.accounts()

		var shops []*cluster
		for range 10 {
			shop := newCluster(t, 1)
			shop.mirrorMesh(head, func(u *admin.Upstream) { u.Username, u.Password = "shop", password })
			if warnings := shop.pin(0, admin.Pin{Zone: shop.nodes[0].cfg.Zone, Repo: "apps/till", Tag: "v1"}); len(warnings) > 0 {
				t.Errorf("the pin has warnings: %q", warnings)
			}
			shops = append(shops, shop)
		}
		for i, shop := range shops {
			shop.await(fmt.Sprintf("the pinned image in shop %d", i), func() error {
				if s := shop.pinStatus(0); !s.Holds {
					return fmt.Errorf("%+v", s)
				}
				return nil
			})
			if n := shop.received(0); n > 4<<20 {
				t.Errorf("shop %d got %d bytes", i, n)
			}
			shop.pull(0, "apps/till", "v1", till)
			a := shop.do(0, http.StatusForbidden, http.MethodGet, "/v2/office/wages/manifests/v1", nil)
			if !strings.Contains(string(a.body), "not for this account") {
				t.Errorf("an image that the account may not pull: %s", a.body)
			}
		}

		for i, n := range head.nodes {
			head.cfgs[i].Listen = n.Addr()
			n.Stop()
		}
		for i, shop := range shops {
			shop.pull(0, "apps/till", "v1", till)
			if a := shop.do(0, http.StatusOK, http.MethodGet, "/v2/apps/till/manifests/v1", nil); !strings.Contains(a.header.Get("Warning"), "cannot be reached") {
				t.Errorf("shop %d warns %q", i, a.header.Get("Warning"))
			}
			shop.do(0, http.StatusServiceUnavailable, http.MethodGet, "/v2/apps/till/manifests/v2", nil)
		}
		for i := range head.nodes {
			head.nodes[i] = head.start(head.cfgs[i])
		}
		for i, shop := range shops {
			shop.await(fmt.Sprintf("a new image in shop %d", i), func() error { return shop.tryPull(0, "apps/till", "v2", next) })
		}
	})
}

// TestBehindForgedChain: the 404 that a client provokes with Flotilla-Passed is not served to
// other clients.
func TestBehindForgedChain(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head, shop := newCluster(t, 1), newCluster(t, 1)
		hub := head.outside(0, registrytest.Plain)
		shop.mirrorMesh(head, func(u *admin.Upstream) { u.CheckAfter = time.Hour })
		for name, chain := range map[string]string{
			"long":   "1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16",
			"circle": head.nodes[0].catalog.Cluster().ID,
		} {
			image := hub.Image(name, "amd64", []int{10}, "v")
			blob := hub.Blob(name, "application/octet-stream", []byte(name))
			for _, rest := range []string{"/tags/list", "/manifests/" + image.Digest.String(), "/manifests/v", "/blobs/" + blob.Digest.String()} {
				path := "/v2/" + hub.Host + "/" + name + rest
				shop.do(0, http.StatusNotFound, http.MethodGet, path, nil, "Flotilla-Passed", chain)
				shop.do(0, http.StatusOK, http.MethodGet, path, nil, "Flotilla-Passed", "another-mesh")
				shop.do(0, http.StatusOK, http.MethodGet, path, nil)
			}
		}
	})
}
