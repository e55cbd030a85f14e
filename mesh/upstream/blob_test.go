package upstream_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/node/disk"
)

// TestBlobResumes: wherever a connection breaks, the next request begins there, at
// every system, and asks the registry for a new URL.
func TestBlobResumes(t *testing.T) {
	t.Parallel()
	for _, system := range registrytest.Systems() {
		t.Run(string(system), func(t *testing.T) {
			s, app := start(t, system)
			r := client(t, s)
			want := layer(t, r, app, "v1")
			s.Break(registrytest.Fault{Cut: 100_000})
			if asked := mustFetch(t, r, app, want); asked != 4 {
				t.Errorf("%d requests for four pieces", asked)
			}
			if n := s.Counts().Requests["GET blobs"]; n != 4 {
				t.Errorf("the registry was asked %d times, want each time", n)
			}
			if crossings := s.Counts().Sent[want.Digest]; crossings != 1 {
				t.Errorf("the blob crossed %.2f times", crossings)
			}
			noStrays(t, s)
		})
	}
}

// TestTokenEndsDuringBlob: a long blob outlives its token, or at Amazon the password.
func TestTokenEndsDuringBlob(t *testing.T) {
	t.Parallel()
	for _, system := range []registrytest.System{registrytest.GitLab, registrytest.DockerHub, registrytest.Harbor} {
		t.Run(string(system), func(t *testing.T) {
			s, app := start(t, system)
			r := client(t, s)
			want := layer(t, r, app, "v1")
			body, _, err := r.Blob(t.Context(), app, want, 0)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := io.CopyN(io.Discard, body, 1000); err != nil {
				t.Fatal(err)
			}
			_ = body.Close()
			s.Expire()
			if body, _, err = r.Blob(t.Context(), app, want, 1000); err != nil {
				t.Fatal(err)
			}
			defer body.Close()
			if n, err := io.Copy(io.Discard, body); n != want.Size-1000 || err != nil {
				t.Errorf("got %d bytes, %v", n, err)
			}
			if n := s.Counts().Tokens; n != 2 {
				t.Errorf("%d tokens, want 2", n)
			}
			noStrays(t, s)
		})
	}
}

// TestRangeIgnored: the beginning comes again, and is skipped.
func TestRangeIgnored(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.DockerHub)
	r := client(t, s)
	want := layer(t, r, app, "v1")
	s.Break(registrytest.Fault{Cut: 100_000, On: []string{"storage"}, Times: 1})
	body, _, err := r.Blob(t.Context(), app, want, 0)
	if err != nil {
		t.Fatal(err)
	}
	n, err := io.Copy(io.Discard, body)
	_ = body.Close()
	if n != 100_000 || err == nil {
		t.Fatalf("%d bytes, %v: the connection should have broken", n, err)
	}
	s.Break(registrytest.Fault{NoRange: true})
	body, size, err := r.Blob(t.Context(), app, want, n)
	if err != nil {
		t.Fatal(err)
	}
	defer body.Close()
	if rest, err := io.Copy(io.Discard, body); err != nil || n+rest != want.Size || size != want.Size {
		t.Errorf("%d + %d bytes of %d, %v", n, rest, size, err)
	}
}

// TestRangeRefused: some registries send only ranges that have an end, as the one of
// go-containerregistry does, and some none.
func TestRangeRefused(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		refused func(string) bool
		most    float64 // times that the blob may cross
	}{
		"without an end": {func(span string) bool { return strings.HasSuffix(span, "-") }, 1},
		"all":            {func(string) bool { return true }, 1.5},
	} {
		t.Run(name, func(t *testing.T) {
			s, app := start(t, registrytest.DockerHub)
			r := client(t, s)
			want := layer(t, r, app, "v1")
			s.Break(registrytest.Fault{Cut: 200_000, Unsatisfiable: row.refused, On: []string{"storage"}, Times: 1})
			body, _, err := r.Blob(t.Context(), app, want, 0)
			if err != nil {
				t.Fatal(err)
			}
			n, err := io.Copy(io.Discard, body)
			_ = body.Close()
			if n != 200_000 || err == nil {
				t.Fatalf("%d bytes, %v: the connection should have broken", n, err)
			}
			s.Break(registrytest.Fault{Unsatisfiable: row.refused})
			if body, _, err = r.Blob(t.Context(), app, want, n); err != nil {
				t.Fatal(err)
			}
			defer body.Close()
			if rest, err := io.Copy(io.Discard, body); err != nil || n+rest != want.Size {
				t.Errorf("%d + %d bytes of %d, %v", n, rest, want.Size, err)
			}
			if crossed := s.Counts().Sent[want.Digest]; crossed > row.most+0.2 {
				t.Errorf("the blob crossed %.2f times", crossed)
			}
		})
	}
}

// TestNoLengthIsTrusted: what the manifest says holds, whatever the answer does.
func TestNoLengthIsTrusted(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.GitLab)
	r := client(t, s)
	want := layer(t, r, app, "v1")
	size := func() int64 {
		body, size, err := r.Blob(t.Context(), app, want, 0)
		if err != nil {
			t.Fatal(err)
		}
		_ = body.Close()
		return size
	}
	s.Break(registrytest.Fault{NoLength: true})
	if got := size(); got != -1 {
		t.Errorf("size %d where none is told", got)
	}
	mustFetch(t, r, app, want)
	s.Break(registrytest.Fault{Truncate: 10})
	if got := size(); got != want.Size-10 {
		t.Errorf("size %d", got)
	}
	if _, _, err := fetch(t.Context(), r, app, want); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("beyond the end of a short blob: %v", err)
	}
}

// TestHeadBlob: a signed URL is good for one method, so HEAD asks for its own.
func TestHeadBlob(t *testing.T) {
	t.Parallel()
	for _, system := range registrytest.Systems() {
		s, app := start(t, system)
		r := client(t, s)
		want := layer(t, r, app, "v1")
		if size, err := r.HeadBlob(t.Context(), app, want.Digest); size != want.Size || err != nil {
			t.Errorf("%s: %d, %v; want %d", system, size, err, want.Size)
		}
		if len(s.Counts().Sent) > 0 && system != registrytest.AmazonPublic { // which answers only GET
			t.Errorf("%s: bytes were sent", system)
		}
		s.Reset()
		s.Break(registrytest.Fault{NoLength: true}) // as through many proxies
		if size, err := r.HeadBlob(t.Context(), app, want.Digest); size != want.Size || err != nil {
			t.Errorf("%s, which tells no length: %d, %v; want %d", system, size, err, want.Size)
		}
		if n := s.Counts().Bytes; n > 1 {
			t.Errorf("%s: %d bytes were sent", system, n)
		}
	}
}

// TestFill: a Blob is what package disk downloads from, and with it no wrong byte is
// taken for the blob.
func TestFill(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		fault registrytest.Fault
		whole bool
	}{
		"well":      {registrytest.Fault{}, true},
		"cut":       {registrytest.Fault{Cut: 70_000}, true},
		"corrupt":   {registrytest.Fault{Corrupt: true}, false},
		"truncated": {registrytest.Fault{Truncate: 10}, false},
	} {
		t.Run(name, func(t *testing.T) {
			s, app := start(t, registrytest.Quay)
			r := client(t, s)
			want := layer(t, r, app, "v1")
			store, err := disk.Open(disk.Config{Dir: t.TempDir()})
			if err != nil {
				t.Fatal(err)
			}
			defer store.Close()
			s.Break(row.fault)
			err = store.Obtain(t.Context(), want.Digest, func(ctx context.Context, off int64) (io.ReadCloser, int64, error) {
				return r.Blob(ctx, app, want, off)
			})
			if (err == nil) != row.whole {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestRangeMustStartAtItsOffset(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		status       int
		contentRange string
		isValid      bool
	}{
		{http.StatusPartialContent, "bytes 4-7/10", true},
		{http.StatusPartialContent, "bytes 3-7/10", false},
		{http.StatusPartialContent, "bytes 5-7/10", false},
		{http.StatusPartialContent, "", false},
		{http.StatusOK, "bytes 4-7/10", false},
	} {
		r := clientOf(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Range", row.contentRange)
			w.WriteHeader(row.status)
		})

		body, err := r.Range(t.Context(), "app", digest.FromString("blob"), 4, 8)
		if err == nil {
			_ = body.Close()
		}
		if (err == nil) != row.isValid {
			t.Errorf("the bytes from 4 on, answered with %d and %q: got %v, want it valid: %t", row.status, row.contentRange, err, row.isValid)
		}
	}
}

func TestDeltaMustReachBeyondItsOffset(t *testing.T) {
	t.Parallel()
	for size, isValid := range map[string]bool{"5": true, "4": false, "3": false, "": false} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("IM", "delta")
			w.Header().Set(oci.SizeHeader, size)
			w.WriteHeader(http.StatusIMUsed)
		}))
		t.Cleanup(s.Close)

		r, err := upstream.New(upstream.Config{URL: s.URL, Mesh: "own", IsCurrentMesh: true})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(r.Close)

		body, _, _, err := r.Delta(t.Context(), "app", oci.Descriptor{Digest: digest.FromString("blob")}, 4, http.Header{"A-Im": {"delta"}}, nil)
		if err == nil {
			_ = body.Close()
		}
		if (err == nil) != isValid {
			t.Errorf("the bytes from 4 on, answered with a delta to the size %q: got %v, want it valid: %t", size, err, isValid)
		}
	}
}
