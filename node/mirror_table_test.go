package node

import (
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// scene is an upstream of a mesh with one image, which a node has pulled.
type scene struct {
	*cluster
	t        *testing.T
	outer    *registrytest.Server
	host     string
	old, new oci.Descriptor // the image pulled, and one that nobody asked for
}

// scene starts a registry that no other test uses, whose answers about tags count
// only at once.
func (c *cluster) scene(t *testing.T, host string) *scene {
	t.Helper()
	s := &scene{cluster: c, t: t, host: host}
	s.outer = c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host, u.CheckAfter = host, time.Nanosecond })
	s.old = s.outer.Image("app", "amd64", []int{70<<10 + own(host)}, "v")
	s.new = s.outer.Image("app", "arm64", []int{90<<10 + own(host)}, "other")
	if err := c.pullMirrored(1, s.path, "v", s.old.Digest); err != nil {
		t.Fatal(err)
	}
	s.outer.Reset()
	return s
}

// own is a number that no other host in these tests has: images of the same size are
// the same, and the mesh has them then.
func own(host string) (n int) {
	for i, c := range host {
		n += (i + 1) * int(c)
	}
	return n
}

func (s *scene) path(rest string) string { return "/v2/app" + rest + "?ns=" + s.host }

// ask is a request to node i, whose answer must have this status.
func (s *scene) ask(i, want int, method, rest string) answer {
	s.t.Helper()
	a, err := s.try(i, method, s.path(rest), nil)
	if err != nil {
		s.t.Fatal(err)
	}
	if a.status != want {
		s.t.Fatalf("%s %s: %d, want %d: %s", method, rest, a.status, want, a.body)
	}
	return a
}

// stale checks that each node serves the old image by its tag, and says why it may
// be old.
func (s *scene) stale(why string) {
	s.t.Helper()
	for i := range s.nodes {
		a := s.ask(i, http.StatusOK, http.MethodGet, "/manifests/v")
		if d := digest.FromBytes(a.body); d != s.old.Digest {
			s.t.Errorf("node %d serves %s", i, d)
		}
		if w := a.header.Get("Warning"); !strings.Contains(w, why) || !strings.Contains(w, "last checked") {
			s.t.Errorf("node %d warns %q, want %q", i, w, why)
		}
	}
	if err := s.pullManifest(2, s.path, s.old.Digest); err != nil {
		s.t.Error(err)
	}
}

// asked returns how many requests of a kind the registry had.
func (s *scene) asked(kind string) int { return s.outer.Counts().Requests[kind] }

// TestMirrorTable: what clients get, by what the upstream says of a tag or digest and
// what the mesh has.
func TestMirrorTable(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		for name, row := range map[string]func(s *scene){
			"tag: the same digest": func(s *scene) {
				a := s.ask(0, http.StatusOK, http.MethodHead, "/manifests/v")
				if w := a.header.Get("Warning"); w != "" || s.asked("HEAD manifests") != 1 || s.asked("GET manifests") != 0 {
					s.t.Errorf("warning %q, counts %+v", w, s.outer.Counts())
				}
			},
			"tag: another digest": func(s *scene) {
				s.outer.Tag("app", "v", s.new.Digest)
				for i := range s.nodes {
					if err := s.pullMirrored(i, s.path, "v", s.new.Digest); err != nil {
						s.t.Error(err)
					}
				}
				if s.asked("GET manifests") != 1 {
					s.t.Errorf("counts %+v", s.outer.Counts())
				}
			},
			"tag: gone": func(s *scene) {
				s.outer.Tag("app", "v", "")
				s.stale("no longer has this tag")
			},
			"tag: not for us": func(s *scene) {
				s.outer.Break(registrytest.Fault{Status: http.StatusForbidden})
				s.stale("does not let this registry read it")
			},
			"tag: login refused": func(s *scene) {
				s.outer.Break(registrytest.Fault{Status: http.StatusUnauthorized})
				s.stale("does not let this registry read it")
			},
			"tag: too many requests": func(s *scene) {
				s.outer.Break(registrytest.Fault{Status: http.StatusTooManyRequests, RetryAfter: time.Minute})
				s.stale("is rate-limiting or overloaded")
				if n := s.asked("HEAD manifests"); n != 1 {
					s.t.Errorf("asked %d times within Retry-After", n)
				}
			},
			"tag: an error": func(s *scene) {
				s.outer.Break(registrytest.Fault{Status: http.StatusBadGateway})
				s.stale("cannot be reached")
			},
			"tag: no connection": func(s *scene) {
				s.outer.Break(registrytest.Fault{Down: true})
				s.stale("cannot be reached")
			},
			"tag: no answer": func(s *scene) {
				hold := make(chan struct{})
				defer close(hold)
				s.outer.Break(registrytest.Fault{Hold: hold})
				s.stale("cannot be reached")
			},
			"tag: no copy, gone": func(s *scene) {
				// The scene's own upstream caches a 404 for less time than a request takes on a busy machine.
				s.host = "lasting-" + s.host
				s.outer = s.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host, u.CheckAfter = s.host, time.Hour })
				image := s.outer.Image("app", "amd64", []int{own(s.host)}, "v")
				if err := s.pullMirrored(1, s.path, "v", image.Digest); err != nil {
					s.t.Fatal(err)
				}
				s.outer.Reset()
				s.ask(0, http.StatusNotFound, http.MethodGet, "/manifests/none")
				s.ask(2, http.StatusNotFound, http.MethodGet, "/manifests/none")
				if n := s.asked("HEAD manifests"); n != 1 {
					s.t.Errorf("asked %d times for what is not there", n)
				}
			},
			"tag: no copy, not for us": func(s *scene) {
				s.outer.Break(registrytest.Fault{Status: http.StatusForbidden})
				s.unavailable("/manifests/other", "not for this account")
			},
			"tag: no copy, too many requests": func(s *scene) {
				s.outer.Break(registrytest.Fault{Status: http.StatusTooManyRequests, RetryAfter: time.Minute})
				s.unavailable("/manifests/other", "is rate-limiting or overloaded")
				for i := range s.nodes {
					a := s.ask(i, http.StatusServiceUnavailable, http.MethodGet, "/manifests/other")
					if wait, err := strconv.Atoi(a.header.Get("Retry-After")); err != nil || wait < 30 {
						s.t.Errorf("node %d: Retry-After %q, where the upstream asks for a minute", i, a.header.Get("Retry-After"))
					}
				}
			},
			"tag: no copy, no connection": func(s *scene) {
				s.outer.Break(registrytest.Fault{Down: true})
				s.unavailable("/manifests/other", "cannot be reached")
			},
			"lists": func(s *scene) {
				s.outer.Tag("app", "v", "") // which stays here
				s.outer.Referrer("app", "application/signature", s.old)
				var tags struct{ Tags []string }
				for i, want := range []int{2, 1} {
					a := s.ask(i, http.StatusOK, http.MethodGet, "/tags/list")
					if err := json.Unmarshal(a.body, &tags); err != nil || len(tags.Tags) < want || !slices.Contains(tags.Tags, "v") {
						s.t.Errorf("tags %s", a.body)
					}
					if a := s.ask(i, http.StatusOK, http.MethodGet, "/referrers/"+s.old.Digest.String()); i == 0 && !strings.Contains(string(a.body), "application/signature") {
						s.t.Errorf("referrers %s", a.body)
					}
					s.outer.Break(registrytest.Fault{Down: true})
				}
			},
			"digest: here": func(s *scene) {
				if err := s.pullManifest(2, s.path, s.old.Digest); err != nil {
					s.t.Error(err)
				}
				if n := len(s.outer.Counts().Requests); n != 0 {
					s.t.Errorf("asked for what is here: %+v", s.outer.Counts())
				}
			},
			"digest: outside": func(s *scene) {
				if err := s.pullManifest(2, s.path, s.new.Digest); err != nil {
					s.t.Error(err)
				}
				once(s.t, s.outer)
			},
			"digest: nowhere": func(s *scene) {
				none := digest.FromString("none").String()
				for _, rest := range []string{"/manifests/" + none, "/blobs/" + none} {
					s.ask(0, http.StatusNotFound, http.MethodGet, rest)
					s.ask(1, http.StatusNotFound, http.MethodHead, rest)
				}
				if s.asked("GET manifests") != 1 || s.asked("HEAD blobs") != 1 {
					s.t.Errorf("counts %+v", s.outer.Counts())
				}
			},
			"digest: the upstream is down": func(s *scene) {
				s.outer.Break(registrytest.Fault{Down: true})
				s.unavailable("/manifests/"+s.new.Digest.String(), "cannot be reached")
				s.unavailable("/blobs/"+digest.FromString("none").String(), "cannot be reached")
			},
			"blob of another repository": func(s *scene) {
				// The mesh has the bytes, but not everybody may read every repository.
				secret, shared := []byte("secret of "+s.host), []byte("shared by "+s.host)
				own := newImage(10)
				for _, b := range [][]byte{secret, shared} {
					own.blobs[digest.FromBytes(b)] = b
				}
				s.push(0, "own/"+strings.TrimSuffix(s.host, ".example"), "v", own)
				s.outer.Blob("app", "application/octet-stream", shared)
				s.ask(1, http.StatusNotFound, http.MethodGet, "/blobs/"+digest.FromBytes(secret).String())
				if a := s.ask(1, http.StatusOK, http.MethodGet, "/blobs/"+digest.FromBytes(shared).String()); string(a.body) != string(shared) {
					s.t.Errorf("got %q", a.body)
				}
				if s.outer.Counts().Bytes != 0 {
					s.t.Errorf("bytes crossed that the mesh has: %+v", s.outer.Counts())
				}
			},
			"pushes": func(s *scene) {
				a := s.ask(0, http.StatusForbidden, http.MethodPost, "/blobs/uploads/")
				if !strings.Contains(string(a.body), "push to a name of your own") {
					s.t.Errorf("%s", a.body)
				}
				s.ask(0, http.StatusForbidden, http.MethodPut, "/manifests/v")
			},
			"removed": func(s *scene) {
				s.operate(1, http.StatusOK, http.MethodDelete, "upstreams?host="+s.host)
				s.outer.Reset()
				if err := s.pullMirrored(0, s.path, "v", s.old.Digest); err != nil {
					s.t.Error(err)
				}
				s.ask(0, http.StatusNotFound, http.MethodGet, "/manifests/other")
				s.ask(0, http.StatusForbidden, http.MethodPut, "/manifests/v")
				if n := len(s.outer.Counts().Requests); n != 0 {
					s.t.Errorf("asked after it was removed: %+v", s.outer.Counts())
				}
			},
		} {
			simnet.RunRow(t, name, func(t *testing.T) {
				host := strings.NewReplacer(":", "", ",", "", " ", "-").Replace(name) + ".example"
				row(c.scene(t, host))
			})
		}
	})
}

// unavailable checks that nodes say 503, when to try again, and why.
func (s *scene) unavailable(rest, why string) {
	s.t.Helper()
	for i := range s.nodes {
		a := s.ask(i, http.StatusServiceUnavailable, http.MethodGet, rest)
		if !strings.Contains(string(a.body), why) || a.header.Get("Retry-After") == "" {
			s.t.Errorf("node %d: Retry-After %q, %s", i, a.header.Get("Retry-After"), a.body)
		}
	}
}

// TestMirrorBytes: whatever becomes of the bytes in transit, no client sees the end
// of a wrong blob, and what breaks off is resumed.
func TestMirrorBytes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		const size = 3 << 20
		for name, row := range map[string]struct {
			registrytest.Fault
			fails bool
			most  float64 // times that the layer may cross
		}{
			"cut":             {Fault: registrytest.Fault{Cut: 1 << 20}, most: 1.3},
			"cut, no Range":   {Fault: registrytest.Fault{Cut: 2 << 20, NoRange: true, Times: 1}, most: 2},
			"truncated once":  {Fault: registrytest.Fault{Truncate: 1000, Times: 1}, most: 1.1},
			"corrupt":         {Fault: registrytest.Fault{Corrupt: true}, fails: true},
			"without lengths": {Fault: registrytest.Fault{NoLength: true}, most: 1},
		} {
			simnet.RunRow(t, name, func(t *testing.T) {
				s := &scene{cluster: c, t: t, host: strings.NewReplacer(",", "", " ", "-").Replace(name) + ".example"}
				s.outer = c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host = s.host })
				image := s.outer.Image("app", "amd64", []int{size + own(s.host)}, "v")
				row.On = []string{"blobs", "storage"}
				s.outer.Break(row.Fault)
				err := c.pullMirrored(1, s.path, "v", image.Digest)
				if (err != nil) != row.fails {
					t.Fatalf("the pull ends with %v", err)
				}
				for d, n := range s.outer.Counts().Sent {
					if !row.fails && n > row.most {
						t.Errorf("%s came %v times", d, n)
					}
				}
				if !row.fails {
					return
				}
				for _, b := range c.parts(1, s.path, image.Digest) {
					a, err := c.try(1, http.MethodGet, s.path("/blobs/"+b.Digest.String()), nil)
					if a.status != http.StatusServiceUnavailable && (err == nil || int64(len(a.body)) >= b.Size) {
						t.Errorf("a wrong blob does not end early: %d, %d of %d bytes, %v", a.status, len(a.body), b.Size, err)
					}
				}
				s.outer.Break(registrytest.Fault{})
				c.await("a pull that works, once all is well", func() error {
					return c.pullMirrored(2, s.path, "v", image.Digest)
				})
			})
		}
	})
}
