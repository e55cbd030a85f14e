package schedule

import (
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A trial beside a stream must fetch bytes that the stream has not reached. Within a zone it takes the end of the blob,
// so that a failed trial leaves the stream as it was. Across a link that is costly: the zone's chain gets no byte beyond
// a gap, so the end would cross the link again if this node died. There, a trial fetches just ahead of the stream, and a
// new stream begins behind those bytes.
//
// The ended stream loses the bytes in its buffers. So trials interrupt it at most once in retrialDelay, and never under a
// rate limit, which keeps the buffers full.
//
// Ranges cannot replace the new stream. One at a time, they take 5 % longer on a long link. Even if they overlap, only a
// stream follows a referral, and makes way for a delta when the link slows down.

// interruption is the state of the fetches that trials have put in the stream's way. It outlasts a change of the route.
type interruption struct {
	firstByte  int64     // where the fetches begin; 0 if there are none
	streamRate float64   // bytes per second before the trial
	isResuming bool      // a plan has asked for the new stream
	nextAt     time.Time // the earliest time of the next interruption
}

// planInterruption decides where a new trial fetches. It leaves to the stream what that can bring until the trial ends.
func (p *planner) planInterruption() {
	i := &p.interruption
	if !p.route.IsRemote || p.route.IsLimited || p.now.Before(i.nextAt) || !p.isStreaming() || p.state.Whole != LongRead {
		return
	}
	duration := warmUpRoundTrips*p.route.Latency + p.sampleTime() + 3*StepInterval
	i.streamRate, i.nextAt = p.sources[0].connectionRate(), p.now.Add(retrialDelay)
	i.firstByte = min(p.Size, p.state.Offset+max(firstPieceSize, int64(i.streamRate*duration.Seconds())))
}

// pieceBesideStream returns at most n bytes for a trial that runs beside a stream.
func (p *planner) pieceBesideStream(n int64) (piece oci.ByteRange) {
	if from := p.interruption.firstByte; from > 0 {
		if gap := p.claimed.FirstGap(oci.ByteRange{Start: max(from, p.state.Offset), End: p.Size}); gap.Len() > 0 {
			return firstBytes(gap, n)
		}
	}
	for gap := range p.claimed.Gaps(oci.ByteRange{Start: p.state.Offset, End: p.Size}) {
		piece = oci.ByteRange{Start: max(gap.Start, gap.End-n), End: gap.End}
	}
	return piece
}

// isStreamInterrupted reports whether a failed trial has ended a stream that a client still needs.
func (p *planner) isStreamInterrupted() bool {
	isAwaited := p.state.Whole == LongRead && p.isWanted(LongRead)
	return p.interruption.firstByte > 0 && p.trial.phase == measuring && p.state.Stream == NoStream && isAwaited
}

// cancelStragglers cancels the slow or silent fetches of a failed trial, for which the link would stand idle. Unlike
// cancelOvertaken, it spares their replacements, which a stalled link would have it cancel again and again.
func (p *planner) cancelStragglers() {
	if !p.isStreamInterrupted() || p.interruption.streamRate == 0 {
		return
	}
	var left int64
	for _, f := range p.fetches {
		left += f.Len() - f.measured
	}
	limit := 2 * (p.sampleTime().Seconds() + float64(left)/p.interruption.streamRate)
	p.cancelWhere(func(f *Fetch) bool { return f.isForTrial && f.secondsTo(f.End, p.now) > limit })
}

// planResumption asks for a new stream once the copy has all that a failed trial put in the way, and nothing beyond.
func (p *planner) planResumption() {
	if p.isStreamInterrupted() && p.claimed.Len() == p.state.Present.RunAt(0) {
		p.plan.ResumesStream = true
		p.interruption.isResuming = true
	}
}
