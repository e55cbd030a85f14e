package node

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// findIncomingDelta returns the progress of the delta from which this node downloads d, if any.
func (n *Node) findIncomingDelta(d digest.Digest) sitelist.DeltaProgress {
	progress, _ := n.blobs.DeltaProgress(d)
	return sitelist.DeltaProgress{Stage: sitelist.DeltaStage(progress.Stage), Percent: progress.Percent}
}

// describeDeltaWork counts the deltas that this node has yet to compute.
func (n *Node) describeDeltaWork() (work admin.DeltaWork) {
	var size, weightedPercent int64
	for _, job := range n.blobs.DeltaWorkload().Jobs {
		if sitelist.DeltaStage(job.Stage) == sitelist.DeltaQueued {
			work.Queued++
			continue
		}
		work.Computing++
		size += job.Size
		weightedPercent += job.Size * int64(job.Percent)
	}
	work.Percent = int(weightedPercent / max(size, 1))
	return work
}
