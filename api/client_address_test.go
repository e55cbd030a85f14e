package api_test

import (
	"encoding/json"
	"log/slog"
	"net/http/httptest"
	"net/netip"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestTrustedProxies(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		audit := new(lines)
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
			cfg.Audit = slog.New(slog.NewJSONHandler(audit, nil))
			cfg.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
		})
		send := func(method, path, from string, forwardedFor ...string) int {
			r, w := httptest.NewRequest(method, path, nil), httptest.NewRecorder()
			r.RemoteAddr, r.Header["X-Forwarded-For"] = from, forwardedFor
			n.handler.ServeHTTP(w, r)
			return w.Code
		}
		const proxy = "10.0.0.1:999"
		for _, c := range []struct {
			from          string
			header        []string
			remote, proxy string
		}{
			{proxy, []string{"192.0.2.7"}, "192.0.2.7", proxy},
			{proxy, []string{"198.51.100.1, 192.0.2.7, 10.0.0.2"}, "192.0.2.7", proxy},
			{proxy, []string{"198.51.100.1", "[2001:db8::1]:443"}, "2001:db8::1", proxy},
			{proxy, []string{"192.0.2.7, unknown, 10.0.0.2"}, "10.0.0.2", proxy},
			{proxy, []string{"<script>"}, proxy, ""},
			{proxy, nil, proxy, ""},
			{"192.0.2.9:999", []string{"192.0.2.7"}, "192.0.2.9:999", ""},
		} {
			before := len(audit.String())
			send("DELETE", "/v2/app/manifests/v1", c.from, c.header...)
			var got struct{ Remote, Proxy string }
			if err := json.Unmarshal([]byte(audit.String()[before:]), &got); err != nil || got.Remote != c.remote || got.Proxy != c.proxy {
				t.Errorf("%q from %s: got %+v, %v", c.header, c.from, got, err)
			}
		}

		// Each client behind the proxy has a rate limit of its own.
		n.apply(t, "limits: {addressRequests: 0.01}")
		for i, c := range []struct {
			client string
			status int
		}{{"192.0.2.1", 200}, {"192.0.2.1", 429}, {"192.0.2.2", 200}} {
			if got := send("GET", "/v2/_catalog", proxy, c.client); got != c.status {
				t.Errorf("request %d: got %d, want %d", i, got, c.status)
			}
		}
	})
}
