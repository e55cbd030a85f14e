package upstream_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func countRepositories(t *testing.T, r *upstream.Registry) (n int, err error) {
	for _, err := range r.Repositories(t.Context()) {
		if err != nil {
			return n, err
		}
		n++
	}
	return n, nil
}

func TestCatalogIsReadWithTheAccountOrNotAtAll(t *testing.T) {
	t.Parallel()
	for _, system := range []registrytest.System{registrytest.Quay, registrytest.Zot} {
		s, app := start(t, system)
		s.Image(s.Name("private"), "amd64", nil, "v1")
		s.Private(s.Name("private"))
		public := client(t, s, anonymous)
		if n, err := countRepositories(t, public); n != 1 || err != nil {
			t.Errorf("%s, anonymous: %d repositories, %v", system, n, err)
		}
		r := client(t, s)
		for range 2 { // Quay challenges an expired token, without a scope
			if n, err := countRepositories(t, r); n != 2 || err != nil {
				t.Errorf("%s: %d repositories, %v", system, n, err)
			}
			s.Expire()
		}
		noStrays(t, s)

		r = client(t, s, func(c *upstream.Config) { c.Password, c.Anonymous = "wrong", public })
		if n, err := countRepositories(t, r); n > 0 || !errors.Is(err, oci.ErrDenied) {
			t.Errorf("%s, wrong password: %d repositories, %v", system, n, err)
		}
		layer(t, r, app, "v1")

		s.Break(registrytest.Fault{Status: http.StatusBadGateway, On: []string{"ping"}})
		r = client(t, s)
		if n, err := countRepositories(t, r); n > 0 || !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("%s, no way to log in: %d repositories, %v", system, n, err)
		}
		layer(t, r, app, "v1")
	}
}

// inFrontOf returns a change that sends a client's requests to handle.
func inFrontOf(t *testing.T, handle http.HandlerFunc) func(*upstream.Config) {
	front := httptest.NewServer(handle)
	t.Cleanup(front.Close)
	return func(c *upstream.Config) { c.URL = front.URL }
}

// GitHub's older registry challenges only at /v2/.
func TestAccountReadsWhatIsHiddenWithoutAChallenge(t *testing.T) {
	t.Parallel()
	for _, status := range []int{http.StatusForbidden, http.StatusNotFound} {
		s, app := start(t, registrytest.Harbor)
		target, _ := url.Parse(s.URL)
		proxy := httputil.NewSingleHostReverseProxy(target)
		hiding := inFrontOf(t, func(w http.ResponseWriter, q *http.Request) {
			if q.URL.Path == "/v2/" || q.Header.Get("Authorization") != "" {
				proxy.ServeHTTP(w, q)
				return
			}
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(status)
		})
		want := layer(t, client(t, s, hiding), app, "v1")
		mustFetch(t, client(t, s, hiding, func(c *upstream.Config) { c.Tokens = client(t, s, hiding) }), app, want)
		noStrays(t, s)
	}
}

func TestChallengeBehindARedirectGetsNoPassword(t *testing.T) {
	t.Parallel()
	other, app := start(t, registrytest.Harbor)
	for _, status := range []int{http.StatusNotFound, http.StatusUnauthorized, http.StatusTemporaryRedirect} {
		r := client(t, other, func(c *upstream.Config) { c.Password = "for the front" }, inFrontOf(t, func(w http.ResponseWriter, q *http.Request) {
			if q.URL.Path == "/v2/" || status == http.StatusTemporaryRedirect {
				http.Redirect(w, q, other.URL+q.URL.Path, http.StatusTemporaryRedirect)
				return
			}
			w.WriteHeader(status)
		}))
		_, _ = r.Token(t.Context(), app, "")
		_, _ = r.Head(t.Context(), app, "v1")
	}
	if other.Counts().Requests["GET ping"] == 0 {
		t.Error("no redirect was followed")
	}
	noStrays(t, other)
}

// The helper has only Docker Hub's password, and the URL names a cache of Docker Hub.
func TestHelperIsAskedForTheHostOfTheURL(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the helper is a shell script")
	}
	folder := t.TempDir()
	t.Setenv("PATH", folder+string(os.PathListSeparator)+os.Getenv("PATH"))
	const script = `#!/bin/sh
case $(tee "$0.asked") in
*docker.io*) echo '{"Username": "ann", "Secret": "for Docker Hub"}' ;;
*) echo credentials not found; exit 1 ;;
esac
`
	helper := filepath.Join(folder, "docker-credential-hub")
	if err := os.WriteFile(helper, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, system := range []registrytest.System{registrytest.Quay, registrytest.Zot} {
		s, _ := start(t, system)
		s.Image("acme/public", "amd64", nil, "v1")
		r := client(t, s, anonymous, func(c *upstream.Config) { c.Host, c.Helper = "docker.io", "hub" })
		layer(t, r, "acme/public", "v1")
		if asked, err := os.ReadFile(helper + ".asked"); err != nil || "http://"+string(asked) != s.URL {
			t.Errorf("%s: the helper was asked for %q, %v", system, asked, err)
		}
		if n, err := countRepositories(t, r); n > 0 || !errors.Is(err, oci.ErrDenied) {
			t.Errorf("%s: %d repositories without the account, %v", system, n, err)
		}
		noStrays(t, s)
	}
}
