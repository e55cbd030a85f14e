package mesh

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// minFloorBlobSize is the size of the smallest blob for which a link's floor is measured. The delta of a
	// smaller one takes little time even where it is needless.
	minFloorBlobSize = 2 << 20
	// The ranges of a measurement double from firstFloorRange to lastFloorRange while they arrive at lanRate.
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

// linkFloor is a speed that a link has at least. It tells a LAN from other links without sending a layer. An
// arrivalLog cannot: at these speeds, a reader that is a few milliseconds late finds the whole sample in its
// buffer. The zero value is ready to use.
type linkFloor struct {
	measuring sync.Mutex // concurrent measurements would share the link
	last      atomic.Pointer[floorMeasurement]
}

type floorMeasurement struct {
	bytesPerSecond int64
	at             time.Time
}

// lookup returns the floor in bytes per second, or 0 unless it was measured within maxAge.
func (f *linkFloor) lookup(maxAge time.Duration) int64 {
	if last := f.last.Load(); last != nil && time.Since(last.at) < maxAge {
		return last.bytesPerSecond
	}
	return 0
}

// rangeFunc moves n bytes over a link, in one request.
type rangeFunc func(ctx context.Context, n int64) error

// refresh measures the floor, unless that was done within resampleInterval. A sender's refusal says nothing
// about the link, and is not recorded.
func (f *linkFloor) refresh(ctx context.Context, fetch rangeFunc) {
	f.measuring.Lock()
	defer f.measuring.Unlock()
	if last := f.last.Load(); last != nil && time.Since(last.at) < resampleInterval {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, floorTimeout)
	defer cancel()
	if rate, err := measureFloor(ctx, fetch); err == nil || errors.Is(ctx.Err(), context.DeadlineExceeded) {
		f.last.Store(&floorMeasurement{rate, time.Now()})
	}
}

// measureFloor returns a link's speed in bytes per second, up to lanRate, or 0 if its round trip is too long.
// Each range is timed from its request, so a busy machine makes the link look slower.
func measureFloor(ctx context.Context, fetch rangeFunc) (int64, error) {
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
		if took > time.Duration(n)*time.Second/lanRate+floorJitter {
			return int64(float64(n) / took.Seconds()), nil
		}
	}
	return lanRate, nil
}

// refreshLinkFloor measures the link to sender with ranges of the blob, if a background download knows nothing
// else about its speed.
func (dl *download) refreshLinkFloor(ctx context.Context, zone, sender string) {
	switch link, _ := dl.b.classifyLink(zone, lanRate); {
	case link != unknownLink, dl.countsEveryByte(), !dl.hasTimeToSpare():
	case max(dl.size, dl.delta.expectedSize) < minFloorBlobSize, dl.delta.partial.length() > 0:
	case sender == "", sender == upstreamID && !dl.b.upstreams.GivesDeltas(ctx, dl.digest):
	default:
		dl.b.linkLimits.forZone(zone).speed.floor.refresh(ctx, func(ctx context.Context, n int64) error {
			return dl.discardPrefix(ctx, zone, sender, n)
		})
	}
}

// discardPrefix fetches the first n bytes of the blob from sender, and only counts them.
func (dl *download) discardPrefix(ctx context.Context, zone, sender string, n int64) (err error) {
	var body io.ReadCloser
	q := blobRequest{node: sender, digest: dl.digest, end: n, isRepair: true, cause: dl.currentCause(), durableOnly: true}
	if sender == upstreamID {
		body, err = dl.b.fetchUpstreamRange(ctx, q)
	} else {
		body, _, err = dl.b.requestBlob(ctx, http.MethodGet, q)
	}
	if err != nil {
		return err
	}
	defer body.Close()
	received, err := io.CopyN(io.Discard, body, n)
	dl.b.traffic.counter(zone, dl.b.zone, q.cause).Add(received)
	return err
}
