package address

import (
	"net"
	"net/netip"
	"slices"

	"github.com/flotilla-registry/flotilla/mesh/gossip"
)

// FindPeerIP returns the address from gossip of the first peer whose peer port is hostPort, or the zero value. It skips
// loopback, which an earlier release announces if its name has that address on its own machine.
func FindPeerIP(peers []gossip.Peer, hostPort string) netip.Addr {
	for _, p := range peers {
		if p.Addr != hostPort {
			continue
		}
		if addr, err := netip.ParseAddrPort(p.Gossip); err == nil && !addr.Addr().IsLoopback() {
			return addr.Addr()
		}
	}
	return netip.Addr{}
}

// ResolvePeerAddr returns hostPort with the result of FindPeerIP as its host, if there is one.
func ResolvePeerAddr(peers []gossip.Peer, hostPort string) string {
	ip := FindPeerIP(peers, hostPort)
	if !ip.IsValid() {
		return hostPort
	}
	_, port, _ := net.SplitHostPort(hostPort)
	return net.JoinHostPort(ip.String(), port)
}

// listPeerHosts returns the distinct hosts of peers, sorted. They are IP addresses where gossip has usable ones.
func listPeerHosts(peers []gossip.Peer) (hosts []string) {
	for _, p := range peers {
		host, _, _ := net.SplitHostPort(p.Addr)
		if ip := FindPeerIP([]gossip.Peer{p}, p.Addr); ip.IsValid() {
			host = ip.String()
		}
		hosts = append(hosts, host)
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}
