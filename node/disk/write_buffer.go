package disk

import (
	"context"
	"io"
	"time"

	"github.com/flotilla-registry/flotilla/internal/lock"
)

const (
	// readerFlushDelay is how long received bytes may stay in the buffer while a reader waits for them.
	// Writing each TLS record at once would cost a write, a wake-up and a read for every 16 KiB. Every node of a
	// chain on fast links adds this delay.
	readerFlushDelay = time.Millisecond
	// downloadFlushDelay is how long they may stay there without a reader. A crash loses them, and on a
	// slow link the buffer holds many seconds of a download.
	downloadFlushDelay = 25 * time.Millisecond
	// undelayedSize is how many bytes at the start of a blob readers get at once, so that the delay adds
	// nothing to small blobs and to the first byte along a chain.
	undelayedSize = 256 << 10
)

// writeBuffer gathers reads into large writes, for one call of copyToFile. For a download or a WriteObserver, a
// timer writes what has arrived, so a source that stalls holds nothing back.
type writeBuffer struct {
	write func(p []byte) error

	mu        lock.Mutex // held during write, and guards the fields below
	pending   []byte     // the part of the buffer that is filled but not written
	err       error      // the first error of write
	timer     *time.Timer
	armedFor  time.Duration // the delay of the running timer; 0 if it is stopped
	lastRead  time.Time
	slowReads int // reads in a row that each came at least readerFlushDelay after the previous one
}

func (s *Store) newWriteBuffer(ctx context.Context, w *hashingWriter) *writeBuffer {
	if w.fill != nil {
		return &writeBuffer{write: func(p []byte) error { return s.appendToFill(ctx, w.fill, p) }}
	}
	return &writeBuffer{write: func(p []byte) error { return s.writeChunk(ctx, w, p) }}
}

// fillAndWrite reads from r until buf is full or a read fails, and writes all that it has read. offset is the
// current size of the file. onRead, if not nil, gets the total received after each read, and reports whether
// the download has a reader. No write is still running when it returns.
func (b *writeBuffer) fillAndWrite(r io.Reader, buf []byte, offset int64, onRead func(size int64) bool) (n int, readErr, writeErr error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer func() { // also after a panic in r, since the caller then releases buf
		b.flushLocked()
		writeErr = b.err
	}()
	for b.pending = buf[:0]; n < len(buf) && readErr == nil && b.err == nil; {
		var m int
		var hasReader bool
		b.runUnlocked(func() {
			m, readErr = r.Read(buf[n:])
			n += m
			hasReader = onRead != nil && onRead(offset+int64(n))
		})
		b.pending = b.pending[:len(b.pending)+m]
		areReadsRare := b.noteReadLocked()
		switch {
		case onRead == nil:
		case !hasReader:
			b.scheduleFlushLocked(downloadFlushDelay)
		case offset+int64(n) <= undelayedSize || areReadsRare:
			b.flushLocked()
		default:
			b.scheduleFlushLocked(readerFlushDelay)
		}
	}
	return n, readErr, nil
}

// noteReadLocked records the time of a read, and reports whether reads come too rarely for readerFlushDelay to gather
// any. The timer would then only cost a wake-up, and delay each hop of a chain. One slow read may be the start of a burst.
func (b *writeBuffer) noteReadLocked() (areReadsRare bool) {
	now := time.Now()
	b.slowReads++
	if now.Sub(b.lastRead) < readerFlushDelay {
		b.slowReads = 0
	}
	b.lastRead = now
	return b.slowReads > 1
}

// runUnlocked releases b.mu while fn runs. It takes the lock again even if fn panics, because unlocking
// an unlocked mutex ends the process.
func (b *writeBuffer) runUnlocked(fn func()) {
	b.mu.Unlock()
	defer b.mu.Lock()
	fn()
}

// scheduleFlushLocked schedules a flush after delay, unless a flush is already scheduled with the same or a
// shorter delay.
func (b *writeBuffer) scheduleFlushLocked(delay time.Duration) {
	if b.armedFor != 0 && b.armedFor <= delay {
		return
	}
	b.armedFor = delay
	if b.timer != nil {
		b.timer.Reset(delay)
		return
	}
	b.timer = time.AfterFunc(delay, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.flushLocked()
	})
}

// flushLocked writes the pending bytes. A concurrent Read may be filling the rest of the buffer.
func (b *writeBuffer) flushLocked() {
	if b.armedFor != 0 {
		b.armedFor = 0
		b.timer.Stop()
	}
	if len(b.pending) > 0 && b.err == nil {
		b.err = b.write(b.pending)
	}
	b.pending = b.pending[len(b.pending):]
}
