package deltas

import (
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

const (
	// computeBudgetDivisor sets the computing time that a delta may take on top of Patience.Delta:
	// this fraction of the time that the link would need for the rest of the blob.
	computeBudgetDivisor = 4
	// startupPieces is the number of verified pieces below which a rebuild has a larger time budget,
	// because its computing time so far is mostly the one-time preparation of the base.
	startupPieces = 4
	// rebuildStallTimeout is how long both nodes may compute without any progress when there is no
	// link speed to compare with.
	rebuildStallTimeout = time.Minute
	// shortTransferTime is the time on the link up to which a whole blob is worth less than a wait of writeStallTimeout.
	shortTransferTime = 30 * time.Second
	// maxClientArrivalWait limits how long a download with a waiting client gets no byte because its sender lacks the blob.
	// containerd cancels a pull after five minutes without progress.
	maxClientArrivalWait = 4 * time.Minute
)

// timedInboxReader reads the delta's records, and counts the time blocked there as waiting instead of
// computing.
type timedInboxReader struct{ *rebuildReader }

func (r timedInboxReader) Read(p []byte) (int, error) {
	for {
		began := time.Now()
		r.computeTime += began.Sub(r.computeStart)
		r.isComputing.Store(false)
		n, status, err := r.inbox.read(p)
		r.isComputing.Store(true)
		r.computeStart = time.Now()
		r.waitTime += r.computeStart.Sub(began)
		// A busy node may need minutes to decode a frame, and verifies no piece meanwhile. An endless
		// delta must still time out.
		if n > 0 && r.inbox.received.Load() <= r.size {
			r.lastProgressAt = r.computeTime
		}
		if n > 0 || err != nil {
			r.waitTime = 0
			r.linkBroke = err != nil && r.inbox.hasLinkBroken()
			return n, err
		}
		if err := r.onKeepAlive(status); err != nil {
			return 0, err
		}
	}
}

// baseObserver checks the budget while the base of a background delta is decompressed. Opening its archives can take
// much longer than the link would, so a client that begins to wait must be able to end it.
type baseObserver struct{ *rebuildReader }

func (r baseObserver) Write(p []byte) (int, error) {
	if !r.beganInBackground {
		return len(p), nil
	}
	now := time.Now()
	r.computeTime += now.Sub(r.computeStart)
	r.computeStart, r.lastProgressAt = now, r.computeTime
	r.recordProgress()
	return len(p), r.checkBudget()
}

// linkRate returns the speed of the link to the sender in bytes per second, or 0 if there is none to compare with.
func (r *rebuildReader) linkRate() int64 {
	zone, _ := r.rx.service.self.RemoteZoneOf(r.node)
	_, rate := r.rx.service.links.Classify(zone, r.rx.service.rebuilds.breakEvenLinkRate(r.rx.kind))
	if rate == 0 && r.beganInBackground {
		rate, _ = r.rx.service.links.Speed(zone).Floor(link.SpeedTTL)
	}
	return rate
}

// isPatient reports whether the rebuild may now be slower than the link.
func (r *rebuildReader) isPatient() bool {
	return r.waits && (!r.beganInBackground || r.rx.download.HasTimeToSpare())
}

// onKeepAlive adds the time spent waiting for a sender that is still encoding to the computing time, and
// checks the time budget. Time in which this node was computing too is not counted twice. Time within
// waitAllowance is not counted at all.
func (r *rebuildReader) onKeepAlive(status senderStatus) error {
	r.rx.service.waitDepths.set(r.rx.digest, status.waitDepth())
	if r.uncompressed == nil { // afterwards both ends work, and the rebuilt share says more
		r.rx.service.incoming.set(r.rx.digest, status.progress())
	}
	// A sender that is still fetching the blob passes on the urgency of a patient request. It might refuse a hurried one.
	canExpedite := status&senderQueued != 0 && (status.waitDepth() == 0 || r.isPatient())
	if canExpedite && r.uncompressed == nil && r.hasBecomeUrgent() {
		return errNowUrgent // only a new request can tell the sender
	}
	if r.shouldBypassDisk(status) {
		return noDeltaError{ResultBusy, errors.New("the sender's disk stalls writes")}
	}
	if status.waitDepth() > 0 {
		r.rx.arrivalWait += deltaKeepAliveInterval
		if r.rx.arrivalWait >= maxClientArrivalWait && r.hasWaitingClient() {
			return noDeltaError{ResultBusy, errors.New("a client waits, and the sender is still fetching the blob")}
		}
	}
	waited := min(deltaKeepAliveInterval, r.waitTime)
	r.waitTime = 0
	rate := r.linkRate()
	if float64(rate)*r.uncountedTime.Seconds() < float64(r.waitAllowance(status, rate)) {
		r.uncountedTime += waited
	} else {
		r.computeTime += waited
	}
	if status&senderAdvanced != 0 {
		r.senderAdvanced, r.lastProgressAt = true, r.computeTime
	}
	r.recordProgress()
	return r.checkBudget()
}

// hasWaitingClient reports whether a pull needs the blob now. An owner's repair has no time to spare either, but no timeout.
func (r *rebuildReader) hasWaitingClient() bool {
	return !r.rx.download.HasTimeToSpare() && (r.node == peers.UpstreamID || r.rx.download.CurrentCause() == link.CausePull)
}

// shouldBypassDisk reports whether to ask for the blob itself, which the sender needs no write for. Where that is
// expensive, the stall must have lasted too long for a disk that is only busy.
func (r *rebuildReader) shouldBypassDisk(status senderStatus) bool {
	if status&senderDelayed == 0 || r.rx.download.HasTimeToSpare() {
		return false
	}
	isCheap := !r.isPatient() && float64(r.size-max(r.verified, r.off)) <= float64(r.linkRate())*shortTransferTime.Seconds()
	return isCheap || status&senderStalled != 0
}

// waitAllowance returns how long the rebuild may wait for a sender with the given status before that counts
// as computing time. The unit is the bytes that the link could carry meanwhile. It covers a queue that moves,
// and the first piece, which the sender holds back until it knows that the delta pays off.
func (r *rebuildReader) waitAllowance(status senderStatus, linkRate int64) int64 {
	isQueued := status&senderQueued != 0
	switch {
	case status&senderAdvanced == 0, !isQueued && r.verified > 0:
		return 0
	case isQueued, linkRate < link.FastRateWhenBusy:
		return r.size - r.off
	}
	return min(r.size-r.off, gateLead)
}

// netSavings returns the bytes that the delta has saved so far. It is negative while the received records
// are longer than the missing pieces that they have yielded.
func (r *rebuildReader) netSavings() int64 { return max(0, r.verified-r.off) - r.inbox.received.Load() }

// recordProgress updates the metric of saved bytes, and the times that checkBudget compares.
func (r *rebuildReader) recordProgress() {
	if saved := r.netSavings(); saved > r.saved {
		zone, _ := r.rx.service.self.RemoteZoneOf(r.node)
		r.rx.service.deltaSavings.Counter(zone, r.rx.service.self.Zone, r.rx.download.CurrentCause()).Add(saved - r.saved)
		r.saved = saved
	}
	if r.verified > r.lastVerified {
		r.lastVerified, r.lastProgressAt = r.verified, r.computeTime
	}
	if r.isPatient() {
		r.patientTime = r.computeTime
		r.patientAt = time.Now()
	}
	if r.verified == 0 {
		r.startupTime = r.computeTime
	}
}

// checkBudget fails if nothing advances, or if sending the blob whole would have been faster, given the time
// that both nodes have spent computing while somebody waited.
func (r *rebuildReader) checkBudget() error {
	rate := r.linkRate()
	if r.isPatient() {
		rate = 0
	}
	if rate == 0 && r.mayBeOvertakenByLink() {
		return errLinkWasFast
	}
	if rate == 0 && r.computeTime-r.lastProgressAt > rebuildStallTimeout {
		return noDeltaError{ResultBusy, fmt.Errorf("nothing new in %v of computing", r.computeTime-r.lastProgressAt)}
	}
	missed := int64(float64(rate) * (r.computeTime - r.patientTime - r.rx.service.self.Timeouts.Delta).Seconds())
	if r.verified > int64(float64(rate)*(r.computeTime-r.startupTime).Seconds()) {
		return nil // rebuilding is faster than the link, and the startup time is already spent
	}
	budget := (r.size - max(r.verified, r.off)) / computeBudgetDivisor
	if r.verified < startupPieces*int64(pieceSize(r.size)) {
		budget *= r.format.startupFactor()
	}
	if missed > max(0, r.netSavings())+budget {
		if !r.beganInBackground { // otherwise the format was not chosen for speed
			r.rx.service.rebuilds.recordTooSlow(r.rx.kind, r.format, rate)
		}
		return noDeltaError{ResultBusy, fmt.Errorf("%v of computing for %d bytes", r.computeTime, r.verified)}
	}
	return nil
}

// errLinkWasFast ends a delta that began in the background, so that the download measures the link for its client. Unlike a
// noDeltaError, it allows another delta, because the link may have become thin since.
var errLinkWasFast = errors.New("a client waits, and the link was fast")

// mayBeOvertakenByLink reports whether a client has waited for a background delta for too long, on a link that was fast when
// it was last measured. A site's own downloads do not measure their link.
func (r *rebuildReader) mayBeOvertakenByLink() bool {
	svc := r.rx.service
	if !r.beganInBackground || r.isPatient() || time.Since(r.patientAt) <= svc.self.Timeouts.Delta {
		return false
	}
	zone, _ := svc.self.RemoteZoneOf(r.node)
	return svc.links.IsPresumedFast(zone, svc.rebuilds.breakEvenLinkRate(r.rx.kind))
}

// hasExcessBytes reports whether abandoning the delta now would waste more than a costGate allows. The
// sender has counted on the pieces that these bytes yield, so the rebuild goes on, however slow it is. A
// delta that is longer than its blob gets no such credit.
func (r *rebuildReader) hasExcessBytes() bool {
	return -r.netSavings() > r.size/maxExcessDivisor && r.inbox.received.Load() <= r.size
}
