package e2e

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// TestPasswordIsNotShown: no error has a part of a password that was not percent-encoded.
func TestPasswordIsNotShown(t *testing.T) {
	t.Parallel()
	l, addr := newLaptop(t, build(t)), reservePort(t)
	_, port, _ := strings.Cut(addr, ":")
	for _, password := range []string{"Secret#", "Secret/x", "Secret?", "Secret%zz", "Secret x", port + "/Secret"} {
		for _, command := range []string{"status", "images", "login"} {
			// Where the password is read as a port, the account is read as the host.
			out, err := l.run("", command, "--server", "https://localhost:"+password+"@"+addr)
			valid := strings.HasPrefix(password, port) && command != "login" // as a URL with a path
			if err == nil || valid == (exitCode(err) == commands.ExitUsage) || strings.Contains(out, "Secret") || !strings.Contains(out, "percent-encode") {
				t.Errorf("%s with %q: %v: %s", command, password, err, out)
			}
		}
	}
	other := httptest.NewServer(http.NotFoundHandler())
	defer other.Close()
	if out, err := l.run("", "status", "--server", other.URL+"/Secret@"+addr); err == nil || strings.Contains(out, "Secret") {
		t.Errorf("where something answers: %v: %s", err, out)
	}
}

// TestLoginFindsTLS: a server on this machine needs no scheme, and its certificate is verified.
func TestLoginFindsTLS(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	r.ok("user add ann --admin --password-stdin --secret-file " + r.secret)
	s := httptest.NewTLSServer(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: r.addr}))
	defer s.Close()
	host := s.Listener.Addr().String()
	r.no("login --user ann --password-stdin "+host, "--ca")
	r.ok("login --user ann --password-stdin --insecure-tls "+host, "logged in to "+s.URL)
	r.ok("logout "+host, "logged out of "+s.URL)
}
