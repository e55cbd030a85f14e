package link

import (
	"context"
	"errors"
	"time"
)

// There are two probes, and neither can replace the other:
//
//   - A client's download times the bursts of a sample, see ArrivalLog. That cannot tell a LAN, where a reader that is a
//     few milliseconds late finds the whole sample in its buffer.
//   - A background download times doubling ranges, see RefreshFloor. That tells a LAN, but misplaces links around
//     FastRate: TCP's slow start makes 1 Gbit/s with a round trip of 30 ms look like 9 Mbit/s, and a shaper's burst makes
//     20 Mbit/s look like 26.

const (
	// SpeedSampleSize is how many bytes of a layer are fetched to find out whether the link is slow.
	SpeedSampleSize = 48 << 10
	// sampleBurstSize is the burst that even a slow link lets through at once, and about what a new
	// sender has in flight on a long link.
	sampleBurstSize = 16 << 10
	// SampleReadSize is the read size for a sample, and so the resolution of its timing.
	SampleReadSize = 4 << 10
	// minRecordGap is less than a slow link needs for a TLS record. A record becomes readable all at once, so
	// timing that starts within one would count its rest as free, and could triple the speed.
	minRecordGap = time.Millisecond
)

// ArrivalLog records when the bytes of a sample arrived. A slow link delivers them evenly. A fast
// link with high latency delivers bursts, between which the sender waits for acknowledgements. So
// the fastest burst shows the capacity, and the total time does not.
type ArrivalLog struct {
	arrivals []arrival
	total    int64
}

type arrival struct {
	at    time.Time
	total int64 // bytes received up to that time
}

// Record notes that n bytes have arrived.
func (l *ArrivalLog) Record(n int, now time.Time) {
	l.total += int64(n)
	if n > 0 && l.total >= sampleBurstSize {
		l.arrivals = append(l.arrivals, arrival{now, l.total})
	}
}

// endsRecord reports whether arrival i is the last one, or a pause follows it.
func (l *ArrivalLog) endsRecord(i int) bool {
	return i == len(l.arrivals)-1 || l.arrivals[i+1].at.Sub(l.arrivals[i].at) >= minRecordGap
}

// PeakRate returns the bytes per second of the fastest stretch of at least sampleBurstSize bytes. known is
// false if the sample was too short.
func (l *ArrivalLog) PeakRate() (best int64, known bool) {
	from, lastGap := 0, -1
	for i, s := range l.arrivals {
		if !l.endsRecord(i) {
			continue
		}
		for s.total-l.arrivals[from].total >= sampleBurstSize {
			took := max(s.at.Sub(l.arrivals[from].at), time.Microsecond)
			n := s.total - l.arrivals[from].total
			startsWithinRecord := from <= lastGap && !l.endsRecord(from)
			if startsWithinRecord { // such a stretch can only show that the link is fast
				n = sampleBurstSize
			}
			if rate := int64(float64(n) / took.Seconds()); rate >= FastRate || !startsWithinRecord {
				best = max(best, rate)
				known = true
			}
			from++
		}
		lastGap = i
	}
	return best, known
}

const (
	// The ranges of a measurement double from firstFloorRange to lastFloorRange while they arrive at LANRate.
	// So a slow link carries only the first, and the burst that a shaper allows does not pass for a LAN.
	firstFloorRange = 64 << 10
	lastFloorRange  = 512 << 10
	// maxFloorRoundTrip is the longest round trip after which a measurement goes on. Beyond it, a short range
	// shows only TCP's slow start.
	maxFloorRoundTrip = 250 * time.Millisecond
	// floorJitter is by how much a range may be late on a LAN.
	floorJitter = 2 * time.Millisecond
	// floorTimeout limits a whole measurement.
	floorTimeout = 5 * time.Second
)

// RangeFunc moves n bytes over a link, in one request.
type RangeFunc func(ctx context.Context, n int64) error

// RefreshFloor measures the floor, unless that was done within ResampleInterval. A sender's refusal says nothing
// about the link, and is not recorded.
func (s *Speed) RefreshFloor(ctx context.Context, fetch RangeFunc) {
	s.measuring.Lock()
	defer s.measuring.Unlock()
	if _, isKnown := s.Floor(ResampleInterval); isKnown {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, floorTimeout)
	defer cancel()
	if rate, err := measureFloor(ctx, fetch); err == nil || errors.Is(ctx.Err(), context.DeadlineExceeded) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.floor = rate
		s.floorAt = time.Now()
	}
}

// measureFloor returns a link's speed in bytes per second, up to LANRate, or 0 if its round trip is too long.
// Each range is timed from its request, so a busy machine makes the link look slower.
func measureFloor(ctx context.Context, fetch RangeFunc) (int64, error) {
	timeRange := func(n int64) (time.Duration, error) {
		began := time.Now()
		err := fetch(ctx, n)
		return time.Since(began), err
	}
	roundTrip := maxFloorRoundTrip
	for range 2 { // the first request may have to connect
		took, err := timeRange(1)
		if err != nil || took > maxFloorRoundTrip {
			return 0, err
		}
		roundTrip = min(roundTrip, took)
	}
	for n := int64(firstFloorRange); n <= lastFloorRange; n *= 2 {
		took, err := timeRange(n)
		if err != nil {
			return 0, err
		}
		took -= roundTrip
		if took > time.Duration(n)*time.Second/LANRate+floorJitter {
			return int64(float64(n) / took.Seconds()), nil
		}
	}
	return LANRate, nil
}
