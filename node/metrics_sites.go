package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

// siteCollector exports the states of the sites that follow this mesh. It has no label for a site's
// name, because there may be tens of thousands.
type siteCollector struct{ centre *fleet.Centre }

// Describe implements prometheus.Collector. It describes nothing, because a mesh without sites has no
// such metrics.
func (siteCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c siteCollector) Collect(ch chan<- prometheus.Metric) {
	counts := c.centre.CountStates()
	if counts == nil {
		return
	}
	sites := prometheus.NewDesc("flotilla_sites",
		"Sites that follow this mesh, by state. Every node counts all sites; what only other nodes have heard arrives some minutes later.", []string{"state"}, nil)
	for _, state := range admin.SiteStates() {
		ch <- prometheus.MustNewConstMetric(sites, prometheus.GaugeValue, float64(counts[state]), state)
	}
	polls := prometheus.NewDesc("flotilla_site_polls", "Requests of sites that wait at this node for a change of their list.", nil, nil)
	ch <- prometheus.MustNewConstMetric(polls, prometheus.GaugeValue, float64(c.centre.WaitingPolls()))
}
