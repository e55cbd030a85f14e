package e2e

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"
)

// TestWarningsAreShown: a command shows the warning of a node once, as text. The node is
// behind a proxy here, at a path with an @.
func TestWarningsAreShown(t *testing.T) {
	t.Parallel()
	r := newRegistry(t, "--open")
	r.push(indexOf("a"), "v1")
	for sent, want := range map[string]string{
		`299 - "data may be stale"`: "warning: data may be stale\n",
		`299 - "\x1b[2J"`:           `warning: "\x1b[2J"`,
	} {
		proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: r.addr})
		proxy.ModifyResponse = func(resp *http.Response) error {
			resp.Header.Set("Warning", sent)
			return nil
		}
		front := httptest.NewServer(http.StripPrefix("/team@hq", proxy))
		t.Cleanup(front.Close)
		if out := r.ok("images app:v1 --server "+front.URL+"/team@hq", "v1"); strings.Count(out, want) != 1 {
			t.Errorf("for %s the command says:\n%s", sent, out)
		}
	}
}
