package upstream_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// clientOfHandler returns a client, with the account ann, of a registry that h plays.
func clientOfHandler(t *testing.T, h http.HandlerFunc) *upstream.Registry {
	t.Helper()
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	r, err := upstream.New(upstream.Config{URL: s.URL, Username: "ann", Password: "secret"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

func TestShortRateLimitIsRetried(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for three rate limits of a second")
	}
	t.Parallel()
	s, app := start(t, registrytest.AmazonPublic)
	r, ctx := client(t, s, anonymous), upstream.WithRateLimitRetries(t.Context(), time.Minute)
	want := layer(t, r, app, "v1")
	s.LimitPullRate(1)
	for range 2 {
		if _, _, err := r.Manifest(ctx, app, "v1"); err != nil {
			t.Fatal(err)
		}
	}
	for _, fault := range []registrytest.Fault{{On: []string{"storage"}}, {On: []string{"blobs"}, RetryAfter: time.Second}} {
		fault.Status, fault.Times = http.StatusTooManyRequests, 1
		s.Break(fault)
		if got, _, err := fetch(ctx, r, app, want); err != nil || got != want.Digest {
			t.Errorf("%+v: %v", fault, err)
		}
	}
	s.Break(registrytest.Fault{Status: http.StatusTooManyRequests, RetryAfter: time.Hour})
	if _, err := r.Head(ctx, app, "v1"); !errors.Is(err, oci.ErrTooManyRequests) {
		t.Errorf("a long wait: %v", err)
	}
}

// A steady 429 without Retry-After gets few requests, and pauses only its own kind of request.
func TestBareRateLimitPauses(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Plain)
	r := client(t, s)
	want := layer(t, r, app, "v1")
	s.Break(registrytest.Fault{Status: http.StatusTooManyRequests, On: []string{"manifests"}})
	for i := range 100 {
		if _, err := r.Head(t.Context(), app, fmt.Sprint("v", i)); !errors.Is(err, oci.ErrTooManyRequests) {
			t.Fatal(err)
		}
	}
	if n := s.Counts().Requests["HEAD manifests"]; n > 5 {
		t.Errorf("%d requests for 100 pulls", n)
	}
	mustFetch(t, r, app, want)
}

func TestHeadBlobAtEverySystem(t *testing.T) {
	t.Parallel()
	for _, system := range registrytest.Systems() {
		s, app := start(t, system)
		r := client(t, s)
		for _, b := range []oci.Descriptor{layer(t, r, app, "v1"), s.Blob(app, "application/octet-stream", []byte{})} {
			if size, err := r.HeadBlob(t.Context(), app, b.Digest); err != nil || size != b.Size {
				t.Errorf("%s: size %d, %v; want %d", system, size, err, b.Size)
			}
		}
		if _, err := r.HeadBlob(t.Context(), app, digest.FromString("none")); !errors.Is(err, oci.ErrBlobUnknown) {
			t.Errorf("%s: a missing blob: %v", system, err)
		}
		if c := s.Counts(); c.Tokens > 2 || c.Bytes > 1 {
			t.Errorf("%s: %d tokens, %d bytes", system, c.Tokens, c.Bytes)
		}
	}
}

func TestHeadBlobAtCacheThatFetchesOnGet(t *testing.T) {
	t.Parallel()
	r := clientOfHandler(t, func(w http.ResponseWriter, q *http.Request) {
		if q.Method == http.MethodHead {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		_, _ = io.WriteString(w, "blob")
	})
	if size, err := r.HeadBlob(t.Context(), "app", digest.FromString("blob")); err != nil || size != 4 {
		t.Errorf("size %d, %v", size, err)
	}
}

// Lists and pulls at Azure share one token once the first list has widened its scope.
func TestListScopeIsKept(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Azure)
	r := client(t, s)
	for range 3 {
		layer(t, r, app, "v1")
		for _, err := range r.Tags(t.Context(), app) {
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	if n := s.Counts().Tokens; n != 2 {
		t.Errorf("%d tokens, want 2", n)
	}
	noStrays(t, s)
}

func TestChallengeCannotWidenScope(t *testing.T) {
	t.Parallel()
	r := clientOfHandler(t, func(w http.ResponseWriter, q *http.Request) {
		if q.URL.Path != "/token" {
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+q.Host+`/token",scope="repository:other:pull,push,delete registry:catalog:*"`)
			w.WriteHeader(http.StatusUnauthorized)
		} else if scope := q.URL.Query()["scope"]; fmt.Sprint(scope) != "[repository:app:pull]" {
			t.Errorf("scope %q", scope)
		}
	})
	_, _ = r.Head(t.Context(), "app", "v1")
}

func TestIndexIsNotItsOwnReferrerList(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.GitLab)
	index := s.Index(app, []oci.Descriptor{s.Image(app, "amd64", nil), s.Image(app, "arm64", nil)})
	if got, err := client(t, s).Referrers(t.Context(), app, index.Digest); err != nil || len(got) > 0 {
		t.Errorf("%d referrers, %v", len(got), err)
	}
}

// A list without Link headers costs one request more if its last page is full. A registry with
// opaque page tokens may refuse that request.
func TestFullLastPage(t *testing.T) {
	t.Parallel()
	for system, pages := range map[registrytest.System]int{registrytest.Legacy: 3, registrytest.Artifactory: 1} {
		s, app := start(t, system)
		image := s.Image(app, "amd64", nil)
		for i := range 1000*pages - 1 {
			s.Tag(app, fmt.Sprint("t", i), image.Digest)
		}
		r, n := client(t, s), 0
		layer(t, r, app, "v1") // gets the token
		for _, err := range r.Tags(t.Context(), app) {
			n++
			if err != nil {
				t.Fatal(err)
			}
		}
		if requests := s.Counts().Requests["GET tags"]; n != 1000*pages || requests != pages+1 {
			t.Errorf("%s: %d tags in %d requests", system, n, requests)
		}
	}
	r := clientOfHandler(t, func(w http.ResponseWriter, q *http.Request) {
		if q.FormValue("last") != "" {
			w.WriteHeader(http.StatusBadRequest)
		}
		_, _ = io.WriteString(w, `{"tags":[`+strings.Repeat(`"a",`, 999)+`"b"]}`)
	})
	for _, err := range r.Tags(t.Context(), "app") {
		if err != nil {
			t.Error(err)
		}
	}
}

func TestSignedSchema1IsNamed(t *testing.T) {
	t.Parallel()
	r := clientOfHandler(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/vnd.docker.distribution.manifest.v1+prettyjws")
		w.Header().Set("Docker-Content-Digest", digest.FromString(`{"schemaVersion":1,"fsLayers":[]}`).String())
		_, _ = io.WriteString(w, `{"schemaVersion":1,"fsLayers":[],"signatures":[]}`)
	})
	if _, err := r.Head(t.Context(), "app", "old"); !errors.Is(err, oci.ErrManifestInvalid) || !strings.Contains(err.Error(), "schema 1") {
		t.Errorf("got %v", err)
	}
}

func TestPasswordFollowsRedirectWithinAPI(t *testing.T) {
	t.Parallel()
	r := clientOfHandler(t, func(w http.ResponseWriter, q *http.Request) {
		if _, _, ok := q.BasicAuth(); !ok {
			w.Header().Set("WWW-Authenticate", `Basic realm="here"`)
			w.WriteHeader(http.StatusUnauthorized)
		} else if rest, isOld := strings.CutPrefix(q.URL.Path, "/v2/old/"); isOld {
			http.Redirect(w, q, "/v2/team/"+rest, http.StatusMovedPermanently)
		}
	})
	if _, err := r.HeadBlob(t.Context(), "old", digest.FromString("blob")); err != nil {
		t.Error(err)
	}
}

// A host that redirects everything leads to a registry with tokens. That one never sees the account,
// which the fake would record as a stray.
func TestRedirectToRegistryWithTokens(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.GitHub)
	s.Image(s.Name("private"), "amd64", nil, "v1")
	s.Private(s.Name("private"))
	r := clientOfHandler(t, func(w http.ResponseWriter, q *http.Request) {
		http.Redirect(w, q, s.URL+"/v2/"+s.Name(strings.TrimPrefix(q.URL.Path, "/v2/")), http.StatusTemporaryRedirect)
	})
	mustFetch(t, r, "app", layer(t, r, "app", "v1"))
	if n := s.Counts().Tokens; n != 1 {
		t.Errorf("%d tokens for %s", n, app)
	}
	if _, err := r.Head(t.Context(), "private", "v1"); !errors.Is(err, oci.ErrUnavailable) || upstream.IsSilent(err) {
		t.Errorf("a private repository: %v", err)
	}
	noStrays(t, s)
}

func TestHelperWithoutCredentials(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the helper is a shell script")
	}
	folder := t.TempDir()
	t.Setenv("PATH", folder+string(os.PathListSeparator)+os.Getenv("PATH"))
	s, app := start(t, registrytest.Harbor)
	head := func(name, output string) error {
		if err := os.WriteFile(filepath.Join(folder, "docker-credential-"+name), []byte("#!/bin/sh\necho '"+output+"'\nexit 1\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		_, err := client(t, s, anonymous, func(c *upstream.Config) { c.Helper = name }).Head(t.Context(), app, "v1")
		return err
	}
	if err := head("empty", "credentials not found in native keychain"); err != nil {
		t.Errorf("a public image: %v", err)
	}
	if err := head("locked", "the keyring is locked"); !strings.Contains(fmt.Sprint(err), "the keyring is locked") {
		t.Errorf("the reason is missing: %v", err)
	}
	if err := head("broken", `{"Secret":"hunter2"}`); err == nil || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("got %v", err)
	}
}

func TestURLMayEndInV2(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Plain)
	if _, err := client(t, s, func(c *upstream.Config) { c.URL += "/v2/" }).Head(t.Context(), app, "v1"); err != nil {
		t.Error(err)
	}
}

func TestFailureOfStorageIsNoSilence(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.DockerHub)
	r := client(t, s)
	want := layer(t, r, app, "v1")
	for _, fault := range []registrytest.Fault{{Down: true}, {Status: http.StatusServiceUnavailable}} {
		fault.On = []string{"storage"}
		s.Break(fault)
		if _, _, err := r.Blob(t.Context(), app, want, 0); !errors.Is(err, oci.ErrUnavailable) || upstream.IsSilent(err) {
			t.Errorf("%+v: %v", fault, err)
		}
	}
}

// A mesh's 503 holds for one name, and its reason and wait are passed on.
func TestUnavailableNameAtMesh(t *testing.T) {
	t.Parallel()
	r := clientOfHandler(t, func(w http.ResponseWriter, q *http.Request) {
		w.Header().Set("Flotilla-Node", "n1")
		if strings.HasPrefix(q.URL.Path, "/v2/docker.io/") {
			w.Header().Set("Retry-After", "3600")
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = io.WriteString(w, `{"errors":[{"message":"docker.io asks\u001b to wait"}]}`)
		}
	})
	_, err := r.Head(t.Context(), "docker.io/library/app", "v1")
	known, ok := errors.AsType[*oci.Error](err)
	if !ok || !errors.Is(err, oci.ErrUnavailable) || upstream.IsSilent(err) || known.Wait < 59*time.Minute || !strings.HasSuffix(known.Message, "docker.io asks to wait") {
		t.Errorf("got %v", err)
	}
	if _, err := r.HeadBlob(t.Context(), "apps/till", digest.FromString("blob")); err != nil {
		t.Errorf("another name: %v", err)
	}
}
