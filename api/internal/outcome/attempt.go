package outcome

import (
	"hash/maphash"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

const (
	// hangTimeout is how long the server may hold a request without progress. It is longer than an election.
	hangTimeout = 30 * time.Second
	// abandonTimeout is the silence after which a client that gives up is not to blame.
	abandonTimeout = 8 * time.Second
	// maxSlotProbes is how many places in flight an attempt tries. Without one, it is judged only when it ends.
	maxSlotProbes = 4
)

// Request describes a request that belongs to a push or pull.
type Request struct {
	Step       Step
	Repository string
	Reference  string // tag or digest; empty if the request names none
	// IsAuxiliary marks a request whose success does not show that its step works, such as a login or a mount.
	IsAuxiliary bool
}

// Attempt tracks one request, and is used only once. The methods of the zero value record nothing.
type Attempt struct {
	recorder *Recorder
	request  Request
	slot     *atomic.Pointer[Attempt] // its place among the requests in flight, or nil

	clientWaits atomic.Int32 // reads of the body and writes of the response in progress
	advancedAt  atomic.Int64 // time of the last progress, by Recorder.readClock
}

// Begin starts to track request, which arrived at start, in a. The caller must call a.Release.
func (r *Recorder) Begin(a *Attempt, request Request, start time.Time) {
	a.recorder = r
	a.request = request
	a.advancedAt.Store(int64(start.Sub(r.createdAt)))
	slots := &r.steps[request.Step].inFlight
	for range maxSlotProbes {
		slot := &slots[rand.N(len(slots))]
		if slot.CompareAndSwap(nil, a) {
			a.slot = slot
			return
		}
	}
}

// Release removes a from the requests in flight.
func (a *Attempt) Release() {
	if a.slot != nil {
		a.slot.Store(nil)
	}
}

// Advance notes that the work for the request has made progress. Any goroutine may call it.
func (a *Attempt) Advance() {
	if a.recorder != nil {
		a.advancedAt.Store(int64(a.recorder.readClock()))
	}
}

// BeginClientWait starts a read from the client or a write to it, whose duration is not the server's fault.
func (a *Attempt) BeginClientWait() { a.clientWaits.Add(1) }

// EndClientWait ends what BeginClientWait has started.
func (a *Attempt) EndClientWait() {
	a.Advance()
	a.clientWaits.Add(-1)
}

// Silence returns for how long the server has held the request without progress.
func (a *Attempt) Silence() time.Duration {
	if a.recorder == nil || a.clientWaits.Load() > 0 {
		return 0
	}
	return a.recorder.readClock() - time.Duration(a.advancedAt.Load())
}

// isAwaitingTransfer reports whether the request waits for a blob that is in transit to this node.
func (a *Attempt) isAwaitingTransfer() bool {
	return a.request.Step == PullBlob && a.recorder.isArriving(a.request.Reference)
}

// subject identifies what the request is about. Retries have the same subject.
func (a *Attempt) subject() uint64 {
	return maphash.Comparable(a.recorder.seed, [2]string{a.request.Repository, a.request.Reference})
}

// Succeed records that the client has got what it asked for at the time end.
func (a *Attempt) Succeed(end time.Time) {
	if r := a.recorder; r != nil && !a.request.IsAuxiliary {
		r.steps[a.request.Step].addSuccess(a.subject(), r.bucketAt(end.Sub(r.createdAt)))
	}
}

// Fail records that the server has failed the request after the given Silence. Every account may read reason.
func (a *Attempt) Fail(reason string, silence time.Duration) {
	r := a.recorder
	if r == nil {
		return
	}
	weight := 1
	if silence >= hangTimeout && !a.isAwaitingTransfer() { // it was reported in flight, and must not vanish now
		weight = minFailures
	}
	now := r.readClock()
	f := failure{reason: reason, at: now, streak: weight}
	r.steps[a.request.Step].addFailure(a.subject(), f, r.bucketAt(now), now-r.failureTTL())
}

// Abandon records that the client has gone after the given Silence. That is a failure only after a long one.
func (a *Attempt) Abandon(silence time.Duration) {
	if silence >= abandonTimeout && !a.isAwaitingTransfer() {
		a.Fail("a client gave up after "+silence.Round(time.Second).String()+" without progress", silence)
	}
}
