// Package logqueue keeps a log that nobody reads from stopping the program. Lines wait in a bounded queue, and are
// dropped and counted when it is full.
package logqueue

import (
	"context"
	"io"
	"log/slog"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// maxQueuedBytes holds about 4,000 lines. As many again may be in the write that is in progress.
	maxQueuedBytes = 1 << 20
	// lineTimeout is how long the author of a line waits for the output.
	lineTimeout = 100 * time.Millisecond
	// stallTimeout is how long a write may take before the output counts as stalled, and how long a drop keeps it so.
	stallTimeout = 5 * time.Second
)

// Queue is a writer that never blocks. It is safe for concurrent use.
type Queue struct {
	out     io.Writer
	due     chan struct{} // capacity 1; signalled when lines are queued
	closing chan struct{}
	closed  chan struct{}

	mu           sync.Mutex
	queued       []byte
	written      chan struct{} // closed once queued has been written; nil if nothing waits for that
	writingSince time.Time     // zero between writes
	isBehind     bool          // a line has timed out, and no write has been quick since
	dropped      uint64
	unreported   uint64 // dropped lines that the log does not mention yet
	droppedAt    time.Time
}

// New starts a queue in front of out. The caller must call Close.
func New(out io.Writer) *Queue {
	q := &Queue{out: out, due: make(chan struct{}, 1), closing: make(chan struct{}), closed: make(chan struct{})}
	go q.run()
	return q
}

// Write queues one whole line, or drops it.
func (q *Queue) Write(line []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.queued) >= maxQueuedBytes {
		q.dropped++
		q.unreported++
		q.droppedAt = time.Now()
		return len(line), nil
	}
	q.queued = append(q.queued, line...)
	backoff.Wake(q.due)
	return len(line), nil
}

func (q *Queue) run() {
	defer close(q.closed)
	var spare []byte
	for {
		select {
		case <-q.due:
			spare = q.writeQueued(spare)
		case <-q.closing:
			q.writeQueued(spare)
			return
		}
	}
}

// writeQueued writes the queued lines, and returns their buffer. New lines go into spare meanwhile.
func (q *Queue) writeQueued(spare []byte) []byte {
	q.mu.Lock()
	lines := q.queued
	written := q.written
	q.queued = spare[:0]
	q.written = nil
	q.writingSince = time.Now()
	q.mu.Unlock()
	if len(lines) > 0 {
		_, _ = q.out.Write(lines) // there is no other place to report an error
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.isBehind = time.Since(q.writingSince) >= lineTimeout
	q.writingSince = time.Time{}
	if written != nil {
		close(written)
	}
	return lines
}

// flush waits until all earlier lines are written, unless the output is behind.
func (q *Queue) flush() {
	q.mu.Lock()
	if q.isBehind {
		q.mu.Unlock()
		return
	}
	if q.written == nil {
		q.written = make(chan struct{})
	}
	written := q.written
	q.mu.Unlock()
	backoff.Wake(q.due)
	select {
	case <-written:
	case <-time.After(lineTimeout):
		q.mu.Lock()
		defer q.mu.Unlock()
		q.isBehind = true
	}
}

// takeUnreported returns the number of dropped lines that the caller must now mention in the log.
func (q *Queue) takeUnreported() uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.queued) > maxQueuedBytes/2 {
		return 0
	}
	lines := q.unreported
	q.unreported = 0
	return lines
}

// ReadDrops returns the total of dropped lines, and whether the output is stalled or too slow now.
func (q *Queue) ReadDrops() (lines uint64, isStalled bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	isBlocked := !q.writingSince.IsZero() && time.Since(q.writingSince) >= stallTimeout
	return q.dropped, isBlocked || time.Since(q.droppedAt) < stallTimeout
}

// Close writes the remaining lines, and reports whether the output took them in time. If not, that write is left to
// end with the process.
func (q *Queue) Close() (isFlushed bool) {
	close(q.closing)
	select {
	case <-q.closed:
		return true
	case <-time.After(stallTimeout):
		return false
	}
}

// WrapLogger returns log, which must write to q, with two additions. It marks where lines were dropped. And while the
// output keeps up, each call returns only after its line is written, so that a crash loses none. The routine lines of
// clients' requests do not wait.
func (q *Queue) WrapLogger(log *slog.Logger) *slog.Logger {
	return slog.New(handler{Handler: log.Handler(), queue: q, root: log})
}

type handler struct {
	slog.Handler
	queue *Queue
	root  *slog.Logger // has none of the attributes that were added to Handler
}

func (h handler) Handle(ctx context.Context, record slog.Record) error {
	if lines := h.queue.takeUnreported(); lines > 0 {
		h.root.Error("lines of this log were dropped, because its reader did not keep up", "lines", lines)
	}
	err := h.Handler.Handle(ctx, record)
	if record.Level >= slog.LevelWarn || oci.RequestID(ctx) == "" {
		h.queue.flush()
	}
	return err
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.Handler = h.Handler.WithAttrs(attrs)
	return h
}

func (h handler) WithGroup(name string) slog.Handler {
	h.Handler = h.Handler.WithGroup(name)
	return h
}
