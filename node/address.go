package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"time"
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

// chooseAdvertiseHost returns the host at which other members reach this node. It prefers the
// configured host, then the address that caused a restart, then the source address of a route.
// Without any route it guesses the machine's first global unicast address.
func (c Config) chooseAdvertiseHost(ctx context.Context) (host string, guess bool) {
	if host := c.configuredAdvertiseHost(); host != "" {
		return host, false
	}
	if ip := net.ParseIP(c.addressChange.to); ip != nil && slices.ContainsFunc(c.Network.Stack().LocalIPs(), ip.Equal) {
		return c.addressChange.to, c.addressChange.isGuess
	}
	if host := c.localHostFromRoutes(ctx, nil); host != "" {
		return host, false
	}
	return cmp.Or(firstGlobalUnicast(c.Network.Stack().LocalIPs(), nil), "127.0.0.1"), true
}

// firstGlobalUnicast returns the first address in own that other machines could use and that is not
// in except, or "".
func firstGlobalUnicast(own, except []net.IP) string {
	for _, ip := range own {
		if ip.IsGlobalUnicast() && !slices.ContainsFunc(except, ip.Equal) {
			return ip.String()
		}
	}
	return ""
}

// localHostFromRoutes returns the source address of the first route that exists: to a join target,
// an expected node, the internet, or a member. It returns "" if there is none, and sends no packet.
// Loopback targets are skipped: they are nodes on this machine, which chose their address by the
// same rule.
func (c Config) localHostFromRoutes(ctx context.Context, memberAddrs []string) string {
	targets := slices.Clone(c.Join)
	for _, name := range c.Expect {
		if name != c.Name {
			targets = append(targets, net.JoinHostPort(name, "9"))
		}
	}
	targets = append(targets, "192.0.2.1:9", "[2001:db8::1]:9") // documentation addresses (RFC 5737, RFC 3849), used only to look up the default route
	targets = append(targets, memberAddrs...)
	for _, target := range targets {
		if ip := c.Network.Stack().SourceIP(ctx, target); ip != nil {
			return ip.String()
		}
	}
	return ""
}

// addressChangedError stops a node whose machine has a new address. Gossip and the member record
// take the address only at startup, so Run restarts the node.
type addressChangedError struct {
	from, to string
	isGuess  bool // the new address did not come from a route
}

func (e addressChangedError) Error() string {
	return fmt.Sprintf("the address of this machine was %s and is %s now: restart the node, or set --advertise to an address that does not change", e.from, e.to)
}

// watchAddress fails the node with an addressChangedError when its automatically chosen address has
// disappeared, or was a guess, and a route gives a different one.
//
// Without a route, only an address that appeared after the loss replaces the old one, and only until
// the old one returns. Older addresses, such as that of Docker's bridge, are ignored because they
// are all that remains while a cable is unplugged.
func (n *Node) watchAddress(ctx context.Context) {
	host, _, _ := net.SplitHostPort(n.peerAddr)
	chosen := net.ParseIP(host)
	if n.cfg.configuredAdvertiseHost() != "" {
		return
	}
	before := n.cfg.Network.Stack().LocalIPs()
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(n.cfg.timing().addressCheckInterval):
		}
		current := n.cfg.Network.Stack().LocalIPs()
		hasChosen := slices.ContainsFunc(current, chosen.Equal)
		if hasChosen {
			before = current
		}
		if !n.isAddrGuessed && hasChosen {
			continue
		}
		var members []string
		for _, m := range n.catalog.Members() {
			if m.ID != n.id() {
				members = append(members, m.Address)
			}
		}
		change := addressChangedError{from: host, to: n.cfg.localHostFromRoutes(ctx, members)}
		switch last := n.cfg.addressChange; {
		case change.to != "":
		case last.isGuess && slices.ContainsFunc(current, net.ParseIP(last.from).Equal):
			change.to = last.from
		case !hasChosen:
			change.to = firstGlobalUnicast(current, before)
			change.isGuess = true
		}
		if change.to != "" && change.to != host {
			n.fail(change)
			return
		}
	}
}
