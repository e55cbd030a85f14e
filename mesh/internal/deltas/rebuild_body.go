package deltas

import (
	"io/fs"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// rebuildBody is the part of a blob that one response with a delta yields.
//
// The store reads it like any other body. While it is computing or throttled, it does not count as
// stalled. If it fails, the store requests the rest from the offset reached.
type rebuildBody struct {
	delta link.Body
	inbox *deltaInbox
	self  *peers.Self
	node  string // the sender

	reading sync.Mutex                    // held by Read and while releasing resources; guards changes of the fields below
	rebuild atomic.Pointer[rebuildReader] // nil once it is released or suspended
	rest    []byte                        // the verified bytes that it has left
	err     error                         // follows them
}

func newRebuildBody(r *rebuildReader) *rebuildBody {
	b := &rebuildBody{delta: r.body, inbox: r.inbox, self: r.rx.service.self, node: r.node}
	b.rebuild.Store(r)
	return b
}

// LinkState implements link.Body. The body also counts as held while this node is computing, or has
// recently heard from a live sender.
func (b *rebuildBody) LinkState() (crosses, held bool) {
	crosses, held = b.delta.LinkState()
	r := b.rebuild.Load()
	isComputing := r != nil && r.isComputing.Load()
	isDown := b.node != peers.UpstreamID && b.self.Members.Down(b.node)
	isHeard := b.inbox.silence() < b.self.Timeouts.Stall && !isDown
	return crosses, held || isComputing || isHeard
}

// Read implements io.Reader.
func (b *rebuildBody) Read(p []byte) (int, error) {
	b.reading.Lock()
	defer b.releaseIfClosed()
	defer b.reading.Unlock()

	if b.rebuild.Load() != nil {
		r := b.awaitVerifiedBytes()
		if r.err == nil {
			return r.takeVerified(p), nil
		}
		b.finish(r)
	}
	if len(b.rest) == 0 {
		return 0, b.err
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, nil
}

// awaitVerifiedBytes computes until the rebuild, which it returns, has bytes or an error.
func (b *rebuildBody) awaitVerifiedBytes() *rebuildReader {
	r := b.rebuild.Load()
	r.computeStart = time.Now()
	r.isComputing.Store(true)
	if r.uncompressed == nil {
		r = b.openOrResume(r)
	}
	for len(r.ready) == 0 && r.err == nil {
		r.err = r.rebuildNextChunk()
	}
	r.isComputing.Store(false)
	r.computeTime += time.Since(r.computeStart)
	return r
}

// openOrResume returns the suspended rebuild if the response continues its delta, and otherwise opens fresh.
func (b *rebuildBody) openOrResume(fresh *rebuildReader) *rebuildReader {
	fresh.err = fresh.readAndCheckHead()
	if fresh.err != nil {
		return fresh
	}
	if resumed := fresh.rx.resumeRebuild(fresh); resumed != nil {
		b.rebuild.Store(resumed)
		return resumed
	}
	fresh.err = fresh.openDecoder()
	return fresh
}

// finish takes the last bytes and the error of r, and then suspends or releases it.
func (b *rebuildBody) finish(r *rebuildReader) {
	b.rebuild.Store(nil)
	b.err = r.err
	b.rest = r.ready
	r.ready = nil

	switch willResume := r.recordOutcome(); {
	case !willResume:
		r.rx.releaseSuspended()
		r.releaseResources()
	case r.chunks.isPaused:
		r.rx.suspendRebuild(r)
	default:
		r.releaseResources()
	}
}

// Close implements io.Closer. It does not wait for a pending Read, which returns soon and releases
// the resources itself.
func (b *rebuildBody) Close() error {
	b.inbox.close()
	err := b.delta.Close()
	b.releaseIfClosed()
	return err
}

// releaseIfClosed releases the rebuild of a closed body, unless a Read is running.
func (b *rebuildBody) releaseIfClosed() {
	if !b.inbox.wasClosed() || !b.reading.TryLock() {
		return
	}
	defer b.reading.Unlock()
	if r := b.rebuild.Swap(nil); r != nil {
		b.err = fs.ErrClosed
		r.releaseResources()
	}
}
