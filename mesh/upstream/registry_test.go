package upstream_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestPull reads an image of two platforms from each system: every byte crosses
// once, with one token, and no credential goes astray.
func TestPull(t *testing.T) {
	t.Parallel()
	for _, system := range registrytest.Systems() {
		t.Run(string(system), func(t *testing.T) {
			s, app := start(t, system)
			index := s.Index(app, []oci.Descriptor{
				s.Image(app, "amd64", []int{1000, 70_000}),
				s.Image(app, "arm64", []int{2000, 80_000}),
			}, "3")
			s.Private(app)
			r := client(t, s)
			head, err := r.Head(t.Context(), app, "3")
			if err != nil || head.Digest != index.Digest || head.Size != index.Size || head.MediaType != oci.TypeIndex {
				t.Fatalf("Head = %+v, %v; want %+v", head, err, index)
			}
			m, body, err := r.Manifest(t.Context(), app, head.Digest.String())
			if err != nil || digest.FromBytes(body) != index.Digest || len(m.Children) != 2 {
				t.Fatalf("Manifest = %+v, %v", m, err)
			}
			for _, child := range m.Children {
				image, _, err := r.Manifest(t.Context(), app, child.Digest.String())
				if err != nil {
					t.Fatal(err)
				}
				for _, b := range image.Blobs {
					mustFetch(t, r, app, b)
				}
			}
			noStrays(t, s)
			c := s.Counts()
			if c.Tokens > 1 {
				t.Errorf("%d tokens for one repository", c.Tokens)
			}
			if len(c.Sent) != 6 {
				t.Errorf("%d blobs were sent, want 6", len(c.Sent))
			}
			for d, crossings := range c.Sent {
				if crossings != 1 {
					t.Errorf("%s crossed %.2f times", d, crossings)
				}
			}
			if c.Agents["flotilla/1.2.3"] == 0 || len(c.Agents) != 1 {
				t.Errorf("User-Agents %v", c.Agents)
			}
		})
	}
}

// TestErrorsAreKeptApart holds the four ways in which a pull fails apart.
func TestErrorsAreKeptApart(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Harbor)
	s.Image(s.Name("secret"), "amd64", []int{1}, "v1")
	s.Private(s.Name("secret"))
	unknown := digest.FromString("unknown")
	ask := func(r *upstream.Registry, name, tag string) error {
		_, err := r.Head(t.Context(), name, tag)
		return err
	}
	r, stranger := client(t, s), client(t, s, anonymous)
	if err := ask(r, app, "nope"); !errors.Is(err, oci.ErrManifestUnknown) {
		t.Errorf("a tag that is not there: %v", err)
	}
	if _, _, err := r.Blob(t.Context(), app, oci.Descriptor{Digest: unknown}, 0); !errors.Is(err, oci.ErrBlobUnknown) {
		t.Errorf("a blob that is not there: %v", err)
	}
	if _, err := r.HeadBlob(t.Context(), app, unknown); !errors.Is(err, oci.ErrBlobUnknown) {
		t.Errorf("the size of a blob that is not there: %v", err)
	}
	if err := ask(stranger, s.Name("secret"), "v1"); !errors.Is(err, oci.ErrDenied) {
		t.Errorf("an image for others: %v", err)
	}
	if err := ask(client(t, s, func(c *upstream.Config) { c.Password = "wrong" }), app, "v1"); !errors.Is(err, oci.ErrDenied) {
		t.Errorf("a wrong password: %v", err)
	}
	s.Break(registrytest.Fault{Status: 500})
	if err := ask(r, app, "v1"); !errors.Is(err, oci.ErrUnavailable) || upstream.IsSilent(err) {
		t.Errorf("a registry that fails: %v", err)
	}
	s.Break(registrytest.Fault{Status: 502})
	if err := ask(r, app, "v1"); !errors.Is(err, oci.ErrUnavailable) || !upstream.IsSilent(err) {
		t.Errorf("a registry that is away: %v", err)
	}
	s.Break(registrytest.Fault{Status: 503, RetryAfter: time.Hour})
	if err := ask(client(t, s), app, "v1"); !errors.Is(err, oci.ErrTooManyRequests) || upstream.IsSilent(err) {
		t.Errorf("a registry that says when to ask again: %v", err)
	}
	s.Break(registrytest.Fault{Down: true})
	if err := ask(r, app, "v1"); !errors.Is(err, oci.ErrUnavailable) || !upstream.IsSilent(err) {
		t.Errorf("a registry that does not answer: %v", err)
	}
	s.Break(registrytest.Fault{Status: 429, RetryAfter: time.Hour})
	if err := ask(r, app, "v1"); !errors.Is(err, oci.ErrTooManyRequests) || upstream.RetryAfter(err) < 59*time.Minute {
		t.Errorf("a registry that asks to wait: %v, for %v", err, upstream.RetryAfter(err))
	}
}

// TestHiddenIsDenied: at Docker Hub what is not there cannot be told from what is
// for others, so it must not be reported as missing.
func TestHiddenIsDenied(t *testing.T) {
	t.Parallel()
	s, _ := start(t, registrytest.DockerHub)
	if _, err := client(t, s, anonymous).Head(t.Context(), "acme/nope", "1"); !errors.Is(err, oci.ErrDenied) {
		t.Errorf("got %v, want ErrDenied", err)
	}
	if c := s.Counts(); c.Requests["GET token"] > 2 {
		t.Errorf("%d tokens were asked for", c.Requests["GET token"])
	}
}

// TestLibraryIsAdded: Docker Hub's official images have short names.
func TestLibraryIsAdded(t *testing.T) {
	t.Parallel()
	s, _ := start(t, registrytest.DockerHub)
	if _, err := client(t, s, anonymous).Head(t.Context(), "app", "v1"); err != nil {
		t.Error(err)
	}
	plain, _ := start(t, registrytest.Plain)
	if _, err := client(t, plain).Head(t.Context(), "app", "v1"); err != nil {
		t.Error("elsewhere a short name is the name:", err)
	}
}

// TestHeadIsNoPull: Docker Hub counts GET alone, and says what is left.
func TestHeadIsNoPull(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.DockerHub)
	s.Pulls(1)
	r := client(t, s, anonymous)
	for range 3 {
		if _, err := r.Head(t.Context(), app, "v1"); err != nil {
			t.Fatal(err)
		}
	}
	if b := r.Budget(); b.Limit != 1 || b.Remaining != 1 || b.Window != 6*time.Hour || b.Told.IsZero() {
		t.Errorf("budget %+v", b)
	}
	if _, _, err := r.Manifest(t.Context(), app, "v1"); err != nil {
		t.Fatal(err)
	}
	if b := r.Budget(); b.Remaining != 0 {
		t.Errorf("budget %+v after the last pull", b)
	}
	if _, _, err := r.Manifest(t.Context(), app, "v1"); !errors.Is(err, oci.ErrTooManyRequests) {
		t.Errorf("got %v, want ErrTooManyRequests", err)
	}
	if _, err := r.Head(t.Context(), app, "v1"); err != nil {
		t.Error("HEAD is free:", err)
	}
}

// TestRetryAfterIsShared: once a registry asked to wait, no client that knows sends
// it anything before the time is over.
func TestRetryAfterIsShared(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Plain)
	first, second := client(t, s), client(t, s)
	s.Break(registrytest.Fault{Status: 503, RetryAfter: time.Hour, Times: 1})
	if _, err := first.Head(t.Context(), app, "v1"); !errors.Is(err, oci.ErrTooManyRequests) {
		t.Fatal(err)
	}
	second.Heed(first.Budget())
	for _, r := range []*upstream.Registry{first, second} {
		if _, err := r.Head(t.Context(), app, "v1"); !errors.Is(err, oci.ErrTooManyRequests) || upstream.RetryAfter(err) < 59*time.Minute {
			t.Errorf("got %v, for %v", err, upstream.RetryAfter(err))
		}
	}
	if n := s.Counts().Requests["HEAD manifests"]; n != 1 {
		t.Errorf("%d requests, want the first alone", n)
	}
}

// TestHeadFallsBackToGet: where a registry says less than it should, the digest is
// computed from the bytes.
func TestHeadFallsBackToGet(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]registrytest.Fault{
		"no digest": {NoDigest: true},
		"no length": {NoLength: true},
		"no HEAD":   {Status: 405, Times: 1},
	} {
		t.Run(name, func(t *testing.T) {
			s, app := start(t, registrytest.Plain)
			r := client(t, s)
			want, err := r.Head(t.Context(), app, "v1")
			if err != nil {
				t.Fatal(err)
			}
			s.Break(fault)
			if got, err := r.Head(t.Context(), app, "v1"); err != nil || got.Digest != want.Digest || got.Size != want.Size {
				t.Errorf("got %+v, %v; want %+v", got, err, want)
			}
		})
	}
}

// TestSchema1IsRefused: in words that say what to do.
func TestSchema1IsRefused(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Plain)
	s.Manifest(app, "application/vnd.docker.distribution.manifest.v1+prettyjws", []byte(`{"schemaVersion":1,"fsLayers":[]}`), "old")
	if _, _, err := client(t, s).Manifest(t.Context(), app, "old"); !errors.Is(err, oci.ErrManifestInvalid) {
		t.Errorf("got %v, want ErrManifestInvalid", err)
	}
}

func TestManifestIsVerified(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Plain)
	real, other := digest.FromString("what was asked for"), s.Image(app, "arm64", []int{5})
	r := client(t, s)
	s.Tag(app, real.String(), other.Digest) // the fake looks here first
	if _, _, err := r.Manifest(t.Context(), app, real.String()); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("other bytes under a digest: %v", err)
	}
	s.Break(registrytest.Fault{NoDigest: true})
	if _, _, err := r.Manifest(t.Context(), app, real.String()); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("the same without a header: %v", err)
	}
}

// TestManifestOfAFileServer: the Content-Type is that of any file, and the manifest says itself
// what it is.
func TestManifestOfAFileServer(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Plain)
	r := client(t, s)
	want, body, err := r.Manifest(t.Context(), app, "v1")
	if err != nil {
		t.Fatal(err)
	}
	for _, mediaType := range []string{"application/json", "text/plain; charset=utf-8", "application/octet-stream"} {
		s.Manifest(app, mediaType, body, "v2")
		if got, _, err := r.Manifest(t.Context(), app, "v2"); err != nil || got.MediaType != oci.TypeImage || got.Digest != want.Digest {
			t.Errorf("%s: %+v, %v", mediaType, got, err)
		}
	}
}

// TestPageOfAProxy: what stands before the registry answers 200 with a page, such as one that
// asks for a login. That is no word of the registry.
func TestPageOfAProxy(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Plain)
	s.Manifest(app, "text/html", []byte("<html>Welcome on board</html>"), "v2")
	r := client(t, s)
	s.Break(registrytest.Fault{NoDigest: true})
	if _, err := r.Head(t.Context(), app, "v2"); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("HEAD: %v", err)
	}
	if _, _, err := r.Manifest(t.Context(), app, "v2"); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("GET: %v", err)
	}
}

func TestNewRefuses(t *testing.T) {
	for name, cfg := range map[string]upstream.Config{
		"nothing":             {},
		"no scheme":           {URL: "registry.example"},
		"another scheme":      {URL: "ftp://registry.example"},
		"a password in a URL": {URL: "https://ann:secret@registry.example"},
		"a query":             {URL: "https://registry.example?a=b"},
		"a path as a helper":  {Host: "registry.example", Helper: "../../bin/sh"},
		"a CA without any":    {Host: "registry.example", CA: []byte("hello")},
	} {
		if _, err := upstream.New(cfg); err == nil {
			t.Errorf("%s was taken", name)
		}
	}
}

// Large layers fill only their own slots: a tag and a small image do not wait for them.
func TestLargeBlobsDoNotDelayOthers(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Plain)
	r := client(t, s)
	hold := make(chan struct{})
	errs := make(chan error)
	s.Break(registrytest.Fault{Hold: hold, On: []string{"blobs"}, Times: 16})
	for i := range 20 {
		b := s.Blob(app, "application/octet-stream", slices.Repeat([]byte{byte(i)}, 100_000))
		b.Size = 1 << 30 // the slot depends on the size in the manifest
		go func() {
			body, _, err := r.Blob(t.Context(), app, b, 0)
			if err == nil {
				_, err = io.Copy(io.Discard, body)
				_ = body.Close()
			}
			errs <- err
		}()
	}
	for s.Counts().Bytes < 16*50_000 { // each stalls after half of its bytes
		time.Sleep(time.Millisecond)
	}
	mustFetch(t, r, app, layer(t, r, app, "v1"))
	mustFetch(t, r, app, s.Blob(app, "application/octet-stream", make([]byte, 2<<20)))
	if n := s.Counts().Requests["GET blobs"]; n != 16+2 {
		t.Errorf("%d requests for blobs, want 16 large ones and the 2 others", n)
	}
	close(hold)
	for range 20 {
		if err := <-errs; err != nil {
			t.Error(err)
		}
	}
}

// TestOneRequestPerTag: callers that ask while a request runs share its answer.
func TestOneRequestPerTag(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Plain)
	r := client(t, s)
	errs := make(chan error)
	for range 50 {
		go func() {
			_, err := r.Head(t.Context(), app, "v1")
			errs <- err
		}()
	}
	for range 50 {
		if err := <-errs; err != nil {
			t.Error(err)
		}
	}
	if n := s.Counts().AtOnce; n != 1 {
		t.Errorf("%d requests for one tag at once", n)
	}
}

// TestNothingIsCompressed: net/http would ask for gzip, and then hide how long the
// answer is.
func TestNothingIsCompressed(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if q.Header.Get("Accept-Encoding") != "" {
			t.Errorf("Accept-Encoding: %s", q.Header.Get("Accept-Encoding"))
		}
	}))
	defer s.Close()
	r, err := upstream.New(upstream.Config{URL: s.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	body, _, err := r.Blob(t.Context(), "app", oci.Descriptor{Digest: digest.FromString("a")}, 0)
	if err != nil {
		t.Fatal(err)
	}
	_ = body.Close()
}
