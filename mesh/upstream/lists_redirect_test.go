package upstream_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// TestRedirectedReferrersKeepTransientFailures: a failure that may pass must not read as "no
// signatures". Only a web page means that the registry has no referrers API.
func TestRedirectedReferrersKeepTransientFailures(t *testing.T) {
	const webPath, registryPath = "/-/v2/packages/app", "/v2/app/referrers/x"
	answer := func(status int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			_, _ = io.WriteString(w, "<html>")
		}
	}
	for _, tc := range []struct {
		name, path string
		target     http.HandlerFunc
		want       error
	}{
		{"a web page", webPath, answer(http.StatusOK), nil},
		{"429 from a web host", webPath, answer(http.StatusTooManyRequests), nil},
		{"429 from a registry", registryPath, answer(http.StatusTooManyRequests), oci.ErrTooManyRequests},
		{"500 from a web host", webPath, answer(http.StatusInternalServerError), oci.ErrUnavailable},
		{"503 from a registry", registryPath, answer(http.StatusServiceUnavailable), oci.ErrUnavailable},
		{"no response", webPath, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, oci.ErrUnavailable},
		{"a truncated body", webPath, func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Content-Length", "9") }, oci.ErrUnavailable},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			other := httptest.NewServer(tc.target)
			defer other.Close()
			r := clientOf(t, func(w http.ResponseWriter, q *http.Request) {
				if strings.Contains(q.URL.Path, "/referrers/") {
					http.Redirect(w, q, other.URL+tc.path, http.StatusSeeOther)
					return
				}
				http.NotFound(w, q)
			})
			if _, err := r.Referrers(t.Context(), "app", digest.FromString("image")); !errors.Is(err, tc.want) {
				t.Errorf("got %v, want %v", err, tc.want)
			}
		})
	}
}
