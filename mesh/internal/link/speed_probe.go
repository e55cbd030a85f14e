package link

import (
	"context"
	"errors"
	"io"
	"time"
)

// A sender in slow start doubles its speed in each round trip. If it paces its packets, as BBR does, no timing tells a long,
// fast link from a thin one before the sender has reached the thin one's speed. So the samples of a probe double too.
// Slow start spreads each over one round trip with CUBIC, and over up to 1.6 with BBR. The first that takes clearly longer
// has met the link's capacity.

const (
	// FirstSampleSize is all that a link carries if the first sample shows its speed.
	FirstSampleSize = 48 << 10
	// largeSampleSize is a size that thin links do not reach, so a mistake costs more than another sample.
	largeSampleSize = 8 * FirstSampleSize
	// lastSampleSize exceeds Linux's default send buffer, so a larger sample would be no faster.
	lastSampleSize = 128 * FirstSampleSize
	// maxShaperBurst bounds the bytes that the shaper of a thin link lets through at any speed.
	maxShaperBurst = 1 << 20

	// maxLANRoundTrip is too short for a path through a provider's shaper.
	maxLANRoundTrip = 2 * time.Millisecond
	// minLongRoundTrip is the round trip from which background work waits out slow start only for minLargeBlobSize.
	minLongRoundTrip = 20 * time.Millisecond
	// minSatelliteRoundTrip is the round trip from which nothing waits out slow start, which would take many seconds.
	minSatelliteRoundTrip = 400 * time.Millisecond
	// minLargeBlobSize is the size from which the further samples on a thin link are about a hundredth of the blob.
	minLargeBlobSize = 32 << 20

	// A busy machine may delay a sample by lanJitter on a LAN, and by up to wanJitter on a longer link.
	lanJitter = 2 * time.Millisecond
	wanJitter = 25 * time.Millisecond
	// probeTimeout limits ProbeForBackground.
	probeTimeout = 10 * time.Second
)

// Probe finds out whether a link reaches a speed, from the timing of ranges of a blob. One goroutine owns it.
type Probe struct {
	speed       *Speed
	target      int64 // bytes per second
	minFastSize int64 // of a sample that can show the target
	nextSize    int64 // 0 once the probe is over
	thinRate    int64 // the speed of the first sample's bursts, if that is below FastRate

	known   estimate // what was remembered when the probe began
	wasThin bool     // an earlier measurement has met the link's capacity, if only tentatively
	wasLate bool     // the last sample took too long, although the link is known to be fast
}

// NewProbe returns a probe for a download that keeps the samples. A shaper's burst can pass for the target, so the download
// must go on watching the link's class.
func (s *Speed) NewProbe(target int64) *Probe {
	return &Probe{speed: s, target: target, nextSize: FirstSampleSize, known: s.loadEstimate(), wasThin: s.lastEstimate().IsCapacity}
}

// NextSize returns the size of the next sample, or 0 if the probe is over.
func (p *Probe) NextSize() int64 { return p.nextSize }

// Judge evaluates a sample of NextSize bytes, and updates the link's Speed. It returns Unknown if it needs another.
func (p *Probe) Judge(sample *Sample) Class {
	if sample.total != p.nextSize { // it has ended early, or was judged before
		return Unknown
	}
	isFirst := p.nextSize == FirstSampleSize
	rate := sample.meanRate()
	if isFirst {
		rate, _ = sample.peakRate()
	}
	if isFirst && rate < FastRate {
		p.thinRate = rate
	}

	wasFast := p.known.mayReach(p.target)
	isLate := sample.duration() > p.allowForSlowStart()
	isExcused := isLate && wasFast && !p.wasLate // a busy machine can delay one sample
	p.wasLate = isLate

	switch {
	case rate >= p.target && p.nextSize >= p.minFastSize:
		return p.finishFast()
	case p.speed.shortestRoundTrip() >= minSatelliteRoundTrip:
		return p.finishSlow(rate)
	case isLate && !isExcused:
		return p.finishSlow(max(p.thinRate, sample.finalRate()))
	case isFirst && p.known.isSlowerThan(p.target):
		p.nextSize = 0
		p.speed.postponeResample()
		return Slow
	case p.nextSize >= lastSampleSize:
		return p.finishFast()
	case wasFast && !isLate && p.nextSize >= largeSampleSize: // these samples fit into a burst, so they renew no estimate
		p.nextSize = 0
		p.speed.forgetCapacity(p.target)
		return Fast
	}
	p.nextSize *= 2
	return Unknown
}

func (p *Probe) finishFast() Class {
	p.nextSize = 0
	p.speed.forgetCapacity(p.target)
	if !p.known.isSlowerThan(p.target) { // on a link that was thin, this may be a burst, and the layer must show the speed
		p.speed.raiseEstimate(p.target)
	}
	return Fast
}

func (p *Probe) finishSlow(rate int64) Class {
	p.speed.RecordCapacity(rate, time.Now())

	// One sample is too little evidence to remember, and is cheap to repeat.
	if p.nextSize > FirstSampleSize {
		capacity, _ := p.speed.peakRate(time.Now()) // a recent transfer may have been faster
		p.speed.storeEstimate(estimate{Rate: capacity, IsCapacity: true, IsTentative: !p.wasThin})
	}
	p.nextSize = 0
	return Slow
}

// allowForSlowStart returns how long the current sample may take, from its first byte to its last, on a link that
// reaches the target.
func (p *Probe) allowForSlowStart() time.Duration {
	roundTrip := p.speed.shortestRoundTrip()
	jitter := min(lanJitter+3*roundTrip, wanJitter)
	allowed := roundTrip + max(roundTrip*3/4, jitter)
	if p.thinRate == 0 || p.nextSize >= largeSampleSize {
		allowed += roundTrip
	}
	return max(allowed, timeAtRate(p.nextSize, p.target)+lanJitter)
}

// RangeFunc requests the first n bytes of a blob over a link. latency is the wait for the response, without the time to connect.
type RangeFunc func(ctx context.Context, n int64) (body io.ReadCloser, latency time.Duration, err error)

// ProbeForBackground finds out whether the link from a zone reaches LANRate, unless that is known or was tried within
// ResampleInterval. It discards the samples, because the limits of background work would distort their timing.
func (l *Links) ProbeForBackground(ctx context.Context, zone string, cause Cause, blobSize int64, open RangeFunc) {
	s := l.Speed(zone)
	s.probing.Lock()
	defer s.probing.Unlock()

	class, rate := l.Classify(zone, LANRate)
	isProven := s.loadEstimate().IsCapacity || l.IsLimited(zone)
	isDoubtful := class == Slow && rate >= doubtfulRate && !isProven
	if class != Unknown && !isDoubtful {
		return
	}
	isLarge := blobSize >= minLargeBlobSize
	isRepeated := s.wasProbeThorough || !isLarge
	if isRepeated && time.Since(s.probedAt) < ResampleInterval {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	probe := s.NewProbe(LANRate)
	if l.HoldsBackBackground() { // the layer could not correct a short probe
		probe.known = estimate{}
	}
	err := probe.runForBackground(blobSize, func(n int64) (*Sample, error) {
		body, latency, err := open(ctx, n)
		if err != nil {
			return nil, err
		}
		defer body.Close()
		s.RecordRoundTrip(latency)

		sample := NewSample(body)
		received, err := io.CopyN(io.Discard, sample, n)
		l.traffic.Counter(zone, l.self.Zone, cause).Add(received)
		return sample, err
	})
	if err != nil && !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return // a sender's refusal says nothing about the link
	}
	s.probedAt = time.Now()
	s.wasProbeThorough = isLarge
}

// runForBackground takes samples for as long as a blob of blobSize bytes is worth it.
func (p *Probe) runForBackground(blobSize int64, fetchSample func(n int64) (*Sample, error)) error {
	s := p.speed
	if _, err := fetchSample(1); err != nil {
		return err
	}
	if s.shortestRoundTrip() >= minSatelliteRoundTrip {
		return nil
	}

	isLarge := blobSize >= minLargeBlobSize
	for {
		sample, err := fetchSample(p.nextSize)
		if err != nil {
			return err
		}

		roundTrip := s.shortestRoundTrip()
		p.minFastSize = maxShaperBurst
		if !isLarge && roundTrip <= maxLANRoundTrip {
			p.minFastSize = largeSampleSize
		}
		switch p.Judge(sample) {
		case Slow:
			return nil
		case Fast:
			s.recordFloor(LANRate)
			return nil
		}

		isWorthMore := isLarge || roundTrip < minLongRoundTrip
		if !isWorthMore || p.nextSize > blobSize {
			s.recordFloor(divideByTime(sample.total, roundTrip+sample.duration()))
			return nil
		}
	}
}
