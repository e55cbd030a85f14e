package schedule

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// maxFetches limits the running fetches of one download. Long reads leave a quarter to short ones.
	maxFetches, maxLongFetches = 96, 72
	// maxPresentRanges limits the separate ranges of one copy. Beyond it, a fetch starts at the range before it.
	maxPresentRanges = 16 << 10

	// A piece takes about minPieceTime, or roundTripsPerPiece if that is longer, so that the pause between two
	// requests costs little. It is at most pieceGrowth times the longest so far, because a burst inflates a rate.
	minPieceTime       = 500 * time.Millisecond
	roundTripsPerPiece = 20
	pieceGrowth        = 4
	minPieceSize       = 64 << 10
	firstPieceSize     = 256 << 10
	// minBucketPieceSize spares requests to a bucket. Each is charged, and costs a connection unless it reaches the object's end.
	minBucketPieceSize = 64 << 20
	// unsplitPieceTime is for a distant source that no other can relieve, such as a registry that counts requests.
	unsplitPieceTime = 10 * time.Second
	// maxBackgroundPieceTime limits the pieces of background work, which grow with the time since the last read.
	maxBackgroundPieceTime = 30 * time.Second

	// A reader waits for a stream that is at most nearTime or nearBytes behind it.
	nearTime  = 100 * time.Millisecond
	nearBytes = 128 << 10
	// keepAliveSize is the length of the fetch that keeps a long read moving while it waits for a delta.
	keepAliveSize = 256
)

// Fetch is one request for a range. Its methods may be called during a Step.
type Fetch struct {
	oci.ByteRange
	Source   string
	Priority Priority

	received atomic.Int64
	hasEnded atomic.Bool

	source     *source
	startedAt  time.Time
	isForTrial bool  // it was started while a trial ran
	measured   int64 // the part of received that a Step has seen
}

// Advance records that n more bytes are in the copy.
func (f *Fetch) Advance(n int) { f.received.Add(int64(n)) }

// Finish records that no more bytes will arrive. If some are missing, the source has failed.
func (f *Fetch) Finish() { f.hasEnded.Store(true) }

// measure credits the source with the new bytes, and reports whether the fetch is over. A complete one lasts until
// present shows its bytes, or they would be fetched again.
func (f *Fetch) measure(present oci.RangeSet) (isOver bool) {
	hasEnded := f.hasEnded.Load()
	received := f.received.Load()
	f.source.bytes += float64(received - f.measured)
	f.measured = received
	if !hasEnded || present.RunAt(f.Start) < received {
		return false
	}
	f.source.fetches--
	f.source.lastPiece = max(f.source.lastPiece, received)
	f.source.hasFailed = f.source.hasFailed || received < f.Len()
	return true
}

// secondsTo estimates how long the fetch needs to reach off, from its rate so far.
func (f *Fetch) secondsTo(off int64, now time.Time) float64 {
	return float64(off-f.Start-f.measured) * now.Sub(f.startedAt).Seconds() / float64(f.measured+1)
}

func (f *Fetch) overlaps(r oci.ByteRange) bool { return r.Start < f.End && f.Start < r.End }

// start adds a fetch to the plan.
func (p *planner) start(src *source, r oci.ByteRange, priority Priority) {
	if present := p.state.Present; len(present) >= maxPresentRanges {
		if i := slices.IndexFunc(present, func(next oci.ByteRange) bool { return next.Start > r.Start }); i > 0 {
			r.Start = present[i-1].End
		} else if i < 0 {
			r.Start = present[len(present)-1].End
		}
	}
	f := &Fetch{ByteRange: r, Source: src.id, Priority: priority, source: src, startedAt: p.now}
	f.isForTrial = p.trial.phase == warmingUp || p.trial.phase == trying
	src.fetches++
	p.fetches, p.plan.Start = append(p.fetches, f), append(p.plan.Start, f)
	p.claimed.Add(r)
}

// cancelWhere cancels the fetches that match, and computes p.claimed from the others.
func (p *planner) cancelWhere(match func(*Fetch) bool) {
	p.claimed = slices.Clone(p.state.Present)
	p.fetches = slices.DeleteFunc(p.fetches, func(f *Fetch) bool {
		if f.measured == f.Len() || !match(f) {
			p.claimed.Add(f.ByteRange)
			return false
		}
		f.source.fetches--
		p.plan.Cancel = append(p.plan.Cancel, f)
		return true
	})
}

// cancelUnwanted cancels background fetches that are in a client's way, and fetches whose reader has left. One that
// is nearly done goes on, since its bytes are in transit.
func (p *planner) cancelUnwanted() {
	p.cancelWhere(func(f *Fetch) bool {
		isRead := slices.ContainsFunc(p.wants[LongRead], f.overlaps) || slices.ContainsFunc(p.wants[ShortRead], f.overlaps)
		isLong := f.secondsTo(f.End, p.now) > 2*p.pieceTime().Seconds()
		if f.Priority == Background {
			return isRead || (isLong && !p.isBackgroundDue())
		}
		return !isRead && isLong && p.now.Sub(f.startedAt) > p.QuietDelay
	})
}

// cancelOvertaken cancels fetches whose rest another connection would bring in less than half the time. Unless the
// source is slow, that connection must have nothing else to do.
func (p *planner) cancelOvertaken() {
	if !p.trial.hasRun || p.state.IsThrottled {
		return
	}
	var idleRate, bestRate float64
	for _, src := range p.usableSources() {
		bestRate = max(bestRate, src.connectionRate())
		if p.hasIdleConnection(src) && p.firstUnclaimed().Len() == 0 {
			idleRate = max(idleRate, src.connectionRate())
		}
	}
	p.cancelWhere(func(f *Fetch) bool {
		rate := idleRate
		if p.isSlow(f.source) {
			rate = bestRate
		}
		if rate == 0 || f.Priority == Background || p.now.Sub(f.startedAt) < p.sampleTime() {
			return false
		}
		return f.secondsTo(f.End, p.now) > 2*((p.route.Latency+StepInterval).Seconds()+float64(f.Len()-f.measured)/rate)
	})
}

// isNearStream reports whether the stream will bring the byte at off about as soon as a fetch.
func (p *planner) isNearStream(off int64) bool {
	if off < p.state.Offset && p.state.Stream != NoStream {
		return true // it has arrived, and is being written
	}
	if p.route.BucketReader != "" && p.state.Stream == OpeningStream {
		return off == p.state.Offset // the probe brings it, also for a node that probes this one
	}
	isMoving := p.now.Sub(p.streamMovedAt) < p.KeepAliveInterval/2
	return p.isStreaming() && isMoving && off-p.state.Offset <= max(nearBytes, int64(p.sources[0].connectionRate()*nearTime.Seconds()))
}

// fetchShortReads fetches all that short reads lack. They do not wait long for the piece of a long read.
func (p *planner) fetchShortReads() {
	if !p.isWanted(ShortRead) {
		return
	}
	coming := slices.Clone(p.state.Present)
	for _, f := range p.fetches {
		if f.Priority == ShortRead || p.now.Sub(f.startedAt) < p.sampleTime() || f.secondsTo(f.End, p.now) < p.pieceTime().Seconds() {
			coming.Add(f.ByteRange)
		}
	}
	for _, want := range p.wants[ShortRead] {
		for gap := coming.FirstGap(want); gap.Len() > 0 && !p.isNearStream(gap.Start); gap = coming.FirstGap(want) {
			src := p.chooseSource()
			if src == nil || len(p.fetches) >= maxFetches {
				return
			}
			p.start(src, gap, ShortRead)
			coming.Add(gap)
		}
	}
}

// fetchLongReads keeps each long read moving, and then gives every idle connection of a trial or a split a piece.
func (p *planner) fetchLongReads() {
	reads := p.wants[LongRead]
	if p.state.Whole == LongRead && len(reads) > 0 && (p.state.Stream != NoStream || p.awaitsDelta || p.plan.ResumesStream) {
		reads = reads[:len(reads)-1] // the stream serves the readers of the whole blob
	}
	if p.awaitsDelta {
		if p.now.Sub(p.keptAliveAt) < p.KeepAliveInterval || len(reads) == 0 {
			return
		}
		p.keptAliveAt = p.now
	}
	for _, want := range reads {
		gap := p.claimed.FirstGap(want)
		if gap.Start > want.Start || p.isNearStream(want.Start) || len(p.fetches) >= maxLongFetches {
			continue
		}
		switch src := p.chooseSource(); {
		case src == nil:
			return
		case p.awaitsDelta:
			p.start(src, firstBytes(gap, keepAliveSize), LongRead)
		case p.route.IsRemote && !p.route.MaySplit:
			p.start(src, firstBytes(gap, p.pieceSize(src, max(p.pieceTime(), unsplitPieceTime))), LongRead)
		default:
			p.start(src, firstBytes(gap, p.pieceSize(src, p.pieceTime())), LongRead)
		}
	}
	if p.trial.phase != measuring {
		p.fillIdleConnections()
	}
}

// fillIdleConnections fetches ahead of the long reads.
func (p *planner) fillIdleConnections() {
	for _, src := range p.usableSources() {
		for p.hasIdleConnection(src) && len(p.fetches) < maxLongFetches {
			n := p.pieceSize(src, p.pieceTime())
			piece := firstBytes(p.firstUnclaimed(), n)
			if p.isStreaming() && p.state.Whole == LongRead {
				piece = p.pieceBesideStream(n)
			}
			if piece.Len() == 0 {
				return
			}
			p.start(src, piece, LongRead)
		}
	}
}

// fetchInBackground keeps one fetch running for the bytes that no client waits for.
func (p *planner) fetchInBackground() {
	if !p.isBackgroundDue() || len(p.fetches) > 0 || p.state.Stream != NoStream || p.awaitsDelta {
		return
	}
	if src := p.chooseSource(); src != nil {
		duration := max(p.pieceTime(), min(p.now.Sub(p.awaitedAt)/4, maxBackgroundPieceTime))
		p.start(src, firstBytes(p.claimed.FirstGap(p.wants[Background][0]), p.pieceSize(src, duration)), Background)
	}
}

// firstUnclaimed returns the first bytes that a long read lacks and nothing brings. Its length is 0 if there are none.
func (p *planner) firstUnclaimed() (gap oci.ByteRange) {
	for _, want := range p.wants[LongRead] {
		want.Start = max(want.Start, p.state.Offset)
		gap = p.claimed.FirstGap(want)
		if gap.Len() > 0 {
			break
		}
	}
	return gap
}

// backlog returns the number of bytes that long reads lack.
func (p *planner) backlog() int64 {
	wanted := slices.Clone(p.state.Present)
	for _, want := range p.wants[LongRead] {
		wanted.Add(want)
	}
	return wanted.Len() - p.state.Present.Len()
}

func (s *Scheduler) pieceTime() time.Duration {
	return max(minPieceTime, roundTripsPerPiece*s.route.Latency)
}

// pieceSize returns the bytes that one connection to src brings in duration. The last pieces of a split download
// are shorter, so that all connections end together.
func (p *planner) pieceSize(src *source, duration time.Duration) int64 {
	if p.route.BucketReader != "" {
		return max(minBucketPieceSize, min(int64(src.connectionRate()*duration.Seconds()), pieceGrowth*src.lastPiece))
	}
	if src.lastPiece == 0 {
		return firstPieceSize
	}
	seconds := duration.Seconds()
	if p.trial.phase != measuring {
		var total float64
		for _, src := range p.usableSources() {
			total += src.rate()
		}
		seconds = min(seconds, float64(p.backlog())/(total+1))
	}
	return max(minPieceSize, min(int64(src.connectionRate()*seconds), pieceGrowth*src.lastPiece))
}

func firstBytes(r oci.ByteRange, n int64) oci.ByteRange {
	return oci.ByteRange{Start: r.Start, End: min(r.End, r.Start+n)}
}
