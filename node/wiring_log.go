package node

import "github.com/flotilla-registry/flotilla/node/internal/health"

func (n *Node) logFeature() feature {
	readDrops := n.cfg.LogDrops
	if readDrops == nil {
		readDrops = func() (uint64, bool) { return 0, false }
	}
	return feature{
		name: "log",
		metrics: func(out scrape) {
			lines, _ := readDrops()
			out.count("log_dropped_lines_total", "Lines of this node's log that were dropped, because standard error did not take them.", float64(lines))
		},
		warnings: []health.Source{health.FromLine(health.LogStalled, func() string {
			if _, isStalled := readDrops(); isStalled {
				return "this node's log output (standard error) is blocked, so lines wait or are dropped; clients are still served"
			}
			return ""
		})},
	}
}
