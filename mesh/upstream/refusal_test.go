package upstream_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// verdict names what err says that the registry has refused.
func verdict(err error) string {
	switch {
	case err == nil:
		return "nothing"
	case upstream.IsRefusedLogin(err):
		return "login"
	case upstream.IsRepositoryDenied(err):
		return "repository"
	case upstream.IsRefusal(err):
		return "request"
	case errors.Is(err, oci.ErrUnavailable):
		return "outage"
	}
	return err.Error()
}

func refuse(w http.ResponseWriter, status int, message string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	fmt.Fprintf(w, `{"errors":[{"message":%q}]}`, message)
}

// installHelper puts a credential helper for s on the PATH. After fail, it has no credentials.
func installHelper(t *testing.T, s *registrytest.Server) (use func(*upstream.Config), fail func()) {
	t.Helper()
	if runtime.GOOS == "windows" {
		t.Skip("the helper is a shell script")
	}
	folder := t.TempDir()
	t.Setenv("PATH", folder+string(os.PathListSeparator)+os.Getenv("PATH"))
	name, err := s.Helper(folder)
	if err != nil {
		t.Fatal(err)
	}
	return func(c *upstream.Config) { c.Helper = name }, func() {
		if err := os.WriteFile(filepath.Join(folder, "docker-credential-"+name), []byte("#!/bin/sh\necho credentials not found in native keychain\nexit 1\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
}

func TestRefusedOperationIsNoRefusedLogin(t *testing.T) {
	s, app := start(t, registrytest.Amazon)
	s.AllowOnlyPulls()
	helper, _ := installHelper(t, s)
	for name, coordinator := range map[string]*upstream.Registry{"password": client(t, s), "helper": client(t, s, anonymous, helper)} {
		for _, r := range []*upstream.Registry{coordinator, client(t, s, anonymous, func(c *upstream.Config) { c.Tokens = coordinator })} {
			want := layer(t, r, app, "v1")
			if size, err := r.HeadBlob(t.Context(), app, want.Digest); err != nil || size != want.Size {
				t.Errorf("%s: size %d, %v", name, size, err)
			}
			_, tagsErr := collect(r.Tags(t.Context(), app))
			_, catalogErr := countRepositories(t, r)
			if verdict(tagsErr) != "request" || verdict(catalogErr) != "request" || !coordinator.LoginRefusedAt().IsZero() {
				t.Errorf("%s: tags: %v; catalog: %v; login refused at %v", name, tagsErr, catalogErr, coordinator.LoginRefusedAt())
			}
		}
	}
	r := client(t, s, anonymous, helper)
	s.Expire()
	if _, err := collect(r.Tags(t.Context(), app)); verdict(err) != "login" {
		t.Errorf("with an expired password: %v", err)
	}
}

func TestBlockedImageHasItsReason(t *testing.T) {
	t.Parallel()
	for system, reason := range map[registrytest.System]string{registrytest.Artifactory: "Xray", registrytest.Harbor: "vulnerabilities"} {
		s, app := start(t, system)
		s.Private(app)
		s.Block(app, s.Image(app, "arm64", nil, "blocked").Digest)
		r := client(t, s)
		_, err := r.Head(t.Context(), app, "blocked")
		if known, ok := errors.AsType[*oci.Error](err); !ok || verdict(err) != "request" || !strings.Contains(known.Message, reason) {
			t.Errorf("%s: %v", system, err)
		}
	}
}

// Without a known message, only the answers to other requests tell what was refused.
func TestRefusalsAreToldApart(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		root, manifest, absent, tags int // statuses for the account
		wantManifest, wantTags       string
	}{
		"one image":                  {200, 403, 404, 200, "request", "nothing"},
		"the repository":             {200, 403, 403, 403, "repository", "repository"},
		"every image":                {200, 403, 403, 200, "repository", "nothing"},
		"all that exists":            {200, 403, 404, 403, "repository", "request"},
		"the repository, with a 401": {200, 401, 401, 401, "repository", "repository"},
		"the list, with a 401":       {200, 200, 404, 401, "nothing", "request"},
		"the password":               {403, 403, 403, 403, "login", "login"},
		"the root is down":           {502, 403, 403, 403, "outage", "outage"},
		"the probe is down":          {200, 403, 502, 403, "outage", "outage"},
	} {
		r := clientOfHandler(t, func(w http.ResponseWriter, q *http.Request) {
			status := map[string]int{"/v2/": row.root, "/v2/app/manifests/v1": row.manifest, "/v2/app/tags/list": row.tags}[q.URL.Path]
			if _, _, ok := q.BasicAuth(); !ok {
				status = http.StatusUnauthorized
			} else if status == 0 {
				status = row.absent
			}
			w.Header().Set("WWW-Authenticate", `Basic realm="here"`)
			if status != http.StatusOK {
				refuse(w, status, "no")
				return
			}
			w.Header().Set("Content-Type", oci.TypeIndex)
			_, _ = io.WriteString(w, `{"schemaVersion":2,"manifests":[]}`)
		})
		_, manifestErr := r.Head(t.Context(), "app", "v1")
		_, tagsErr := collect(r.Tags(t.Context(), "app"))
		if verdict(manifestErr) != row.wantManifest || verdict(tagsErr) != row.wantTags {
			t.Errorf("%s: manifest: %s, %v; tags: %s, %v", name, verdict(manifestErr), manifestErr, verdict(tagsErr), tagsErr)
		}
	}
}

func TestRefusedScopeIsNoRefusedLogin(t *testing.T) {
	t.Parallel()
	r := clientOfHandler(t, func(w http.ResponseWriter, q *http.Request) {
		switch scope := q.FormValue("scope"); {
		case q.URL.Path != "/token":
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+q.Host+`/token"`)
			refuse(w, http.StatusUnauthorized, "no")
		case scope == "":
			_, _ = io.WriteString(w, `{"token":"t"}`)
		default:
			refuse(w, http.StatusUnauthorized, "not "+scope)
		}
	})
	_, catalogErr := countRepositories(t, r)
	_, err := r.Head(t.Context(), "app", "v1")
	if verdict(catalogErr) != "request" || verdict(err) != "repository" || !r.LoginRefusedAt().IsZero() {
		t.Errorf("catalog: %v; manifest: %v", catalogErr, err)
	}
}

// ecr-login says "credentials not found" when it cannot reach AWS.
func TestHelperThatStopsIsAnOutage(t *testing.T) {
	for _, system := range []registrytest.System{registrytest.Amazon, registrytest.Harbor, registrytest.GitHub} {
		s, app := start(t, system)
		s.Private(app)
		helper, fail := installHelper(t, s)
		running := client(t, s, anonymous, helper)
		layer(t, running, app, "v1")
		fail()
		s.Expire()
		if system != registrytest.Amazon { // whose password Expire has replaced
			s.Break(registrytest.Fault{Status: http.StatusUnauthorized, On: []string{"token"}})
		}
		if _, err := running.Head(t.Context(), app, "v1"); verdict(err) != "outage" || !running.LoginRefusedAt().IsZero() {
			t.Errorf("%s: %v", system, err)
		}
		s.Break(registrytest.Fault{})
		if _, err := client(t, s, anonymous, helper).Head(t.Context(), app, "v1"); verdict(err) != "outage" {
			t.Errorf("%s, after a restart: %v", system, err)
		}
	}
}

func TestEmptyHelperKeepsFallbacks(t *testing.T) {
	for _, system := range []registrytest.System{registrytest.AmazonPublic, registrytest.Legacy} {
		s, app := start(t, system)
		helper, fail := installHelper(t, s)
		fail()
		r := client(t, s, anonymous, helper)
		if _, err := r.HeadBlob(t.Context(), app, layer(t, r, app, "v1").Digest); err != nil {
			t.Errorf("%s: %v", system, err)
		}
		if _, err := r.Referrers(t.Context(), app, digest.FromString("image")); err != nil {
			t.Errorf("%s: %v", system, err)
		}
	}
}

// GitLab's dependency proxy redirects manifests to storage, whose URLs are signed only for GET.
func TestManifestInStorageThatRefusesHead(t *testing.T) {
	t.Parallel()
	r := clientOf(t, func(w http.ResponseWriter, q *http.Request) {
		switch {
		case q.URL.Path != "/bucket":
			http.Redirect(w, q, "/bucket", http.StatusFound)
		case q.Method == http.MethodHead:
			w.WriteHeader(http.StatusForbidden)
		default:
			w.Header().Set("Content-Type", oci.TypeIndex)
			_, _ = io.WriteString(w, `{"schemaVersion":2,"manifests":[]}`)
		}
	})
	if _, err := r.Head(t.Context(), "app", "v1"); err != nil {
		t.Error(err)
	}
}
