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
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// clientOf returns a client of a registry that handler plays.
func clientOf(t *testing.T, handler http.HandlerFunc) *upstream.Registry {
	t.Helper()
	s := httptest.NewServer(handler)
	t.Cleanup(s.Close)
	r, err := upstream.New(upstream.Config{URL: s.URL})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

func TestListIsBoundedAcrossPages(t *testing.T) {
	var pages atomic.Int32
	annotation := strings.Repeat("x", 3<<20)
	r := clientOf(t, func(w http.ResponseWriter, q *http.Request) {
		page := pages.Add(1)
		if page < 10 {
			w.Header().Set("Link", fmt.Sprintf(`<%s?page=%d>; rel="next"`, q.URL.Path, page))
		}
		fmt.Fprintf(w, `{"manifests":[{"digest":%q,"annotations":{"a":"%s"}}]}`, digest.FromString(fmt.Sprint(page)), annotation)
	})
	list, err := r.Referrers(t.Context(), "app", digest.FromString("image"))
	if !errors.Is(err, oci.ErrUnavailable) || !strings.Contains(err.Error(), "more than 8 MiB") || pages.Load() != 3 {
		t.Errorf("%d referrers from %d pages, %v", len(list), pages.Load(), err)
	}
}

// TestListIsDecodedEntryByEntry: a page of tiny entries is refused before they are all decoded.
func TestListIsDecodedEntryByEntry(t *testing.T) {
	const entries = 2 << 20
	page := `{"manifests":[` + strings.Repeat("0,", entries) + `0]}`
	r := clientOf(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, page) })
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := r.Referrers(t.Context(), "app", digest.FromString("image"))
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; err == nil || allocated > 16*uint64(len(page)) {
		t.Errorf("a page of %d bytes took %d, %v", len(page), allocated, err)
	}

	r = clientOf(t, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"repositories":[`+strings.Repeat(`"",`, 100_000)+`""]}`)
	})
	var last error
	for _, err := range r.Repositories(t.Context()) {
		last = err
	}
	if !errors.Is(last, oci.ErrUnavailable) {
		t.Errorf("a page of too many invalid names: %v", last)
	}
}

func TestListMayBeNull(t *testing.T) {
	for page, isValid := range map[string]bool{`{"tags":null}`: true, `{}`: true, `{"tags":null,"tags":["a"]}`: false} {
		var last error
		for _, err := range clientOf(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, page) }).Tags(t.Context(), "app") {
			last = err
		}
		if (last == nil) != isValid {
			t.Errorf("%s: %v", page, last)
		}
	}
}

func TestHelperOutputIsBounded(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the helper is a shell script")
	}
	s, app := start(t, registrytest.Amazon)
	user, password := s.Account()
	dir := t.TempDir()
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	for name, padding := range map[string]int{"short": 1, "long": 2 << 20} {
		script := fmt.Sprintf("#!/bin/sh\necho '{\"Username\":%q,\"Secret\":%q}'\nprintf '%%%ds' ''\n", user, password, padding)
		if err := os.WriteFile(filepath.Join(dir, "docker-credential-"+name), []byte(script), 0o700); err != nil {
			t.Fatal(err)
		}
		r := client(t, s, anonymous, func(cfg *upstream.Config) { cfg.Helper = name })
		if _, err := r.Head(t.Context(), app, "v1"); (err == nil) != (name == "short") {
			t.Errorf("%s output: %v", name, err)
		}
	}
}
