package deltas

import (
	"context"
	"io"
	"io/fs"
	"iter"
	"time"
)

// When the link breaks, a rebuild keeps its base, its decoder and its compressor for the next response. It also keeps
// its turn, so the lanes bound the memory and the files of suspended rebuilds too.

const (
	// suspensionTimeout is how long a rebuild waits for the rest of its delta.
	suspensionTimeout = 5 * time.Minute
	// urgencyCheckInterval is how long it may keep an urgent rebuild from its turn.
	urgencyCheckInterval = time.Second
)

// chunkDecoder decodes in a coroutine. Neither the frame decoder nor the compressor can go on after a failed read, so
// a broken link must pause them within that read.
type chunkDecoder struct {
	next     func() (error, bool)
	end      func()
	yield    func(error) bool // nil until the first chunk
	isPaused bool
}

// start makes decodeNext call decode. The caller must call stop.
func (c *chunkDecoder) start(decode func() error) {
	c.next, c.end = iter.Pull(func(yield func(error) bool) {
		c.yield = yield
		for yield(decode()) {
		}
	})
}

// decodeNext decodes a chunk, or goes on with the one that has paused.
func (c *chunkDecoder) decodeNext() error {
	err, _ := c.next() // the coroutine ends only with stop
	return err
}

// pause lets decodeNext return err, and waits for its next call. It returns false after stop.
func (c *chunkDecoder) pause(err error) bool {
	c.isPaused = true
	defer func() { c.isPaused = false }()
	return c.yield(err)
}

func (c *chunkDecoder) stop() {
	if c.end != nil {
		c.end()
	}
}

// suspendingReader reads the records of a delta, across the responses that bring them.
type suspendingReader struct{ *rebuildReader }

func (r suspendingReader) Read(p []byte) (int, error) {
	for {
		n, err := timedInboxReader(r).Read(p)
		isCut := err != nil && (r.linkBroke || unexpectedIfEOF(err) == io.ErrUnexpectedEOF)
		if !isCut || r.chunks.yield == nil || !r.inbox.isAllSaved() {
			return n, err
		}
		if !r.chunks.pause(unexpectedIfEOF(err)) {
			return 0, fs.ErrClosed
		}
	}
}

// suspendRebuild takes ownership of r, which has paused, and keeps it for resumeRebuild.
func (rx *Receiver) suspendRebuild(r *rebuildReader) {
	journal := rx.partial.journal
	if journal == nil {
		r.releaseResources()
		return
	}

	handover := make(chan *rebuildReader)
	rx.suspended = handover
	rx.hasSuspended.Store(true)
	finish := func(isTaken bool) {
		defer close(handover)
		rx.hasSuspended.Store(false)
		if !isTaken {
			r.releaseResources()
		}
	}
	wait := func(ctx context.Context) { finish(r.awaitHandover(ctx, handover, journal.Ended())) }
	if !rx.service.self.Tasks.Start(context.Background(), wait) {
		finish(false)
	}
}

// awaitHandover offers r on handover, and reports whether it was taken before it had to give way.
func (r *rebuildReader) awaitHandover(ctx context.Context, handover chan<- *rebuildReader, downloadEnded <-chan struct{}) bool {
	ctx, cancel := context.WithTimeout(ctx, suspensionTimeout)
	defer cancel()
	for {
		select {
		case handover <- r:
			return true
		case <-downloadEnded:
			return false
		case <-ctx.Done():
			return false
		case <-time.After(urgencyCheckInterval):
			if r.turn.HoldsUpUrgent() {
				return false
			}
		}
	}
}

// takeSuspended returns the suspended rebuild, which the caller then owns, or nil.
func (rx *Receiver) takeSuspended() (r *rebuildReader) {
	if rx.suspended == nil {
		return nil
	}
	r = <-rx.suspended
	<-rx.suspended // its task has ended
	return r
}

func (rx *Receiver) releaseSuspended() {
	if r := rx.takeSuspended(); r != nil {
		r.releaseResources()
	}
}

// resumeRebuild gives the response of fresh, which has read only the delta's head, to the suspended rebuild, and returns
// that. It returns nil if there is none, or if that has decoded another delta.
func (rx *Receiver) resumeRebuild(fresh *rebuildReader) *rebuildReader {
	r := rx.takeSuspended()
	if r == nil {
		return nil
	}
	if fresh.off < r.verified || !fresh.inbox.continueAfter(r.inbox) {
		r.releaseResources()
		return nil
	}
	fresh.release(&rx.service.rebuilds)

	r.ctx = fresh.ctx
	r.body = fresh.body
	r.inbox = fresh.inbox
	r.node = fresh.node
	r.id = fresh.id
	r.result = fresh.result
	r.waits = fresh.waits
	r.offersTokens = fresh.offersTokens
	r.beganInBackground = fresh.beganInBackground
	r.senderAdvanced = fresh.senderAdvanced

	r.skip = fresh.off - r.verified
	r.err = nil
	r.linkBroke = false
	r.computeStart = time.Now()
	r.isComputing.Store(true)
	return r
}
