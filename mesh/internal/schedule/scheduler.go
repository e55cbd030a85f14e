package schedule

import (
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// StepInterval is the longest time that should pass between two calls of Step.
const StepInterval = 50 * time.Millisecond

// Priority says who waits for bytes.
type Priority int

const (
	Unwanted   Priority = iota
	Background          // no client waits
	LongRead            // a client waits, and needs throughput
	ShortRead           // a client waits, and needs a quick answer
)

// ClassifyRead returns the priority of a client's request for n bytes of a blob. Lazy pullers read chunks of
// up to 4 MiB, and clients that pull in parallel use larger parts.
func ClassifyRead(n, blobSize int64) Priority {
	if n > min(4<<20, blobSize/16) {
		return LongRead
	}
	return ShortRead
}

// Want is a range that a reader will read.
type Want struct {
	oci.ByteRange
	Priority Priority
}

// StreamKind is the state of a download's stream.
type StreamKind int

const (
	NoStream      StreamKind = iota
	OpeningStream            // the download is looking for a source
	PlainStream
	DeltaStream // it cannot skip bytes, and brings them far more cheaply than a fetch
)

// State is what a download knows at one moment.
type State struct {
	Present oci.RangeSet
	Wants   []Want   // the oldest first
	Whole   Priority // of the blob as a whole; at most LongRead

	Stream      StreamKind
	Offset      int64 // of the stream's next byte; read after Present, so that it is past all that the stream has written
	IsThrottled bool  // a rate limit holds the download back
	MayUseDelta bool  // a new stream could be a delta
	IsRelaying  bool  // the node feeds another in a chain, with this blob or any other

	// ExpectsReferral is set while the source's zone will probably name a less busy source. A trial would only take
	// bandwidth from that zone's chain. It would also add an interruption of the stream, which loses the bytes in transit.
	ExpectsReferral bool
}

// Plan is what a download must do after a Step.
type Plan struct {
	Start, Cancel []*Fetch
	// StreamEnd is the offset at which the stream must end. If it is not past the stream, none should run.
	StreamEnd int64
	// ResumesStream asks for a new stream, even if that is no delta, because a failed trial has ended the last one.
	ResumesStream bool
	// NeedsSource asks for a new search, because bytes are wanted that no known source serves as ranges.
	NeedsSource bool
	// IsStreamAwaited reports that a client waits for what the stream brings.
	IsStreamAwaited bool
}

// Config holds the fixed settings of a Scheduler.
type Config struct {
	Size    int64
	History *History
	// QuietDelay is how long after a client has waited background work goes on. It bridges the pauses between
	// a client's requests.
	QuietDelay time.Duration
	// KeepAliveInterval is the longest silence of a long read that waits for a delta. Clients for models restart
	// a silent range, some after five seconds.
	KeepAliveInterval time.Duration
}

// Scheduler plans one download. It is not safe for concurrent use.
type Scheduler struct {
	Config
	route   Route
	sources []*source // the one that the download chose is first
	fetches []*Fetch  // running
	trial   trial

	interruption interruption

	now           time.Time // of the current or last Step
	offset        int64     // of the stream at that time
	streamMovedAt time.Time
	awaitedAt     time.Time // when a reader of ranges last lacked a byte
	longReadAt    time.Time // when a long range last lacked a byte
	keptAliveAt   time.Time
}

// Route describes where a download gets its bytes.
type Route struct {
	Source string // the node or upstream that the download chose
	// Holders are other nodes in the zone of Source that may have the whole blob.
	Holders []string
	// Fallback is an owner in another zone that may relieve a slow Source in this one, and FallbackLatency its round trip.
	Fallback        string
	FallbackLatency time.Duration
	// MaySplit allows trials. It requires that Source has the whole blob: in a chain, each link is in use already.
	MaySplit bool
	// BucketReader is set if Source stands for the bucket. It is the node that sends the requests there.
	BucketReader string
	// RefusesRanges is set if Source is known to send only streams.
	RefusesRanges bool
	Zone          string
	IsRemote      bool          // Zone is not this node's
	IsLimited     bool          // a rate limit applies to the link
	Latency       time.Duration // from a request to its response
}

// New returns the scheduler for a download that has found its first source.
func New(cfg Config, now time.Time, route Route) *Scheduler {
	s := &Scheduler{Config: cfg, now: now, streamMovedAt: now}
	s.SetRoute(route)
	return s
}

// ExpectReads delays background work as if a client had just waited. It is for a download whose reader is at
// another node, and has yet to ask for its ranges.
func (s *Scheduler) ExpectReads() { s.awaitedAt = s.now }

// SetRoute replaces the sources, after the download has searched again. Running fetches go on.
func (s *Scheduler) SetRoute(route Route) {
	if !route.IsRemote { // within a zone, a late response shows a slow source and not a long link
		route.Latency = min(route.Latency, minLongLatency)
	}
	s.route = route
	s.sources = nil
	s.trial = trial{}
	for _, id := range slices.Concat([]string{route.Source}, route.Holders) {
		s.sources = append(s.sources, &source{id: id})
	}
	if route.Fallback != "" {
		s.sources = append(s.sources, &source{id: route.Fallback, isFallback: true})
	}
	if s.isLinkLong() { // the first sample would measure TCP's slow start, which any trial beats
		s.trial.notBefore = s.now.Add(2 * s.sampleTime())
	}
	if s.interruption.isResuming {
		s.interruption = interruption{nextAt: s.interruption.nextAt}
	}
	s.sources[0].hasFailed = route.RefusesRanges
}

// Step measures the progress since the last call, and plans what to do now.
func (s *Scheduler) Step(now time.Time, state State) Plan {
	s.measure(now, state)
	p := newPlanner(s, state)
	p.cancelUnwanted()
	p.cancelStragglers()
	p.planStream()
	s.updateTrial(p)
	p.cancelOvertaken()
	p.fetchShortReads()
	p.fetchLongReads()
	p.fetchInBackground()
	if state.Stream == PlainStream && s.hasSource() {
		p.plan.StreamEnd = min(p.plan.StreamEnd, p.firstClaimedByte(state.Offset))
	}
	return p.plan
}

// planner holds the working state of one Step.
type planner struct {
	*Scheduler
	state   State
	plan    Plan
	wants   [ShortRead + 1][]oci.ByteRange // by priority; each starts at its first missing byte
	claimed oci.RangeSet                   // present, or being fetched
	// awaitsDelta is set while long reads leave their bytes to a delta, or to the attempt to get one.
	awaitsDelta bool
}

func newPlanner(s *Scheduler, state State) *planner {
	p := &planner{Scheduler: s, state: state}
	for _, w := range state.Wants {
		p.addWant(w)
	}
	if p.isWanted(LongRead) {
		s.longReadAt = s.now
	}
	if p.isWanted(LongRead) || p.isWanted(ShortRead) {
		s.awaitedAt = s.now
	}
	p.addWant(Want{oci.ByteRange{End: s.Size}, state.Whole}) // its reader sends no further request to wait for
	return p
}

func (p *planner) addWant(w Want) {
	w.End = min(w.End, p.Size)
	w.Start += p.state.Present.RunAt(w.Start)
	if w.Len() > 0 {
		p.wants[w.Priority] = append(p.wants[w.Priority], w.ByteRange)
	}
}

func (p *planner) isWanted(priority Priority) bool { return len(p.wants[priority]) > 0 }

// isBackgroundDue reports whether there is background work that would delay no client.
func (p *planner) isBackgroundDue() bool {
	return p.isWanted(Background) && !p.isWanted(LongRead) && p.now.Sub(p.awaitedAt) >= p.QuietDelay
}

// planStream decides whether a stream should run.
func (p *planner) planStream() {
	hasLongRead := p.isWanted(LongRead) || p.now.Sub(p.longReadAt) < p.QuietDelay
	hasBulkWork := p.isWanted(LongRead) || p.isBackgroundDue()
	p.plan.IsStreamAwaited = hasLongRead || (p.isWanted(ShortRead) && !p.hasSource())
	runs := false
	switch p.state.Stream {
	case NoStream:
		p.plan.NeedsSource = !p.hasSource() && (hasBulkWork || p.isWanted(ShortRead))
		// A delta brings the whole blob, so it needs much of that to be missing and wanted.
		runs = p.state.MayUseDelta && hasBulkWork && 2*p.state.Present.Len() < p.Size && (p.state.Whole != Unwanted || 4*p.backlog() > p.Size)
		p.awaitsDelta = runs
		p.planResumption()
		runs = runs || p.plan.ResumesStream
	case OpeningStream:
		runs = true
		p.awaitsDelta = p.state.MayUseDelta
	case DeltaStream:
		runs = hasLongRead || p.isWanted(Background)
		p.awaitsDelta = true
	case PlainStream:
		// A stream from a source without ranges would have to start over, so it outlasts the pauses of a reader.
		isIrreplaceable := !p.hasSource() && (p.isWanted(Background) || p.now.Sub(p.awaitedAt) < p.QuietDelay)
		isRead := slices.ContainsFunc(p.wants[LongRead], func(r oci.ByteRange) bool { return r.Start <= p.state.Offset && p.state.Offset < r.End })
		runs = isIrreplaceable || ((isRead || p.isBackgroundDue()) && p.trial.phase != split)
	}
	if runs {
		p.plan.StreamEnd = p.Size
	}
}

// isStreaming reports whether a plain stream runs, and will go on.
func (p *planner) isStreaming() bool {
	return p.state.Stream == PlainStream && p.plan.StreamEnd > p.state.Offset
}

// firstClaimedByte returns the offset of the first byte from off on that a stream should leave out.
func (p *planner) firstClaimedByte(off int64) int64 {
	if gap := p.claimed.FirstGap(oci.ByteRange{Start: off, End: p.Size}); gap.Start == off {
		return gap.End
	}
	return off
}
