package schedule

import (
	"slices"
	"time"
)

// More connections help if the bottleneck is a holder, or the window of one connection on a long or lossy link.
// If it is the link or this node, they only take a share from others. So a download measures what the whole node
// receives from the zone, adds connections for a moment, and keeps them only if that rate has grown.

const (
	// minGain is the factor by which a trial must raise the rate.
	minGain = 1.3
	// A rate is measured for minSampleTime, or roundTripsPerSample if that is longer.
	minSampleTime       = 200 * time.Millisecond
	roundTripsPerSample = 6
	// warmUpRoundTrips is how long a new connection takes to its first bytes: TCP, TLS, the request, and one more.
	warmUpRoundTrips = 4
	// firstByteTimeout is how long a trial within a zone waits for the other holders to begin.
	firstByteTimeout = 3 * time.Second
	// minLongLatency is the latency from which a link gets longLinkConnections, instead of one for each holder.
	minLongLatency      = 15 * time.Millisecond
	longLinkConnections = 12
	// minRemoteBacklog is the least bytes for a trial across a link, where its handshakes are worth counting.
	minRemoteBacklog = 4 << 20
	// fallbackDelay is how long the zone's only holder must be slow before a trial crosses a link. A sound one may pause too.
	fallbackDelay = time.Second
	// retrialDelay is the pause after a download's trial has failed.
	retrialDelay = 10 * time.Second
)

type trialPhase int

const (
	measuring trialPhase = iota // the download uses only the source that it chose
	warmingUp                   // the connections of a trial are being opened
	trying
	split // the trial has succeeded
)

// trial is the state of a download's search for more throughput.
type trial struct {
	phase     trialPhase
	hasRun    bool
	since     time.Time // start of the phase or of its current sample
	received  int64     // Link.received at that time
	baseRate  float64   // bytes per second before the trial
	notBefore time.Time

	usesFallback bool // the last trial includes Route.Fallback
}

func (s *Scheduler) sampleTime() time.Duration {
	return max(minSampleTime, roundTripsPerSample*s.route.Latency)
}

func (s *Scheduler) isLinkLong() bool { return s.route.IsRemote && s.route.Latency >= minLongLatency }

// hasIdleConnection reports whether src should get another fetch ahead of the readers.
func (p *planner) hasIdleConnection(src *source) bool {
	limit := 1
	if p.isLinkLong() && p.trial.phase != measuring {
		limit = longLinkConnections / len(p.usableSources())
	}
	if src == p.sources[0] && p.isStreaming() {
		limit--
	}
	return src.fetches < limit
}

// canSplit reports whether a client waits for throughput, and there is another holder or connection to try. In a
// chain, the other holders of the zone feed neighbours of their own.
func (p *planner) canSplit() bool {
	if p.state.IsRelaying && !p.route.IsRemote {
		return false
	}
	hasOtherHolder := slices.ContainsFunc(p.sources[1:], p.isAvailable) || p.needsFallback()
	isPlain := !p.awaitsDelta && p.state.Stream != OpeningStream
	return p.route.MaySplit && isPlain && p.isWanted(LongRead) && (hasOtherHolder || (p.isLinkLong() && p.hasSource()))
}

// needsFallback reports whether the chosen source is slow, and only the fallback is left to try.
func (s *Scheduler) needsFallback() bool {
	first := s.sources[0]
	next := slices.IndexFunc(s.sources[1:], func(src *source) bool { return !src.hasFailed })
	if next < 0 || !s.sources[1+next].isFallback {
		return false
	}
	wasSlow := slices.Contains(s.History.SlowHolders(s.now), first.id)
	isJudged := first.usedFor >= fallbackDelay || (wasSlow && first.usedFor >= minSampleTime)
	return isJudged && first.rate() < MaxSlowRate
}

// areOtherHoldersSilent reports whether no further holder in this zone has sent a byte. A busy node or a cold disk
// causes that, and it says nothing about the link.
func (s *Scheduler) areOtherHoldersSilent() bool {
	return !s.route.IsRemote && !slices.ContainsFunc(s.sources[1:], func(src *source) bool { return src.bytes > 0 })
}

// updateTrial moves the trial to its next phase when that is due.
func (s *Scheduler) updateTrial(p *planner) {
	t := &s.trial
	link := s.History.Link(s.route.Zone)
	elapsed := s.now.Sub(t.since)
	received := link.received.Load()
	rate := float64(received-t.received) / max(elapsed.Seconds(), 1e-6)
	switch {
	case t.phase == split && p.canSplit():
		return
	case !p.canSplit() || p.state.IsThrottled || t.since.IsZero():
		t.phase = measuring
	case t.phase == measuring && s.needsFallback():
		if elapsed < s.sampleTime() {
			return
		}
		// Concurrent downloads share a sound holder, so the whole zone must send that little.
		if rate < MaxSlowRate && p.isTrialWorthwhile(rate) && !link.isSaturatedAt(rate, s.now) {
			p.startTrial(rate)
		}
	case t.phase == measuring && !t.hasRun && (s.wasSourceSlow() || (s.isLinkLong() && link.needsSplit(s.now) && p.backlog() >= minRemoteBacklog/4)):
		p.startTrial(0) // with a base of 0, any byte confirms the history
	case t.phase == warmingUp && s.areOtherHoldersSilent() && elapsed < firstByteTimeout:
		for _, src := range s.sources[1:] { // or the wait would mark them as slow
			src.usedFor = 0
			src.seconds = 0
			src.connectionSeconds = 0
		}
		return
	case t.phase == warmingUp && elapsed >= warmUpRoundTrips*s.route.Latency+StepInterval:
		t.phase = trying
	case t.phase == warmingUp || elapsed < s.sampleTime():
		return
	case t.phase == measuring:
		if p.isTrialWorthwhile(rate) && !link.isSaturatedAt(rate, s.now) {
			p.startTrial(rate)
		}
	case rate > minGain*t.baseRate:
		t.phase = split
		p.plan.StreamEnd = 0
		if t.baseRate > 0 && s.isLinkLong() {
			link.recordGain(s.now)
		}
	default:
		t.phase, t.notBefore = measuring, s.now.Add(retrialDelay)
		if !s.areOtherHoldersSilent() {
			link.recordCapacity(max(rate, t.baseRate), s.now)
		}
	}
	t.since = s.now
	t.received = received
}

// startTrial begins a trial that must beat baseRate.
func (p *planner) startTrial(baseRate float64) {
	p.trial.usesFallback = p.needsFallback()
	if p.trial.usesFallback {
		p.route.Latency = max(p.route.Latency, p.route.FallbackLatency)
	}
	p.trial.phase = warmingUp
	p.trial.hasRun = true
	p.trial.baseRate = baseRate
	p.planInterruption()
}

// isTrialWorthwhile reports whether the download would outlast a trial. A link that brings nothing is cut, and
// more connections cannot help. On a link they would also delay short reads.
func (p *planner) isTrialWorthwhile(linkRate float64) bool {
	backlog := p.backlog()
	isStalled := linkRate == 0 || p.now.Sub(p.streamMovedAt) > p.sampleTime()
	isTooEarly := p.now.Before(p.trial.notBefore) || p.now.Before(p.interruption.nextAt) || p.state.ExpectsReferral
	if isTooEarly || (p.route.IsRemote && (isStalled || p.isWanted(ShortRead) || backlog < minRemoteBacklog)) {
		return false
	}
	return float64(backlog) > 3*p.sampleTime().Seconds()*p.sources[0].rate()
}
