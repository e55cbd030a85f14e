package schedule

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	mbit = 1e6 / 8 // bytes per second
	mib  = 1 << 20
	tick = 2 * time.Millisecond
)

// network is a fluid model of the way from some holders to one node. A rate of 0 is no limit.
type network struct {
	holders        []float64 // the rate of each; the download chooses the first
	receiver       float64
	connection     float64 // what loss leaves to one connection
	latency        time.Duration
	failsAfter     map[string]time.Duration
	isDeltaStalled bool
	silentUntil    time.Duration // no fetch gets bytes before

	isFirstFetchSilent bool
	isReferredInTrial  bool // the route changes during the first trial
	isLimited          bool // see Route.IsLimited
	throttlesFetches   bool // the download is throttled while it has several connections
}

// connection carries the stream, or a fetch.
type connection struct {
	fetch    *Fetch // nil for the stream
	source   string
	off, end int64
	readyAt  time.Time
}

// simulation runs one download. Each reader reads its ranges one after another.
type simulation struct {
	network
	history *History
	size    int64
	whole   Priority
	readers [][]oci.ByteRange

	present     oci.RangeSet
	connections []*connection
	sent        map[string]int64
	sentAtRead  int64 // all bytes that were sent until the readers were done
	requests    int
	resumptions int
	readTime    time.Duration
	lastGapAt   time.Duration // when the copy last had bytes beyond a gap
}

var epoch = time.Unix(1e9, 0)

func (s *simulation) totalSent() (n int64) {
	for _, sent := range s.sent {
		n += sent
	}
	return n
}

// run returns the time until the readers are done, and the blob is complete if that is wanted.
func (s *simulation) run(t *testing.T, limit time.Duration) time.Duration {
	route := Route{Source: "0", MaySplit: true, IsRemote: s.latency > 0, IsLimited: s.isLimited, Latency: s.latency}
	for i := range s.holders[1:] {
		route.Holders = append(route.Holders, fmt.Sprint(i+1))
	}
	s.history, s.sent = cmp.Or(s.history, new(History)), map[string]int64{}
	scheduler := New(Config{Size: s.size, History: s.history, QuietDelay: 2 * time.Second, KeepAliveInterval: 2500 * time.Millisecond}, epoch, route)
	defer scheduler.Finish()
	if s.whole == LongRead {
		s.connections = []*connection{{source: "0", end: s.size}}
	}
	for elapsed, isDue := time.Duration(0), true; elapsed < limit; elapsed += tick {
		state := s.describe()
		if len(state.Wants) > 0 {
			s.readTime, s.sentAtRead = elapsed, s.totalSent()
		} else if s.whole == Unwanted || s.present.Len() == s.size {
			return elapsed
		}
		if now := epoch.Add(elapsed); isDue || elapsed%StepInterval == 0 {
			plan := scheduler.Step(now, state)
			s.apply(t, now, plan)
			if plan.ResumesStream {
				s.resumptions++
				s.connections = slices.Insert(s.connections, 0, &connection{nil, "0", state.Offset, s.size, now.Add(s.latency)})
				scheduler.SetRoute(route)
			}
			if s.isReferredInTrial && scheduler.trial.phase == trying {
				s.isReferredInTrial = false
				scheduler.SetRoute(route)
			}
		}
		isDue = s.transfer(elapsed)
		if s.present.Len() > s.present.RunAt(0) {
			s.lastGapAt = elapsed
		}
	}
	return limit
}

func (s *simulation) describe() State {
	state := State{Present: slices.Clone(s.present), Whole: s.whole, Offset: s.present.RunAt(0)}
	state.IsThrottled = s.throttlesFetches && len(s.connections) > 1
	for i, ranges := range s.readers {
		for len(ranges) > 0 && s.present.RunAt(ranges[0].Start) >= ranges[0].Len() {
			ranges = ranges[1:]
		}
		s.readers[i] = ranges
		if len(ranges) > 0 {
			state.Wants = append(state.Wants, Want{ranges[0], ClassifyRead(ranges[0].Len(), s.size)})
		}
	}
	if s.isDeltaStalled {
		state.Stream, state.Offset = DeltaStream, 0
	} else if len(s.connections) > 0 && s.connections[0].fetch == nil {
		state.Stream, state.Offset = PlainStream, s.connections[0].off
	}
	return state
}

func (s *simulation) apply(t *testing.T, now time.Time, plan Plan) {
	s.connections = slices.DeleteFunc(s.connections, func(c *connection) bool {
		if c.fetch == nil {
			c.end = plan.StreamEnd
		}
		return slices.Contains(plan.Cancel, c.fetch)
	})
	for _, f := range plan.Start {
		if f.Len() == 0 || f.Start < 0 || f.End > s.size || s.present.FirstGap(f.ByteRange) != f.ByteRange {
			t.Fatalf("fetches %v, and has %v", f.ByteRange, s.present)
		}
		readyAt := now.Add(s.latency)
		s.requests++
		if s.requests == 1 && s.isFirstFetchSilent {
			readyAt = now.Add(time.Hour)
		}
		s.connections = append(s.connections, &connection{f, f.Source, f.Start, f.End, readyAt})
	}
	if len(s.connections) > maxFetches+1 || plan.NeedsSource {
		t.Fatalf("%d connections, plan %+v", len(s.connections), plan)
	}
}

// transfer moves the bytes of one tick, and reports whether a connection has ended.
func (s *simulation) transfer(elapsed time.Duration) bool {
	active := slices.DeleteFunc(slices.Clone(s.connections), func(c *connection) bool {
		return epoch.Add(elapsed).Before(c.readyAt) || (c.fetch != nil && elapsed < s.silentUntil)
	})
	perSource, rates, total := map[string]float64{}, make([]float64, len(active)), 0.0
	for _, c := range active {
		perSource[c.source]++
	}
	for i, c := range active {
		rates[i] = min(s.holders[c.source[0]-'0']/perSource[c.source], cmp.Or(s.connection, 1e12))
		total += rates[i]
	}
	for i, c := range active {
		if after, fails := s.failsAfter[c.source]; fails && elapsed >= after {
			c.end = c.off
		}
		n := max(0, min(c.end-c.off, 1+int64(rates[i]*min(1, cmp.Or(s.receiver, 1e12)/total)*tick.Seconds())))
		s.present.Add(oci.ByteRange{Start: c.off, End: c.off + n})
		s.history.Link("").Count(int(n))
		c.off, s.sent[c.source] = c.off+n, s.sent[c.source]+n
		if c.fetch != nil {
			c.fetch.Advance(int(n))
		}
	}
	before := len(s.connections)
	s.connections = slices.DeleteFunc(s.connections, func(c *connection) bool {
		if c.off >= c.end && c.fetch != nil {
			c.fetch.Finish()
		}
		return c.off >= c.end
	})
	return len(s.connections) < before
}

func splitIntoReaders(size, parts int64) (readers [][]oci.ByteRange) {
	for i := range parts {
		readers = append(readers, []oci.ByteRange{{Start: i * size / parts, End: (i + 1) * size / parts}})
	}
	return readers
}

func TestThroughput(t *testing.T) {
	for name, row := range map[string]struct {
		network
		size         int64
		rate, factor float64 // the download may take factor times as long as at that rate
	}{
		"three holders":      {network{holders: []float64{50 * mbit, 50 * mbit, 50 * mbit}}, 96 * mib, 150 * mbit, 1.1},
		"unequal holders":    {network{holders: []float64{20 * mbit, 100 * mbit, 50 * mbit}}, 96 * mib, 170 * mbit, 1.15},
		"chosen one is slow": {network{holders: []float64{2 * mbit, 200 * mbit, 200 * mbit}, receiver: 200 * mbit}, 12 * mib, 200 * mbit, 1.8},
		"another is slow":    {network{holders: []float64{100 * mbit, 0.1 * mbit, 100 * mbit}}, 64 * mib, 200 * mbit, 1.2},
		"receiver is full":   {network{holders: []float64{100 * mbit, 100 * mbit, 2 * mbit}, receiver: 100 * mbit}, 64 * mib, 100 * mbit, 1.03},
		"lossy link":         {network{holders: []float64{100 * mbit}, connection: 1.5 * mbit, latency: 80 * time.Millisecond}, 8 * mib, 12 * mbit, 1},
		"thin long link":     {network{holders: []float64{2 * mbit}, latency: 600 * time.Millisecond}, 16 * mib, 2 * mbit, 1 + 1.0/roundTripsPerPiece},
	} {
		for _, parts := range []int64{0, 8} {
			s := simulation{network: row.network, size: row.size, whole: LongRead}
			if parts > 0 {
				s.whole, s.readers = Background, splitIntoReaders(row.size, parts)
			}
			factor := s.run(t, time.Hour).Seconds() * row.rate / float64(row.size)
			t.Logf("%s, %d parts: %.2f times, %d requests", name, parts, factor, s.requests)
			if factor > row.factor || s.totalSent() != row.size {
				t.Errorf("%s, %d parts: %.2f times the floor, and the holders sent %v", name, parts, factor, s.sent)
			}
		}
	}
}

func TestFailedTrialIsNotRepeated(t *testing.T) {
	history := new(History)
	for i := range 2 {
		s := simulation{network: network{holders: []float64{100 * mbit, 100 * mbit}, receiver: 100 * mbit}, size: 256 * mib, whole: LongRead, history: history}
		s.run(t, time.Hour)
		if (s.requests == 0) != (i == 1) || s.sent["1"] > 8*mib {
			t.Errorf("download %d: %d requests, %v", i, s.requests, s.sent)
		}
	}
}

// A chain reads only up to the first gap, so what a trial has fetched beyond it would cross the link again if this
// node died.
func TestFailedTrialLeavesNoLastingGap(t *testing.T) {
	for _, latency := range []time.Duration{time.Millisecond, 40 * time.Millisecond, 150 * time.Millisecond} {
		s := simulation{network: network{holders: []float64{100 * mbit, 100 * mbit}, receiver: 20 * mbit, latency: latency}, size: 64 * mib, whole: LongRead}
		factor := s.run(t, time.Hour).Seconds() * s.receiver / float64(s.size)
		if s.requests == 0 || s.requests > 3*longLinkConnections || s.lastGapAt > 2*time.Second+80*latency || s.totalSent() != s.size || factor > 1.02 {
			t.Errorf("at %v: %d requests, a gap until %v, %d bytes sent, %.3f times the floor", latency, s.requests, s.lastGapAt, s.totalSent(), factor)
		}
	}
}

// A trial that a change of the source has ended has no result. One that followed at once could not interrupt the
// stream again, and would leave a gap.
func TestNoTrialRightAfterChangeOfSource(t *testing.T) {
	link := network{holders: []float64{100 * mbit}, receiver: 20 * mbit, latency: 40 * time.Millisecond, isReferredInTrial: true}
	s := simulation{network: link, size: 64 * mib, whole: LongRead}
	s.run(t, retrialDelay)
	if s.resumptions != 1 || s.requests > longLinkConnections || len(s.present) != 1 {
		t.Errorf("%d new streams, %d requests, and the copy has %v", s.resumptions, s.requests, s.present)
	}
}

// The fetches of a failed trial are in the stream's way, so the download does not wait for them.
func TestSilentTrialIsGivenUp(t *testing.T) {
	link := network{holders: []float64{100 * mbit}, receiver: 20 * mbit, latency: 40 * time.Millisecond, isFirstFetchSilent: true}
	s := simulation{network: link, size: 32 * mib, whole: LongRead}
	if factor := s.run(t, time.Minute).Seconds() * s.receiver / float64(s.size); s.requests == 0 || factor > 1.03 || s.totalSent() != s.size {
		t.Errorf("%d requests, %d bytes sent, %.3f times the floor", s.requests, s.totalSent(), factor)
	}
}

// A silent fetch is given up even if a change of the source has ended its trial. The fetch that replaces it stays.
func TestStragglersAreReplacedOnce(t *testing.T) {
	for name, link := range map[string]network{
		"change of the source": {isFirstFetchSilent: true, isReferredInTrial: true},
		"stalled link":         {silentUntil: 10 * time.Second},
	} {
		link.holders = []float64{20 * mbit}
		link.latency = 40 * time.Millisecond
		s := simulation{network: link, size: 32 * mib, whole: LongRead}
		if took := s.run(t, time.Minute); took > link.silentUntil+14*time.Second || s.requests > 2*longLinkConnections {
			t.Errorf("%s: %v, %d requests", name, took, s.requests)
		}
	}
}

// Each end of a stream loses the bytes in its buffers. The fetches of a throttled trial would end one again and again.
func TestThrottledTrialsEndFewStreams(t *testing.T) {
	for isLimited, most := range map[bool]int{true: 0, false: 3} { // one in each retrialDelay
		link := network{holders: []float64{100 * mbit}, connection: 8 * mbit, receiver: 12 * mbit, latency: 20 * time.Millisecond}
		link.isLimited, link.throttlesFetches = isLimited, true
		s := simulation{network: link, size: 24 * mib, whole: LongRead}
		if took := s.run(t, time.Minute); took == time.Minute || s.requests == 0 || s.resumptions > most {
			t.Errorf("with a known limit %v: %v, %d requests, %d new streams", isLimited, took, s.requests, s.resumptions)
		}
	}
}

func TestSlowHolderIsReportedUntilItRecovers(t *testing.T) {
	history := new(History)
	for i, row := range []struct {
		rate float64
		want []string
	}{{2 * mbit, nil}, {2 * mbit, []string{"0"}}, {200 * mbit, nil}} {
		s := simulation{network: network{holders: []float64{row.rate, 200 * mbit}}, size: 12 * mib, whole: LongRead, history: history}
		s.run(t, time.Hour)
		if got := history.SlowHolders(epoch.Add(time.Minute)); !slices.Equal(got, row.want) || history.SlowHolders(epoch.Add(time.Hour)) != nil {
			t.Errorf("after download %d: %v", i, got)
		}
	}
}

// The response of a slow holder waits in the queue of its link.
func TestLateResponseDoesNotDelayTrial(t *testing.T) {
	route := Route{Source: "0", Holders: []string{"1"}, MaySplit: true, Latency: 300 * time.Millisecond}
	s := New(Config{Size: 12 * mib, History: new(History), KeepAliveInterval: time.Minute}, epoch, route)
	state := State{Whole: LongRead, Stream: PlainStream}
	s.Step(epoch, state)
	if plan := s.Step(epoch.Add(minSampleTime), state); len(plan.Start) != 1 || plan.Start[0].Source != "1" {
		t.Errorf("the plan starts %v", plan.Start)
	}
}

func TestShortReadsComeBeforeTheRest(t *testing.T) {
	const reads, readSize = 400, 50_000
	s := simulation{network: network{holders: []float64{20 * mbit}}, size: 192 * mib, whole: Background, readers: make([][]oci.ByteRange, 1)}
	for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(reads) {
		s.readers[0] = append(s.readers[0], oci.ByteRange{Start: int64(i) * 500_000, End: int64(i)*500_000 + readSize})
	}
	s.run(t, time.Hour)
	if s.readTime.Seconds() > 1.1*reads*readSize/(20*mbit) || s.sentAtRead > reads*readSize || s.totalSent() != s.size {
		t.Errorf("the reads took %v and %d bytes, and the blob %d", s.readTime, s.sentAtRead, s.totalSent())
	}
}

func TestLongReadsWaitForDelta(t *testing.T) {
	s := simulation{network: network{holders: []float64{mbit}, isDeltaStalled: true}, size: 64 * mib, whole: Background, readers: splitIntoReaders(64*mib, 8)}
	s.run(t, 10*time.Second)
	if s.totalSent() != 4*8*keepAliveSize {
		t.Errorf("the copy has %v", s.present)
	}
}

// TestRandomDownloads: whatever the rates, readers and failures, a download with one working holder ends, never
// requests what it has, and repeats at most the bytes of short reads.
func TestRandomDownloads(t *testing.T) {
	for seed := range uint64(150) {
		r := rand.New(rand.NewPCG(seed, 1))
		s := simulation{size: 2*mib + r.Int64N(16*mib), whole: Priority(r.IntN(3))}
		s.latency, s.failsAfter = time.Duration(r.IntN(2)*r.IntN(200))*time.Millisecond, map[string]time.Duration{}
		for i := range 1 + r.IntN(4) {
			s.holders = append(s.holders, float64(int(4)<<r.IntN(7))*mbit)
			if r.IntN(2) == 0 {
				s.failsAfter[fmt.Sprint(i)] = time.Duration(r.IntN(1000)) * time.Millisecond
			}
		}
		delete(s.failsAfter, fmt.Sprint(r.IntN(len(s.holders))))
		var shortBytes int64
		for range r.IntN(1 << r.IntN(8)) {
			start := r.Int64N(s.size)
			read := oci.ByteRange{Start: start, End: min(s.size, start+1+r.Int64N(1<<r.IntN(24)))}
			s.readers = append(s.readers, []oci.ByteRange{read})
			if ClassifyRead(read.Len(), s.size) == ShortRead {
				shortBytes += read.Len()
			}
		}
		if took := s.run(t, 2*time.Minute); took == 2*time.Minute || s.totalSent() > s.present.Len()+shortBytes {
			t.Errorf("seed %d: %v, %d bytes sent for %d of %d", seed, took, s.totalSent(), s.present.Len(), s.size)
		}
	}
}

// TestStreamFollowsItsReaders: the step after the reader of the whole blob has left.
func TestStreamFollowsItsReaders(t *testing.T) {
	const size = 64 * mib
	longRead := func(start int64) []Want { return []Want{{oci.ByteRange{Start: start, End: start + 8*mib}, LongRead}} }
	for name, row := range map[string]struct {
		State
		runs, isAwaited bool
	}{
		"the rest may follow":     {State{Whole: Background}, true, false},
		"the rest may not follow": {State{}, false, false},
		"a range reads on":        {State{Wants: longRead(0)}, true, true},
		"a range is elsewhere":    {State{Whole: Background, Wants: longRead(32 * mib)}, false, true},
	} {
		s := New(Config{Size: size, History: new(History), QuietDelay: time.Second, KeepAliveInterval: time.Second}, epoch, Route{Source: "0"})
		s.Step(epoch, State{Stream: PlainStream, Whole: LongRead})
		row.Stream = PlainStream
		if plan := s.Step(epoch.Add(StepInterval), row.State); (plan.StreamEnd > 0) != row.runs || plan.IsStreamAwaited != row.isAwaited {
			t.Errorf("%s: %+v", name, plan)
		}
	}
}

// A holder that is late for its trial does not leave the download with a slow one, which would take 50 s.
func TestLateHolderIsStillUsed(t *testing.T) {
	for late, limit := range map[time.Duration]time.Duration{time.Second: 3 * time.Second, 5 * time.Second: 16 * time.Second} {
		s := simulation{network: network{holders: []float64{2 * mbit, 200 * mbit}, silentUntil: late}, size: 12 * mib, whole: LongRead}
		if took := s.run(t, time.Minute); took > limit {
			t.Errorf("with a holder that is %v late, the download took %v", late, took)
		}
	}
}
