package node

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-registry/flotilla/api"
)

// timings are the metrics that show a slow disk, a slow link or a slow node before pushes
// fail, and those of what operators forget: backups, and passwords that are being guessed.
// The parts of the node report durations as they measure them, so it exists before them.
type timings struct {
	responses *prometheus.HistogramVec
	commits   prometheus.Histogram
	logged    prometheus.Histogram
}

func newTimings() *timings {
	// 0.5 ms to 8 s: a good disk is in the first buckets, an election in the last.
	buckets := prometheus.ExponentialBuckets(0.0005, 2, 15)
	histogram := func(name, help string) prometheus.HistogramOpts {
		return prometheus.HistogramOpts{Name: "flotilla_" + name, Help: help, Buckets: buckets}
	}
	return &timings{
		responses: prometheus.NewHistogramVec(histogram("http_response_start_seconds",
			"Time from receiving the request header to the first byte of the response, in seconds. Unlike flotilla_http_request_seconds, it leaves out how long clients take to receive the response."), []string{"route"}),
		commits: prometheus.NewHistogram(histogram("raft_commit_seconds",
			"Time until a change of the metadata that this node proposed as leader was agreed on and applied, in seconds.")),
		logged: prometheus.NewHistogram(histogram("raft_log_write_seconds",
			"Time to write entries to the Raft log on this node's disk, including the file sync (fsync), in seconds.")),
	}
}

func (t *timings) served(s api.Served) {
	t.responses.WithLabelValues(s.Route).Observe(s.Start.Seconds())
}

func (t *timings) committed(d time.Duration) { t.commits.Observe(d.Seconds()) }
func (t *timings) wrote(d time.Duration)     { t.logged.Observe(d.Seconds()) }

// register adds the metrics of this file to the node's.
func (t *timings) register(n *Node) {
	n.metrics.registry.MustRegister(t.responses, t.commits, t.logged, watched{n})
}

// watched reads the other metrics of this file when they are asked for.
type watched struct{ n *Node }

// Describe implements prometheus.Collector. It names no metric: some appear later, and
// the accounts are not open yet when the node registers this.
func (w watched) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (w watched) Collect(ch chan<- prometheus.Metric) {
	emit := func(kind prometheus.ValueType, name, help string, v float64) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc("flotilla_"+name, help, nil, nil), kind, v)
	}
	emit(prometheus.CounterValue, "raft_elections_total", "Raft elections that this node has won. The sum over all nodes is that of the mesh.", float64(w.n.catalog.Status().Elections))
	if at := w.n.archiver.LastTime(); at != 0 {
		emit(prometheus.GaugeValue, "backup_last_timestamp_seconds", "Unix time of the last complete backup that was taken through this node. The highest value of all nodes is that of the mesh.", float64(at))
	}
	if w.n.audit != nil {
		emit(prometheus.GaugeValue, "audit_log_failing", "1 while this node cannot write its audit log.", boolean(w.n.audit.failing()))
	}
	refused := w.n.auth.Refusals()
	desc := prometheus.NewDesc("flotilla_auth_refused_total", "Logins with a name and password that this node refused: wrong name or password, an account that has expired, or too many attempts.", []string{"reason"}, nil)
	for reason, count := range map[string]uint64{"password": refused.Password, "account": refused.Account, "limit": refused.Limit} {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(count), reason)
	}
}
