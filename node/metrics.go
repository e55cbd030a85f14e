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
	m := &metrics{
		registry:     prometheus.NewRegistry(),
		features:     n.features,
		startSeconds: n.latency.responses,
		series:       map[requestLabels]requestSeries{},
		requests:     newCounters("http_requests_total", "Requests on the public port.", "route", "method", "status"),
		seconds:      newHistograms("http_request_seconds", "Time from receiving the request header to sending the last byte of the response, in seconds.", prometheus.ExponentialBuckets(0.0005, 4, 10), "route"),
		bytesIn:      newCounters("http_received_bytes_total", "Bytes of request bodies received from clients.", "route"),
		bytesOut:     newCounters("http_sent_bytes_total", "Bytes of response bodies sent to clients.", "route"),
		inspectReads: newCounters("inspect_reads_total", "Attempts to read a config or a large manifest for flotilla inspect or the page of an image, by result: ok, absent, too_large, timeout or failed.", "result"),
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

// Describe implements prometheus.Collector. It describes by collecting, so that the metrics are
// listed only once.
func (p *componentCollector) Describe(ch chan<- *prometheus.Desc) {
	prometheus.DescribeByCollect(p, ch)
}

// Collect implements prometheus.Collector.
func (p *componentCollector) Collect(ch chan<- prometheus.Metric) {
	out := scrape{ch: ch}
	out.gauge("info", "Always 1. The labels are the version, name and zone of this node.", 1, label{"version", p.n.cfg.Version}, label{"name", p.n.cfg.Name}, label{"zone", p.n.cfg.Zone})
	if c := p.n.certs.Chain().Ending; c != nil {
		out.gauge("tls_certificate_expiry_timestamp_seconds", "Unix time at which the TLS certificate of the public port, or a CA certificate that it depends on, expires.", float64(c.NotAfter.Unix()))
	}
	p.collectRaft(out)
	p.collectDisk(out)
	p.collectTransfers(out)
	for zone, n := range p.inboundTransfersByZone() {
		out.gauge("transfers", "Blobs that this node is receiving now, by the zone of the sender.", float64(n), label{"from_zone", zone})
	}
	p.collectReplication(out)
	p.collectZoneTraffic(out)
	p.collectDeltaWork(out)
}

// inboundTransfersByZone counts this node's active downloads by the sender's zone. Every zone of the
// mesh has an entry.
func (p *componentCollector) inboundTransfersByZone() map[string]int {
	names := p.n.nodeNames()
	zones := map[string]int{p.n.cfg.Zone: 0}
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

func (p *componentCollector) collectRaft(out scrape) {
	raft := p.n.catalog.Status()
	out.gauge("raft_leader", "1 if this node is the Raft leader.", boolToFloat(raft.Leader == p.n.id()))
	out.gauge("raft_has_leader", "1 if this node knows a Raft leader.", boolToFloat(raft.Leader != ""))
	out.gauge("raft_voters", "Voters in the Raft configuration, as this node knows it.", float64(len(raft.Voters)))
	out.gauge("raft_replicas", "Non-voters in the Raft configuration, as this node knows it.", float64(len(raft.Replicas)))
	out.gauge("raft_last_contact_seconds", "Time since this node last heard from the leader, in seconds.", raft.LastContact.Seconds())
	out.count("raft_term", "Current Raft term.", float64(raft.Term))
	out.count("raft_commit_index", "Index of the last log entry known to be committed.", float64(raft.Commit))
	out.count("raft_applied_index", "Index of the last log entry that this node has applied.", float64(raft.Applied))
	out.count("raft_proposals_total", "Log entries that this node has proposed as leader.", float64(raft.Proposals))
	out.count("raft_read_rounds_total", "Requests to the leader to confirm that reads are current; one serves all reads that wait for it.", float64(raft.ReadRounds))
	out.gauge("clock_ahead_seconds", "How far the clock of this node is ahead of the clocks of most voters, in seconds; compared every 10 minutes.", time.Duration(p.n.clockAhead.Load()).Seconds())
	out.gauge("members", "Members of the mesh.", float64(len(p.n.catalog.Members())))
	out.gauge("members_alive", "Members that are up according to gossip, including this node.", float64(len(p.n.members.Alive())))
}

func (p *componentCollector) collectDisk(out scrape) {
	d := p.n.disk.Stats()
	free, total, err := p.n.disk.Free()
	if err == nil {
		out.gauge("disk_free_bytes", "Free bytes on the disk of the data directory.", float64(free))
		out.gauge("disk_total_bytes", "Size of the disk of the data directory, in bytes.", float64(total))
	}
	out.gauge("disk_full", "1 while this node refuses pushes because its disk is full.", boolToFloat(p.n.diskFullProblem() != ""))
	out.count("disk_written_bytes_total", "Bytes written to blobs and uploads.", float64(d.BytesWritten))
	out.count("disk_blobs_stored_total", "Blobs stored durably.", float64(d.BlobsStored))
	out.count("disk_file_syncs_total", "File syncs (fsync) for blobs.", float64(d.FileSyncs))
	out.count("disk_folder_syncs_total", "Directory syncs (fsync) for blobs.", float64(d.FolderSyncs))
	out.count("disk_folder_syncs_shared_total", "Stored blobs that shared the directory sync of another blob.", float64(d.FolderSyncsShared))
	out.count("uploads_started_total", "Upload sessions started on this node.", float64(d.UploadsStarted))
	out.count("uploads_expired_total", "Upload sessions, and records of finished ones, that expired because no client returned to them.", float64(d.UploadsExpired))
	out.gauge("uploads_open", "Upload sessions that this node holds.", float64(d.UploadsOpen))
	out.gauge("fills_active", "Downloads of blobs from other nodes in progress.", float64(d.FillsActive))
	out.gauge("fill_followers", "Readers of blobs that this node is still downloading.", float64(d.Followers))
	out.count("fills_started_total", "Downloads of blobs from other nodes started.", float64(d.FillsStarted))
	out.count("fills_failed_total", "Downloads of blobs from other nodes that failed.", float64(d.FillsFailed))
	out.count("fill_sources_replaced_total", "Times that a download continued from another node, because its source failed or stopped sending.", float64(d.SourcesReplaced))
	out.count("fill_sources_lied_total", "Downloads whose content did not have the expected digest.", float64(d.SourcesLied))
}

func (p *componentCollector) collectTransfers(out scrape) {
	b := p.n.blobs.Stats()
	out.count("peer_fetches_served_total", "Requests for a blob that another node answered with the blob.", float64(b.FetchServed))
	out.count("peer_fetches_denied_total", "Requests for a blob that another node answered with \"not found\".", float64(b.FetchDenied))
	out.count("peer_fetches_failed_total", "Requests for a blob that another node did not answer in time.", float64(b.FetchFailed))
	out.count("peer_received_bytes_total", "Bytes of blobs received from other nodes.", float64(b.BytesFromPeers))
	out.count("peer_sent_bytes_total", "Bytes of blobs sent to other nodes.", float64(b.BytesToPeers))
	out.count("gateway_fetches_total", "Requests for a blob that the head of this zone answered. The head coordinates downloads into the zone.", float64(b.GatewayServed))
	out.count("gateway_fills_total", "Downloads that this node started as head of its zone, for another node.", float64(b.GatewayFills))
	out.count("misses_unknown_total", "Blobs reported as not found, after every member confirmed that it does not have them.", float64(b.MissUnknown))
	out.count("misses_unavailable_total", "Blobs reported as unavailable, because not every member could be asked.", float64(b.MissUnavailable))
	out.count("passed_through_total", "Blobs served from other nodes without storing a copy, because the disk is full.", float64(b.PassedThrough))
	out.count("copies_placed_total", "Copies of pushed blobs on other nodes, including those that existed before.", float64(b.CopiesPlaced))
	out.count("copies_held_total", "Copies of pushed blobs that other nodes had before the push.", float64(b.CopiesHeld))
	out.count("copies_failed_total", "Failed attempts to copy a pushed blob to another node.", float64(b.CopiesFailed))
	out.count("pushes_short_total", "Pushes refused because too few copies could be written.", float64(b.PlaceShort))
	out.count("uploads_forwarded_total", "Upload requests forwarded to the node that holds the upload.", float64(b.UploadsForwarded))
	out.count("uploads_adopted_total", "Uploads that started on another node, and moved to this one because it got their first bytes.", float64(b.UploadsAdopted))
	out.count("staged_bytes_total", "Bytes of this node's copies of pushed blobs that were sent ahead of the digest, during the upload.", float64(b.BytesStaged))
}

// collectZoneTraffic exports the traffic between this node's zone and the others, with one series
// per zone, direction and cause.
func (p *componentCollector) collectZoneTraffic(out scrape) {
	received, sent := p.n.blobs.Traffic()
	deltas, saved := p.n.blobs.Deltas()
	for _, t := range received {
		out.count("zone_bytes_total", "Bytes of blobs received from other zones. Summed over all nodes, the traffic from one zone to another.", float64(t.Bytes), label{"from", t.From}, label{"to", t.To}, label{"cause", string(t.Cause)})
	}
	for _, t := range sent {
		out.count("zone_sent_bytes_total", "Bytes of blobs sent to other zones, counted where they leave.", float64(t.Bytes), label{"from", t.From}, label{"to", t.To}, label{"cause", string(t.Cause)})
	}
	for _, t := range saved {
		out.count("zone_saved_bytes_total", "Bytes of blobs that did not have to cross from another zone, because only the difference to an earlier version did.", float64(t.Bytes), label{"from", t.From}, label{"to", t.To}, label{"cause", string(t.Cause)})
	}
	for _, d := range deltas {
		out.count("deltas_total", "Layers received from other zones as a difference (made, reused), or the reason why they crossed whole.", float64(d.Layers), label{"from", d.From}, label{"to", d.To}, label{"result", d.Result})
	}
	for result, served := range p.n.blobs.ServedDeltas() {
		out.count("deltas_served_total", "Requests of sites and other meshes for a delta, by whether they got one (made, reused), or the reason why not.", float64(served.Layers), label{"result", result})
		out.count("deltas_served_saved_bytes_total", "Bytes of blobs that these deltas have kept off the links.", float64(served.SavedBytes), label{"result", result})
	}
}

// collectReplication exports the results of this node's reconcile passes and scrubs. Each blob of
// the mesh is counted on one node, so sums over all nodes give the mesh's totals.
func (p *componentCollector) collectReplication(out scrape) {
	h := p.n.blobs.Health()
	b := p.n.blobs.Stats()
	d := p.n.disk.Stats()
	out.gauge("blobs", "Blobs that repositories need. Each blob is counted on one node, so the sum over all nodes is that of the mesh.", float64(h.Blobs))
	p.collectCensus(out, h)
	out.gauge("blobs_unkept", "Pinned blobs that this node must hold for its zone, but does not have yet.", float64(h.Unkept))
	out.gauge("repair_bytes", "Bytes of blobs that this node still has to copy from other nodes.", float64(h.BytesToMove))
	out.gauge("repair_seconds", "Estimated time to copy flotilla_repair_bytes, in seconds.", h.TimeToGo.Seconds())
	out.gauge("held_blobs", "Blobs stored on this node.", float64(h.HeldBlobs))
	out.gauge("held_bytes", "Bytes of the blobs stored on this node.", float64(h.HeldBytes))
	out.gauge("cache_blobs", "Cached blobs: stored on this node, but not needed as a copy here.", float64(h.CacheBlobs))
	out.gauge("cache_bytes", "Bytes of the cached blobs on this node.", float64(h.CacheBytes))
	out.count("passes_total", "Checks of all blobs that this node holds or should hold, started.", float64(b.Passes))
	out.count("repaired_total", "Blobs whose missing copies this node has restored.", float64(b.Repaired))
	out.count("repairs_failed_total", "Failed attempts to restore missing copies of a blob; they are repeated.", float64(b.RepairFailed))
	out.count("dropped_total", "Blobs deleted because no repository used them any more.", float64(b.Dropped))
	out.count("dropped_bytes_total", "Bytes of blobs deleted because no repository used them any more.", float64(b.DroppedBytes))
	out.count("evicted_total", "Cached blobs evicted to free space.", float64(b.Evicted))
	out.count("evicted_bytes_total", "Bytes of cached blobs evicted to free space.", float64(b.EvictedBytes))
	out.count("scrubbed_bytes_total", "Bytes of stored blobs that were checked for damage.", float64(d.BytesScrubbed))
	out.count("blobs_bad_total", "Stored blobs found damaged.", float64(d.BlobsBad))
	out.count("blobs_unreadable_total", "Stored blobs that the disk could not read.", float64(d.BlobsUnreadable))
	out.gauge("quarantined", "Damaged files kept aside in quarantine.", float64(d.Quarantined))
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
