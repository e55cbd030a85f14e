package edge

import (
	"cmp"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// findLeadingDelta returns the delta that stands for the wait for blobs. That is the largest one in progress, which will
// end last, or else a queued one.
func (f *follower) findLeadingDelta(blobs []oci.Descriptor) sitelist.DeltaProgress {
	if f.cfg.FindDelta == nil {
		return sitelist.DeltaProgress{}
	}
	var largest, queued sitelist.DeltaProgress
	var largestSize int64
	for _, b := range blobs {
		switch delta := f.cfg.FindDelta(b.Digest); {
		case delta.Stage == "":
		case delta.Stage == sitelist.DeltaQueued:
			queued = delta
		case b.Size > largestSize:
			largest = delta
			largestSize = b.Size
		}
	}
	return cmp.Or(largest, queued)
}

// reportedStages has, for each stage of a delta, the hash of the last list for which a report has shown it. Stages alternate
// while both ends work, so only the first sight of each is worth an early report.
type reportedStages map[sitelist.DeltaStage]string

func (r reportedStages) isNews(report sitelist.Report) bool {
	return report.Delta.Stage != "" && r[report.Delta.Stage] != report.Current
}

func (r reportedStages) record(report sitelist.Report) { r[report.Delta.Stage] = report.Current }
