package node

import "github.com/flotilla-registry/flotilla/api/sitelist"

// collectDeltaWork exports the deltas that this node computes or waits for. Each stage has a series, also while it is empty.
func (p *componentCollector) collectDeltaWork(out scrape) {
	work := p.n.blobs.DeltaWorkload()
	jobs := map[sitelist.DeltaStage]int{sitelist.DeltaQueued: 0, sitelist.DeltaComputing: 0}
	for _, job := range work.Jobs {
		jobs[sitelist.DeltaStage(job.Stage)]++
	}
	for stage, n := range jobs {
		out.gauge("delta_jobs", "Deltas that this node has yet to compute, by stage (queued, computing).", float64(n), label{"stage", string(stage)})
	}
	incoming := map[sitelist.DeltaStage]int{sitelist.DeltaQueued: 0, sitelist.DeltaComputing: 0, sitelist.DeltaRebuilding: 0}
	for stage, n := range work.Incoming {
		incoming[sitelist.DeltaStage(stage)] = n
	}
	for stage, n := range incoming {
		out.gauge("delta_incoming", "Deltas that this node's downloads wait for, by stage (queued, computing, rebuilding).", float64(n), label{"stage", string(stage)})
	}
	out.gauge("delta_cache_bytes", "Disk space of stored deltas and surveys of layers, which gives way to blobs.", float64(p.n.disk.Stats().DerivedBytes))
	out.count("delta_computations_total", "Deltas that this node has begun to compute.", float64(work.Computed))
	out.count("delta_dropped_total", "Queued deltas that this node has dropped because nobody wanted them any more.", float64(work.Dropped))
}
