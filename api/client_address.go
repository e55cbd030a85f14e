package api

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// forwardedClient returns the client's address from X-Forwarded-For, if r came from a trusted proxy.
//
// Each proxy appends the address that connected to it, and a client can send any prefix of the
// list. The list is therefore read from the right, up to the first address that is not a trusted
// proxy. If an entry is not an address, the last valid one is used.
func forwardedClient(r *http.Request, trusted []netip.Prefix) (client netip.Addr, ok bool) {
	isTrusted := func(addr netip.Addr) bool {
		return slices.ContainsFunc(trusted, func(p netip.Prefix) bool { return p.Contains(addr) })
	}
	if len(trusted) == 0 || !isTrusted(parseHopAddress(r.RemoteAddr)) {
		return client, false
	}
	hops := strings.Split(strings.Join(r.Header.Values("X-Forwarded-For"), ","), ",")
	for _, hop := range slices.Backward(hops) {
		addr := parseHopAddress(strings.TrimSpace(hop))
		if !addr.IsValid() {
			break
		}
		client = addr
		if !isTrusted(addr) {
			break
		}
	}
	return client, client.IsValid()
}

// parseHopAddress parses an IP address with an optional port. It returns the zero Addr for other text.
func parseHopAddress(text string) netip.Addr {
	addr, err := netip.ParseAddr(text)
	if err != nil {
		withPort, _ := netip.ParseAddrPort(text)
		addr = withPort.Addr()
	}
	return addr.Unmap().WithZone("")
}

// clientSchemeAndHost returns the scheme and host with which the client reaches the registry. If the
// request's Host is invalid, it returns no scheme and the node's name.
func (s *server) clientSchemeAndHost(r *http.Request) (scheme, host string) {
	origin, _ := s.Auth.Origin(r)
	scheme, host, ok := strings.Cut(origin, "://")
	if !ok {
		return "", s.Node
	}
	return scheme, host
}
