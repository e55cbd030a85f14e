package upstream_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

// TestDeltasOfMeshesOnly: only another mesh is asked for a delta. Any other registry sees the
// request that it always saw, and whatever it sends is the blob.
func TestDeltasOfMeshesOnly(t *testing.T) {
	const blob = "the bytes of a blob"
	for _, row := range []struct {
		name     string
		mesh     bool // the registry is one
		mayBe    bool // and could be, as far as its settings say
		asked    bool
		deltaFor int64
	}{
		{name: "a mesh", mesh: true, mayBe: true, asked: true, deltaFor: 1234},
		{name: "another registry", mayBe: true},
		{name: "a registry that is asked by its name", mesh: true},
	} {
		t.Run(row.name, func(t *testing.T) {
			asked := false
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if row.mesh {
					w.Header().Set("Flotilla-Node", "n0")
				}
				w.Header().Set("IM", "some")
				if strings.Contains(r.URL.Path, "/blobs/") && r.Header.Get("A-IM") != "" {
					asked = true
					w.Header().Set(oci.SizeHeader, "1234")
					w.WriteHeader(http.StatusIMUsed)
				}
				_, _ = w.Write([]byte(blob))
			}))
			defer server.Close()
			cfg := upstream.Config{URL: server.URL}
			if row.mayBe {
				cfg.Mesh = "this mesh"
			}
			r, err := upstream.New(cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			body, size, told, err := r.Delta(t.Context(), "app", oci.Descriptor{Digest: digest.FromString(blob)}, 0, http.Header{"A-Im": {"some"}}, nil)
			if err != nil {
				t.Fatal(err)
			}
			defer body.Close()
			want := int64(len(blob))
			if row.asked {
				want = row.deltaFor
			}
			if asked != row.asked || size != want || (told.Get("IM") != "") != row.asked {
				t.Errorf("asked for a delta: %v; got one: %q, to a blob of %d bytes", asked, told.Get("IM"), size)
			}
		})
	}
}

// TestMeshBehindFailingProxy: a load balancer's error for a node that is down does not hide the mesh,
// neither as the first response nor as a later one.
func TestMeshBehindFailingProxy(t *testing.T) {
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) == 2 {
			w.Header().Set("Flotilla-Node", "n0")
		} else {
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	defer server.Close()
	r, err := upstream.New(upstream.Config{URL: server.URL, Mesh: "this mesh"})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if !r.IsMesh(t.Context()) {
		t.Error("not a mesh after a first error")
	}
	if _, err := r.Range(t.Context(), "app", digest.FromString("blob"), 1, 2); err == nil || !r.IsMesh(t.Context()) {
		t.Errorf("not a mesh after the error %v", err)
	}
}

// TestRangeIsExact: a registry that sends other bytes than those of the range is refused.
func TestRangeIsExact(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.Contains(r.URL.Path, "/exact/") {
			r.Header.Del("Range")
		}
		http.ServeContent(w, r, "blob", time.Time{}, strings.NewReader("0123456789"))
	}))
	defer server.Close()
	r, err := upstream.New(upstream.Config{URL: server.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	d := digest.FromString("0123456789")
	if _, err := r.Range(t.Context(), "whole", d, 3, 6); err == nil {
		t.Error("the whole blob passed as a range")
	}
	body, err := r.Range(t.Context(), "exact", d, 3, 6)
	if err != nil {
		t.Fatal(err)
	}
	defer body.Close()
	if got, err := io.ReadAll(body); string(got) != "345" {
		t.Errorf("got %q, %v", got, err)
	}
}

// TestBasesPassAProxyThatRefusesRepeatedHeaders: the proxy acts as nginx does, and costs one request at most.
func TestBasesPassAProxyThatRefusesRepeatedHeaders(t *testing.T) {
	for folds, wantRefused := range map[bool]int64{false: 1, true: 0} {
		var refused atomic.Int64
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if folds && r.URL.Path == "/v2/" {
				t.Error("a known mesh was probed")
			}
			if len(r.Header.Values("If-None-Match")) > 1 {
				refused.Add(1)
				w.WriteHeader(http.StatusBadRequest)
				return
			}
			w.Header().Set("Flotilla-Node", "n0")
			w.Header().Set("Offered", r.Header.Get("If-None-Match"))
		}))
		defer server.Close()
		r, err := upstream.New(upstream.Config{URL: server.URL, Mesh: "this mesh", IsCurrentMesh: folds})
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		for range 2 {
			body, _, header, err := r.Delta(t.Context(), "app", oci.Descriptor{Digest: digest.FromString("")}, 0, http.Header{"If-None-Match": {`"a"`, `"b"`}}, nil)
			if err != nil {
				t.Fatal(err)
			}
			_ = body.Close()
			if header.Get("Offered") != `"a", "b"` || refused.Load() != wantRefused {
				t.Errorf("folds %t: offered %q, after %d refusals", folds, header.Get("Offered"), refused.Load())
			}
		}
	}
}
