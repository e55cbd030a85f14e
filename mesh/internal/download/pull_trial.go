package download

import (
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
)

const (
	// samplePath is the route of serveSample.
	samplePath = "/blobs/sample"
	// A sample outlasts a connection's first round trips, and is small beside a pull that is worth a trial.
	minSampleSize, maxSampleSize = 64 << 10, 64 << 20
	// sampleTimeout bounds each sample of a trial.
	sampleTimeout = 400 * time.Millisecond
)

// runTrial returns plan.Report.TrialSpeed for a trial against node. On a full link, a short sample settles it. A fast one is
// repeated with more bytes, because a shaped link lets a burst pass at any speed.
func (svc *Service) runTrial(ctx context.Context, node string, inflow int64) int64 {
	if !svc.isUsableSource(node, svc.self.Zone) {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, plan.MaxTrialTime)
	defer cancel()
	_ = svc.peers.Ping(ctx, node) // connects; if it fails, so does the sample
	size := max(minSampleSize, inflow/32)
	speed := svc.measureSample(ctx, node, size)
	if float64(speed) > plan.MinTrialGain*float64(inflow) {
		speed = svc.measureSample(ctx, node, 8*size)
	}
	return max(1, speed)
}

// measureSample reads up to size bytes from node, and returns the bytes per second.
func (svc *Service) measureSample(ctx context.Context, node string, size int64) int64 {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	url := "https://" + node + samplePath + "?size=" + strconv.FormatInt(min(size, maxSampleSize), 10)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0
	}
	began := time.Now()
	resp, err := svc.peers.Do(req)
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	received, _ := io.Copy(io.Discard, resp.Body) // after the timeout, the bytes so far count
	return int64(float64(received) / max(time.Since(began), time.Millisecond).Seconds())
}

// serveSample sends as many arbitrary bytes as the request asks for.
func (svc *Service) serveSample(w http.ResponseWriter, r *http.Request) error {
	size, err := strconv.ParseInt(r.URL.Query().Get("size"), 10, 64)
	if err != nil || size < 0 || size > maxSampleSize {
		return oci.ErrSizeInvalid.Because("a sample has at most %d bytes", maxSampleSize)
	}
	w.Header().Set("Content-Length", strconv.FormatInt(size, 10))
	_, _ = svc.copyBuffered(peers.NewDeadlineWriter(w, svc.self.Timeouts.Stall), rand.NewChaCha8([32]byte{}), size) // the peer may stop early
	return nil
}
