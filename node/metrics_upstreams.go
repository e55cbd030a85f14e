package node

import (
	"github.com/prometheus/client_golang/prometheus"
)

// upstreamHealthCollector exports what the settings show to be wrong with each upstream. Every node
// reports all upstreams.
type upstreamHealthCollector struct{ n *Node }

// Describe implements prometheus.Collector. It describes nothing, because upstreams come and go, and
// n.auth is not yet set at registration.
func (upstreamHealthCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c upstreamHealthCollector) Collect(ch chan<- prometheus.Metric) {
	for host, h := range c.n.mirror.UpstreamHealth() {
		gauge := func(name, help string, v float64) {
			desc := prometheus.NewDesc("flotilla_upstream_"+name, help, []string{"upstream"}, nil)
			ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, v, host)
		}
		gauge("anonymous_denied", "1 if clients without a login may pull no image of the upstream, unless it was added with --expect-login.", boolToFloat(h.IsLoginUnexpected))
		gauge("secret_unreadable", "1 if this node cannot decrypt the password or client key of the upstream, as after a restore into a new mesh.", boolToFloat(h.SecretError != nil))
		if !h.CertificateExpires.IsZero() {
			gauge("client_certificate_expiry_timestamp_seconds", "Unix time at which the client certificate for the upstream expires.", float64(h.CertificateExpires.Unix()))
		}
	}
}
