package auth_test

import (
	"bytes"
	"log/slog"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// TestProxyEndsTLS: clients that a proxy says speak https are not sent to http to
// log in, and where they would be sent to another host the log says so, once.
func TestProxyEndsTLS(t *testing.T) {
	n := house(t)
	var log bytes.Buffer
	n = newNode(t, n.agreed, n.clock, func(cfg *auth.Config) { cfg.Log = slog.New(slog.NewTextHandler(&log, nil)) })
	realm := func(headers ...string) string {
		r := show(http.MethodGet, "/v2/", nil)
		r.Host = "registry.example"
		for i := 0; i < len(headers); i += 2 {
			r.Header.Set(headers[i], headers[i+1])
		}
		realm, _, _ := strings.Cut(n.Challenge(r, oci.ErrUnauthorized), ",")
		return realm
	}
	for _, row := range []struct {
		headers []string
		want    string
	}{
		{nil, `Bearer realm="http://registry.example/v2/token"`},
		{[]string{"X-Forwarded-Proto", "https"}, `Bearer realm="https://registry.example/v2/token"`},
		{[]string{"Forwarded", "for=192.0.2.1;proto=https"}, `Bearer realm="https://registry.example/v2/token"`},
		{[]string{"X-Forwarded-Proto", "http, https"}, `Bearer realm="http://registry.example/v2/token"`},
	} {
		if got := realm(row.headers...); got != row.want {
			t.Errorf("%v: %s, want %s", row.headers, got, row.want)
		}
	}
	if log.Len() > 0 {
		t.Errorf("warned of nothing: %s", &log)
	}
	for range 2 {
		realm("X-Forwarded-Proto", "https", "X-Forwarded-Host", "other.example")
	}
	if strings.Count(log.String(), "--public-url") != 1 {
		t.Errorf("logged %q, want one line that names --public-url", &log)
	}
}

// TestPublicURLOnlyThroughProxy: a client that has bypassed the proxy logs in where it is, and a
// proxy that does not announce itself still gets the public URL.
func TestPublicURLOnlyThroughProxy(t *testing.T) {
	const public = "https://registry.example"
	n := house(t)
	plain := newNode(t, n.agreed, n.clock, func(cfg *auth.Config) { cfg.PublicURL = public })
	pod := newNode(t, n.agreed, n.clock, func(cfg *auth.Config) { cfg.PublicURL, cfg.DirectLogin = public, true })
	listed := newNode(t, n.agreed, n.clock, func(cfg *auth.Config) {
		cfg.PublicURL, cfg.TrustedProxies = public, []netip.Prefix{netip.MustParsePrefix("10.0.0.5/32")}
	})
	for name, row := range map[string]struct {
		n                    *node
		host, remote, header string
		minor                int
		want                 string
	}{
		"a silent proxy":                {plain, "127.0.0.1:5000", "10.0.0.5:1", "", 1, public},
		"a kubelet":                     {pod, "127.0.0.1:30500", "10.0.0.5:1", "", 1, "http://127.0.0.1:30500"},
		"an Ingress":                    {pod, "10.1.0.7:5000", "10.0.0.5:1", "X-Forwarded-For", 1, public},
		"a silent proxy in the cluster": {pod, "flotilla:5000", "10.0.0.5:1", "", 1, public},
		"nginx before a node port":      {pod, "10.0.0.9:30500", "10.0.0.5:1", "", 0, public},
		"a listed proxy":                {listed, "a.lan:5000", "10.0.0.5:1", "", 1, public},
		"not a listed proxy":            {listed, "a.lan:5000", "10.0.0.6:1", "", 1, "http://a.lan:5000"},
		"a TCP proxy":                   {listed, "registry.example", "10.0.0.6:1", "", 1, public},
	} {
		r := show(http.MethodGet, "/v2/", nil)
		r.Host, r.RemoteAddr, r.ProtoMajor, r.ProtoMinor = row.host, row.remote, 1, row.minor
		if row.header != "" {
			r.Header.Set(row.header, "192.0.2.1")
		}
		if got, _ := row.n.Origin(r); got != row.want {
			t.Errorf("%s: %s, want %s", name, got, row.want)
		}
	}
}
