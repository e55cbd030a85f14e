package link

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/node/lock"
)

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

// Floor is a speed that a link has at least. It tells a LAN from other links without sending a layer. An
// ArrivalLog cannot: at these speeds, a reader that is a few milliseconds late finds the whole sample in its
// buffer. The zero value is ready to use.
type Floor struct {
	measuring lock.Mutex // concurrent measurements would share the link
	last      atomic.Pointer[floorMeasurement]
}

type floorMeasurement struct {
	bytesPerSecond int64
	at             time.Time
}

// Lookup returns the floor in bytes per second, or 0 unless it was measured within maxAge.
func (f *Floor) Lookup(maxAge time.Duration) int64 {
	if last := f.last.Load(); last != nil && time.Since(last.at) < maxAge {
		return last.bytesPerSecond
	}
	return 0
}

// RangeFunc moves n bytes over a link, in one request.
type RangeFunc func(ctx context.Context, n int64) error

// Refresh measures the floor, unless that was done within ResampleInterval. A sender's refusal says nothing
// about the link, and is not recorded.
func (f *Floor) Refresh(ctx context.Context, fetch RangeFunc) {
	f.measuring.Lock()
	defer f.measuring.Unlock()
	if last := f.last.Load(); last != nil && time.Since(last.at) < ResampleInterval {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, floorTimeout)
	defer cancel()
	if rate, err := measureFloor(ctx, fetch); err == nil || errors.Is(ctx.Err(), context.DeadlineExceeded) {
		f.last.Store(&floorMeasurement{rate, time.Now()})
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
