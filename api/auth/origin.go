package auth

import (
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// PublicURL returns the configured scheme and host that clients use, or "" if none is configured.
func (a *Authority) PublicURL() string { return a.publicURL }

// Origin returns the scheme and host with which r's client reaches the registry. This is the
// configured public URL, unless there is none or r has bypassed the proxy. Then it is derived from
// r's Host and must be sent only to that client. The result is "" if the Host is invalid.
//
// certain reports that no part of the origin is a guess, so a client can safely be told to upload
// there. It is never true for http without a configured URL, because a proxy that silently
// terminates TLS looks like a plain client.
//
// Origin trusts proxy headers only for the claim that the client uses https. Any client can forge
// them, but that affects only its own response. They cannot downgrade https to http, because an
// inner proxy reports http when an outer one terminated TLS. The host is never taken from them,
// because proxies omit its port or list several hosts.
func (a *Authority) Origin(r *http.Request) (origin string, certain bool) {
	proxy := parseForwardedHeaders(r.Header)
	if a.publicURL != "" && !a.hasBypassedProxy(r, proxy) {
		scheme, host, _ := strings.Cut(a.publicURL, "://")
		certain = SameHost(scheme, host, r.Host) || SameHost(scheme, host, proxy.host)
		if scheme == "http" && proxy.isHTTPS {
			a.warnProxyMisconfigured(r, "--public-url says http")
			certain = false
		}
		return a.publicURL, certain
	}
	if !isValidHost(r.Host) {
		return "", false
	}
	name, port := splitHost(r.Host)
	switch {
	case r.TLS != nil && !proxy.isProxied:
		// A proxy that connects with TLS usually sends another server name than the Host, or none.
		// If the two match, the request looks like that of a direct client.
		return "https://" + r.Host, name != "" && strings.EqualFold(name, r.TLS.ServerName)
	case r.TLS != nil || proxy.isHTTPS:
		if proxy.isHTTPS && ((proxy.host != "" && !strings.EqualFold(proxy.host, r.Host)) || r.Host == localAddress(r)) {
			a.warnProxyMisconfigured(r, "the proxy does not pass on the Host header of the client")
			return "https://" + r.Host, false
		}
		// If the host has no port, the proxy may have removed it.
		return "https://" + r.Host, proxy.isHTTPS && proxy.host != "" && (port != "" || proxy.port == "443")
	}
	return "http://" + r.Host, false
}

// hasBypassedProxy reports whether r has come straight from its client, which may be unable to reach
// the public URL: a kubelet must log in to pull the image of the Ingress controller itself.
//
// A lack of proxy headers alone proves nothing, because nginx by default sends none and replaces the
// Host. So r must also come from an address that is not a listed proxy, or, with DirectLogin, name
// the node as Kubernetes' machines do, which cannot resolve the name of a Service.
func (a *Authority) hasBypassedProxy(r *http.Request, proxy forwardedInfo) bool {
	scheme, publicHost, _ := strings.Cut(a.publicURL, "://")
	if proxy.isProxied || !r.ProtoAtLeast(1, 1) || !isValidHost(r.Host) || SameHost(scheme, publicHost, r.Host) {
		return false
	}
	// A machine's own requests to a Service come from an address in the pods' network, which is often
	// listed for the sake of the Ingress controller.
	if name, _ := splitHost(r.Host); a.hasDirectLogin && (net.ParseIP(name) != nil || strings.EqualFold(name, "localhost")) {
		return true
	}
	remote, err := netip.ParseAddrPort(r.RemoteAddr)
	isListed := func(p netip.Prefix) bool { return p.Contains(remote.Addr().Unmap().WithZone("")) }
	return err == nil && len(a.trustedProxies) > 0 && !slices.ContainsFunc(a.trustedProxies, isListed)
}

// warnProxyMisconfigured logs, once per process, that a proxy terminates TLS and this node cannot
// give clients the right login URL.
func (a *Authority) warnProxyMisconfigured(r *http.Request, reason string) {
	a.proxyWarning.Do(func() {
		a.log.Warn("clients use https through a proxy, but this node sends them to another URL to log in: set --public-url to the https URL that clients use",
			"reason", reason, "host", r.Host, "remote", r.RemoteAddr)
	})
}

// SameHost reports whether a and b are the same host, ignoring case and the scheme's default port.
func SameHost(scheme, a, b string) bool {
	standard := defaultPortSuffix(scheme)
	return a != "" && strings.EqualFold(strings.TrimSuffix(a, standard), strings.TrimSuffix(b, standard))
}

// defaultPortSuffix returns ":443" for https, and ":80" otherwise.
func defaultPortSuffix(scheme string) string {
	if scheme == "https" {
		return ":443"
	}
	return ":80"
}

// splitHost splits a valid host into its name and optional port.
func splitHost(host string) (name, port string) {
	u := url.URL{Host: host}
	return u.Hostname(), u.Port()
}

// localAddress returns the local address on which r arrived. By default, a proxy sends this address as the
// Host header.
func localAddress(r *http.Request) string {
	if addr, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok {
		return addr.String()
	}
	return ""
}

// forwardedInfo describes the client's request, as the outermost proxy reports it.
type forwardedInfo struct {
	isProxied  bool // the request has some proxy header
	isHTTPS    bool
	host, port string // empty if the proxy does not report them
}

// parseForwardedHeaders reads Forwarded (RFC 7239) and the older X-Forwarded headers. Each proxy
// appends to them, so the first value describes the client.
func parseForwardedHeaders(h http.Header) (f forwardedInfo) {
	first := func(name string) string {
		value, _, _ := strings.Cut(h.Get(name), ",")
		f.isProxied = f.isProxied || value != ""
		return strings.TrimSpace(value)
	}
	first("Via")
	first("X-Forwarded-For")
	first("X-Real-Ip")
	f.isHTTPS = strings.EqualFold(first("X-Forwarded-Proto"), "https")
	f.host, f.port = first("X-Forwarded-Host"), first("X-Forwarded-Port")
	for pair := range strings.SplitSeq(first("Forwarded"), ";") {
		key, value, _ := strings.Cut(strings.TrimSpace(pair), "=")
		value = strings.Trim(value, `"`)
		switch {
		case strings.EqualFold(key, "proto"):
			f.isHTTPS = f.isHTTPS || strings.EqualFold(value, "https")
		case strings.EqualFold(key, "host") && f.host == "":
			f.host = value
		}
	}
	return f
}
