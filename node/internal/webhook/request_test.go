package webhook

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func openTestEndpoint(t *testing.T, s *Service, w admin.Webhook) *endpoint {
	p, err := s.openEndpoint(&hook{record: record{Webhook: w}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.close)
	p.transport.Proxy = nil
	return p
}

// TestLocalAddressesAreRefused uses a dialer that only pretends to resolve a name, and opens no socket.
func TestLocalAddressesAreRefused(t *testing.T) {
	for ip, isRefused := range map[string]bool{
		"169.254.169.254": true, "169.254.1.1": true, "fe80::1%eth0": true, "::ffff:169.254.1.1": true, "64:ff9b::a9fe:101": true, "fd00:ec2::254": true,
		"10.1.2.3": false, "127.0.0.1": false, "2001:db8::1": false,
	} {
		s := New(Config{Network: network.New(resolvingStack{ip: ip})})
		got := openTestEndpoint(t, s, admin.Webhook{URL: "http://receiver.invalid/"}).post(t.Context(), nil, cloudEventsMediaType)
		if strings.Contains(got.failure, "link-local") != isRefused || strings.Contains(got.failure, "would connect") == isRefused {
			t.Errorf("%s: %s", ip, got.failure)
		}
	}
}

// resolvingStack resolves every name to ip, and never connects.
type resolvingStack struct {
	network.Stack
	ip string
}

func (s resolvingStack) LookupNetIP(context.Context, string, string) ([]netip.Addr, error) {
	return []netip.Addr{netip.MustParseAddr(s.ip)}, nil
}

func (s resolvingStack) DialWith(_ context.Context, dialer *net.Dialer, _, _ string) (net.Conn, error) {
	if err := dialer.Control("tcp", net.JoinHostPort(s.ip, "80"), nil); err != nil {
		return nil, err
	}
	return nil, errors.New("would connect")
}

// TestFailuresKeepTheURLSecret, also if the receiver repeats it.
func TestFailuresKeepTheURLSecret(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		server := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body) // only then does the server notice a closed connection
			switch r.URL.Path {
			case "/hang":
				<-r.Context().Done()
			case "/cut":
				panic(http.ErrAbortHandler)
			case "/redirect":
				http.Redirect(w, r, "/moved?"+r.URL.RawQuery, http.StatusTemporaryRedirect)
			case "/echo":
				if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
					fmt.Fprintf(conn, "POST %s HTTP/1.1\r\n\r\n", r.RequestURI)
					conn.Close()
				}
			default:
				http.Error(w, r.RequestURI, http.StatusForbidden)
			}
		}))
		defer server.Close()
		for path, want := range map[string]string{"/hang": "did not answer within", "/cut": "closed the connection", "/redirect": "not followed", "/echo": "not valid HTTP", "/": "403 Forbidden"} {
			timeout := patience
			if path == "/hang" {
				timeout = 20 * time.Millisecond
			}
			p := openTestEndpoint(t, New(Config{Network: network.New(simnet.Of(t)), Timing: Timing{RequestTimeout: timeout}}), admin.Webhook{URL: server.URL + path + "?token=hunter2"})
			if got := p.post(t.Context(), []byte("{}"), cloudEventsMediaType); !strings.Contains(got.failure, want) || strings.Contains(got.failure, "hunter2") {
				t.Errorf("%s: %s", path, got.failure)
			}
		}
	})
}

func TestPrivateCA(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		server := simnet.Of(t).NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		server.Config.ErrorLog = log.New(io.Discard, "", 0)
		simnet.Of(t).StartTLS(server)
		defer server.Close()
		s := New(Config{Network: network.New(simnet.Of(t)), Timing: Timing{RequestTimeout: patience}})
		if got := openTestEndpoint(t, s, admin.Webhook{URL: server.URL}).post(t.Context(), nil, cloudEventsMediaType); !strings.Contains(got.failure, "certificate") {
			t.Errorf("without the CA: %+v", got)
		}
		ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
		if got := openTestEndpoint(t, s, admin.Webhook{URL: server.URL, CA: string(ca)}).post(t.Context(), nil, cloudEventsMediaType); got.failure != "" {
			t.Errorf("with the CA: %+v", got)
		}
	})
}

func TestPlainWebhookUsesTheProxyAndSendsNoCredentials(t *testing.T) {
	p, err := New(Config{}).openEndpoint(&hook{record: record{Webhook: admin.Webhook{URL: "https://a.invalid"}}})
	if err != nil {
		t.Fatal(err)
	}
	if p.transport.Proxy == nil {
		t.Error("requests would bypass the proxy of the environment")
	}

	req, err := p.newRequest(t.Context(), nil, cloudEventsMediaType)
	if err != nil {
		t.Fatal(err)
	}
	if req.Header.Get("Authorization") != "" || req.Header.Get("X-Signature") != "" {
		t.Errorf("a webhook without a login or a secret sends %v, want no credentials", req.Header)
	}
}

func TestFailureIsOnePrintableLine(t *testing.T) {
	if got, want := new(endpoint).describeError(t.Context(), errors.New("a \"b\"\nc\x1b")), `a "b" c `; got != want {
		t.Errorf("an error with control characters is described as %q, want %q", got, want)
	}
}
