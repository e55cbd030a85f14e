package reach

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// DelayKind is one of the ways in which a node can be slow.
type DelayKind int

// The kinds, in the order of a report.
const (
	DiskDelay    DelayKind = iota // an append to the Raft log, with its sync
	LinkDelay                     // a round trip to the nearest members with its queues and lost packets, less the distance between zones
	ProcessDelay                  // a pause of the whole process
	delayKinds
)

// String returns the label of k in metrics.
func (k DelayKind) String() string { return [delayKinds]string{"disk", "link", "process"}[k] }

// Delays holds a node's sustained delay of each kind, rounded down to a step.
type Delays [delayKinds]time.Duration

const (
	// minDelayStep is the smallest delay that is reported, so a healthy node causes no gossip. Each further
	// step is twice as long.
	minDelayStep  = time.Second / 16
	maxDelaySteps = 9
	// delayWindow is how many samples a delaySeries keeps.
	delayWindow = 8
	// activeSamples is for how many samples after a write the link is measured. A healthy idle mesh sends no probes.
	activeSamples = 3
	// lossyActiveSamples replaces activeSamples while packets are lost, because the loss itself makes writes rare.
	lossyActiveSamples = 10
)

// countSteps returns the number of the highest step that d reaches, or 0.
func countSteps(d time.Duration) (steps int) {
	for steps < maxDelaySteps && d >= minDelayStep<<steps {
		steps++
	}
	return steps
}

func delayOfSteps(steps int) time.Duration {
	if steps < 1 || steps > maxDelaySteps {
		return 0
	}
	return minDelayStep << (steps - 1)
}

// delaySeries turns samples into a delay that rarely changes: it rises or falls only as far as three
// quarters of the window do. A delay does not expire, because on equally slow members, the last one to
// expire would stand out. The zero value has no delay.
type delaySeries struct {
	window    [delayWindow]time.Duration // newest first
	sustained time.Duration
}

func (s *delaySeries) add(sample time.Duration) {
	copy(s.window[1:], s.window[:])
	s.window[0] = delayOfSteps(countSteps(sample))
	sorted := slices.Sorted(slices.Values(s.window[:]))
	s.sustained = min(max(s.sustained, sorted[delayWindow/4]), sorted[delayWindow-1-delayWindow/4])
}

// delayMeter collects this node's samples. It has its own lock, because Raft's goroutine calls it.
type delayMeter struct {
	mu        sync.Mutex
	shortest  Delays // in the current interval; a longer one may be due to a large write or to the peer
	hasSample [delayKinds]bool
	series    [delayKinds]delaySeries
}

func (d *delayMeter) observe(kind DelayKind, delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.hasSample[kind] || delay < d.shortest[kind] {
		d.shortest[kind] = delay
		d.hasSample[kind] = true
	}
}

// endInterval moves the samples into the series, and reports whether the Raft log was written.
func (d *delayMeter) endInterval() (hasWritten bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for kind := range delayKinds {
		if d.hasSample[kind] {
			d.series[kind].add(d.shortest[kind])
		}
	}
	hasWritten = d.hasSample[DiskDelay]
	clear(d.hasSample[:])
	return hasWritten
}

// addSamples records a delay as if it had been the sample of count intervals.
func (d *delayMeter) addSamples(kind DelayKind, delay time.Duration, count int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for range count {
		d.series[kind].add(delay)
	}
}

func (d *delayMeter) read() (delays Delays) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for kind, s := range d.series {
		delays[kind] = s.sustained
	}
	return delays
}

// ObserveLogWrite records the duration of an append to the Raft log. It does not block.
func (m *Monitor) ObserveLogWrite(took time.Duration) {
	m.hasLogWrite.Store(true)
	m.delays.observe(DiskDelay, took)
}

// sampleDelays takes one sample of each kind per Timing.Sample, until ctx ends.
func (m *Monitor) sampleDelays(ctx context.Context) {
	var comparedAt time.Time
	for idleSamples := lossyActiveSamples; ctx.Err() == nil; idleSamples++ {
		m.delays.observe(ProcessDelay, measureLongestPause(ctx, m.cfg.Timing.Sample))
		if m.delays.endInterval() {
			idleSamples = min(idleSamples, 0)
		}
		if m.hasOtherOutlierSince(LinkDelay, comparedAt) {
			comparedAt = time.Now()
			idleSamples = activeSamples - delayWindow // measures for a whole window
		}
		isBurst := m.isBurstDue()
		if idleSamples < activeSamples || (isBurst && idleSamples < lossyActiveSamples) {
			m.tasks.Go(func() { m.sampleLinkDelay(ctx, isBurst) }) // Timing.Connect limits how many overlap
		}
	}
}

// measureLongestPause sleeps for the interval in parts, and returns the most by which one ended late.
func measureLongestPause(ctx context.Context, interval time.Duration) (longest time.Duration) {
	part := interval / 4
	for began := time.Now(); time.Since(began) < interval-part/2 && ctx.Err() == nil; {
		due := time.Now().Add(part)
		backoff.Sleep(ctx, part)
		longest = max(longest, time.Since(due))
	}
	return longest
}
