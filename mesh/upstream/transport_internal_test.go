package upstream

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// serve runs h on loopback and counts what reaches it.
func serve(t *testing.T, h http.HandlerFunc) (s *httptest.Server, reached *atomic.Int32) {
	t.Helper()
	reached = new(atomic.Int32)
	s = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		reached.Add(1)
		h(w, q)
	}))
	t.Cleanup(s.Close)
	return s, reached
}

// behind returns a client of a registry that only a proxy knows, which plays it.
func behind(t *testing.T, cfg Config, registry http.HandlerFunc) *Registry {
	t.Helper()
	proxy, _ := serve(t, registry)
	at, err := url.Parse(proxy.URL)
	if err != nil {
		t.Fatal(err)
	}
	cfg.URL = "http://registry.invalid"
	r, err := newRegistry(cfg, func(q *http.Request) (*url.URL, error) {
		if q.URL.Hostname() == "127.0.0.1" || q.URL.Hostname() == "localhost" {
			return nil, nil // as http.ProxyFromEnvironment has it
		}
		return at, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

// TestTokenServerOnThisMachine: a registry elsewhere must not have the client ask
// what listens on loopback, whatever name it uses.
func TestTokenServerOnThisMachine(t *testing.T) {
	own, reached := serve(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, `{"token":"a"}`) })
	for _, realm := range []string{own.URL, strings.Replace(own.URL, "127.0.0.1", "localhost", 1)} {
		r := behind(t, Config{Username: "ann", Password: "secret"}, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("WWW-Authenticate", `Bearer realm="`+realm+`"`)
			w.WriteHeader(http.StatusUnauthorized)
		})
		if _, err := r.Head(t.Context(), "app", "v1"); !errors.Is(err, oci.ErrUnavailable) || !errors.Is(err, errLocalAddress) {
			t.Errorf("%s: got %v, want a refusal", realm, err)
		}
	}
	if reached.Load() != 0 {
		t.Error("it was asked")
	}
}

// TestRedirectToThisMachine: the same for storage, and for pages of a list.
func TestRedirectToThisMachine(t *testing.T) {
	own, reached := serve(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "private") })
	r := behind(t, Config{}, func(w http.ResponseWriter, q *http.Request) {
		if strings.HasSuffix(q.URL.Path, "/tags/list") {
			w.Header().Set("Link", "<"+own.URL+`/>; rel="next"`)
			_, _ = io.WriteString(w, `{"tags":["a"]}`)
			return
		}
		http.Redirect(w, q, own.URL, http.StatusTemporaryRedirect)
	})
	if _, _, err := r.Blob(t.Context(), "app", oci.Descriptor{Digest: digest.FromString("private")}, 0); !errors.Is(err, errLocalAddress) {
		t.Errorf("got %v, want a refusal", err)
	}
	var last error
	for _, err := range r.Tags(t.Context(), "app") {
		last = err
	}
	if !errors.Is(last, errLocalAddress) {
		t.Errorf("got %v, want a refusal", last)
	}
	if reached.Load() != 0 {
		t.Error("it was asked")
	}
}

// TestReach says which addresses mean something here alone. It connects to none.
func TestReach(t *testing.T) {
	for address, want := range map[string]addressClass{
		"93.184.215.14": classRoutable, "10.0.0.1": classRoutable, "192.168.1.1": classRoutable, "2001:db8::1": classRoutable, "fd00::1": classRoutable,
		"127.0.0.1": classLoopback, "127.255.0.9": classLoopback, "::1": classLoopback, "0.0.0.0": classLoopback, "::": classLoopback, "::ffff:127.0.0.1": classLoopback,
		"64:ff9b::7f00:1": classLoopback, "169.254.1.1": classLinkLocal, "fe80::1%eth0": classLinkLocal,
		"169.254.169.254": classMetadata, "::ffff:169.254.169.254": classMetadata, "64:ff9b::a9fe:a9fe": classMetadata, "fd00:ec2::254": classMetadata, "100.100.100.200": classMetadata,
		"169.254.170.2": classMetadata, "168.63.129.16": classMetadata, "192.0.0.192": classMetadata, "fd00:ec2::254%eth0": classMetadata, "ff02::1": classLinkLocal,
	} {
		if got := classifyIP(netip.MustParseAddr(address)); got != want {
			t.Errorf("%s has reach %d, want %d", address, got, want)
		}
	}
	if classifyHostPort("unreadable") != classLoopback {
		t.Error("what cannot be read would be dialled")
	}
}

// TestControl: a registry may lead to addresses of its own kind, and of no other.
func TestControl(t *testing.T) {
	addresses := map[addressClass]string{classRoutable: "10.0.0.1:80", classLoopback: "127.0.0.1:80", classLinkLocal: "[fe80::1%eth0]:80", classMetadata: "169.254.169.254:80"}
	for own := range addresses {
		var n guardedTransport
		n.registryClass.Store(int32(own))
		for to, address := range addresses {
			ip, _, _ := net.SplitHostPort(address)
			if err := n.checkDialAddress(ip); (err == nil) != (to == classRoutable || to == own) {
				t.Errorf("from reach %d to %s: %v", own, address, err)
			}
		}
	}
}

// TestMayName: a proxy dials by itself, so what it is asked for is looked at.
func TestMayName(t *testing.T) {
	var n guardedTransport
	for host, want := range map[string]bool{
		"storage.example": true, "storage.xn--p1ai": true, "s3.example.": true, "10.0.0.1": true,
		"169.254.169.254": false, "::1": false, "2130706433": false, "0x7f.1": false, "127.1": false, "127.1.": false, "0177.0.0.0x1": false,
		"0xffffffffffffffff": false, "a.1": false, "1.a": true, "s3": true, "storage.s3": true,
	} {
		if n.allowsProxiedHost(host) != want {
			t.Errorf("%s: %v", host, !want)
		}
	}
}

func TestOperatorMayNameLoopbackButNoLinkLocalHost(t *testing.T) {
	for host, want := range map[string]bool{
		"hooks.example":   true,
		"10.0.0.1":        true,
		"127.0.0.1":       true,
		"169.254.1.1":     false,
		"100.100.100.200": false,
		"2130706433":      false,
	} {
		if err := CheckHost(host); (err == nil) != want {
			t.Errorf("checking %s: got %v, want it allowed: %t", host, err, want)
		}
	}
}

func mustParseURL(t *testing.T, text string) *url.URL {
	t.Helper()
	u, err := url.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

func TestOriginIsSchemeHostAndPort(t *testing.T) {
	for _, c := range []struct {
		a, b string
		want bool
	}{
		{a: "https://a.example", b: "https://A.example:443/path", want: true},
		{a: "http://a.example", b: "http://a.example:80", want: true},
		{a: "https://a.example:5000", b: "http://a.example:5000"},
		{a: "https://a.example", b: "https://a.example:5000"},
		{a: "https://a.example", b: "https://b.a.example"},
	} {
		if got := isSameOrigin(mustParseURL(t, c.a), mustParseURL(t, c.b)); got != c.want {
			t.Errorf("%s and %s have the same origin: %t, want %t", c.a, c.b, got, c.want)
		}
	}
}

// pretendingStack opens no socket. It fails each dial that passes the dialer's check with the address in the error.
type pretendingStack struct{ network.Stack }

func (pretendingStack) LookupNetIP(context.Context, string, string) ([]netip.Addr, error) {
	return []netip.Addr{netip.MustParseAddr("192.0.2.3")}, nil
}

func (pretendingStack) DialWith(_ context.Context, dialer *net.Dialer, kind, address string) (net.Conn, error) {
	if dialer.Control != nil {
		if err := dialer.Control(kind, address, nil); err != nil {
			return nil, err
		}
	}
	return nil, errors.New("would dial " + address)
}

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(req *http.Request) (*http.Response, error) { return f(req) }

func TestEachRequestTakesItsOwnWay(t *testing.T) {
	const remote, local, proxy = "http://192.0.2.1", "http://127.0.0.1:5000", "http://192.0.2.9:3128"
	const otherRemote, otherLocal = "http://192.0.2.2", "http://127.0.0.1:5001"
	for _, c := range []struct {
		name, registry, target, proxy string
		hasBody, wantBorrowed         bool
		want                          string
	}{
		{name: "the registry", registry: remote, target: remote, wantBorrowed: true, want: "would dial 192.0.2.1:80"},
		{name: "a body for the registry", registry: remote, target: remote, hasBody: true, want: "would dial 192.0.2.1:80"},
		{name: "storage", registry: remote, target: otherRemote, want: "would dial 192.0.2.2:80"},
		{name: "storage with an odd name", registry: remote, target: "http://node.1", want: "would dial 192.0.2.3:80"},
		{name: "storage behind a proxy", registry: remote, target: otherRemote, proxy: proxy, want: "would dial 192.0.2.9:3128"},
		{name: "this machine", registry: remote, target: otherLocal, want: errLocalAddress.Error()},
		{name: "the proxy's machine", registry: remote, target: otherLocal, proxy: proxy, want: errLocalAddress.Error()},
		{name: "the storage of a local registry", registry: local, target: otherLocal, want: "would dial 127.0.0.1:5001"},
		{name: "the same behind a proxy", registry: local, target: otherLocal, proxy: proxy, want: "would dial 192.0.2.9:3128"},
		{name: "a registry with an odd name", registry: "http://node.1", target: "http://node.1", proxy: proxy, wantBorrowed: true, want: "would dial 192.0.2.9:3128"},
	} {
		chooseProxy := func(*http.Request) (*url.URL, error) {
			if c.proxy == "" {
				return nil, nil
			}
			return url.Parse(c.proxy)
		}
		n, err := newGuardedTransport(network.New(pretendingStack{}), mustParseURL(t, c.registry), nil, chooseProxy)
		if err != nil {
			t.Fatal(err)
		}
		isBorrowed := false
		n.borrowed = roundTripFunc(func(*http.Request) (*http.Response, error) {
			isBorrowed = true
			return nil, net.ErrClosed
		})
		req := &http.Request{URL: mustParseURL(t, c.target), Header: http.Header{}}
		if c.hasBody {
			req.Body = http.NoBody
		}

		for _, ctx := range []context.Context{t.Context(), WithOwnConnection(t.Context())} {
			_, err = n.roundTrip(req.WithContext(ctx))
			if err == nil || !strings.Contains(err.Error(), c.want) || isBorrowed != c.wantBorrowed {
				t.Errorf("%s: got %v after a borrowed connection: %t; want %q and %t", c.name, err, isBorrowed, c.want, c.wantBorrowed)
			}
		}
	}
}

// connTo only names its remote address.
type connTo struct {
	net.Conn
	address string
}

func (c connTo) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.address))
}

func TestNamedRegistryIsLocalOnlyWhileItsAddressIs(t *testing.T) {
	n := newOfflineClient(t, Config{URL: "https://a.invalid"}).transport
	for _, transport := range []*outbound.Transport{n.direct, n.unshared} {
		for _, step := range []struct {
			address string
			want    error
		}{
			{address: "127.0.0.1:443"},
			{address: "192.0.2.1:443", want: errLocalAddress},
		} {
			transport.WrapConn(connTo{address: step.address})
			if err := n.checkDialAddress("127.0.0.1"); !errors.Is(err, step.want) {
				t.Errorf("checking loopback after a connection to %s: got %v, want %v", step.address, err, step.want)
			}
		}
	}
}

func TestOwnCAIsTrustedBesideTheSystemRoots(t *testing.T) {
	ca, _ := registrytest.ClientCertificate(time.Now())
	want, err := x509.SystemCertPool()
	if err != nil {
		t.Skipf("this machine has no roots: %v", err)
	}
	want.AppendCertsFromPEM([]byte(ca))

	config, err := NewTLSConfig([]byte(ca))
	if err != nil {
		t.Fatal(err)
	}
	if !config.RootCAs.Equal(want) || config.MinVersion != tls.VersionTLS12 {
		t.Errorf("got all roots: %t, and at least %s; want all, and TLS 1.2", config.RootCAs.Equal(want), tls.VersionName(config.MinVersion))
	}
}

// TestOwnCAIsEnoughWithoutSystemRoots runs in a process of its own, since crypto/x509 reads the roots once.
func TestOwnCAIsEnoughWithoutSystemRoots(t *testing.T) {
	if os.Getenv("UPSTREAM_TEST_ROOTS") != "" {
		ca, _ := registrytest.ClientCertificate(time.Now())
		if config, err := NewTLSConfig([]byte(ca)); err != nil || config.RootCAs == nil {
			t.Errorf("with unreadable system roots: got %v, want a pool with the CA", err)
		}
		return
	}

	dir := t.TempDir() // cannot be read as a file, and has no certificates
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestOwnCAIsEnoughWithoutSystemRoots$")
	cmd.Env = append(os.Environ(), "UPSTREAM_TEST_ROOTS=1", "SSL_CERT_FILE="+dir, "SSL_CERT_DIR="+dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

func TestRequestWithoutAnOfferShowsNoCertificate(t *testing.T) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		if n := len(q.TLS.PeerCertificates); n > 0 {
			t.Errorf("the server got %d certificates, want none", n)
		}
	}))
	s.TLS = &tls.Config{ClientAuth: tls.RequestClientCert}
	s.StartTLS()
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, s.URL, nil)

	resp, err := newTLSClient(t, s).transport.roundTrip(req)
	if err != nil {
		t.Fatalf("asking a server that accepts client certificates: got %v, want a response", err)
	}
	_ = resp.Body.Close()
}

// TestNoPasswordWithoutTLS: a token server that a registry with TLS names must have
// TLS too. The registry's certificate is known by Config.CA alone.
func TestNoPasswordWithoutTLS(t *testing.T) {
	plain, reached := serve(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, `{"token":"a"}`) })
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("WWW-Authenticate", `Bearer realm="`+plain.URL+`"`)
		w.WriteHeader(http.StatusUnauthorized)
	}))
	defer s.Close()
	s.Config.ErrorLog = nil
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})
	r, err := New(Config{URL: s.URL, CA: ca, Username: "ann", Password: "secret"})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if _, err := r.Head(t.Context(), "app", "v1"); !errors.Is(err, oci.ErrUnavailable) || !strings.Contains(err.Error(), "without TLS") {
		t.Errorf("got %v", err)
	}
	if reached.Load() != 0 {
		t.Error("the token server was asked")
	}
}

// TestRedirectsSeeNoCredentials, not even on the registry's own host outside its API; and a
// token server's redirect to another host is followed by nobody.
func TestRedirectsSeeNoCredentials(t *testing.T) {
	var seen atomic.Int32
	other, reached := serve(t, func(w http.ResponseWriter, _ *http.Request) {})
	s, _ := serve(t, func(w http.ResponseWriter, q *http.Request) {
		_, _, basic := q.BasicAuth()
		switch {
		case strings.HasPrefix(q.URL.Path, "/moved"):
			if basic {
				seen.Add(1)
			}
			_, _ = io.WriteString(w, "blob")
		case q.URL.Path == "/token":
			http.Redirect(w, q, other.URL, http.StatusTemporaryRedirect)
		case strings.HasPrefix(q.URL.Path, "/v2/bearer/"):
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+q.Host+`/token"`)
			w.WriteHeader(http.StatusUnauthorized)
		case basic:
			http.Redirect(w, q, "/moved", http.StatusTemporaryRedirect)
		default:
			w.Header().Set("WWW-Authenticate", `Basic realm="here"`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	r, err := New(Config{URL: s.URL, Username: "ann", Password: "secret"})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	body, _, err := r.Blob(t.Context(), "app", oci.Descriptor{Digest: digest.FromString("blob")}, 0)
	if err != nil {
		t.Fatal(err)
	}
	_ = body.Close()
	if seen.Load() != 0 {
		t.Error("the redirect took the password along")
	}
	if _, err := r.Head(t.Context(), "bearer", "v1"); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
	if reached.Load() != 0 {
		t.Error("a token server's redirect was followed")
	}
}

// TestWhyUnreachable: an operator learns what there is to mend.
func TestWhyUnreachable(t *testing.T) {
	s := httptest.NewUnstartedServer(http.NotFoundHandler())
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.StartTLS()
	defer s.Close()
	r, err := New(Config{URL: s.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	_, untrusted := r.Head(t.Context(), "app", "v1")
	for want, err := range map[string]error{
		"its certificate is not trusted": untrusted,
		"its host name does not resolve": r.unreachableError(&net.DNSError{IsNotFound: true}),
	} {
		var known *oci.Error
		if !errors.As(err, &known) || !strings.Contains(known.Message, want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

// TestProxyFromEnvironment runs in a process of its own, since net/http reads the
// environment once.
func TestProxyFromEnvironment(t *testing.T) {
	if os.Getenv("UPSTREAM_TEST_PROXY") != "" {
		r, err := New(Config{URL: "http://registry.invalid"})
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		if _, err := r.HeadBlob(t.Context(), "app", digest.FromString("blob")); err != nil {
			t.Error(err)
		}
		return
	}
	proxy, reached := serve(t, func(w http.ResponseWriter, q *http.Request) {
		if q.URL.Host != "registry.invalid" {
			w.WriteHeader(http.StatusBadRequest)
		}
	})
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestProxyFromEnvironment$")
	cmd.Env = append(os.Environ(), "UPSTREAM_TEST_PROXY=1", "HTTP_PROXY="+proxy.URL, "http_proxy="+proxy.URL, "NO_PROXY=", "no_proxy=")
	if out, err := cmd.CombinedOutput(); err != nil || reached.Load() == 0 {
		t.Errorf("%v, %d requests at the proxy: %s", err, reached.Load(), out)
	}
}

// newTLSClient returns a client of s that trusts its certificate.
func newTLSClient(t *testing.T, s *httptest.Server) *Registry {
	t.Helper()
	t.Cleanup(s.Close)
	r, err := New(Config{URL: s.URL, CA: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

// A registry behind a proxy that ends TLS may name its own token server with http://.
func TestPlainRealmOnOwnHost(t *testing.T) {
	t.Parallel()
	r := newTLSClient(t, httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if q.URL.Path == "/token" {
			_, _ = io.WriteString(w, `{"token":"a"}`)
		} else if q.Header.Get("Authorization") != "Bearer a" {
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+q.Host+`/token"`)
			w.WriteHeader(http.StatusUnauthorized)
		}
	})))
	if _, err := r.HeadBlob(t.Context(), "app", digest.FromString("blob")); err != nil {
		t.Error(err)
	}
}

// deafListener accepts connections that can be made to swallow all bytes, as a hung balancer does.
type deafListener struct {
	net.Listener
	generation atomic.Int32 // connections from before the last increment are deaf
}

type deafConn struct {
	net.Conn
	listener   *deafListener
	generation int32
}

func (l *deafListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return deafConn{conn, l, l.generation.Load()}, err
}

func (c deafConn) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || c.generation == c.listener.generation.Load() {
			return n, err
		}
	}
}

func TestDeadHTTP2ConnectionIsReplaced(t *testing.T) {
	t.Parallel()
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		if q.ProtoMajor != 2 {
			t.Errorf("the protocol is %s", q.Proto)
		}
	}))
	listener := &deafListener{Listener: s.Listener}
	s.Listener, s.EnableHTTP2, s.Config.ErrorLog = listener, true, log.New(io.Discard, "", 0)
	s.StartTLS()
	r := newTLSClient(t, s)
	if h2 := r.transport.direct.HTTP2; h2 != nil {
		h2.SendPingTimeout, h2.PingTimeout = h2.SendPingTimeout/100, h2.PingTimeout/100
	}
	awaitSuccess := func() {
		for ctx, cancel := context.WithTimeout(t.Context(), responseHeaderTimeout/2); ; {
			if _, err := r.HeadBlob(ctx, "app", digest.FromString("blob")); err == nil {
				cancel()
				return
			} else if ctx.Err() != nil {
				t.Fatal(err)
			}
		}
	}
	awaitSuccess()
	listener.generation.Add(1)
	awaitSuccess()
}

// The timeout ends the wait for headers, but not a body that has begun.
func TestHeaderTimeout(t *testing.T) {
	proceed := make(chan struct{})
	s, _ := serve(t, func(w http.ResponseWriter, q *http.Request) {
		if q.URL.Path == "/begins" {
			_ = http.NewResponseController(w).Flush()
		}
		<-proceed
		_, _ = io.WriteString(w, "blob")
	})
	r, err := New(Config{URL: s.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	get := func(path string, timeout time.Duration) (*http.Response, error) {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, s.URL+path, nil)
		return r.transport.send(req, timeout)
	}
	resp, began := get("/begins", time.Minute)
	_, err = get("/hangs", time.Millisecond)
	close(proceed)
	if began != nil || !errors.Is(err, errHeaderTimeout) || !IsSilent(r.unreachableError(err)) {
		t.Fatalf("got %v and %v", began, err)
	}
	if body, err := readBody(resp, 10); string(body) != "blob" {
		t.Errorf("the other response has %q, %v", body, err)
	}
}
