package link

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

// startLinks returns the links of a node that has just started with its state in path.
func startLinks(t *testing.T, path string) *Links {
	synctest.Wait() // for the saves of an earlier start
	self, client := peerstest.NewNode(t, "here", peerstest.TwoZones(), nil)
	return New(Config{Self: self, Peers: client, StatePath: path})
}

// copyLayer reads size bytes over path in the background.
func copyLayer(t *testing.T, links *Links, path pacedPath, size int64) {
	raw, latency, _ := path.open(t.Context(), size)
	links.Speed("b").RecordRoundTrip(latency)
	body := links.LimitResponseBody(t.Context(), raw, "far", size, func() Cause { return CauseRepair }, func() {})
	defer body.Close()

	if _, err := io.Copy(io.Discard, body); err != nil {
		t.Fatal(err)
	}
}

func TestRestartedNodeKnowsItsLink(t *testing.T) {
	t.Parallel()
	const ms, day = time.Millisecond, 24 * time.Hour
	fast := pacedPath{rate: 1000 * megabit, roundTrip: 100 * ms}
	vpn := pacedPath{rate: 20 * megabit, roundTrip: 40 * ms}
	burst := pacedPath{rate: 20 * megabit, burst: 1 << 20, roundTrip: 40 * ms}
	lte := pacedPath{rate: 5 * megabit, burst: 1 << 20, roundTrip: 80 * ms}

	for name, row := range map[string]struct {
		before, after  pacedPath
		pause          time.Duration
		isFast         bool
		minKiB, maxKiB int64
	}{
		"a VPN needs no sample":           {vpn, vpn, day, false, 0, 0},
		"nor does one with a burst":       {burst, burst, day, false, 0, 0},
		"nor LTE with a burst":            {lte, lte, 29 * day, false, 0, 0},
		"a fast link is checked briefly":  {fast, fast, day, true, 48, 720},
		"a link that has become thin":     {fast, vpn, day, false, 48, 720},
		"an old estimate no longer holds": {vpn, fast, 31 * day, true, 720, 6096},
	} {
		synctest.Test(t, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "links.json")
			copyLayer(t, startLinks(t, path), row.before, 64<<20)
			time.Sleep(row.pause)

			links := startLinks(t, path)
			links.ProbeForBackground(t.Context(), "b", CauseRepair, 100<<20, row.after.open)

			class, _ := links.Classify("b", LANRate)
			sent := row.after.sent >> 10
			if (class == Fast) != row.isFast || sent < row.minKiB || sent > row.maxKiB {
				t.Errorf("%s: class %d after %d KiB; want fast: %t, after %d to %d", name, class, sent, row.isFast, row.minKiB, row.maxKiB)
			}
		})
	}
}

func TestWholeLayerCorrectsTheEstimate(t *testing.T) {
	t.Parallel()
	fast := pacedPath{rate: 1000 * megabit, roundTrip: 10 * time.Millisecond}
	burst := pacedPath{rate: 20 * megabit, burst: 1 << 20, roundTrip: 10 * time.Millisecond}

	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "links.json")
		copyLayer(t, startLinks(t, path), burst, 8<<20)
		copyLayer(t, startLinks(t, path), fast, 64<<20)
		links := startLinks(t, path)
		if class, rate := links.Classify("b", LANRate); class == Slow {
			t.Errorf("after a fast layer, the link still counts as slow, at %d bytes a second", rate)
		}

		// The short probe of a link that was fast fits into the burst, so only the layer shows the change.
		links.ProbeForBackground(t.Context(), "b", CauseRepair, 100<<20, burst.open)
		copyLayer(t, links, burst, 4<<20)
		for when, links := range map[string]*Links{"before": links, "after": startLinks(t, path)} {
			if class, _ := links.Classify("b", LANRate); class != Slow {
				t.Errorf("%s a restart, a link that has become thin has class %d", when, class)
			}
		}
	})
}

func TestOneLateSampleLeavesAFastLinkFast(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		links := newUnmeasuredLinks(t)
		links.Speed("b").raiseEstimate(LANRate)
		links.Speed("b").RecordRoundTrip(10 * time.Millisecond)
		probe := links.Speed("b").NewProbe(LANRate)

		class := Unknown
		for rate := int64(megabit); class == Unknown; rate = 1000 * megabit {
			sample := NewSample(io.LimitReader(&pacedPath{rate: rate}, probe.NextSize()))
			if _, err := io.Copy(io.Discard, sample); err != nil {
				t.Fatal(err)
			}
			class = probe.Judge(sample)
		}
		if class != Fast {
			t.Errorf("the class is %d; want fast", class)
		}
	})
}

func TestDamagedEstimatesAreIgnored(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		"",
		`{"b":`,
		`[1]`,
		`{"b":{"bytesPerSecond":-1,"capacity":true,"measuredAt":"2000-01-01T00:00:00Z"}}`,
		`{"b":{"bytesPerSecond":1000,"capacity":true,"measuredAt":"2099-01-01T00:00:00Z"}}`,
	} {
		synctest.Test(t, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "links.json")
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			if class, rate := startLinks(t, path).Classify("b", FastRate); class != Unknown {
				t.Errorf("%q gives class %d at %d bytes a second; want an unknown link", text, class, rate)
			}
		})
	}
}

func TestOneDisturbedProbeIsNotRemembered(t *testing.T) {
	t.Parallel()
	const roundTrip = 10 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "links.json")
		fast := pacedPath{rate: 1000 * megabit, roundTrip: roundTrip}
		disturbed := func(ctx context.Context, n int64) (io.ReadCloser, time.Duration, error) {
			if n > FirstSampleSize {
				return (&pacedPath{rate: 10 * megabit, roundTrip: roundTrip}).open(ctx, n)
			}
			return fast.open(ctx, n)
		}
		startLinks(t, path).ProbeForBackground(t.Context(), "b", CauseRepair, 100<<20, disturbed)
		time.Sleep(SpeedTTL)

		links := startLinks(t, path)
		links.ProbeForBackground(t.Context(), "b", CauseRepair, 100<<20, fast.open)
		if class, rate := links.Classify("b", LANRate); class != Fast {
			t.Errorf("an hour after one late sample, the class is %d, at %d bytes a second; want fast", class, rate)
		}
	})
}

func TestTwoProbesProveAThinLink(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "links.json")
		for day := range 4 {
			vpn := pacedPath{rate: 20 * megabit, burst: 1 << 20, roundTrip: 40 * time.Millisecond}
			startLinks(t, path).ProbeForBackground(t.Context(), "b", CauseRepair, 100<<20, vpn.open)
			if day >= 2 && vpn.sent > 0 {
				t.Errorf("release %d took %d bytes of samples; want none after the second", day+1, vpn.sent)
			}
			time.Sleep(24 * time.Hour)
		}
	})
}

func TestOnlyTheLinkIsRememberedAsThin(t *testing.T) {
	t.Parallel()
	const size, slow = 4 << 20, 1 << 20
	for name, row := range map[string]struct {
		limit, sourceRate int64
		isGrowing, isThin bool
	}{
		"a thin link":                {sourceRate: slow, isThin: true},
		"a rate limit":               {sourceRate: 1000 * megabit, limit: slow},
		"a source that is receiving": {sourceRate: slow, isGrowing: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "links.json")
			self, client := peerstest.NewNode(t, "here", peerstest.TwoZones(), nil)
			links := New(Config{Self: self, Peers: client, StatePath: path, Rate: row.limit})
			raw := io.NopCloser(pacedReader(row.sourceRate))
			body := links.LimitResponseBody(t.Context(), raw, "far", size, func() Cause { return CausePull }, func() {})
			defer body.Close()
			if row.isGrowing {
				MarkAsGrowing(body)
			}
			if _, err := io.CopyN(io.Discard, body, size); err != nil {
				t.Fatal(err)
			}

			if class, rate := startLinks(t, path).Classify("b", FastRate); (class == Slow) != row.isThin {
				t.Errorf("%s: after a restart without a limit, the class is %d, at %d bytes a second; want thin: %t", name, class, rate, row.isThin)
			}
		})
	}
}

func TestBurstDoesNotKeepALinkFast(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	for name, row := range map[string]struct {
		repairRate int64
		days       int
	}{
		"a repair rate hides the speed of layers": {repairRate: 1 << 20},
		"short probes renew no estimate":          {days: 30},
	} {
		synctest.Test(t, func(t *testing.T) {
			self, client := peerstest.NewNode(t, "here", peerstest.TwoZones(), nil)
			links := New(Config{Self: self, Peers: client, RepairRate: row.repairRate})
			links.Speed("b").raiseEstimate(LANRate)
			for range row.days + 1 {
				time.Sleep(day)
				vpn := pacedPath{rate: 20 * megabit, burst: 1 << 20, roundTrip: 10 * time.Millisecond}
				links.ProbeForBackground(t.Context(), "b", CauseRepair, 100<<20, vpn.open)
			}
			if class, _ := links.Classify("b", LANRate); class != Slow {
				t.Errorf("%s: a link that has become thin has class %d", name, class)
			}
		})
	}
}

func TestOneSampleDoesNotMakeAThinLinkFast(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		speed := newUnmeasuredLinks(t).Speed("b")
		speed.storeEstimate(estimate{Rate: 5 * megabit, IsCapacity: true})
		probe := speed.NewProbe(FastRate)
		sample := NewSample(io.LimitReader(&pacedPath{rate: 5 * megabit, burst: 1 << 20}, probe.NextSize()))
		if _, err := io.Copy(io.Discard, sample); err != nil {
			t.Fatal(err)
		}
		probe.Judge(sample)
		if speed.wasFast(FastRate) {
			t.Error("after a sample within the shaper's burst, layers would cross unchecked")
		}
	})
}

func TestTrialEndsOnlyOnAThinLink(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for name, row := range map[string]struct {
		path           pacedPath
		size, maxBytes int64
	}{
		"fast":         {pacedPath{rate: 1000 * megabit, roundTrip: 200 * ms}, 16 << 20, 16 << 20},
		"VPN, burst":   {pacedPath{rate: 20 * megabit, burst: 1 << 20, roundTrip: 40 * ms}, 16 << 20, 6 << 20},
		"a small blob": {pacedPath{rate: megabit, roundTrip: 80 * ms}, 1 << 20, 160 << 10},
	} {
		synctest.Test(t, func(t *testing.T) {
			links := newUnmeasuredLinks(t)
			raw, latency, _ := row.path.open(t.Context(), row.size)
			links.Speed("b").RecordRoundTrip(latency)
			body := links.LimitResponseBody(t.Context(), raw, "far", row.size, func() Cause { return CausePush }, func() {})
			defer body.Close()
			body.(*crossZoneBody).isRequest = true
			PutOnTrial(body)

			n, err := io.Copy(io.Discard, body)
			if shouldPass := row.maxBytes == row.size; n > row.maxBytes || (err == nil) != shouldPass {
				t.Errorf("%s: the body ended after %d bytes with %v; want at most %d, and success: %t", name, n, err, row.maxBytes, shouldPass)
			}
		})
	}
}

func TestBurstMisleadsOneSample(t *testing.T) {
	t.Parallel()
	lte := pacedPath{rate: 5 * megabit, burst: 1 << 20, roundTrip: 80 * time.Millisecond}

	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "links.json")
		copyLayer(t, startLinks(t, path), lte, 4<<20)
		if _, rate := startLinks(t, path).Classify("b", FastRate); rate > lte.rate*5/4 {
			t.Errorf("the estimate is %d bytes a second; want the link's %d, without the burst", rate, lte.rate)
		}
		if startLinks(t, path).Speed("b").NeedsResample(time.Now()) {
			t.Error("a link that a layer has just measured needs a sample")
		}

		time.Sleep(time.Hour)
		links := startLinks(t, path)
		if !links.Speed("b").NeedsResample(time.Now()) {
			t.Fatal("after an hour, the link needs no sample")
		}
		sample := NewSample(io.LimitReader(&pacedPath{rate: 1000 * megabit}, FirstSampleSize))
		if _, err := io.Copy(io.Discard, sample); err != nil {
			t.Fatal(err)
		}
		if class := links.Speed("b").NewProbe(FastRate).Judge(sample); class != Fast {
			t.Fatalf("a quick sample has class %d; want fast", class)
		}
		copyLayer(t, links, lte, 4<<20)

		time.Sleep(time.Hour)
		if startLinks(t, path).Speed("b").NeedsResample(time.Now()) {
			t.Error("the link needs another sample, although the layer has refuted the last")
		}
	})
}

// copyUntilSlow reads a layer as a background download would, and returns the bytes that cross before it turns to a delta.
func copyUntilSlow(t *testing.T, links *Links, path pacedPath, size int64) (crossed int64) {
	links.ProbeForBackground(t.Context(), "b", CauseRepair, size, path.open)
	raw, latency, _ := path.open(t.Context(), size)
	links.Speed("b").RecordRoundTrip(latency)
	body := links.LimitResponseBody(t.Context(), raw, "far", size, func() Cause { return CauseRepair }, func() {})
	defer body.Close()

	buf := make([]byte, sampleReadSize)
	for {
		if class, _ := links.Classify("b", LANRate); class != Fast {
			return path.sent
		}
		if _, err := body.Read(buf); err != nil {
			return path.sent
		}
	}
}

func TestBodyOverrulesWhatWasKnown(t *testing.T) {
	t.Parallel()
	const ms, size = time.Millisecond, 100 << 20
	fibre := pacedPath{rate: 500 * megabit, roundTrip: 10 * ms}
	for name, row := range map[string]struct {
		after   pacedPath
		pause   time.Duration
		maxTime time.Duration // of the link, for which the layer may cross in full; 0 if all of it must
	}{
		"5G, a day later":         {pacedPath{rate: 90 * megabit, roundTrip: 40 * ms}, 24 * time.Hour, 1500 * ms},
		"5G, ten minutes later":   {pacedPath{rate: 90 * megabit, roundTrip: 40 * ms}, 10 * time.Minute, 2500 * ms},
		"just below the limit":    {pacedPath{rate: 170 * megabit, roundTrip: 40 * ms}, 24 * time.Hour, 1500 * ms},
		"just above the limit":    {pacedPath{rate: 250 * megabit, roundTrip: 40 * ms}, 24 * time.Hour, 0},
		"the window of a sender":  {pacedPath{rate: 180 * megabit, roundTrip: 100 * ms}, 24 * time.Hour, 0},
		"the same link, an hour":  {fibre, time.Hour, 0},
		"the same link, a minute": {fibre, time.Minute, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			links := newUnmeasuredLinks(t)
			copyLayer(t, links, fibre, size)
			time.Sleep(row.pause)

			crossed := copyUntilSlow(t, links, row.after, size)
			if row.maxTime == 0 {
				if crossed < size {
					t.Errorf("%s: the layer turned to a delta after %d bytes; want all of it in full", name, crossed)
				}
				return
			}
			if took := timeAtRate(crossed, row.after.rate); took > row.maxTime {
				t.Errorf("%s: %d bytes crossed in full, which take the link %v; want at most %v", name, crossed, took, row.maxTime)
			}

			time.Sleep(24 * time.Hour)
			if links.IsPresumedFast("b", LANRate) {
				t.Errorf("%s: on the next day, the link is presumed to be fast; want a thorough probe", name)
			}
		})
	}
}
