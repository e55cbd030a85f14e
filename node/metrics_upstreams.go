package node

import (
	"math"

	"github.com/prometheus/client_golang/prometheus"
)

func (n *Node) collectMirrorMetrics(out scrape) {
	series := n.newUpstreamSeries(out.isRedacted)
	n.collectUpstreamHealth(series)
	n.collectUpstreamTraffic(series)
	series.flush(out)
	n.collectSyncMetrics(out)
}

// upstreamSeries gathers the metrics of upstreams. For a redacted scrape, it merges the upstreams whose hosts
// the list of registries hides from anonymous clients.
type upstreamSeries struct {
	isRedacted  bool
	publicHosts map[string]bool
	values      map[upstreamSeriesKey]float64
	merge       func(a, b float64) float64 // combines the values of two hidden upstreams
}

type upstreamSeriesKey struct {
	name, help string
	kind       prometheus.ValueType
	labels     [2]label // the upstream, and for some metrics a cause
	labelCount int
}

func (n *Node) newUpstreamSeries(isRedacted bool) upstreamSeries {
	s := upstreamSeries{isRedacted, map[string]bool{}, map[upstreamSeriesKey]float64{}, func(a, b float64) float64 { return a + b }}
	if isRedacted {
		registries, _ := n.mirror.Registries() // a host that is not listed stays hidden
		for _, registry := range registries {
			s.publicHosts[registry.Host] = !registry.NeedsLogin
		}
	}
	return s
}

// mergedBy returns a view of s that combines hidden upstreams with merge, instead of adding their values.
func (s upstreamSeries) mergedBy(merge func(a, b float64) float64) upstreamSeries {
	s.merge = merge
	return s
}

func (s upstreamSeries) count(name, help string, v float64, labels ...label) {
	s.add(upstreamSeriesKey{name: name, help: help, kind: prometheus.CounterValue}, v, labels)
}

func (s upstreamSeries) gauge(name, help string, v float64, labels ...label) {
	s.add(upstreamSeriesKey{name: name, help: help, kind: prometheus.GaugeValue}, v, labels)
}

// add records a value. The first label must name the upstream.
func (s upstreamSeries) add(key upstreamSeriesKey, value float64, labels []label) {
	key.labelCount = copy(key.labels[:], labels)
	if host := &key.labels[0].value; s.isRedacted && !s.publicHosts[*host] {
		*host = redactedName
	}
	if earlier, ok := s.values[key]; ok {
		value = s.merge(earlier, value)
	}
	s.values[key] = value
}

func (s upstreamSeries) flush(out scrape) {
	for key, value := range s.values {
		out.emit(key.kind, key.name, key.help, value, key.labels[:key.labelCount])
	}
}

// collectUpstreamHealth exports what is wrong with each upstream. Every node reports all upstreams.
func (n *Node) collectUpstreamHealth(out upstreamSeries) {
	unreachable := n.mirror.ListUnreachable()
	waiting, _ := n.mirror.ListWaiting() // other metrics show metadata that cannot be read
	for host, h := range n.mirror.UpstreamHealth() {
		out.gauge("upstream_waiting_tags", "Tags that wait for the minimum age of the upstream.", float64(len(waiting[host])), label{"upstream", host})
		out.mergedBy(math.Max).gauge("upstream_anonymous_denied", "1 if clients without a login may pull no image of the upstream, unless it was added with --expect-login.", boolToFloat(h.IsLoginUnexpected), label{"upstream", host})
		out.mergedBy(math.Max).gauge("upstream_unreachable", "1 if the upstream does not answer the probes that this node sends after a failed or late request.", boolToFloat(unreachable[host] != ""), label{"upstream", host})
		out.mergedBy(math.Max).gauge("upstream_secret_unreadable", "1 if this node cannot decrypt the password or client key of the upstream, as after a restore into a new mesh.", boolToFloat(h.SecretError != nil), label{"upstream", host})
		if !h.CertificateExpires.IsZero() {
			out.mergedBy(math.Min).gauge("upstream_client_certificate_expiry_timestamp_seconds", "Unix time at which the client certificate for the upstream expires.", float64(h.CertificateExpires.Unix()), label{"upstream", host})
		}
	}
}

// collectUpstreamTraffic exports the cache hits, misses and downloads of each upstream.
func (n *Node) collectUpstreamTraffic(out upstreamSeries) {
	for _, c := range n.mirror.Counts() {
		out.count("upstream_hits_total", "Mirrored manifests and blobs that clients got at this node and that the mesh had.", float64(c.Hits), label{"upstream", c.Host})
		out.count("upstream_misses_total", "Mirrored manifests and blobs that clients got at this node and that had to come from the upstream.", float64(c.Misses), label{"upstream", c.Host})
		out.count("upstream_stale_total", "Tags of mirrored images that this node served though the upstream did not confirm them.", float64(c.Stale), label{"upstream", c.Host})
		out.count("upstream_fetched_total", "Manifests and blobs that this node fetched from the upstream, for all nodes.", float64(c.Fetched), label{"upstream", c.Host})
		for cause, size := range c.Received {
			out.count("upstream_bytes_total", "Bytes of manifests and blobs that this node fetched from the upstream, for all nodes, by cause: pull, keep (pins) or sync.", float64(size), label{"upstream", c.Host}, label{"cause", cause})
		}
	}
	for _, s := range n.mirror.AccountStates() {
		out.mergedBy(math.Max).gauge("upstream_login_refused", "1 if the upstream refuses the mesh's password to this node, as when it has expired.", boolToFloat(s.IsLoginRefused), label{"upstream", s.Host})
		out.gauge("upstream_refused_repositories", "Private repositories that the upstream refuses the mesh's account. After a day, their copies are refused too.", float64(s.RefusedRepositories), label{"upstream", s.Host})
	}
}
