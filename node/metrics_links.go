package node

import "github.com/prometheus/client_golang/prometheus"

// collectLinks exports the broken links from this node, with one series for every zone, and its work
// as a relay.
func (p *componentCollector) collectLinks(ch chan<- prometheus.Metric, count, gauge emitFunc) {
	links, unreachable := p.n.links.View(), map[string]int{p.n.cfg.Zone: 0}
	for _, m := range p.n.catalog.Members() {
		unreachable[m.Zone] += 0
		if links.IsBroken(p.n.id(), m.ID) {
			unreachable[m.Zone]++
		}
	}
	desc := prometheus.NewDesc("flotilla_members_unreachable", "Members that are up, but to whose peer port this node cannot connect, by their zone.", []string{"to_zone"}, nil)
	for zone, n := range unreachable {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(n), zone)
	}
	relay := p.n.links.Stats()
	gauge("relay_tunnels", "Connections that this node relays between members whose link is broken; at most 1024.", float64(relay.Tunnels))
	count("relay_bytes_total", "Bytes that this node has relayed between members whose link is broken.", float64(relay.RelayedBytes))
}
