package idp

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
)

// These constants limit one request to a provider.
const (
	requestTimeout  = 10 * time.Second // including redirects and the body
	maxResponseSize = 1 << 20
	maxHeaderSize   = 64 << 10
	maxRedirects    = 3
	maxURLLength    = 512
)

// ClientOptions configure NewClient. The zero value is valid.
type ClientOptions struct {
	CA string // certificates in PEM to trust in addition to the system's
	// CheckHost, if set, can refuse the host of each URL, and each IP address before it is dialled.
	CheckHost func(host string) error

	// Network opens the connections. The zero value is the machine's network.
	Network network.Network
}

// NewClient returns an HTTP client for a provider. It limits the time and size of responses, and
// sends only requests whose URL passes CheckURL. It keeps no idle connections, so it needs no closing.
func NewClient(opts ClientOptions) (*http.Client, error) {
	tlsConfig := &tls.Config{MinVersion: tls.VersionTLS12}
	if opts.CA != "" {
		pool, err := x509.SystemCertPool()
		if err != nil {
			pool = x509.NewCertPool()
		}
		if !pool.AppendCertsFromPEM([]byte(opts.CA)) {
			return nil, errors.New("ca holds no certificate in PEM")
		}
		tlsConfig.RootCAs = pool
	}
	checkHost := opts.CheckHost
	if checkHost == nil {
		checkHost = func(string) error { return nil }
	}
	transport := opts.Network.NewTransport(network.External, tlsConfig)
	transport.Dialer.CheckIP = checkHost
	transport.Proxy = http.ProxyFromEnvironment
	transport.DisableKeepAlives = true
	transport.MaxResponseHeaderBytes = maxHeaderSize
	return &http.Client{Transport: boundedTransport{transport, checkHost}, Timeout: requestTimeout, CheckRedirect: checkRedirect}, nil
}

// checkRedirect follows only redirects of a GET, because a POST carries the client's secret.
func checkRedirect(next *http.Request, via []*http.Request) error {
	switch {
	case via[0].Method != http.MethodGet:
		return http.ErrUseLastResponse
	case len(via) > maxRedirects:
		return errors.New("the provider redirects too often")
	case via[0].URL.Scheme == "https" && next.URL.Scheme != "https":
		return errors.New("the provider redirects from HTTPS to HTTP")
	}
	return nil
}

// boundedTransport checks the URL of each request, and limits the body of its response.
type boundedTransport struct {
	next      http.RoundTripper
	checkHost func(host string) error
}

// RoundTrip implements http.RoundTripper.
func (t boundedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	err := requireHTTPSUnlessLoopback(req.URL)
	if err == nil {
		err = t.checkHost(req.URL.Hostname()) // with a proxy, the dialer sees only the proxy's address
	}
	if err != nil {
		if req.Body != nil {
			req.Body.Close()
		}
		return nil, err
	}
	resp, err := t.next.RoundTrip(req)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponseSize)
	}
	return resp, err
}

// CheckURL returns an error unless text can be the address of a provider or of one of its endpoints.
// Plain HTTP is allowed only on loopback, because an attacker who alters a response can forge logins.
func CheckURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || u.User != nil || u.Fragment != "" || len(text) > maxURLLength {
		return fmt.Errorf("the address must be a URL such as https://id.example, without a password, of at most %d bytes", maxURLLength)
	}
	return requireHTTPSUnlessLoopback(u)
}

func requireHTTPSUnlessLoopback(u *url.URL) error {
	ip, err := netip.ParseAddr(u.Hostname())
	isLoopback := u.Hostname() == "localhost" || (err == nil && ip.IsLoopback())
	if u.Scheme != "https" && (u.Scheme != "http" || !isLoopback) {
		return fmt.Errorf("the address of %.80q must start with https://", u.Host)
	}
	return nil
}
