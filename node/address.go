package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"time"
)

// addressEvery is how often a node checks that it still has its address.
const addressEvery = 2 * time.Second

// machine finds the addresses of the machine.
type machine struct {
	// route returns the local address of packets to target; nil without a route,
	// and for a target on loopback.
	route func(ctx context.Context, target string) net.IP
	// own returns all addresses.
	own func() []net.IP
}

// fixedHost returns the host that the operator named for other members: with
// --advertise, or as the one that the peer port is bound to; else "".
func (c Config) fixedHost() string {
	if c.Advertise != "" {
		return c.Advertise
	}
	host, _, _ := net.SplitHostPort(c.PeerListen)
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		return ""
	}
	return host
}

// advertised returns the host that other members reach this node at. Where the
// operator named none it is the local address of a route. On a network without a
// route it is the first address of this machine that others could use, which is a
// guess.
func (c Config) advertised(ctx context.Context) (host string, guess bool) {
	if host := c.fixedHost(); host != "" {
		return host, false
	}
	if ip := net.ParseIP(c.moved.to); ip != nil && slices.ContainsFunc(c.machine.own(), ip.Equal) {
		return c.moved.to, c.moved.guess
	}
	if host := c.routed(ctx, nil); host != "" {
		return host, false
	}
	return cmp.Or(firstUsable(c.machine.own(), nil), "127.0.0.1"), true
}

// firstUsable returns the first address that other machines could use, or "".
func firstUsable(own, except []net.IP) string {
	for _, ip := range own {
		if ip.IsGlobalUnicast() && !slices.ContainsFunc(except, ip.Equal) {
			return ip.String()
		}
	}
	return ""
}

// routed returns the local address of the route to a join target, an expected
// node or a member, else that of the route to the world; "" where there is no
// route. A target on loopback is another node of this machine, which chose its
// own address by the same rule. No packet is sent.
func (c Config) routed(ctx context.Context, members []string) string {
	targets := slices.Clone(c.Join)
	for _, name := range c.Expect {
		if name != c.Name {
			targets = append(targets, net.JoinHostPort(name, "9"))
		}
	}
	targets = append(targets, "192.0.2.1:9", "[2001:db8::1]:9") // RFC 5737, RFC 3849: routed nowhere, but enough for a look-up
	targets = append(targets, members...)
	for _, target := range targets {
		if ip := c.machine.route(ctx, target); ip != nil {
			return ip.String()
		}
	}
	return ""
}

// ownAddresses is machine.own.
func ownAddresses() (ips []net.IP) {
	addrs, _ := net.InterfaceAddrs()
	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok {
			ips = append(ips, n.IP)
		}
	}
	return ips
}

// routeTo is machine.route.
func routeTo(ctx context.Context, target string) net.IP {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "udp", target)
	if err != nil {
		return nil
	}
	defer conn.Close()
	if ip := conn.LocalAddr().(*net.UDPAddr).IP; !ip.IsLoopback() {
		return ip
	}
	return nil
}

// movedError ends a node whose machine has another address now. Gossip and the
// peers' record of it start with the address, so Run starts the node again.
type movedError struct {
	from, to string
	guess    bool // no route gave the new one
}

func (e movedError) Error() string {
	return fmt.Sprintf("the address of this machine was %s and is %s now: restart the node, or set --advertise to an address that does not change", e.from, e.to)
}

// watchAddress ends the node when the address that it chose by itself is gone
// from the machine, or was a guess, and a route gives another one. Without a route, an
// address that the machine gets after the loss replaces it, until it returns. An older one,
// such as that of Docker's bridge, is all that is left while a cable is pulled.
func (n *Node) watchAddress(ctx context.Context) {
	host, _, _ := net.SplitHostPort(n.peerAddr)
	chosen := net.ParseIP(host)
	if n.cfg.fixedHost() != "" {
		return
	}
	before := n.cfg.machine.own()
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(min(addressEvery, n.pause())):
		}
		own := n.cfg.machine.own()
		has := slices.ContainsFunc(own, chosen.Equal)
		if has {
			before = own
		}
		if !n.guessed && has {
			continue
		}
		var members []string
		for _, m := range n.catalog.Members() {
			if m.ID != n.id() {
				members = append(members, m.Address)
			}
		}
		moved := movedError{from: host, to: n.cfg.routed(ctx, members)}
		switch last := n.cfg.moved; {
		case moved.to != "":
		case last.guess && slices.ContainsFunc(own, net.ParseIP(last.from).Equal):
			moved.to = last.from
		case !has:
			moved.to, moved.guess = firstUsable(own, before), true
		}
		if moved.to != "" && moved.to != host {
			n.fail(moved)
			return
		}
	}
}
