package node

import "github.com/prometheus/client_golang/prometheus"

// Every metric is declared by a call of count, gauge or a constructor in this file, with its name, help text and
// label names as literals. "make reference" reads these calls, and so finds the metrics that only some nodes export.

const metricPrefix = "flotilla_"

// scrape receives the metrics of a feature for one request to /metrics.
type scrape struct {
	ch         chan<- prometheus.Metric
	isRedacted bool // the client may not see the names of syncs, private upstreams, repositories, quotas and webhooks
}

// redactedName is the label value under which a redacted scrape combines all that it may not name.
const redactedName = "(private)"

type label struct{ name, value string }

func (s scrape) count(name, help string, v float64, labels ...label) {
	s.emit(prometheus.CounterValue, name, help, v, labels)
}

func (s scrape) gauge(name, help string, v float64, labels ...label) {
	s.emit(prometheus.GaugeValue, name, help, v, labels)
}

func (s scrape) emit(kind prometheus.ValueType, name, help string, v float64, labels []label) {
	var names, values []string
	for _, l := range labels {
		names = append(names, l.name)
		values = append(values, l.value)
	}
	s.ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(metricPrefix+name, help, names, nil), kind, v, values...)
}

func newCounters(name, help string, labelNames ...string) *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{Name: metricPrefix + name, Help: help}, labelNames)
}

func newHistogram(name, help string, buckets []float64) prometheus.Histogram {
	return prometheus.NewHistogram(prometheus.HistogramOpts{Name: metricPrefix + name, Help: help, Buckets: buckets})
}

func newHistograms(name, help string, buckets []float64, labelNames ...string) *prometheus.HistogramVec {
	return prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: metricPrefix + name, Help: help, Buckets: buckets}, labelNames)
}
