package rig

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
)

// lines is which pairs of nodes cannot reach each other now.
type lines struct {
	mu  sync.Mutex
	cut map[pair]filter
}

// filter names the nftables set that decides which packets of a direction are dropped.
type filter string

const (
	allPackets  filter = "cut"
	connections filter = "blocked" // TCP connections that the sending node has opened
)

// pair is a direction: packets from one node to another.
type pair struct{ from, to *Node }

func (r *Rig) makeLines(ctx context.Context) error {
	var up strings.Builder
	for _, n := range r.nodes {
		fmt.Fprintf(&up, "netns add %s\n", n.namespace())
		fmt.Fprintf(&up, "link add %s type veth peer name eth0 netns %s\n", n.line(), n.namespace())
		fmt.Fprintf(&up, "addr add %s/24 dev %s\nlink set %s up\n", r.address(n.number, 1), n.line(), n.line())
	}
	if err := command(ctx, up.String(), "ip", "-batch", "-"); err != nil {
		return err
	}
	for _, n := range r.nodes {
		err := command(ctx, fmt.Sprintf("addr add %s/24 dev eth0\nlink set eth0 up\nlink set lo up\nroute add default via %s\n", n.Host, r.address(n.number, 1)),
			"ip", "-n", n.namespace(), "-batch", "-")
		if err != nil {
			return err
		}
	}
	return command(ctx, `table inet `+r.table()+` {
	set cut { type ipv4_addr . ipv4_addr; }
	set blocked { type ipv4_addr . ipv4_addr; }
	chain forward {
		type filter hook forward priority 0; policy accept;
		ip saddr . ip daddr @cut drop;
		ip saddr . ip daddr @blocked tcp dport 5001-5002 drop;
	}
}`, "nft", "-f", "-")
}

func (r *Rig) removeLines(ctx context.Context) error {
	var errs []error
	for _, n := range r.nodes {
		// A namespace lets go of its end some time after it is gone.
		errs = append(errs, command(ctx, "", "ip", "link", "del", n.line()), command(ctx, "", "ip", "netns", "del", n.namespace()))
	}
	return errors.Join(append(errs, command(ctx, "", "nft", "delete", "table", "inet", r.table()))...)
}

func (n *Node) line() string { return fmt.Sprintf("line%d-%d", n.rig.cfg.Network, n.number) }

func (n *Node) namespace() string { return fmt.Sprintf("net%d-%s", n.rig.cfg.Network, n.Name) }

func (r *Rig) table() string { return fmt.Sprint("faults", r.cfg.Network) }

// Cut drops, from now on, all packets from one group of nodes to the other and
// back. It happens to all of them at once.
func (r *Rig) Cut(ctx context.Context, a, b []*Node) error {
	return r.change(ctx, func(cut map[pair]filter) {
		for _, x := range a {
			for _, y := range b {
				cut[pair{x, y}], cut[pair{y, x}] = allPackets, allPackets
			}
		}
	})
}

// CutOneWay drops the packets from one node to another; those back pass.
func (r *Rig) CutOneWay(ctx context.Context, from, to *Node) error {
	return r.DropPackets(ctx, []*Node{from}, []*Node{to})
}

// DropPackets drops the packets from one group of nodes to the other; those back pass.
func (r *Rig) DropPackets(ctx context.Context, from, to []*Node) error {
	return r.filterOneWay(ctx, from, to, allPackets)
}

// BlockConnections drops the TCP connections that one group of nodes opens to the other, as a
// firewall does. Connections in the other direction and UDP keep working.
func (r *Rig) BlockConnections(ctx context.Context, from, to []*Node) error {
	return r.filterOneWay(ctx, from, to, connections)
}

func (r *Rig) filterOneWay(ctx context.Context, from, to []*Node, f filter) error {
	return r.change(ctx, func(cut map[pair]filter) {
		for _, x := range from {
			for _, y := range to {
				cut[pair{x, y}] = f
			}
		}
	})
}

// Mend ends all cuts.
func (r *Rig) Mend(ctx context.Context) error {
	return r.change(ctx, func(cut map[pair]filter) { clear(cut) })
}

func (r *Rig) change(ctx context.Context, f func(map[pair]filter)) error {
	r.lines.mu.Lock()
	defer r.lines.mu.Unlock()
	if r.lines.cut == nil {
		r.lines.cut = map[pair]filter{}
	}
	f(r.lines.cut)
	var script strings.Builder // one transaction
	for _, set := range []filter{allPackets, connections} {
		fmt.Fprintf(&script, "flush set inet %s %s\n", r.table(), set)
	}
	for p, set := range r.lines.cut {
		if p.from != p.to {
			fmt.Fprintf(&script, "add element inet %s %s { %s . %s }\n", r.table(), set, p.from.Host, p.to.Host)
		}
	}
	return command(ctx, script.String(), "nft", "-f", "-")
}

// Slow lets the node's line pass so many kbit/s, both ways.
func (n *Node) Slow(ctx context.Context, kbit int) error {
	shape := []string{"qdisc", "replace", "dev", n.line(), "root", "tbf", "rate", fmt.Sprint(kbit, "kbit"), "burst", "16kb", "latency", "500ms"}
	if err := command(ctx, "", "tc", shape...); err != nil {
		return err
	}
	shape[3] = "eth0"
	return command(ctx, "", "tc", append([]string{"-n", n.namespace()}, shape...)...)
}

// Fast ends Slow.
func (n *Node) Fast(ctx context.Context) error {
	return errors.Join(
		command(ctx, "", "tc", "qdisc", "del", "dev", n.line(), "root"),
		command(ctx, "", "tc", "-n", n.namespace(), "qdisc", "del", "dev", "eth0", "root"))
}
