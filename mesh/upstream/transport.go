package upstream

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

// Timeouts of one request. The timeout for a stalled body is set by whoever reads it.
const (
	responseHeaderTimeout = 30 * time.Second
	// blobHeaderTimeout is longer because a virus scanner or a caching proxy reads a whole blob
	// before it responds.
	blobHeaderTimeout = 2 * time.Minute
	// ackTimeout finds a dead connection long before blobHeaderTimeout. It outlasts the loss of one keep-alive.
	ackTimeout = 40 * time.Second
	// minSilence is how long a failed request must have waited to cast doubt on the idle connections.
	minSilence = 2 * time.Second
)

type proxyFunc = func(*http.Request) (*url.URL, error)

// guardedTransport sends requests to the registry and to the hosts that it refers to: token servers
// and blob storage. The operator chose only the registry's address. The other hosts must therefore
// not be loopback, link-local or cloud metadata addresses, or a registry could make this client call
// the machine's own services (SSRF).
type guardedTransport struct {
	registryURL *url.URL
	proxy       proxyFunc

	direct          *outbound.Transport // for the registry itself
	unshared        *outbound.Transport // like direct, with HTTP/1.1; see WithOwnConnection
	guarded         *outbound.Transport // for all other hosts; checks each address before it connects
	guardedUnshared *outbound.Transport // like guarded, with HTTP/1.1
	proxied         *outbound.Transport // for any host for which a proxy is configured

	borrowed         http.RoundTripper // Config.Borrowed, or nil
	hasReceiveWindow bool

	clientCertificate tls.Certificate // empty if there is none

	registryClass atomic.Int32 // the addressClass of the registry's address at the last connection
}

func newGuardedTransport(on network.Network, registryURL *url.URL, ca []byte, proxy proxyFunc) (*guardedTransport, error) {
	n := &guardedTransport{registryURL: registryURL, proxy: proxy}
	config, err := NewTLSConfig(ca)
	if err != nil {
		return nil, err
	}
	config.GetClientCertificate = selectClientCertificate
	if ip, err := netip.ParseAddr(registryURL.Hostname()); err == nil {
		n.registryClass.Store(int32(classifyIP(ip)))
	}
	n.direct = newTransport(on, config)
	n.direct.WrapConn = func(conn net.Conn) net.Conn {
		n.registryClass.Store(int32(classifyHostPort(conn.RemoteAddr().String())))
		return conn
	}
	n.unshared = newTransport(on, config)
	n.unshared.WrapConn = n.direct.WrapConn
	n.unshared.ForceAttemptHTTP2 = false

	n.guarded = newTransport(on, config)
	n.guarded.Dialer.CheckIP = n.checkDialAddress
	n.guardedUnshared = newTransport(on, config)
	n.guardedUnshared.Dialer.CheckIP = n.checkDialAddress
	n.guardedUnshared.ForceAttemptHTTP2 = false

	n.proxied = newTransport(on, config)
	n.proxied.Proxy = proxy
	return n, nil
}

// NewTLSConfig returns a configuration that trusts ca in addition to the system's roots.
func NewTLSConfig(ca []byte) (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if len(ca) == 0 {
		return config, nil
	}
	pool, err := x509.SystemCertPool()
	if err != nil {
		pool = x509.NewCertPool()
	}
	if !pool.AppendCertsFromPEM(ca) {
		return nil, errors.New("the CA has no certificate in PEM")
	}
	config.RootCAs = pool
	return config, nil
}

func newTransport(on network.Network, config *tls.Config) *outbound.Transport {
	t := on.NewTransport(network.External, config)
	t.Dialer.AckTimeout = ackTimeout
	t.ForceAttemptHTTP2 = true
	t.DisableCompression = true // transparent decompression would hide the length and change the bytes
	t.ExpectContinueTimeout = time.Second
	t.MaxIdleConnsPerHost = 2 * queue.MaxTransfers // lookups and blobs
	t.MaxIdleConns = 4 * queue.MaxTransfers
	t.MaxResponseHeaderBytes = 1 << 20
	return t
}

// setReceiveWindow applies Config.ReceiveWindow before the first request.
func (n *guardedTransport) setReceiveWindow(bytes int) {
	n.hasReceiveWindow = bytes != 0
	for _, t := range []*outbound.Transport{n.direct, n.guarded, n.proxied} {
		t.HTTP2.MaxReceiveBufferPerStream = bytes
	}
}

// setMeter applies Config.Meter before the first request.
func (n *guardedTransport) setMeter(meter *outbound.Meter) {
	if meter == nil {
		return
	}
	for _, t := range []*outbound.Transport{n.direct, n.unshared, n.guarded, n.guardedUnshared, n.proxied} {
		inspect := t.WrapConn
		t.WrapConn = func(conn net.Conn) net.Conn {
			if inspect != nil {
				conn = inspect(conn)
			}
			return meter.Wrap(conn)
		}
	}
}

func (n *guardedTransport) closeIdleConnections() {
	n.direct.CloseIdleConnections()
	n.unshared.CloseIdleConnections()
	n.guarded.CloseIdleConnections()
	n.guardedUnshared.CloseIdleConnections()
	n.proxied.CloseIdleConnections()
}

// isRegistryURL reports whether u has the registry's scheme, host and port. Only such URLs receive
// tokens.
func (n *guardedTransport) isRegistryURL(u *url.URL) bool {
	return isSameOrigin(u, n.registryURL)
}

func isSameOrigin(a, b *url.URL) bool {
	return a.Scheme == b.Scheme && strings.EqualFold(hostPort(a), hostPort(b))
}

func hostPort(u *url.URL) string {
	port := u.Port()
	if port == "" {
		port = map[string]string{"http": "80", "https": "443"}[u.Scheme]
	}
	return net.JoinHostPort(u.Hostname(), port)
}

var errHeaderTimeout = errors.New("timeout awaiting response headers")

// send sends req without following redirects, and waits for the response's headers until timeout.
// After a timeout it closes the idle connections too, because whatever broke one has probably
// broken all of them.
func (n *guardedTransport) send(req *http.Request, timeout time.Duration) (*http.Response, error) {
	return n.sendWithOptionalCert(req, timeout, n.isRegistryURL(req.URL))
}

// sendToTokenServer is send for a host that gets the client certificate, as it gets the password.
func (n *guardedTransport) sendToTokenServer(req *http.Request) (*http.Response, error) {
	return n.sendWithOptionalCert(req, responseHeaderTimeout, true)
}

// sendWithOptionalCert sends req, and fails if the response headers do not arrive within timeout. If
// isAuthenticated is set, a new connection presents the client certificate.
func (n *guardedTransport) sendWithOptionalCert(req *http.Request, timeout time.Duration, isAuthenticated bool) (*http.Response, error) {
	offer := &certificateOffer{}
	if isAuthenticated {
		offer.certificate = n.clientCertificate
	}
	ctx, cancel := context.WithCancelCause(context.WithValue(req.Context(), certificateOfferKey{}, offer))
	timer := time.AfterFunc(timeout, func() { cancel(context.DeadlineExceeded) })
	began := time.Now()
	resp, err := n.roundTrip(req.WithContext(ctx))
	if err != nil && time.Since(began) >= minSilence {
		n.closeIdleConnections()
	}
	if err != nil && ctx.Err() == nil {
		err = offer.addLikelyCause(err)
	}
	if !timer.Stop() {
		if err == nil {
			_ = resp.Body.Close()
		}
		n.closeIdleConnections()
		err = errHeaderTimeout
	}
	if err != nil {
		cancel(nil)
		return nil, err
	}
	resp.Body = &releasingBody{resp.Body, func() { cancel(nil) }}
	return resp, nil
}

type ownConnectionKey struct{}

// WithOwnConnection returns a context whose requests do not share a connection, as they would with HTTP/2. On a lossy
// link, each connection has its own congestion window. And a slow reader slows the link at once, where HTTP/2 would
// first buffer megabytes. It has no effect through a proxy, or with a Config.ReceiveWindow.
func WithOwnConnection(ctx context.Context) context.Context {
	return context.WithValue(ctx, ownConnectionKey{}, true)
}

func (n *guardedTransport) roundTrip(req *http.Request) (*http.Response, error) {
	isRegistry := n.isRegistryURL(req.URL)
	isUnshared := req.Context().Value(ownConnectionKey{}) != nil && req.URL.Scheme == "https" && !n.hasReceiveWindow
	if n.borrowed != nil && isRegistry && !isUnshared && req.Body == nil { // a body could not be sent twice
		if resp, err := n.borrowed.RoundTrip(req); err == nil || req.Context().Err() != nil {
			return resp, err
		}
	}
	proxyURL, err := n.proxy(req)
	switch {
	case err != nil:
		return nil, fmt.Errorf("choose a proxy: %w", err)
	case proxyURL != nil && !isRegistry && !n.allowsProxiedHost(req.URL.Hostname()):
		return nil, errLocalAddress
	case proxyURL != nil:
		return n.sendThroughProxy(req)
	case isRegistry && isUnshared:
		return n.unshared.RoundTrip(req)
	case isRegistry:
		return n.direct.RoundTrip(req)
	case isUnshared:
		return n.guardedUnshared.RoundTrip(req)
	}
	return n.guarded.RoundTrip(req)
}

// sendThroughProxy also recognises the proxy's demand for a login in plain HTTP, which has no tunnel. Any other status
// may then be the registry's own.
func (n *guardedTransport) sendThroughProxy(req *http.Request) (*http.Response, error) {
	resp, err := n.proxied.RoundTrip(req)
	if err == nil && resp.StatusCode == http.StatusProxyAuthRequired {
		_ = resp.Body.Close()
		return nil, outbound.ProxyError(resp.StatusCode)
	}
	return resp, err
}

// addressClass classifies an IP address by how local its meaning is.
type addressClass int32

const (
	classRoutable  addressClass = iota // public addresses, and the operator's private networks
	classLoopback                      // this machine
	classLinkLocal                     // the network segment of this machine
	classMetadata                      // a cloud's metadata service, which hands out this machine's credentials
)

var errLocalAddress = errors.New("the registry leads to a loopback, link-local or cloud metadata address, which is not allowed")

// checkDialAddress refuses a resolved address to which the registry may not refer.
func (n *guardedTransport) checkDialAddress(ip string) error {
	if !n.allowsClass(classifyHostPort(net.JoinHostPort(ip, "0"))) {
		return errLocalAddress
	}
	return nil
}

// allowsClass reports whether the registry may refer to an address of the given class. A local class
// is allowed only if the registry's own address is of that class.
func (n *guardedTransport) allowsClass(to addressClass) bool {
	return to == classRoutable || to == addressClass(n.registryClass.Load())
}

// allowsProxiedHost reports whether a request for host may go to a proxy. The proxy resolves names
// and applies its own rules, so only literal addresses are checked here. A host that looks numeric
// must be a well-formed address.
func (n *guardedTransport) allowsProxiedHost(host string) bool {
	if ip, err := netip.ParseAddr(host); err == nil {
		return n.allowsClass(classifyIP(ip))
	}
	return !endsInNumber(host)
}

// endsInNumber detects hosts such as 2130706433 or 0x7f.1, which some resolvers read as 127.0.0.1.
func endsInNumber(host string) bool {
	last := host[strings.LastIndexByte(strings.TrimSuffix(host, "."), '.')+1:]
	_, err := strconv.ParseUint(strings.TrimSuffix(last, "."), 0, 64)
	return err == nil
}

// CheckHost is the address guard for other clients whose host an operator chooses. It refuses link-local
// and cloud metadata addresses, and malformed ones. A name passes, so check its addresses when dialling.
func CheckHost(host string) error {
	ip, err := netip.ParseAddr(host)
	switch {
	case err != nil && endsInNumber(host):
		return fmt.Errorf("%.80s is neither a host name nor an IP address", host)
	case err == nil && (classifyIP(ip) == classLinkLocal || classifyIP(ip) == classMetadata):
		return fmt.Errorf("%.80s is a link-local or cloud metadata address, which is not allowed", host)
	}
	return nil
}

// classifyHostPort returns the class of an "ip:port" address.
func classifyHostPort(address string) addressClass {
	a, err := netip.ParseAddrPort(address)
	if err != nil {
		return classLoopback // an unparsable address counts as local, to be safe
	}
	return classifyIP(a.Addr())
}

// metadataAddresses are the addresses at which clouds serve a machine's credentials. After the
// common one come AWS containers, AWS over IPv6, Alibaba, Azure's host agent and Oracle's older
// service.
var metadataAddresses = []netip.Addr{
	netip.MustParseAddr("169.254.169.254"),
	netip.MustParseAddr("169.254.170.2"),
	netip.MustParseAddr("fd00:ec2::254"),
	netip.MustParseAddr("100.100.100.200"),
	netip.MustParseAddr("168.63.129.16"),
	netip.MustParseAddr("192.0.0.192"),
}

// nat64 is the IPv6 prefix through which IPv4 addresses can be reached (RFC 6052).
var nat64 = netip.MustParsePrefix("64:ff9b::/96")

func classifyIP(ip netip.Addr) addressClass {
	ip = ip.WithZone("").Unmap()
	if nat64.Contains(ip) {
		b := ip.As16()
		ip = netip.AddrFrom4([4]byte(b[12:]))
	}
	if slices.Contains(metadataAddresses, ip) {
		return classMetadata
	}
	switch {
	case ip.IsLoopback(), ip.IsUnspecified(): // a connection to the unspecified address reaches this machine
		return classLoopback
	case ip.IsLinkLocalUnicast(), ip.IsLinkLocalMulticast():
		return classLinkLocal
	}
	return classRoutable
}
