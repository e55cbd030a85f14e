package simnet

import (
	"context"
	"net"
	"net/netip"
	"slices"
)

// machine is the addresses and the resolver of one host.
type machine struct {
	isSeparate  bool // it has its own loopback and ports
	ips         []netip.Addr
	hostsFile   map[string][]netip.Addr
	isDNSSilent bool
}

func parseIPs(texts []string) (ips []netip.Addr) {
	for _, text := range texts {
		ips = append(ips, netip.MustParseAddr(text))
	}
	return ips
}

// SetAddresses makes the host a machine with its own loopback and ports, and gives it these addresses. The first call
// must precede its listeners, and a later one silences its connections. It needs RunSimulated.
func (n *Network) SetAddresses(ips ...string) {
	if !n.isSimulated {
		n.t.Fatal("sockets have only loopback: use simnet.RunSimulated")
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.machine.isSeparate = true
	n.machine.ips = parseIPs(ips)
	for c := range n.conns {
		if slices.Contains(c.link.hosts[:], n.name) {
			c.in.isDropped.Store(true)
		}
	}
}

// SetName sets the addresses of a name in DNS, for all hosts. Without addresses, the name does not exist.
func (n *Network) SetName(name string, ips ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.names[name] = parseIPs(ips)
}

// SetLocalName sets the addresses of a name for this host alone, as /etc/hosts does.
func (n *Network) SetLocalName(name string, ips ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.machine.hostsFile == nil {
		n.machine.hostsFile = map[string][]netip.Addr{}
	}
	n.machine.hostsFile[name] = parseIPs(ips)
}

// SilenceDNS sets whether the queries of this host go unanswered until their context ends.
func (n *Network) SilenceDNS(isSilent bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.machine.isDNSSilent = isSilent
}

// LookupNetIP resolves IP addresses, "localhost" and the names that the test has set, so it cannot lead to a real registry.
func (n *Network) LookupNetIP(ctx context.Context, _, host string) ([]netip.Addr, error) {
	ip, err := resolveHost(host)
	n.mu.Lock()
	local := slices.Clone(n.machine.hostsFile[host])
	global := slices.Clone(n.names[host])
	isSilent := n.machine.isDNSSilent
	n.mu.Unlock()
	switch {
	case err == nil:
		return []netip.Addr{ip}, nil
	case len(local) > 0:
		return local, nil
	case isSilent:
		<-ctx.Done()
		return nil, &net.DNSError{Err: "i/o timeout", Name: host, IsTimeout: true}
	case len(global) > 0:
		return global, nil
	}
	return nil, err
}

// LocalIPs returns the addresses from SetAddresses.
func (n *Network) LocalIPs() (ips []net.IP) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, ip := range n.machine.ips {
		ips = append(ips, ip.AsSlice())
	}
	return ips
}

// SourceIP returns the host's address in the /24 of target, or else its first one, which has the default route.
func (n *Network) SourceIP(_ context.Context, target string) net.IP {
	to, err := resolveAddress(target)
	n.mu.Lock()
	defer n.mu.Unlock()
	if err != nil || to.Addr().IsLoopback() || len(n.machine.ips) == 0 {
		return nil
	}
	at := slices.IndexFunc(n.machine.ips, netip.PrefixFrom(to.Addr(), 24).Contains)
	return n.machine.ips[max(at, 0)].AsSlice()
}

// findMachine returns the separate machine that this host reaches at ip, or nil. The caller holds n.mu.
func (n *Network) findMachine(ip netip.Addr) *Network {
	if n.machine.isSeparate && (ip.IsLoopback() || ip.IsUnspecified() || slices.Contains(n.machine.ips, ip)) {
		return n
	}
	for _, host := range n.hosts {
		if slices.Contains(host.machine.ips, ip) {
			return host
		}
	}
	return nil
}

// isVacant reports whether this host is a separate machine, and no machine has ip. Packets then get no answer.
func (n *Network) isVacant(ip netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.machine.isSeparate && n.findMachine(ip) == nil
}
