package upstream_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func TestPublicImagesOutlastTheAccount(t *testing.T) {
	t.Parallel()
	for name, spoil := range map[string]func(*upstream.Config){
		"a wrong password": func(c *upstream.Config) { c.Password = "wrong" },
		"a broken helper":  func(c *upstream.Config) { c.Helper = "that-nobody-has" },
	} {
		for _, system := range []registrytest.System{registrytest.DockerHub, registrytest.Harbor, registrytest.Quay} {
			s, app := start(t, system)
			private := s.Name("private")
			s.Image(private, "amd64", nil, "v1")
			s.Private(private)
			r := client(t, s, spoil, func(c *upstream.Config) { c.Anonymous = client(t, s, anonymous) })
			mustFetch(t, r, app, layer(t, r, app, "v1"))
			if _, err := r.Head(t.Context(), app, "none"); !errors.Is(err, oci.ErrManifestUnknown) {
				t.Errorf("%s at %s, a missing public tag: %v", name, system, err)
			}
			isPassword := name == "a wrong password"
			if _, err := r.Head(t.Context(), private, "v1"); !upstream.IsAccountFailure(err) || upstream.IsRefusal(err) != isPassword {
				t.Errorf("%s at %s, a private image: %v", name, system, err)
			}
			if r.LoginRefusedAt().IsZero() == isPassword {
				t.Errorf("%s at %s: the login was refused at %v", name, system, r.LoginRefusedAt())
			}
		}
	}
}

func TestFirewallPageIsNoRefusal(t *testing.T) {
	t.Parallel()
	for _, system := range registrytest.Systems() {
		for _, status := range []int{http.StatusUnauthorized, http.StatusForbidden} {
			for _, on := range [][]string{nil, {"token"}} {
				s, app := start(t, system)
				r := client(t, s)
				if on == nil {
					layer(t, r, app, "v1")
				}
				s.Break(registrytest.Fault{Status: status, WebPage: true, On: on})
				if _, err := r.Head(t.Context(), app, "v1"); upstream.IsRefusal(err) || !r.LoginRefusedAt().IsZero() {
					t.Errorf("%s, %d on %v: %v", system, status, on, err)
				}
			}
		}
	}
}

// An anonymous catalog lacks the private repositories, and would pass for the whole.
func TestRefusedCatalogIsNotListedAnonymously(t *testing.T) {
	t.Parallel()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if _, _, hasPassword := q.BasicAuth(); hasPassword {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		_, _ = io.WriteString(w, `{"repositories":["public"]}`)
	}))
	defer s.Close()

	public, err := upstream.New(upstream.Config{URL: s.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer public.Close()

	r, err := upstream.New(upstream.Config{URL: s.URL, Username: "ann", Password: "secret", SendsPasswordFirst: true, Anonymous: public})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	if names, err := collect(r.Repositories(t.Context())); !errors.Is(err, oci.ErrDenied) {
		t.Errorf("listing with a refused account: got %q and %v, want %v", names, err, oci.ErrDenied)
	}
}
