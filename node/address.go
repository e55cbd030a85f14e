package node

import (
	"context"
	"net"

	"github.com/flotilla-registry/flotilla/node/internal/address"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// configuredAdvertiseHost returns the host that the operator set with --advertise or bound the peer
// port to, or "" if there is none.
func (c Config) configuredAdvertiseHost() string {
	if c.Advertise != "" {
		return c.Advertise
	}
	host, _, _ := net.SplitHostPort(c.PeerListen)
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		return ""
	}
	return host
}

// listSeedHosts returns the hosts of --join and --expect.
func (c Config) listSeedHosts() (hosts []string) {
	for _, seed := range c.Join {
		host, _, _ := net.SplitHostPort(seed)
		hosts = append(hosts, host)
	}
	for _, name := range c.Expect {
		if name != c.Name {
			hosts = append(hosts, name)
		}
	}
	return hosts
}

// chooseAddress decides where other nodes reach this one.
func (n *Node) chooseAddress(ctx context.Context) *address.Tracker {
	boundHost, _, _ := net.SplitHostPort(n.cfg.GossipListen)
	return address.Choose(ctx, address.Config{
		Host:      n.cfg.configuredAdvertiseHost(),
		BoundHost: boundHost,
		Seeds:     n.cfg.listSeedHosts(),
		Restart:   n.cfg.addressChange,
		Path:      n.dataDir.Path(datadir.AddressFile),
		Interval:  n.cfg.timing().addressCheckInterval,
		Stack:     n.cfg.Network.Stack(),
		Log:       n.log,
	}, readKnownPeers(n.cfg.Data))
}

// watchAddress fails the node with an address.ChangedError when it should have another address. Gossip and the member
// record take the address only at startup, so Run restarts the node.
func (n *Node) watchAddress(ctx context.Context) {
	if err := n.address.Watch(ctx, n.members.KnownPeers); err != nil {
		n.fail(err)
	}
}

// Addr returns the address of the public port.
func (n *Node) Addr() string { return n.publicLn.Addr().String() }

// GossipAddr returns the address that other nodes pass to --join.
func (n *Node) GossipAddr() string { return n.members.Address() }
