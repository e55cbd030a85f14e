package reach

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

const (
	// burstProbes is how many probes go to a member at once to measure loss, which single probes can only suggest.
	burstProbes = 16
	// burstSamples is for how many samples bursts go on after the last sign of loss.
	burstSamples = 3
	// burstPauseSamples is the pause after bursts that found no loss, so that they add little to a congested link.
	burstPauseSamples = 5
	// lossTimeout is how much later than expected a probe may be answered before it counts as lost. It is shorter than
	// the second after which TCP repeats a SYN.
	lossTimeout = 500 * time.Millisecond
	// lossDelay is the delay that a lost probe stands for: TCP's timeouts of one second and more, and its smaller window.
	lossDelay = 2 * time.Second
	// queueWeight is how many times the wait in a queue counts inside a zone. A saturated link drops what its queue cannot
	// hold, so one round trip stays short, but a push needs at least so many. Between zones, queues are normal.
	queueWeight = 4
	// distanceTTL is how long the shortest round trip to a member counts as its distance. Routes change.
	distanceTTL = time.Hour
)

// linkSample is the result of simultaneous probes of one member.
type linkSample struct {
	isAnswered bool          // if not, the member may be dead, or the link broken rather than slow
	hasLoss    bool          // some probes were answered, and others lost
	delay      time.Duration // that of the first answer, plus lossDelay times the share of lost probes
}

// sampleLinkDelay probes two members, and records the shorter delay: only what both have in common is due to
// this node's link. The peer's kernel answers a probe, so its process and disk play no part.
func (m *Monitor) sampleLinkDelay(ctx context.Context, isBurst bool) {
	view := m.View()
	self := view.byID[m.cfg.ID].Member
	peers := view.listReferencePeers(self)
	if len(peers) < 2 {
		return
	}
	probes := 1
	if isBurst {
		probes = burstProbes
	}
	var a, b linkSample
	var probing sync.WaitGroup
	probing.Go(func() { a = m.measureLink(ctx, self, peers[0], probes) })
	probing.Go(func() { b = m.measureLink(ctx, self, peers[1], probes) })
	probing.Wait()
	if a.hasLoss && b.hasLoss {
		m.extendBursts()
	}
	switch {
	case a.isAnswered && b.isAnswered:
		m.delays.observe(LinkDelay, min(a.delay, b.delay))
	case a.isPrompt() || b.isPrompt():
		m.delays.observe(LinkDelay, 0)
	}
}

func (s linkSample) isPrompt() bool { return s.isAnswered && s.delay < minDelayStep }

// measureLink sends so many probes to peer at once. It starts bursts if the first answer is overdue.
func (m *Monitor) measureLink(ctx context.Context, self, peer Member, probes int) linkSample {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	began := time.Now()
	type result struct {
		roundTrip time.Duration
		err       error
	}
	results := make(chan result, probes)
	for range probes {
		m.tasks.Go(func() {
			roundTrip, err := m.probeRoundTrip(ctx, peer.ID, m.cfg.Timing.Connect)
			results <- result{roundTrip, err}
		})
	}
	overdue := time.NewTimer(m.DistanceTo(peer.ID) + lossTimeout)
	defer overdue.Stop()
	var sample linkSample
	for pending := probes; pending > 0; {
		select {
		case r := <-results:
			if r.err != nil {
				return sample
			}
			pending--
			if sample.isAnswered {
				continue
			}
			sample.isAnswered = true
			sample.delay = rateProbe(time.Since(began), r.roundTrip, m.DistanceTo(peer.ID), peer.Zone == self.Zone)
			overdue.Reset(lossTimeout)
		case <-overdue.C:
			if sample.isAnswered {
				sample.hasLoss = true
				sample.delay += lossDelay * time.Duration(pending) / time.Duration(probes)
				return sample
			}
			if m.IsReachable(peer.ID) {
				m.startBursts()
			}
		}
	}
	return sample
}

// rateProbe returns the delay that an answered probe shows, from its duration for this process and for the kernel.
func rateProbe(took, kernelRoundTrip, distance time.Duration, isSameZone bool) time.Duration {
	if !isSameZone {
		return took - distance
	}
	return max(took, queueWeight*(kernelRoundTrip-distance))
}

func (m *Monitor) isBurstDue() bool { return m.uptime() < m.burstsEndAt.Load() }

// startBursts makes the next samples bursts, unless there have just been some.
func (m *Monitor) startBursts() {
	if m.uptime() > m.burstsEndAt.Load()+int64(burstPauseSamples*m.cfg.Timing.Sample) {
		m.extendBursts()
	}
}

func (m *Monitor) extendBursts() {
	m.burstsEndAt.Store(m.uptime() + int64(burstSamples*m.cfg.Timing.Sample))
}

// listReferencePeers returns the members against which self can measure its link, those of its zone first,
// and otherwise in random order. Only voters probe across zones. Broken links come last: heavy loss makes a link
// count as broken at times, and must still be measured.
func (v View) listReferencePeers(self Member) []Member {
	var near, far, broken []Member
	for _, i := range rand.Perm(len(v.members)) {
		o := v.members[i]
		isEligible := o.Zone == self.Zone || (o.IsVoter && self.IsVoter)
		switch {
		case o.ID == self.ID || !o.IsUp || !isEligible:
		case v.IsBroken(self.ID, o.ID):
			broken = append(broken, o)
		case o.Zone == self.Zone:
			near = append(near, o)
		default:
			far = append(far, o)
		}
	}
	return slices.Concat(near, far, broken)
}

// recordRoundTrip updates the distance to a member.
func (m *Monitor) recordRoundTrip(id string, took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l := m.links[id]; l != nil {
		l.recordRoundTrip(took)
	}
}

// recordRoundTrip updates the link's distance. The caller holds Monitor.mu.
func (l *link) recordRoundTrip(took time.Duration) {
	if took < l.distance || time.Since(l.distanceAt) > distanceTTL {
		l.distance = took
		l.distanceAt = time.Now()
	}
}

// DistanceTo returns the shortest time in which a connection to the member has lately opened, or 0 if none has.
func (m *Monitor) DistanceTo(id string) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return cmp.Or(m.links[id], new(link)).distance
}
