package node

import "github.com/flotilla-registry/flotilla/node/internal/reach"

// collectLinkMetrics exports the broken links from this node, with one series for every zone, its work as a
// relay, and whether it is slow.
func (n *Node) collectLinkMetrics(out scrape) {
	links := n.links.View()
	unreachable := map[string]int{n.cfg.Zone: 0}
	for _, m := range n.catalog.Members() {
		unreachable[m.Zone] += 0
		if links.IsBroken(n.id(), m.ID) {
			unreachable[m.Zone]++
		}
	}
	for zone, members := range unreachable {
		out.gauge("members_unreachable", "Members that are up, but to whose peer port this node cannot connect, by their zone.", float64(members), label{"to_zone", zone})
	}
	relay := n.links.Stats()
	out.gauge("relay_tunnels", "Connections that this node relays between members whose link is broken; at most 1024.", float64(relay.Tunnels))
	out.count("relay_bytes_total", "Bytes that this node has relayed between members whose link is broken.", float64(relay.RelayedBytes))

	var excess reach.Delays
	for _, o := range n.links.Outliers() {
		if o.ID == n.id() {
			excess[o.Kind] = o.Delay
		}
	}
	for kind, delay := range excess {
		out.gauge("slow_delay_seconds", "Delay of this node's disk, link or process while it is much slower than the other members; otherwise 0.", delay.Seconds(), label{"cause", reach.DelayKind(kind).String()})
	}
}
