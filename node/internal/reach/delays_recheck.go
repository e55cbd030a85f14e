package reach

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// Disk and link are sampled while the Raft log is written, but the writes may end before the cause of a delay does. So an
// outlier keeps measuring. A delay that does not stand out has no effect, and causes no probes.

const (
	// slowDiskPauseSamples is the pause after a probe that finds the disk still slow. It spares flash cards.
	slowDiskPauseSamples = 8
	// slowLinkPauseSamples is the pause after a probe that finds the link still slow. It limits the probes to about 1.5 kbit/s.
	slowLinkPauseSamples = 2
	// nearRecoverySamples is the number of consecutive fast samples after which this node's link counts as recovered, if
	// the probed member is in the same zone.
	nearRecoverySamples = 6
	// farRecoverySamples replaces nearRecoverySamples between zones. Bursts would cost too much there, and single probes
	// need longer to rule out loss.
	farRecoverySamples = 16
)

// findOwnOutlier returns this node's entry if its delay of this kind stands out, even if that is not sustained yet.
func (m *Monitor) findOwnOutlier(kind DelayKind) (Outlier, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, o := range m.outliers {
		if o.Kind == kind && o.ID == m.cfg.ID {
			return o, true
		}
	}
	return Outlier{}, false
}

// hasOtherOutlierSince reports whether another member has begun to stand out after t. This node must then take a window of
// samples: it may be just as slow without knowing, as after a restart, and the other would stand out until the next writes.
func (m *Monitor) hasOtherOutlierSince(kind DelayKind, t time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.ContainsFunc(m.outliers, func(o Outlier) bool {
		return o.Kind == kind && o.ID != m.cfg.ID && o.since.After(t)
	})
}

// recheckDisk probes the disk whenever a sample is needed and the Raft log supplies none, until ctx ends.
func (m *Monitor) recheckDisk(ctx context.Context) {
	var comparedAt time.Time
	dueSamples := 0
	for backoff.Sleep(ctx, m.cfg.Timing.Sample) {
		dueSamples = max(dueSamples-1, 0)
		if m.hasOtherOutlierSince(DiskDelay, comparedAt) {
			comparedAt = time.Now()
			dueSamples = delayWindow
		}
		own, isSlow := m.findOwnOutlier(DiskDelay)
		needsSample := isSlow || dueSamples > 0
		hasSample := m.hasLogWrite.Swap(false)
		if hasSample || !needsSample {
			continue
		}
		began := time.Now()
		m.cfg.ProbeDisk()
		took := time.Since(began)
		m.delays.addSamples(DiskDelay, took, 1)
		if isSlow && took >= own.threshold {
			backoff.Sleep(ctx, slowDiskPauseSamples*m.cfg.Timing.Sample)
		}
	}
}

// recheckLink probes members in turn while this node's link stands out, until ctx ends. A fast path to any one of them shows
// that the link has recovered.
func (m *Monitor) recheckLink(ctx context.Context) {
	lastPeer := ""
	for backoff.Sleep(ctx, slowLinkPauseSamples*m.cfg.Timing.Sample) {
		own, isSlow := m.findOwnOutlier(LinkDelay)
		if !isSlow {
			continue
		}
		view := m.View()
		self := view.byID[m.cfg.ID].Member
		peers := view.listReferencePeers(self)
		if len(peers) == 0 { // no probe could ever end the delay
			m.delays.addSamples(LinkDelay, 0, delayWindow)
			continue
		}
		peer := peers[0]
		if peer.ID == lastPeer && len(peers) > 1 {
			peer = peers[1]
		}
		lastPeer = peer.ID
		if delay, isFast := m.confirmFastPath(ctx, self, peer, own.threshold); isFast {
			m.delays.addSamples(LinkDelay, delay, delayWindow)
		}
	}
}

// confirmFastPath reports whether enough samples of peer in a row stay below threshold, and returns the shortest. It begins
// with a single probe, so that a link which is plainly slow gets no bursts.
func (m *Monitor) confirmFastPath(ctx context.Context, self, peer Member, threshold time.Duration) (shortest time.Duration, isFast bool) {
	isNear := peer.Zone == self.Zone
	samples := farRecoverySamples
	if isNear {
		samples = nearRecoverySamples
	}
	shortest = threshold
	probes := 1
	nextAt := time.Now()
	for range samples {
		backoff.Sleep(ctx, time.Until(nextAt))
		nextAt = time.Now().Add(m.cfg.Timing.Sample)
		limited, cancel := context.WithTimeout(ctx, m.DistanceTo(peer.ID)+threshold+lossTimeout)
		sample := m.measureLink(limited, self, peer, probes)
		cancel()
		if !sample.isAnswered || sample.delay >= threshold {
			return 0, false
		}
		shortest = min(shortest, sample.delay)
		if isNear {
			probes = burstProbes
		}
	}
	return shortest, true
}
