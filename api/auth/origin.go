package auth

import (
	"net"
	"net/http"
	"net/url"
	"strings"
)

// PublicURL returns the configured scheme and host by which clients reach the
// registry, "" where none is configured.
func (a *Authority) PublicURL() string { return a.publicURL }

// Origin returns the scheme and host by which the client that sent r reaches the
// registry. It is the configured URL, or else made from the Host of the request, and
// only that client gets it. "" if the Host is not valid.
//
// certain says that no part of it is a guess, so that a client may be sent there
// with the bytes that it uploads. It is never true for http without a configured
// URL: a proxy that terminates TLS and does not say so looks like a client.
//
// Of the headers that proxies add, only one claim is believed: that the client uses
// https. Any client can send these headers, but the answer goes to that client only.
// They cannot send a client from https to http, because an inner proxy says http if
// an outer one terminated TLS. The host is never taken from them: proxies leave out
// its port, or name several.
func (a *Authority) Origin(r *http.Request) (origin string, certain bool) {
	said := readForwarded(r.Header)
	if a.publicURL != "" {
		scheme, host, _ := strings.Cut(a.publicURL, "://")
		certain = SameHost(scheme, host, r.Host) || SameHost(scheme, host, said.host)
		if scheme == "http" && said.https {
			a.warnOfProxy(r, "--public-url says http")
			certain = false
		}
		return a.publicURL, certain
	}
	if !validHost(r.Host) {
		return "", false
	}
	name, port := splitHost(r.Host)
	switch {
	case r.TLS != nil && !said.any:
		// A proxy that speaks TLS to this node names another host in its
		// handshake, or none, unless it asks as a client would.
		return "https://" + r.Host, name != "" && strings.EqualFold(name, r.TLS.ServerName)
	case r.TLS != nil || said.https:
		if said.https && (said.host != "" && !strings.EqualFold(said.host, r.Host) || r.Host == localAddress(r)) {
			a.warnOfProxy(r, "the proxy does not pass on the Host header of the client")
			return "https://" + r.Host, false
		}
		// Where the host has no port, the proxy may have left it out.
		return "https://" + r.Host, said.https && said.host != "" && (port != "" || said.port == "443")
	}
	return "http://" + r.Host, false
}

// warnOfProxy tells the operator, once, that a proxy ends TLS and this node
// cannot tell clients where to log in.
func (a *Authority) warnOfProxy(r *http.Request, why string) {
	a.proxyWarning.Do(func() {
		a.log.Warn("clients use https through a proxy, but this node sends them to another URL to log in: set --public-url to the https URL that clients use",
			"reason", why, "host", r.Host, "remote", r.RemoteAddr)
	})
}

// SameHost reports whether a and b, hosts with or without a port, are the same
// to a client that speaks the scheme.
func SameHost(scheme, a, b string) bool {
	standard := standardPort(scheme)
	return a != "" && strings.EqualFold(strings.TrimSuffix(a, standard), strings.TrimSuffix(b, standard))
}

// standardPort is the port that URLs of the scheme leave out.
func standardPort(scheme string) string {
	if scheme == "https" {
		return ":443"
	}
	return ":80"
}

// splitHost returns the parts of a host that is valid; port is "" where it has
// none.
func splitHost(host string) (name, port string) {
	u := url.URL{Host: host}
	return u.Hostname(), u.Port()
}

// localAddress is where r came in at this machine. A proxy that is not told
// otherwise makes it the Host.
func localAddress(r *http.Request) string {
	if addr, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok {
		return addr.String()
	}
	return ""
}

// forwarded is what the proxy that the client speaks to says of it.
type forwarded struct {
	any        bool // there is a proxy
	https      bool
	host, port string // "" where it does not say
}

// readForwarded reads the header of RFC 7239 and those that were there before it.
// Each proxy adds to their ends, so the first value is of the client.
func readForwarded(h http.Header) (f forwarded) {
	first := func(name string) string {
		value, _, _ := strings.Cut(h.Get(name), ",")
		f.any = f.any || value != ""
		return strings.TrimSpace(value)
	}
	first("Via")
	first("X-Forwarded-For")
	f.https = strings.EqualFold(first("X-Forwarded-Proto"), "https")
	f.host, f.port = first("X-Forwarded-Host"), first("X-Forwarded-Port")
	for pair := range strings.SplitSeq(first("Forwarded"), ";") {
		key, value, _ := strings.Cut(strings.TrimSpace(pair), "=")
		value = strings.Trim(value, `"`)
		switch {
		case strings.EqualFold(key, "proto"):
			f.https = f.https || strings.EqualFold(value, "https")
		case strings.EqualFold(key, "host") && f.host == "":
			f.host = value
		}
	}
	return f
}
