package deltas

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// deltaKey identifies a delta by its request.
type deltaKey struct {
	blob   digest.Digest
	base   baseList
	format deltaFormat
	// acceptsTokens is that of the request. It decides what becomes of a gzip layer from an unknown encoder.
	acceptsTokens bool
}

// cachedDelta is a delta that is being produced or is complete, or a cached failure to produce one.
type cachedDelta struct {
	deltaKey
	id          string
	size        int64 // of the blob
	arrivedAt   time.Time
	spool       *spool
	checkpoints checkpointLog
	status      jobStatus

	lookedUp     chan struct{} // closed once all is known that needs no long work: the recipe, and whether the delta is stored
	markLookedUp func()
	urgency      context.Context // ends when an urgent request wants the delta
	markUrgent   func()
	finished     chan struct{} // closed when done is set

	selection atomic.Pointer[storedKey]   // identifies the content; nil until the base is selected
	twin      atomic.Pointer[cachedDelta] // the equal delta that this one waits for
	stored    atomic.Pointer[storedDelta] // the file that the spool reads; nil while it has its own

	isForwarded  atomic.Bool // another node supplies it now
	isReused     atomic.Bool // its content was computed for another request
	wasCancelled atomic.Bool // it has ended without a verdict, as when this node stops, so its readers should ask again
	lacksEnd     atomic.Bool // it has failed, and the spool has no recEnd that says so
	hasEncoder   atomic.Bool // the recipe is known and is not recode.Tokens, so acceptsTokens does not matter

	// deltaCache.mu guards the fields below.
	deltaOutcome
	done       bool
	hasClaim   bool // other deltas with its selection wait for it
	users      int
	verifiedAt time.Time // when verifyStoredIfDue last checked its file
	lastUsed   time.Time
	cancelWait context.CancelCauseFunc // not nil during waitWhileWanted
}

// deltaOutcome is how the production of a delta has ended.
type deltaOutcome struct {
	failure   string // the delta result that says why it failed, or ""
	isPartial bool   // the delta saves bytes before its failure, so it is sent like a complete one
	isKept    bool   // later requests get the same outcome
}

// refusal returns the delta result that says why the delta is not sent, or "".
func (o deltaOutcome) refusal() string {
	if o.isPartial {
		return ""
	}
	return o.failure
}

func newCachedDelta(key deltaKey, size int64, scratch NewScratch) *cachedDelta {
	m := &cachedDelta{deltaKey: key, size: size, arrivedAt: time.Now(), spool: newSpool(scratch)}
	m.lookedUp = make(chan struct{})
	m.markLookedUp = sync.OnceFunc(func() { close(m.lookedUp) })
	m.urgency, m.markUrgent = context.WithCancel(context.Background())
	m.verifiedAt = m.arrivedAt
	m.finished = make(chan struct{})
	return m
}

func (m *cachedDelta) isUrgent() bool { return m.urgency.Err() != nil }

// awaitLookup waits briefly for the lookup, so that a response can begin with its result.
func (m *cachedDelta) awaitLookup(ctx context.Context) {
	select {
	case <-m.lookedUp:
	case <-time.After(peers.ProbeTimeout):
	case <-ctx.Done():
	}
}

// awaitDone returns nil once m has its outcome.
func (m *cachedDelta) awaitDone(ctx context.Context) error {
	select {
	case <-m.finished:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// readProgress returns the progress of the work that m waits for.
func (m *cachedDelta) readProgress() Progress {
	if twin := m.twin.Load(); twin != nil {
		return twin.status.read()
	}
	return m.status.read()
}

// correctResult returns ResultReused if m has turned out to need no computation, and otherwise result.
func (m *cachedDelta) correctResult(result string) string {
	if m.isReused.Load() {
		return ResultReused
	}
	return result
}

// useStored makes m read from stored, which begins with the bytes that m has.
func (m *cachedDelta) useStored(stored *storedDelta) {
	m.checkpoints.add(stored.checkpoints...)
	m.stored.Store(stored)
	m.spool.replaceContent(stored.records)
}
