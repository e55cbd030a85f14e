package link

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

// pacedPath is a sender whose speed doubles in each round trip, as with BBR, in front of a token bucket.
type pacedPath struct {
	rate, burst int64
	roundTrip   time.Duration

	sent   int64
	fullAt time.Time // when the bucket will have all its tokens again
}

func (p *pacedPath) Read(b []byte) (int, error) {
	n := int64(min(len(b), sampleReadSize))
	p.sent += n
	pause := p.roundTrip * time.Duration(n) / time.Duration(initialWindow+p.sent*6/10)

	p.fullAt = time.Now().Add(max(0, time.Until(p.fullAt)) + timeAtRate(n, p.rate))
	time.Sleep(max(pause, time.Until(p.fullAt)-timeAtRate(p.burst, p.rate)))
	return int(n), nil
}

func (p *pacedPath) open(_ context.Context, n int64) (io.ReadCloser, time.Duration, error) {
	time.Sleep(p.roundTrip)
	return io.NopCloser(io.LimitReader(p, n)), p.roundTrip, nil
}

func newUnmeasuredLinks(t *testing.T) *Links {
	self, client := peerstest.NewNode(t, "here", peerstest.TwoZones(), nil)
	return New(Config{Self: self, Peers: client})
}

func TestProbeTellsFastLinksFromThinOnes(t *testing.T) {
	t.Parallel()
	const ms, small, large = time.Millisecond, 4 << 20, 100 << 20
	for name, row := range map[string]struct {
		path     pacedPath
		blobSize int64
		isFast   bool
		maxKiB   int64
	}{
		"LAN":                    {pacedPath{rate: 1000 * megabit, roundTrip: ms}, small, true, 720},
		"1 Gbit/s, 10 ms":        {pacedPath{rate: 1000 * megabit, roundTrip: 10 * ms}, small, true, 3024},
		"1 Gbit/s, 100 ms":       {pacedPath{rate: 1000 * megabit, roundTrip: 100 * ms}, large, true, 6096},
		"1 Gbit/s, 200 ms":       {pacedPath{rate: 1000 * megabit, roundTrip: 200 * ms}, large, true, 12240},
		"100 Mbit/s, 10 ms":      {pacedPath{rate: 100 * megabit, roundTrip: 10 * ms}, large, false, 1488},
		"100 Mbit/s, 100 ms":     {pacedPath{rate: 100 * megabit, roundTrip: 100 * ms}, large, false, 12240},
		"50 Mbit/s":              {pacedPath{rate: 50 * megabit, burst: 16 << 10}, small, false, 48},
		"50 Mbit/s, large burst": {pacedPath{rate: 50 * megabit, burst: 256 << 10}, small, false, 336},
		"10 Mbit/s":              {pacedPath{rate: 10 * megabit, burst: 16 << 10, roundTrip: 20 * ms}, small, false, 48},
		"VPN":                    {pacedPath{rate: 20 * megabit, roundTrip: 40 * ms}, large, false, 336},
		"VPN, burst":             {pacedPath{rate: 20 * megabit, burst: 1 << 20, roundTrip: 40 * ms}, large, false, 3024},
		"VPN, burst, small blob": {pacedPath{rate: 20 * megabit, burst: 1 << 20, roundTrip: 40 * ms}, small, false, 48},
		"LTE":                    {pacedPath{rate: 5 * megabit, roundTrip: 80 * ms}, large, false, 144},
		"satellite":              {pacedPath{rate: 2 * megabit, roundTrip: 600 * ms}, large, false, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			links := newUnmeasuredLinks(t)
			for range 2 { // the second download reuses the measurement
				links.ProbeForBackground(t.Context(), "b", CauseRepair, row.blobSize, row.path.open)
			}
			class, rate := links.Classify("b", LANRate)
			isFast := class == Fast
			if sent := row.path.sent >> 10; isFast != row.isFast || sent > row.maxKiB {
				t.Errorf("%s: fast: %t, after %d KiB; want %t, after at most %d", name, isFast, sent, row.isFast, row.maxKiB)
			}
			if share := 100 * rate / row.path.rate; class == Slow && (share < 80 || share > 120) {
				t.Errorf("%s: the estimate is %d %% of the link's speed", name, share)
			}
		})
	}
}

// Each body is read for as long as a download would, which stops once the link counts as slow.
func TestBodyShowsTheLinksClass(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for name, row := range map[string]struct {
		path pacedPath
		size int64
		want Class
	}{
		"two seconds of slow start": {pacedPath{rate: 1000 * megabit, roundTrip: 200 * ms}, 20 << 20, Fast},
		"a short body":              {pacedPath{rate: 1000 * megabit, roundTrip: 100 * ms}, 2 << 20, Fast},
		"a short body over a VPN":   {pacedPath{rate: 20 * megabit, roundTrip: 40 * ms}, 2 << 20, Unknown},
		"only a burst":              {pacedPath{rate: 5 * megabit, burst: 1 << 20, roundTrip: 40 * ms}, 1 << 20, Unknown},
		"a burst, then 20 Mbit/s":   {pacedPath{rate: 20 * megabit, burst: 1 << 20, roundTrip: 10 * ms}, 5 << 20, Slow},
	} {
		synctest.Test(t, func(t *testing.T) {
			links := newUnmeasuredLinks(t)
			raw, latency, err := row.path.open(t.Context(), row.size)
			links.Speed("b").RecordRoundTrip(latency)
			body := links.LimitResponseBody(t.Context(), raw, "far", row.size, func() Cause { return CausePull }, func() {})
			defer body.Close()

			class := Unknown
			for buf := make([]byte, sampleReadSize); err == nil && class != Slow; {
				_, err = body.Read(buf)
				class, _ = links.Classify("b", FastRate)
			}
			if class == Unknown && links.Speed("b").wasFast(FastRate) {
				class = Fast
			}
			if class != row.want {
				t.Errorf("%s: the class is %d; want %d", name, class, row.want)
			}
		})
	}
}
