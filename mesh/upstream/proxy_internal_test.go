package upstream

import (
	"errors"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestRefusalOfTheProxyIsNamed(t *testing.T) {
	t.Parallel()
	const closed = 0
	for _, row := range []struct {
		scheme string
		status int
		want   string
	}{
		{"https", http.StatusProxyAuthRequired, "the proxy has refused with 407 Proxy Authentication Required; check the login"},
		{"http", http.StatusProxyAuthRequired, "the proxy has refused with 407"},
		{"https", http.StatusForbidden, "the proxy has refused with 403 Forbidden"},
		{"https", http.StatusBadGateway, "the proxy has failed with 502"},
		{"https", closed, "the proxy does not answer"},
	} {
		t.Run(row.want, func(t *testing.T) {
			t.Parallel()
			proxy, _ := serve(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(row.status) })
			address := &url.URL{Scheme: "http", Host: proxy.Listener.Addr().String(), User: url.UserPassword("ann", "hidden")}
			if row.status == closed {
				proxy.Close()
			}
			r, err := newRegistry(Config{URL: row.scheme + "://registry.invalid"}, http.ProxyURL(address))
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			_, err = r.Head(t.Context(), "app", "v1")
			shown, ok := errors.AsType[*oci.Error](err)
			if !ok || !strings.Contains(shown.Message, row.want) || strings.Contains(err.Error(), "hidden") || !IsSilent(err) {
				t.Errorf("got %v", err)
			}
		})
	}
}
