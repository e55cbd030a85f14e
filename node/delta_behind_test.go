package node

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// newUpgrade makes two versions of an image whose layers have a text of so many bytes. Of
// that so many are new in the second one, near the end.
func newUpgrade(text, fresh int) (v1, v2 image) {
	random := make([]byte, text/2)
	rand.Read(random)
	old := []byte(hex.EncodeToString(random))
	renewed := slices.Clone(old)
	rand.Read(renewed[text*3/4 : text*3/4+fresh])
	pack := func(text []byte) image {
		var layer bytes.Buffer
		z := gzip.NewWriter(&layer)
		_, _ = z.Write(text) // to memory
		_ = z.Close()
		return imageOf(layer.Bytes())
	}
	return pack(old), pack(renewed)
}

// pullAndStore pulls an image at node i, and waits until its layer is stored there: only then it is a
// base.
func (c *cluster) pullAndStore(i int, repo, tag string, img image) {
	c.t.Helper()
	c.pull(i, repo, tag, img)
	c.await("the layer is stored", func() error {
		if !c.nodes[i].disk.Has(img.layer()) {
			return errors.New("it is not")
		}
		return nil
	})
}

// throughProxy returns the URL of a proxy before the mesh. ask may change each request, and
// answer each answer: it gets the nth delta, from 1 on, or 0 for what is none.
func (c *cluster) throughProxy(ask func(*http.Request), answer func(resp *http.Response, n int32)) string {
	home := &url.URL{Scheme: "http", Host: c.nodes[0].Addr()}
	var deltas atomic.Int32
	proxy := simnet.Of(c.t).StartServer(simnet.Of(c.t).Relay(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(home)
			r.Out.Host = r.In.Host
			if ask != nil {
				ask(r.Out)
			}
		},
		ModifyResponse: func(resp *http.Response) error {
			n := int32(0)
			if resp.StatusCode == http.StatusIMUsed {
				n = deltas.Add(1)
			}
			if answer != nil {
				answer(resp, n)
			}
			return nil
		},
	}))
	c.t.Cleanup(proxy.Close)
	return proxy.URL
}

// describeDeltas returns how layers came to node i from outside, and what deltas saved of that. The
// small blobs, which come as they are, are left out.
func (c *cluster) describeDeltas(i int) (results string, saved int64) {
	list, routes := c.nodes[i].blobs.Deltas()
	var all []string
	for _, r := range list {
		if r.From == "outside" && r.Result != "small" {
			all = append(all, fmt.Sprint(r.Result, " ", r.Layers))
		}
	}
	for _, r := range routes {
		if r.From == "outside" {
			saved += r.Bytes
		}
	}
	return strings.Join(all, ", "), saved
}

func thin(cfg *Config) { cfg.ZoneRate = "1MiB" }

// TestBehindUpgrade: a mesh behind another one gets of a new version of an image only the
// difference, whichever node of the head office it asks.
func TestBehindUpgrade(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head := newCluster(t, 2, func(cfg *Config) {
			if cfg.Name == "n0" {
				cfg.Weight = 0 // it has what its clients pull
			}
		})
		shop := newCluster(t, 1, thin)
		v1, v2 := newUpgrade(2<<20, 100)
		head.push(1, "apps/till", "v1", v1)
		shop.mirrorMesh(head)
		shop.pullAndStore(0, "apps/till", "v1", v1)
		head.push(1, "apps/till", "v2", v2)
		before := shop.received(0)
		shop.pull(0, "apps/till", "v2", v2)
		layer := v2.blobs[v2.layer()]
		came := shop.received(0) - before
		results, saved := shop.describeDeltas(0)
		t.Logf("%d bytes came for a layer of %d, %d were saved", came, len(layer), saved)
		if whole := int64(len(layer)); came > whole/20 || saved < whole*9/10 || saved > whole {
			t.Errorf("%d bytes came for a layer of %d, and %d were saved", came, whole, saved)
		}
		if results != "made 1, no_base 1" { // the first version had none
			t.Errorf("results: %s", results)
		}
		for path, want := range map[string]string{
			"/":        "Zone default downloaded 1 layer from outside the mesh in full, without a delta: no earlier version",
			"/metrics": `flotilla_deltas_total{from="outside",result="no_base",to="default"} 1`,
		} {
			shop.await("the reason at "+path, func() error {
				if got := string(shop.do(0, http.StatusOK, http.MethodGet, path, nil, "Accept", "text/html").body); !strings.Contains(got, want) {
					return errors.New(got)
				}
				return nil
			})
		}
	})
}

// TestBehindPinnedUpgrade: a pin waits for the smallest delta at 50 Mbit/s, and its download learns of a client that
// begins to wait.
func TestBehindPinnedUpgrade(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head, shop := newCluster(t, 1), newCluster(t, 1, func(cfg *Config) { cfg.ZoneRate = "6MiB" })
		v1, v2 := newUpgrade(1<<20, 100)
		head.push(0, "apps/till", "v1", v1)
		head.push(0, "apps/till", "v2", v2)
		var isAsked, hasClient atomic.Bool
		holdUntilClientWaits := func(r *http.Request) {
			if r.Header.Get("Flotilla-A-IM") != "flotilla-delta-3" || !strings.HasSuffix(r.URL.Path, v2.layer().String()) {
				return
			}
			for isAsked.Store(true); !hasClient.Load() && r.Context().Err() == nil; time.Sleep(5 * time.Millisecond) {
				hasClient.Store(!shop.nodes[0].mirror.AssumesSlowLink(v2.layer()))
			}
		}
		shop.mirrorMesh(head, func(u *admin.Upstream) { u.URL = head.throughProxy(holdUntilClientWaits, nil) })
		shop.pullAndStore(0, "apps/till", "v1", v1)
		shop.pin(0, admin.Pin{Zone: shop.nodes[0].cfg.Zone, Repo: "apps/till", Tag: "v2"})
		shop.await("the pin asks for the smallest delta", func() error {
			if !isAsked.Load() {
				return errors.New("it does not")
			}
			return nil
		})
		shop.pull(0, "apps/till", "v2", v2)
		if !hasClient.Load() {
			t.Error("the download has not noticed the client")
		}
	})
}

// TestBehindUpgradeFails: whatever happens to a difference in transit from another mesh, the
// client gets the right bytes.
func TestBehindUpgradeFails(t *testing.T) {
	t.Parallel()
	const fresh = 200_000
	v1, v2 := newUpgrade(2<<20, fresh)
	for _, row := range []struct {
		name   string
		ask    func(*http.Request)
		answer func(resp *http.Response, n int32)
		never  bool
		want   string // with the first version, which has no base
		short  bool   // only the difference comes
	}{
		{name: "an upstream of an earlier version", want: "no_base 1, unsupported 1", ask: func(r *http.Request) {
			r.Header.Del("A-IM")
		}},
		{name: "a proxy that takes no such request", want: "no_base 1, unsupported 1", ask: func(r *http.Request) {
			if r.Header.Get("A-IM") != "" {
				r.URL.Path = "/v2/apps/till/blobs/none" // 400
			}
		}},
		{name: "a wrong delta", want: "broken 1, no_base 1", answer: func(resp *http.Response, n int32) {
			if n > 0 {
				resp.Body = &altered{ReadCloser: resp.Body, at: fresh / 2}
			}
		}},
		{name: "a delta from another base", want: "broken 1, no_base 1", answer: func(resp *http.Response, n int32) {
			if n > 0 {
				resp.Header.Set("Delta-Base", `"`+digest.FromString("another").String()+`"`)
			}
		}},
		{name: "a break in the middle", want: "no_base 1, reused 1", short: true, answer: func(resp *http.Response, n int32) {
			if n == 1 {
				resp.Body = &altered{ReadCloser: resp.Body, at: fresh / 2, cut: true}
			}
		}},
		{name: "turned off", never: true, want: "unsupported 2", ask: func(r *http.Request) {
			if r.Header.Get("A-IM") != "" {
				t.Error("a node that takes no deltas asks for one")
			}
		}},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				head := newCluster(t, 1)
				shop := newCluster(t, 1, thin, func(cfg *Config) {
					if row.never {
						cfg.Deltas = "never"
					}
				})
				head.push(0, "apps/till", "v1", v1)
				head.push(0, "apps/till", "v2", v2)
				shop.mirrorMesh(head, func(u *admin.Upstream) { u.URL = head.throughProxy(row.ask, row.answer) })
				shop.pullAndStore(0, "apps/till", "v1", v1)
				before := shop.received(0)
				shop.pull(0, "apps/till", "v2", v2)
				layer := v2.blobs[v2.layer()]
				if came := shop.received(0) - before; row.short != (came < int64(len(layer)/2)) {
					t.Errorf("%d bytes came for a layer of %d", came, len(layer))
				}
				if results, _ := shop.describeDeltas(0); results != row.want {
					t.Errorf("results: %q, want %q", results, row.want)
				}
			})
		})
	}
}

// altered is a body in which one byte is another one, or which ends there.
type altered struct {
	io.ReadCloser
	at  int
	cut bool
}

func (a *altered) Read(p []byte) (int, error) {
	n, err := a.ReadCloser.Read(p)
	if a.at >= 0 && a.at < n {
		if a.cut {
			return a.at, errors.New("the link broke")
		}
		p[a.at] ^= 1
	}
	a.at -= n
	return n, err
}

// TestBehindUpgradePowerCut: a node that loses power while it makes a layer from a difference
// goes on with it when it is back.
func TestBehindUpgradePowerCut(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head, shop := newCluster(t, 1), newCluster(t, 1, thin)
		const fresh = 300_000
		v1, v2 := newUpgrade(6<<20, fresh) // what is new comes in the second frame
		head.push(0, "apps/till", "v1", v1)
		head.push(0, "apps/till", "v2", v2)
		gone := make(chan struct{})
		shop.mirrorMesh(head, func(u *admin.Upstream) {
			u.URL = head.throughProxy(nil, func(resp *http.Response, n int32) {
				if n == 1 {
					resp.Body = &stuck{ReadCloser: resp.Body, left: fresh / 2, gone: gone}
				}
			})
		})
		shop.pullAndStore(0, "apps/till", "v1", v1)
		pulled := make(chan error, 1)
		go func() { pulled <- shop.tryPull(0, "apps/till", "v2", v2) }()
		shop.await("some of the layer", func() error {
			for _, move := range shop.nodes[0].blobs.Transfers() {
				if move.Received >= 1<<20 {
					return nil
				}
			}
			return fmt.Errorf("transfers %+v", shop.nodes[0].blobs.Transfers())
		})
		shop.nodes[0].crash()
		close(gone)
		if err := <-pulled; err == nil {
			t.Fatal("the image came whole")
		}
		shop.restart(0)
		shop.pull(0, "apps/till", "v2", v2)
		layer := v2.blobs[v2.layer()]
		if came := shop.received(0); came > int64(len(layer)/4) {
			t.Errorf("%d bytes came after the restart, for a layer of %d", came, len(layer))
		}
	})
}

// stuck is a body that ends after some bytes, once its reader has gone.
type stuck struct {
	io.ReadCloser
	left int
	gone <-chan struct{}
}

func (s *stuck) Read(p []byte) (int, error) {
	if s.left == 0 {
		<-s.gone
		return 0, errors.New("the reader has gone")
	}
	n, err := s.ReadCloser.Read(p[:min(len(p), s.left)])
	s.left -= n
	return n, err
}

// TestDeltaRights: a client gets a difference only to what it could read in the same
// repository. Of all else that it names it learns nothing, not even that the mesh has it.
func TestDeltaRights(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head, shop := newCluster(t, 1), newCluster(t, 1, thin)
		v1, v2 := newUpgrade(2<<20, 100)
		d1, d2 := v1.layer(), v2.layer()
		layer := v2.blobs[d2]
		head.push(0, "office/till", "v1", v1)
		head.push(0, "apps/till", "v1", v1)
		head.push(0, "apps/till", "v2", v2)
		password := head.accounts()
		as := func(name string) []string {
			r := &http.Request{Header: http.Header{}}
			r.SetBasicAuth(name, password)
			return []string{"Authorization", r.Header.Get("Authorization")}
		}
		ask := func(want int, method string, base digest.Digest, more ...string) answer {
			t.Helper()
			header := slices.Concat(as("shop"), []string{"A-IM", "flotilla-delta-1", "Flotilla-A-IM", "flotilla-delta-2", "Flotilla-Least", "0", "If-None-Match", `"` + base.String() + `"`}, more)
			return head.do(0, want, method, "/v2/apps/till/blobs/"+d2.String(), nil, header...)
		}

		// While the repository has both.
		if a := ask(http.StatusIMUsed, http.MethodGet, d1); len(a.body) > len(layer)/20 || a.header.Get("Cache-Control") != "no-store" || a.header.Get("Vary") == "" {
			t.Errorf("the difference has %d bytes, header %v", len(a.body), a.header)
		}
		ask(http.StatusOK, http.MethodHead, d1)
		if a := ask(http.StatusPartialContent, http.MethodGet, d1, "Range", "bytes=5-9"); !bytes.Equal(a.body, layer[5:10]) {
			t.Errorf("a range is %q", a.body)
		}
		if a := head.do(0, http.StatusOK, http.MethodGet, "/v2/apps/till/blobs/"+d2.String(), nil, as("shop")...); !bytes.Equal(a.body, layer) || a.header.Get("Flotilla-Delta") != "" {
			t.Errorf("a client that knows no differences gets %d bytes, header %v", len(a.body), a.header)
		}

		// The shop has the old version from when it could read that.
		shop.mirrorMesh(head, func(u *admin.Upstream) { u.Username, u.Password = "shop", password })
		shop.pullAndStore(0, "apps/till", "v1", v1)
		head.do(0, http.StatusAccepted, http.MethodDelete, "/v2/apps/till/manifests/"+v1.digest.String(), nil, as("ann")...)
		head.do(0, http.StatusAccepted, http.MethodDelete, "/v2/apps/till/blobs/"+d1.String(), nil, as("ann")...)
		secret, made := ask(http.StatusOK, http.MethodGet, d1), ask(http.StatusOK, http.MethodGet, digest.FromString("none"))
		for _, h := range []http.Header{secret.header, made.header} {
			for _, own := range []string{"Date", "Flotilla-Request", "X-Request-Id"} { // of each answer
				h.Del(own)
			}
		}
		if !bytes.Equal(secret.body, layer) || !bytes.Equal(made.body, layer) || fmt.Sprint(secret.header) != fmt.Sprint(made.header) {
			t.Errorf("for what the account may not read the answer is %v, for what nobody has %v", secret.header, made.header)
		}
		shop.pull(0, "apps/till", "v2", v2)
		if results, saved := shop.describeDeltas(0); results != "no_base 2" || saved > 0 {
			t.Errorf("results: %s, %d bytes saved", results, saved)
		}
	})
}

// TestDeltaRightsOfSeveralBases: access rules apply to each base. A layer of another repository counts
// only if the client may pull it from there, and naming any other changes nothing in the answer.
func TestDeltaRightsOfSeveralBases(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head := newCluster(t, 1)
		const part = 200 << 10
		squashed := make([]byte, 3*part)
		rand.Read(squashed)
		pack := func(text []byte) image {
			var layer bytes.Buffer
			z := gzip.NewWriter(&layer)
			_, _ = z.Write([]byte(hex.EncodeToString(text))) // to memory
			_ = z.Close()
			return imageOf(layer.Bytes())
		}
		var bases []digest.Digest
		for i, repo := range []string{"apps/till", "apps/scale", "office/pay"} {
			img := pack(squashed[i*part:][:part])
			head.push(0, repo, "v1", img)
			bases = append(bases, img.layer())
		}
		target := pack(squashed)
		head.push(0, "apps/till", "v2", target)
		password := head.accounts()
		ask := func(account string, bases ...digest.Digest) (named string, size int) {
			t.Helper()
			r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+head.nodes[0].Addr()+"/v2/apps/till/blobs/"+target.layer().String(), nil)
			if err != nil {
				t.Fatal(err)
			}
			r.Header = http.Header{"A-Im": {"flotilla-delta-1"}, "Flotilla-A-Im": {"flotilla-delta-2"}, "Flotilla-Least": {"0"}}
			for _, base := range bases {
				r.Header.Add("If-None-Match", `"`+base.String()+`"`)
			}
			r.SetBasicAuth(account, password)
			r.Close = true
			resp, err := simnet.Of(t).Client().Do(r)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			body, err := io.ReadAll(resp.Body)
			if err != nil || resp.StatusCode != http.StatusIMUsed {
				t.Fatalf("%s: %v", resp.Status, err)
			}
			return resp.Header.Get("Delta-Base"), len(body)
		}
		// The administrator's delta comes first, so that it is in the cache.
		if named, size := ask("ann", bases...); size > part/10 {
			t.Errorf("the administrator gets %d bytes, from %s", size, named)
		}
		want := fmt.Sprintf("%q,%q", bases[0], bases[1])
		for _, third := range []digest.Digest{bases[2], digest.FromString("none")} {
			if named, size := ask("shop", bases[0], bases[1], third); named != want || size < part || size > part*3/2 {
				t.Errorf("with %s, the shop gets %d bytes, from %s", third, size, named)
			}
		}
	})
}

// TestBehindUnknownLink: after its start a node knows nothing of the link to the upstream. The
// layer begins to come as it is; once the link turns out to be thin, the difference does the
// rest.
func TestBehindUnknownLink(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		head, shop := newCluster(t, 1), newCluster(t, 1)
		v1, v2 := newUpgrade(4<<20, 100)
		head.push(0, "apps/till", "v1", v1)
		head.push(0, "apps/till", "v2", v2)
		shop.mirrorMesh(head, func(u *admin.Upstream) {
			u.URL = head.throughProxy(nil, func(resp *http.Response, _ int32) {
				resp.Body = &trickle{resp.Body, time.NewTicker(50 * time.Millisecond)}
			})
		})
		shop.pullAndStore(0, "apps/till", "v1", v1)
		shop.nodes[0].Stop()
		shop.restart(0)
		shop.pull(0, "apps/till", "v2", v2)
		layer := v2.blobs[v2.layer()]
		if came := shop.received(0); came > int64(len(layer)/2) {
			t.Errorf("%d bytes came for a layer of %d", came, len(layer))
		}
		if results, _ := shop.describeDeltas(0); !strings.Contains(results, "made 1") { // the small one may have come before the link was known
			t.Errorf("results: %s", results)
		}
	})
}

// trickle is a body that comes over a thin link: some bytes at each tick.
type trickle struct {
	io.ReadCloser
	tick *time.Ticker
}

func (s *trickle) Read(p []byte) (int, error) {
	<-s.tick.C
	return s.ReadCloser.Read(p[:min(len(p), 16<<10)])
}

func (s *trickle) Close() error {
	s.tick.Stop()
	return s.ReadCloser.Close()
}
