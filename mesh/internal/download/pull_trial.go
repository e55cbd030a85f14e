package download

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
)

// sampleTimeout bounds each sample of a trial.
const sampleTimeout = 400 * time.Millisecond

// runTrial returns plan.Report.TrialSpeed for a trial against node. On a full link, a short sample settles it. A fast one is
// repeated with more bytes, because a shaped link lets a burst pass at any speed.
func (svc *Service) runTrial(ctx context.Context, node string, inflow int64) int64 {
	if !svc.isUsableSource(node, svc.self.Zone) {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, plan.MaxTrialTime)
	defer cancel()
	_ = svc.peers.Ping(ctx, node) // connects; if it fails, so does the sample
	size := max(peers.MinSpeedProbeSize, inflow/32)
	speed := svc.peers.MeasureDownlink(ctx, node, size, sampleTimeout)
	if float64(speed) > plan.MinTrialGain*float64(inflow) {
		speed = svc.peers.MeasureDownlink(ctx, node, 8*size, sampleTimeout)
	}
	return max(1, speed)
}
