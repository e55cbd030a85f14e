package recode

import (
	"io"
	"iter"
	"sync"
)

// pullReader turns a function that writes a stream into a reader of that stream. The function runs as
// a coroutine, only while Read or Close waits for it.
type pullReader struct {
	mu     sync.Mutex // a coroutine must not be resumed by two goroutines at once
	next   func() ([]byte, bool)
	stop   func()
	unread []byte
	err    error // result of the function; io.EOF for success
}

func newPullReader(produce func(io.Writer) error) *pullReader {
	r := &pullReader{err: io.ErrClosedPipe}
	r.next, r.stop = iter.Pull(func(yield func([]byte) bool) {
		r.err = noEOF(produce(yieldWriter(yield)))
		if r.err == nil {
			r.err = io.EOF
		}
	})
	return r
}

func (r *pullReader) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.unread) == 0 {
		var ok bool
		if r.unread, ok = r.next(); !ok {
			return 0, r.err
		}
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// Close makes the function's writes fail, and waits until it has returned.
func (r *pullReader) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stop()
	r.unread = nil
	return nil
}

// yieldWriter passes each write to the reader of a coroutine.
type yieldWriter func([]byte) bool

func (yield yieldWriter) Write(p []byte) (int, error) {
	if !yield(p) {
		return 0, io.ErrClosedPipe
	}
	return len(p), nil
}
