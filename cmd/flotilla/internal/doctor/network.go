package doctor

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// maxAddresses is how many addresses of a name are tried.
const maxAddresses = 16

const proxyRemedy = "correct HTTPS_PROXY and HTTP_PROXY, or add %s to NO_PROXY; the daemons of docker and containerd have their own variables"

// firstHop returns the server that this machine connects to.
func (d *doctor) firstHop() *url.URL { return cmp.Or(d.proxy, &d.server) }

func (d *doctor) checkName(ctx context.Context) []finding {
	var err error
	if d.proxy, err = d.chooseProxy(d.newRequest(http.MethodGet, "/v2/")); err != nil { // err may quote a password
		return one(fault("forward-proxy", "the proxy variables are invalid").withRemedy(proxyRemedy, d.server.Hostname()))
	}
	host := d.firstHop().Hostname()
	d.addresses, err = d.resolve(ctx, host)
	dnsErr, _ := errors.AsType[*net.DNSError](err)
	switch {
	case err != nil && d.proxy != nil:
		return one(fault("forward-proxy", "the name of the proxy does not resolve: %v", err).withRemedy(proxyRemedy, d.server.Hostname()))
	case dnsErr != nil && dnsErr.IsNotFound:
		return one(fault("name-unknown", "DNS does not know %s", host).withRemedy("check the spelling, and whether the name needs a VPN or an entry in /etc/hosts"))
	case err != nil:
		return one(fault("dns-failure", "DNS does not answer for %s: %v", host, err).withRemedy("check the network, and the name servers in /etc/resolv.conf"))
	case d.proxy != nil:
		return one(passed("the proxy %s resolves %s", d.proxy.Host, d.server.Hostname()))
	case net.ParseIP(host) != nil:
		return one(passed("%s is an address", host))
	}
	return one(passed("%s is %s", host, strings.Join(d.addresses, ", ")))
}

func (d *doctor) resolve(ctx context.Context, host string) ([]string, error) {
	if net.ParseIP(host) != nil {
		return []string{host}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	addresses, err := d.lookupHost(ctx, host)
	return addresses[:min(len(addresses), maxAddresses)], err
}

// checkConnection tries every address, because one dead address of several makes only some pulls fail.
func (d *doctor) checkConnection(ctx context.Context) []finding {
	_, port, _ := net.SplitHostPort(hostAndPort(d.firstHop()))
	errs := make([]error, len(d.addresses))
	var wg sync.WaitGroup
	for i, address := range d.addresses {
		wg.Go(func() {
			var conn net.Conn
			conn, errs[i] = d.network.Stack().DialWith(ctx, &net.Dialer{Timeout: d.timeout}, "tcp", net.JoinHostPort(address, port))
			if errs[i] == nil {
				_ = conn.Close()
			}
		})
	}
	wg.Wait()
	var open, closed []string
	for i, address := range d.addresses {
		if errs[i] == nil {
			open = append(open, address)
		} else {
			closed = append(closed, address)
		}
	}
	d.addresses = open
	target := hostAndPort(d.firstHop())
	switch err := cmp.Or(errs...); {
	case len(open) == 0 && d.proxy != nil:
		return one(fault("forward-proxy", "the proxy %s cannot be reached: %v", target, err).withRemedy(proxyRemedy, d.server.Hostname()))
	case len(open) == 0 && errors.Is(errors.Join(errs...), syscall.ECONNREFUSED):
		return one(fault("connection-refused", "nothing listens at %s", target).withRemedy("start the node, or correct the port; a node listens at 5000 by default, and a name without a port means 443: for plain HTTP on port 80, add :80"))
	case len(open) == 0:
		return one(fault("unreachable", "%s cannot be reached: %v", target, err).withRemedy("check routes and firewalls; if this network needs a proxy, set HTTPS_PROXY"))
	case len(closed) > 0 && d.firstHop().Hostname() != "localhost":
		return one(warning("address-down", "%s accepts connections, but not at %s", target, strings.Join(closed, ", ")).withRemedy("start these nodes, or remove their addresses from DNS"))
	case d.proxy != nil:
		return one(passed("through the proxy %s, which the environment names; a runtime's daemon may use another", target))
	}
	return one(passed("%s accepts connections", target))
}

// checkOtherAddresses repeats the checks of the server at its other addresses, and reports what is new there.
func (d *doctor) checkOtherAddresses(ctx context.Context) (found []finding) {
	found = d.checkIdentity(ctx)
	if d.proxy != nil || len(d.addresses) < 2 {
		return found
	}
	var others []*doctor
	var wg sync.WaitGroup
	for _, address := range d.addresses[1:] {
		other := *d
		other.addresses = []string{address}
		other.isSchemeGuessed = false
		other.findings = nil
		other.onFinding = func(finding) {}
		others = append(others, &other)
		wg.Go(func() { other.runStages(ctx, other.listServerStages()) })
	}
	wg.Wait()
	for _, other := range others {
		if other.ping.Response != nil && !slices.ContainsFunc(other.findings, finding.isFault) && other.ping.StatusCode != d.ping.StatusCode {
			found = append(found, warning("answers-differ", "a client without a login gets %s at %s, but %s at %s",
				d.ping.describe(), d.addresses[0], other.ping.describe(), other.addresses[0]).
				withRemedy("check with flotilla status that both nodes are ready and in one mesh, and give them the same --htpasswd"))
		}
		for _, f := range other.findings {
			isKnown := slices.ContainsFunc(d.findings, func(first finding) bool { return first.Result == f.Result && first.Cause == f.Cause })
			if f.Result != resultOK && !isKnown {
				f.Message = fmt.Sprintf("at %s: %s", other.addresses[0], f.Message)
				found = append(found, f)
			}
		}
	}
	if len(found) == 0 {
		return one(passed("the checks above have the same results at all %d addresses", len(d.addresses)))
	}
	return found
}

// checkedStack resolves the first hop to the one address that is being checked, because moving on to the next would hide
// a fault. Any other host, such as a token service, has all the addresses that DNS gives.
type checkedStack struct {
	outbound.Stack
	doctor *doctor
}

// LookupNetIP implements outbound.Stack.
func (s checkedStack) LookupNetIP(ctx context.Context, _, host string) (ips []netip.Addr, err error) {
	d := s.doctor
	addresses := d.addresses[:min(1, len(d.addresses))]
	if !strings.EqualFold(host, d.firstHop().Hostname()) {
		addresses, err = d.resolve(ctx, host)
	}
	for _, address := range addresses {
		if ip, err := netip.ParseAddr(address); err == nil {
			ips = append(ips, ip)
		}
	}
	return ips, err
}

// tunnelError is a forward proxy's refusal of CONNECT.
type tunnelError struct{ status int }

func (e tunnelError) Error() string {
	return fmt.Sprintf("the proxy answers %d %s", e.status, http.StatusText(e.status))
}

// checkProtocol sends the first request. It has no credentials, and so accepts any certificate for checkCertificate to judge.
func (d *doctor) checkProtocol(ctx context.Context) []finding {
	var err error
	var isPeerPort atomic.Bool
	trace := &httptrace.ClientTrace{TLSHandshakeDone: func(state tls.ConnectionState, _ error) {
		isPeerPort.Store(slices.ContainsFunc(state.PeerCertificates, isMemberCertificate))
	}}
	d.ping, err = d.send(httptrace.WithClientTrace(ctx, trace), d.newHTTPClient(true), d.newRequest(http.MethodGet, "/v2/"))
	isPlain := errors.Is(err, http.ErrSchemeMismatch)
	if isPlain && d.isSchemeGuessed && d.maySendCredentials(&url.URL{Scheme: "http", Host: d.server.Host}) {
		d.server.Host, d.server.Scheme = hostAndPort(&d.server), "http" // runtimes fall back likewise
		return d.checkProtocol(ctx)
	}
	host := d.server.Host
	switch {
	case err != nil && isPeerPort.Load():
		return one(fault("peer-port", "%s is the peer port of a node, which admits only other nodes", host).
			withRemedy("use the node's public port, by default 5000"))
	case isPlain:
		return one(fault("plain-http", "%s speaks plain HTTP, and clients expect HTTPS", host).
			withRemedy("give the nodes --tls-cert and --tls-key; or list %s as an insecure registry in the client, and add --plaintext here", host))
	case errors.As(err, new(tunnelError)), err == nil && d.ping.StatusCode == http.StatusProxyAuthRequired:
		return one(fault("forward-proxy", "no connection to %s: %v", host, cmp.Or[error](err, tunnelError{http.StatusProxyAuthRequired})).withRemedy(proxyRemedy, d.server.Hostname()))
	case err != nil && strings.Contains(err.Error(), "tls: certificate required"): // crypto/tls exports no type for a peer's alert
		return one(fault("client-certificate", "%s requires a client certificate", host).withRemedy("put client.cert and client.key into /etc/docker/certs.d/%s", host))
	case errors.As(err, new(timeoutError)):
		return one(fault("no-answer", "%s accepts connections, but gives %v", host, err).withRemedy("check that the node is not overloaded; if a VPN is in between, lower its MTU"))
	case err != nil:
		return one(fault("protocol", "%s does not speak %s: %v", host, strings.ToUpper(d.server.Scheme), err).withRemedy("check the port; clients use the public port, by default 5000, and not the peer or gossip port"))
	case d.ping.TLS != nil:
		return one(passed("HTTPS with %s and %s", tls.VersionName(d.ping.TLS.Version), d.ping.Proto))
	case d.demandsTLS():
		return one(fault("needs-https", "%s expects HTTPS", host).withRemedy("use https://, and remove it from the client's insecure registries"))
	case !d.maySendCredentials(&d.server):
		return one(warning("plain-http", "plain HTTP, which clients accept only from their insecure registries").withRemedy("give the nodes --tls-cert and --tls-key, or add --plaintext to check the login too"))
	}
	return one(passed("plain HTTP"))
}

// isMemberCertificate reports whether c is the certificate that a node shows to other nodes, which package trust names by a URI.
func isMemberCertificate(c *x509.Certificate) bool {
	return slices.ContainsFunc(c.URIs, func(u *url.URL) bool { return u.Scheme == "flotilla" })
}

// demandsTLS recognises how net/http and nginx refuse plain HTTP, and a redirect to HTTPS.
func (d *doctor) demandsTLS() bool {
	if to, err := d.ping.Location(); err == nil {
		return to.Scheme == "https" && strings.EqualFold(to.Hostname(), d.server.Hostname())
	}
	return d.ping.StatusCode == http.StatusBadRequest && bytes.Contains(d.ping.body, []byte("HTTPS"))
}
