package upstream_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

// meshWithTokenServer answers as a mesh whose challenges name an external token server, and that does
// not know the client's password. Each of the two issues tokens.
type meshWithTokenServer struct {
	url                                 string
	passwords, ownLogins, foreignLogins atomic.Int32
}

func startMeshWithTokenServer(t *testing.T) *meshWithTokenServer {
	m := new(meshWithTokenServer)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Flotilla-Node", "n1")
		if logins, ok := map[string]*atomic.Int32{"/token": &m.ownLogins, "/jwt/auth": &m.foreignLogins}[r.URL.Path]; ok {
			logins.Add(1)
			fmt.Fprint(w, `{"token": "valid", "expires_in": 3600}`)
			return
		}
		if r.Header.Get("Authorization") == "Bearer valid" {
			fmt.Fprint(w, "layer")
			return
		}
		if _, _, hasPassword := r.BasicAuth(); hasPassword {
			m.passwords.Add(1)
		}
		w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+r.Host+`/jwt/auth",service="container_registry"`)
		w.WriteHeader(http.StatusUnauthorized)
	}))
	t.Cleanup(s.Close)
	m.url = s.URL
	return m
}

func (m *meshWithTokenServer) newClient(t *testing.T, cfg upstream.Config) *upstream.Registry {
	t.Helper()
	cfg.URL, cfg.Mesh, cfg.IsCurrentMesh, cfg.Username, cfg.Password = m.url, "downstream", true, "ann", "secret"
	r, err := upstream.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

func TestSiteSecretNeverReachesTokenServer(t *testing.T) {
	t.Parallel()
	m := startMeshWithTokenServer(t)
	r := m.newClient(t, upstream.Config{SendsPasswordFirst: true, UsesOwnTokenEndpoint: true})
	if token, err := r.Token(t.Context(), "app", ""); err != nil || token.Value != "Bearer valid" || m.ownLogins.Load() != 1 || m.foreignLogins.Load() != 0 {
		t.Errorf("got %q, %v, after %d logins at the mesh and %d at the token server", token.Value, err, m.ownLogins.Load(), m.foreignLogins.Load())
	}
}

func TestPasswordOfTokenServerIsTriedOnceForDeltas(t *testing.T) {
	t.Parallel()
	m := startMeshWithTokenServer(t)
	r, blob := m.newClient(t, upstream.Config{}), oci.Descriptor{Digest: digest.FromString("layer"), Size: 5}
	for range 3 {
		body, _, _, err := r.Delta(upstream.WithForeignBases(t.Context()), "app", blob, 0, http.Header{"A-Im": {"delta"}}, func(int64) {})
		if err != nil {
			t.Fatal(err)
		}
		if content, err := io.ReadAll(body); err != nil || body.Close() != nil || string(content) != "layer" {
			t.Fatalf("got %q, %v", content, err)
		}
	}
	if m.passwords.Load() != 1 || m.foreignLogins.Load() != 1 {
		t.Errorf("the mesh got %d passwords, and the token server %d", m.passwords.Load(), m.foreignLogins.Load())
	}
}
