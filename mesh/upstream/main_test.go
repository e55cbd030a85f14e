package upstream_test

import (
	"context"
	"io"
	"testing"

	"github.com/opencontainers/go-digest"
	"go.uber.org/goleak"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// start serves a fake that holds app, with an image of one layer tagged v1.
func start(t *testing.T, system registrytest.System) (s *registrytest.Server, app string) {
	t.Helper()
	s, err := registrytest.Start(system)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	app = s.Name("app")
	s.Image(app, "amd64", []int{300_000}, "v1")
	return s, app
}

// client returns one of a fake, with its account.
func client(t *testing.T, s *registrytest.Server, changes ...func(*upstream.Config)) *upstream.Registry {
	t.Helper()
	cfg := upstream.Config{Host: s.Host, URL: s.URL, Version: "1.2.3"}
	cfg.Username, cfg.Password = s.Account()
	for _, change := range changes {
		change(&cfg)
	}
	r, err := upstream.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

// anonymous takes the account away.
func anonymous(cfg *upstream.Config) { cfg.Username, cfg.Password = "", "" }

// layer returns the last layer of an image.
func layer(t *testing.T, r *upstream.Registry, name, reference string) oci.Descriptor {
	t.Helper()
	m, _, err := r.Manifest(t.Context(), name, reference)
	if err != nil {
		t.Fatal(err)
	}
	return m.Blobs[len(m.Blobs)-1]
}

// fetch reads a blob as package disk does: from the offset reached, until all that
// its manifest promises is here. It returns how often it asked.
func fetch(ctx context.Context, r *upstream.Registry, name string, want oci.Descriptor) (got digest.Digest, asked int, err error) {
	h := want.Digest.Algorithm().Digester()
	for off := int64(0); off < want.Size; {
		asked++
		body, _, err := r.Blob(ctx, name, want, off)
		if err != nil {
			return "", asked, err
		}
		n, _ := io.Copy(h.Hash(), io.LimitReader(body, want.Size-off))
		_ = body.Close()
		if n == 0 {
			return "", asked, io.ErrNoProgress
		}
		off += n
	}
	return h.Digest(), asked, nil
}

// mustFetch is fetch where nothing may fail.
func mustFetch(t *testing.T, r *upstream.Registry, name string, want oci.Descriptor) (asked int) {
	t.Helper()
	got, asked, err := fetch(t.Context(), r, name, want)
	if err != nil {
		t.Fatalf("after %d requests: %v", asked, err)
	}
	if got != want.Digest {
		t.Errorf("got the bytes of %s, want %s", got, want.Digest)
	}
	return asked
}

// noStrays fails where a credential went to the wrong place.
func noStrays(t *testing.T, s *registrytest.Server) {
	t.Helper()
	if strays := s.Counts().Strays; len(strays) > 0 {
		t.Errorf("stray credentials: %q", strays)
	}
}
