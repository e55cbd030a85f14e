package node

import (
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/mesh"
)

// metrics holds the registry behind /metrics. Requests are counted when they end; all other values
// are read from the components at scrape time.
type metrics struct {
	registry *prometheus.Registry
	requests *prometheus.CounterVec
	seconds  *prometheus.HistogramVec
	bytesIn  *prometheus.CounterVec
	bytesOut *prometheus.CounterVec

	startSeconds *prometheus.HistogramVec // created by latencyMetrics

	seriesMu sync.RWMutex
	series   map[requestLabels]requestSeries

	inspectReads *prometheus.CounterVec

	features []feature
}

func newMetrics(n *Node) *metrics {
	route := []string{"route"}
	m := &metrics{
		registry:     prometheus.NewRegistry(),
		features:     n.features,
		startSeconds: n.latency.responses,
		series:       map[requestLabels]requestSeries{},
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "flotilla_http_requests_total", Help: "Requests on the public port.",
		}, []string{"route", "method", "status"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "flotilla_http_request_seconds", Help: "Time from receiving the request header to sending the last byte of the response, in seconds.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 4, 10),
		}, route),
		bytesIn: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "flotilla_http_received_bytes_total", Help: "Bytes of request bodies received from clients.",
		}, route),
		bytesOut: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "flotilla_http_sent_bytes_total", Help: "Bytes of response bodies sent to clients.",
		}, route),
		inspectReads: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "flotilla_inspect_reads_total", Help: "Attempts to read a config or a large manifest for flotilla inspect or the page of an image, by result: ok, absent, too_large, timeout or failed.",
		}, []string{"result"}),
	}
	m.registry.MustRegister(m.inspectReads, n.latency.responses, n.latency.commits, n.latency.logWrites)
	m.registry.MustRegister(m.requests, m.seconds, m.bytesIn, m.bytesOut, &componentCollector{n},
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return m
}

// requestLabels have low cardinality, because package api reports only the routes and methods that it serves.
type requestLabels struct {
	route, method string
	status        int
}

// requestSeries are the series that a request with one set of labels updates.
type requestSeries struct {
	requests, bytesIn, bytesOut prometheus.Counter
	seconds, startSeconds       prometheus.Observer // nil for the polls of sites, which are meant to take long
}

// observe records one request on the public port.
func (m *metrics) observe(s api.Served) {
	series := m.findSeries(requestLabels{s.Route, s.Method, s.Status})
	series.requests.Inc()
	series.bytesIn.Add(float64(s.In))
	series.bytesOut.Add(float64(s.Out))
	if series.seconds != nil {
		series.seconds.Observe(s.Duration.Seconds())
		series.startSeconds.Observe(s.Start.Seconds())
	}
}

// findSeries returns the metric series for the labels l. It caches them, because looking each one up by its
// labels takes 3 % of a small request's CPU time.
func (m *metrics) findSeries(l requestLabels) requestSeries {
	m.seriesMu.RLock()
	series, ok := m.series[l]
	m.seriesMu.RUnlock()
	if ok {
		return series
	}
	series = requestSeries{
		requests: m.requests.WithLabelValues(l.route, l.method, strconv.Itoa(l.status)),
		bytesIn:  m.bytesIn.WithLabelValues(l.route), bytesOut: m.bytesOut.WithLabelValues(l.route),
	}
	if l.route != api.SiteListRoute {
		series.seconds, series.startSeconds = m.seconds.WithLabelValues(l.route), m.startSeconds.WithLabelValues(l.route)
	}
	m.seriesMu.Lock()
	defer m.seriesMu.Unlock()
	m.series[l] = series
	return series
}

func (m *metrics) observeInspectRead(result string) { m.inspectReads.WithLabelValues(result).Inc() }

// handler serves all metrics, including the names of syncs, repositories, quotas and webhooks.
func (m *metrics) handler() http.Handler {
	return m.newHandler(false)
}

// redactedHandler serves the metrics without the names of syncs, repositories, quotas and webhooks.
func (m *metrics) redactedHandler() http.Handler {
	return m.newHandler(true)
}

func (m *metrics) newHandler(isRedacted bool) http.Handler {
	extra := prometheus.NewRegistry()
	for _, f := range m.features {
		if f.metrics != nil {
			extra.MustRegister(featureCollector{f.metrics, isRedacted})
		}
	}
	return promhttp.HandlerFor(prometheus.Gatherers{m.registry, extra}, promhttp.HandlerOpts{})
}

// scrape receives the metrics of a feature for one request to /metrics.
type scrape struct {
	ch         chan<- prometheus.Metric
	isRedacted bool // the client may not see the names of syncs, repositories, quotas and webhooks
}

func (s scrape) count(name, help string, v float64) { s.emit(prometheus.CounterValue, name, help, v) }
func (s scrape) gauge(name, help string, v float64) { s.emit(prometheus.GaugeValue, name, help, v) }

func (s scrape) emit(kind prometheus.ValueType, name, help string, v float64) {
	s.ch <- prometheus.MustNewConstMetric(prometheus.NewDesc("flotilla_"+name, help, nil, nil), kind, v)
}

// featureCollector exports the metrics of one feature.
type featureCollector struct {
	collect    func(scrape)
	isRedacted bool
}

// Describe implements prometheus.Collector. It describes nothing, because metrics come and go with the settings.
func (featureCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c featureCollector) Collect(ch chan<- prometheus.Metric) { c.collect(scrape{ch, c.isRedacted}) }

// componentCollector exports the statistics of the node's components at scrape time.
type componentCollector struct{ n *Node }

// transfersDesc describes the metric flotilla_transfers, which has one series per zone.
func transfersDesc() *prometheus.Desc {
	return prometheus.NewDesc("flotilla_transfers", "Blobs that this node is receiving now, by the zone of the sender.", []string{"from_zone"}, nil)
}

// Describe implements prometheus.Collector. It describes by collecting, so that the metrics are
// listed only once.
func (p *componentCollector) Describe(ch chan<- *prometheus.Desc) {
	prometheus.DescribeByCollect(p, ch)
}

// Collect implements prometheus.Collector.
func (p *componentCollector) Collect(ch chan<- prometheus.Metric) {
	out := scrape{ch: ch}
	count, gauge := out.count, out.gauge
	info := prometheus.NewDesc("flotilla_info", "Always 1. The labels are the version, name and zone of this node.", []string{"version", "name", "zone"}, nil)
	ch <- prometheus.MustNewConstMetric(info, prometheus.GaugeValue, 1, p.n.cfg.Version, p.n.cfg.Name, p.n.cfg.Zone)
	if c := p.n.publicCertificate(); c != nil {
		gauge("tls_certificate_expiry_timestamp_seconds", "Unix time at which the TLS certificate of the public port expires.", float64(c.NotAfter.Unix()))
	}
	p.collectRaft(count, gauge)
	p.collectDisk(count, gauge)
	p.collectTransfers(count)
	for zone, n := range p.inboundTransfersByZone() {
		ch <- prometheus.MustNewConstMetric(transfersDesc(), prometheus.GaugeValue, float64(n), zone)
	}
	p.collectReplication(ch, count, gauge)
	p.collectZoneTraffic(ch)
}

// inboundTransfersByZone counts this node's active downloads by the sender's zone. Every zone of the
// mesh has an entry.
func (p *componentCollector) inboundTransfersByZone() map[string]int {
	names, zones := p.n.nodeNames(), map[string]int{p.n.cfg.Zone: 0}
	for _, name := range names {
		zones[name.Zone] = 0
	}
	for _, t := range p.n.blobs.Transfers() {
		if name, known := names[t.From]; known {
			zones[name.Zone]++
		}
	}
	return zones
}

type emitFunc func(name, help string, v float64)

func (p *componentCollector) collectRaft(count, gauge emitFunc) {
	raft := p.n.catalog.Status()
	gauge("raft_leader", "1 if this node is the Raft leader.", boolToFloat(raft.Leader == p.n.id()))
	gauge("raft_has_leader", "1 if this node knows a Raft leader.", boolToFloat(raft.Leader != ""))
	gauge("raft_voters", "Voters in the Raft configuration, as this node knows it.", float64(len(raft.Voters)))
	gauge("raft_replicas", "Non-voters in the Raft configuration, as this node knows it.", float64(len(raft.Replicas)))
	gauge("raft_last_contact_seconds", "Time since this node last heard from the leader, in seconds.", raft.LastContact.Seconds())
	count("raft_term", "Current Raft term.", float64(raft.Term))
	count("raft_commit_index", "Index of the last log entry known to be committed.", float64(raft.Commit))
	count("raft_applied_index", "Index of the last log entry that this node has applied.", float64(raft.Applied))
	count("raft_proposals_total", "Log entries that this node has proposed as leader.", float64(raft.Proposals))
	count("raft_read_rounds_total", "Requests to the leader to confirm that reads are current; one serves all reads that wait for it.", float64(raft.ReadRounds))
	gauge("clock_ahead_seconds", "How far the clock of this node is ahead of the clocks of most voters, in seconds; compared every 10 minutes.", time.Duration(p.n.clockAhead.Load()).Seconds())
	gauge("members", "Members of the mesh.", float64(len(p.n.catalog.Members())))
	gauge("members_alive", "Members that are up according to gossip, including this node.", float64(len(p.n.members.Alive())))
}

func (p *componentCollector) collectDisk(count, gauge emitFunc) {
	d := p.n.disk.Stats()
	free, total, err := p.n.disk.Free()
	if err == nil {
		gauge("disk_free_bytes", "Free bytes on the disk of the data directory.", float64(free))
		gauge("disk_total_bytes", "Size of the disk of the data directory, in bytes.", float64(total))
	}
	gauge("disk_full", "1 while this node refuses pushes because its disk is full.", boolToFloat(p.n.disk.Full() != nil))
	count("disk_written_bytes_total", "Bytes written to blobs and uploads.", float64(d.BytesWritten))
	count("disk_blobs_stored_total", "Blobs stored durably.", float64(d.BlobsStored))
	count("disk_file_syncs_total", "File syncs (fsync) for blobs.", float64(d.FileSyncs))
	count("disk_folder_syncs_total", "Directory syncs (fsync) for blobs.", float64(d.FolderSyncs))
	count("disk_folder_syncs_shared_total", "Stored blobs that shared the directory sync of another blob.", float64(d.FolderSyncsShared))
	count("uploads_started_total", "Upload sessions started on this node.", float64(d.UploadsStarted))
	count("uploads_expired_total", "Upload sessions, and records of finished ones, that expired because no client returned to them.", float64(d.UploadsExpired))
	gauge("uploads_open", "Upload sessions that this node holds.", float64(d.UploadsOpen))
	gauge("fills_active", "Downloads of blobs from other nodes in progress.", float64(d.FillsActive))
	gauge("fill_followers", "Readers of blobs that this node is still downloading.", float64(d.Followers))
	count("fills_started_total", "Downloads of blobs from other nodes started.", float64(d.FillsStarted))
	count("fills_failed_total", "Downloads of blobs from other nodes that failed.", float64(d.FillsFailed))
	count("fill_sources_replaced_total", "Times that a download continued from another node, because its source failed or stopped sending.", float64(d.SourcesReplaced))
	count("fill_sources_lied_total", "Downloads whose content did not have the expected digest.", float64(d.SourcesLied))
}

func (p *componentCollector) collectTransfers(count emitFunc) {
	b := p.n.blobs.Stats()
	count("peer_fetches_served_total", "Requests for a blob that another node answered with the blob.", float64(b.FetchServed))
	count("peer_fetches_denied_total", "Requests for a blob that another node answered with \"not found\".", float64(b.FetchDenied))
	count("peer_fetches_failed_total", "Requests for a blob that another node did not answer in time.", float64(b.FetchFailed))
	count("peer_received_bytes_total", "Bytes of blobs received from other nodes.", float64(b.BytesFromPeers))
	count("peer_sent_bytes_total", "Bytes of blobs sent to other nodes.", float64(b.BytesToPeers))
	count("gateway_fetches_total", "Requests for a blob that the head of this zone answered. The head coordinates downloads into the zone.", float64(b.GatewayServed))
	count("gateway_fills_total", "Downloads that this node started as head of its zone, for another node.", float64(b.GatewayFills))
	count("misses_unknown_total", "Blobs reported as not found, after every member confirmed that it does not have them.", float64(b.MissUnknown))
	count("misses_unavailable_total", "Blobs reported as unavailable, because not every member could be asked.", float64(b.MissUnavailable))
	count("passed_through_total", "Blobs served from other nodes without storing a copy, because the disk is full.", float64(b.PassedThrough))
	count("copies_placed_total", "Copies of pushed blobs on other nodes, including those that existed before.", float64(b.CopiesPlaced))
	count("copies_held_total", "Copies of pushed blobs that other nodes had before the push.", float64(b.CopiesHeld))
	count("copies_failed_total", "Failed attempts to copy a pushed blob to another node.", float64(b.CopiesFailed))
	count("pushes_short_total", "Pushes refused because too few copies could be written.", float64(b.PlaceShort))
	count("uploads_forwarded_total", "Upload requests forwarded to the node that holds the upload.", float64(b.UploadsForwarded))
	count("uploads_adopted_total", "Uploads that started on another node, and moved to this one because it got their first bytes.", float64(b.UploadsAdopted))
	count("staged_bytes_total", "Bytes of this node's copies of pushed blobs that were sent ahead of the digest, during the upload.", float64(b.BytesStaged))
}

// collectZoneTraffic exports the traffic between this node's zone and the others, with one series
// per zone, direction and cause.
func (p *componentCollector) collectZoneTraffic(ch chan<- prometheus.Metric) {
	received, sent := p.n.blobs.Traffic()
	deltas, saved := p.n.blobs.Deltas()
	for _, f := range []struct {
		name, help string
		list       []mesh.Traffic
	}{
		{"zone_bytes_total", "Bytes of blobs received from other zones. Summed over all nodes, the traffic from one zone to another.", received},
		{"zone_sent_bytes_total", "Bytes of blobs sent to other zones, counted where they leave.", sent},
		{"zone_saved_bytes_total", "Bytes of blobs that did not have to cross from another zone, because only the difference to an earlier version did.", saved},
	} {
		desc := prometheus.NewDesc("flotilla_"+f.name, f.help, []string{"from", "to", "cause"}, nil)
		for _, t := range f.list {
			ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(t.Bytes), t.From, t.To, string(t.Cause))
		}
	}
	desc := prometheus.NewDesc("flotilla_deltas_total", "Layers received from other zones as a difference (made, reused), or the reason why they crossed whole.", []string{"from", "to", "result"}, nil)
	for _, d := range deltas {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(d.Layers), d.From, d.To, d.Result)
	}
}

// collectReplication exports the results of this node's reconcile passes and scrubs. Each blob of
// the mesh is counted on one node, so sums over all nodes give the mesh's totals.
func (p *componentCollector) collectReplication(ch chan<- prometheus.Metric, count, gauge emitFunc) {
	h, b, d := p.n.blobs.Health(), p.n.blobs.Stats(), p.n.disk.Stats()
	gauge("blobs", "Blobs that repositories need. Each blob is counted on one node, so the sum over all nodes is that of the mesh.", float64(h.Blobs))
	p.collectCensus(ch, gauge, h)
	gauge("blobs_unkept", "Pinned blobs that this node must hold for its zone, but does not have yet.", float64(h.Unkept))
	gauge("repair_bytes", "Bytes of blobs that this node still has to copy from other nodes.", float64(h.BytesToMove))
	gauge("repair_seconds", "Estimated time to copy flotilla_repair_bytes, in seconds.", h.TimeToGo.Seconds())
	gauge("held_blobs", "Blobs stored on this node.", float64(h.HeldBlobs))
	gauge("held_bytes", "Bytes of the blobs stored on this node.", float64(h.HeldBytes))
	gauge("cache_blobs", "Cached blobs: stored on this node, but not needed as a copy here.", float64(h.CacheBlobs))
	gauge("cache_bytes", "Bytes of the cached blobs on this node.", float64(h.CacheBytes))
	count("passes_total", "Checks of all blobs that this node holds or should hold, started.", float64(b.Passes))
	count("repaired_total", "Blobs whose missing copies this node has restored.", float64(b.Repaired))
	count("repairs_failed_total", "Failed attempts to restore missing copies of a blob; they are repeated.", float64(b.RepairFailed))
	count("dropped_total", "Blobs deleted because no repository used them any more.", float64(b.Dropped))
	count("dropped_bytes_total", "Bytes of blobs deleted because no repository used them any more.", float64(b.DroppedBytes))
	count("evicted_total", "Cached blobs evicted to free space.", float64(b.Evicted))
	count("evicted_bytes_total", "Bytes of cached blobs evicted to free space.", float64(b.EvictedBytes))
	count("scrubbed_bytes_total", "Bytes of stored blobs that were checked for damage.", float64(d.BytesScrubbed))
	count("blobs_bad_total", "Stored blobs found damaged.", float64(d.BlobsBad))
	count("blobs_unreadable_total", "Stored blobs that the disk could not read.", float64(d.BlobsUnreadable))
	gauge("quarantined", "Damaged files kept aside in quarantine.", float64(d.Quarantined))
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
