package api

import (
	"errors"
	"io"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/api/internal/admission"
	"github.com/flotilla-registry/flotilla/api/internal/outcome"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// A client must read writeChunkSize bytes per Config.Idle, which is 17 kbit/s at the default of
	// one minute. Each write deadline covers at most that much, except that sendfile gets
	// sendfileChunkSize at a time. It can resume after a deadline, and does so if the client has
	// read at least writeChunkSize.
	writeChunkSize    = 128 << 10
	sendfileChunkSize = 4 << 20
	// maxBufferedBodySize is how much of a body net/http keeps before it sends the header, with either protocol.
	maxBufferedBodySize = 2 << 10
	// smallCopyBufferSize is part of baseWeight, and fills one TLS record.
	smallCopyBufferSize = 16 << 10
	// largeCopyBufferSize leaves room for HTTP/2's frame headers in one batch of eight TLS records.
	largeCopyBufferSize = writeChunkSize - 4<<10
)

var largeCopyBuffers = sync.Pool{New: func() any { return new([largeCopyBufferSize]byte) }}

// deadlineWriter is the http.ResponseWriter of every handler. It counts bytes, and sets a deadline
// only for the duration of each write. A transfer may therefore take hours while it makes progress,
// and a handler may wait for a peer indefinitely. The server's WriteTimeout cannot do this, because
// it covers the whole response.
type deadlineWriter struct {
	http.ResponseWriter
	control      *http.ResponseController
	idleTimeout  time.Duration
	drainTimeout time.Duration // see limitBodyDrain
	isTLS        bool
	isBuffered   bool // no writer between this one and net/http flushes
	body         *deadlineBody
	lease        *admission.Lease
	attempt      *outcome.Attempt
	isAborted    atomic.Bool

	status          int // 0 until the header is written
	headerWrittenAt time.Time
	written         int64 // bytes of the response body sent so far
	err             error // error that cut the response body short
	hasWriteFailed  bool  // the client has gone, or reads too slowly
}

func newDeadlineWriter(w http.ResponseWriter, r *http.Request, idleTimeout time.Duration) *deadlineWriter {
	control := http.NewResponseController(w)
	state := requestStateFrom(r)
	b := &deadlineBody{ReadCloser: r.Body, control: control, idleTimeout: idleTimeout, attempt: &state.attempt}
	b.isComplete.Store(r.Body == nil || r.Body == http.NoBody)
	return &deadlineWriter{
		ResponseWriter: w, control: control, idleTimeout: idleTimeout, drainTimeout: idleTimeout,
		isTLS: r.TLS != nil, isBuffered: true, body: b, lease: &state.lease, attempt: &state.attempt,
	}
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (w *deadlineWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// WriteHeader records the first final status and the time at which it was sent.
func (w *deadlineWriter) WriteHeader(status int) {
	if w.status == 0 && status >= 200 {
		w.status = status
		w.headerWrittenAt = time.Now()
		w.limitBodyDrain()
	}
	if status >= http.StatusBadRequest { // http.ServeContent writes its errors without writeError
		forbidCaching(w)
	}
	w.ResponseWriter.WriteHeader(status)
}

// Write sends p in chunks, each with its own deadline.
func (w *deadlineWriter) Write(p []byte) (n int, err error) {
	w.defaultToStatusOK()
	if w.isBuffered && w.written == 0 && len(p) <= maxBufferedBodySize { // prepareFinalFlush sets its deadline
		n, err = w.ResponseWriter.Write(p)
		w.written += int64(n)
		w.hasWriteFailed = err != nil
		return n, err
	}
	for err == nil && n < len(p) {
		var m int
		w.beginWrite()
		m, err = w.ResponseWriter.Write(p[n:min(n+writeChunkSize, len(p))])
		w.endWrite()
		w.hasWriteFailed = err != nil
		n += m
		w.written += int64(m)
	}
	return n, err
}

// ReadFrom sends src in chunks, like Write. It passes a file to net/http as a syscall.Conn inside an
// io.LimitedReader, the only form for which net/http uses sendfile.
func (w *deadlineWriter) ReadFrom(src io.Reader) (n int64, err error) {
	w.defaultToStatusOK()
	to, ok := w.ResponseWriter.(io.ReaderFrom)
	from, _ := src.(*io.LimitedReader)
	defer func() {
		w.err = err
		if err == nil && from != nil && from.N > 0 { // the content is shorter than its announced length
			w.err = io.ErrUnexpectedEOF
		}
	}()
	if ok && from != nil && !w.isTLS {
		if _, ok := from.R.(syscall.Conn); ok {
			return w.sendFileWithFailover(to, from)
		}
	}
	if from == nil {
		return io.Copy(struct{ io.Writer }{w}, src)
	}
	// A slow client holds the buffer for its whole download, so only the first of a crowd get a large one.
	weight := int64(largeCopyBufferSize)
	if w.isTLS {
		weight *= 2 // for the batch of records
	}
	if from.N > 2*smallCopyBufferSize && w.lease.TryGrowIfAmple(weight) {
		defer w.lease.Shrink(weight)
		buffer := largeCopyBuffers.Get().(*[largeCopyBufferSize]byte)
		n, err = io.CopyBuffer(shortWriteFlusher{w, from}, src, buffer[:])
		if err == nil { // after a failed write, HTTP/2 may still read the buffer
			largeCopyBuffers.Put(buffer)
		}
		return n, err
	}
	return io.CopyBuffer(shortWriteFlusher{w, from}, src, make([]byte, min(max(from.N, 1), smallCopyBufferSize)))
}

// responseBufferSize is the size in bytes of net/http's write buffer. A shorter write stays there until a flush.
const responseBufferSize = 4 << 10

// shortWriteFlusher flushes after a short write that is not the last. Such a write means that source has
// no more bytes yet, and the client would otherwise take a slowly arriving blob for a stalled one.
type shortWriteFlusher struct {
	w      *deadlineWriter
	source *io.LimitedReader
}

func (f shortWriteFlusher) Write(p []byte) (int, error) {
	n, err := f.w.Write(p)
	if err == nil && n < responseBufferSize && f.source.N > 0 {
		f.w.beginWrite()
		_ = f.w.control.Flush() // after a failure, the next write fails too
		f.w.endWrite()
	}
	return n, err
}

// sendFileWithFailover is sendFile, but continues through the reader if the file fails.
func (w *deadlineWriter) sendFileWithFailover(to io.ReaderFrom, from *io.LimitedReader) (n int64, err error) {
	n, err = w.sendFile(to, from)
	if !mayBeFileError(err) {
		w.hasWriteFailed = err != nil
		return n, err
	}
	// Sendfile bypasses the reader, which may have another source. If the client has gone, the first write fails.
	rest, err := io.CopyN(struct{ io.Writer }{w}, from, from.N)
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return n + rest, err
}

func (w *deadlineWriter) sendFile(to io.ReaderFrom, from *io.LimitedReader) (n int64, err error) {
	for from.N > 0 {
		want := min(from.N, sendfileChunkSize)
		w.beginWrite()
		m, err := to.ReadFrom(&io.LimitedReader{R: from.R, N: want})
		w.endWrite()
		n += m
		w.written += m
		from.N -= m
		if err == nil && m < want {
			err = io.ErrUnexpectedEOF // the file shrank after it was opened
		}
		if m >= writeChunkSize && errors.Is(err, os.ErrDeadlineExceeded) {
			err = nil // the client is slow, but meets the minimum rate
		}
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

// mayBeFileError reports whether err, from sendFile, may be the file's fault. No byte was then read but not sent.
func mayBeFileError(err error) bool {
	failed, isSyscall := errors.AsType[*os.SyscallError](err)
	return err == io.ErrUnexpectedEOF || (isSyscall && failed.Syscall == "sendfile")
}

// defaultToStatusOK records the implicit status 200 of a response that starts without WriteHeader.
func (w *deadlineWriter) defaultToStatusOK() {
	if w.status == 0 {
		w.status = http.StatusOK
		w.headerWrittenAt = time.Now()
		w.limitBodyDrain()
	}
}

// beginWrite starts a write that may wait for the client. Call endWrite after it.
func (w *deadlineWriter) beginWrite() {
	w.attempt.BeginClientWait()
	w.setWriteDeadline()
}

func (w *deadlineWriter) endWrite() {
	w.control.SetWriteDeadline(time.Time{})
	w.attempt.EndClientWait()
}

// setWriteDeadline starts the idle timeout for one write. It does nothing if the writer does not support
// deadlines, as in tests without a connection.
func (w *deadlineWriter) setWriteDeadline() {
	w.control.SetWriteDeadline(time.Now().Add(w.idleTimeout))
	if w.isAborted.Load() { // checked last, so that a concurrent abort is not overwritten
		w.control.SetWriteDeadline(time.Unix(1, 0))
	}
}

// abort makes the current write and all later ones fail. Any goroutine may call it until the handler
// returns.
func (w *deadlineWriter) abort() {
	w.isAborted.Store(true)
	w.setWriteDeadline()
}

// limitBodyDrain sets a read deadline when the response starts. At that point net/http tries to
// drain the rest of the request body, which could otherwise block. If the body has already failed,
// the drain is skipped.
func (w *deadlineWriter) limitBodyDrain() {
	switch {
	case w.body.hasFailed.Load():
		w.control.SetReadDeadline(time.Now())
	case !w.body.isComplete.Load():
		w.control.SetReadDeadline(time.Now().Add(w.drainTimeout))
	}
}

// prepareFinalFlush runs after the handler returns. It sets a deadline for net/http's final flush;
// net/http clears the deadline before the connection's next request.
func (w *deadlineWriter) prepareFinalFlush() {
	w.defaultToStatusOK()
	w.setWriteDeadline()
}

// deadlineBody is a request body that times out if the client stops sending. Its counters are atomic
// because a handler may read it from another goroutine.
type deadlineBody struct {
	io.ReadCloser
	control     *http.ResponseController
	idleTimeout time.Duration
	attempt     *outcome.Attempt
	bytesRead   atomic.Int64
	isComplete  atomic.Bool // the body was read to its end
	hasFailed   atomic.Bool // a read failed, so no more data will arrive
	isAborted   atomic.Bool

	totalDeadline time.Time // deadline for the whole body, or zero; see requireMinBodyRate
}

// requireMinBodyRate sets a deadline for the whole body of r, based on maxSize and the minimum rate
// that also applies to responses. Use it for bodies that are held in memory. Other bodies need only
// one byte per idle timeout, which is acceptable for blobs because they are written to disk.
func requireMinBodyRate(r *http.Request, maxSize int64) {
	if b, ok := r.Body.(*deadlineBody); ok {
		b.totalDeadline = time.Now().Add(b.idleTimeout * time.Duration(1+maxSize/writeChunkSize))
	}
}

// abort is deadlineWriter.abort for reads.
func (b *deadlineBody) abort() {
	b.isAborted.Store(true)
	b.hasFailed.Store(true)
	b.control.SetReadDeadline(time.Unix(1, 0))
}

// Read waits for data until the idle timeout or the total deadline, whichever is earlier. A body
// that times out or ends early gives ErrUploadInvalid.
func (b *deadlineBody) Read(p []byte) (int, error) {
	deadline := time.Now().Add(b.idleTimeout)
	if !b.totalDeadline.IsZero() && b.totalDeadline.Before(deadline) {
		deadline = b.totalDeadline
	}
	b.control.SetReadDeadline(deadline)
	if b.isAborted.Load() { // checked last, so that a concurrent abort is not overwritten
		b.abort()
	}
	b.attempt.BeginClientWait()
	n, err := b.ReadCloser.Read(p)
	b.attempt.EndClientWait()
	// Clear the deadline right away, because HTTP/2 closes the body at the deadline even if no read
	// is pending.
	b.control.SetReadDeadline(time.Time{})
	b.bytesRead.Add(int64(n))
	switch {
	case err == nil:
		return n, nil
	case err == io.EOF:
		b.isComplete.Store(true)
		return n, io.EOF
	}
	b.hasFailed.Store(true)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		if deadline == b.totalDeadline {
			return n, oci.ErrUploadInvalid.Because("the request body arrived too slowly").Wrap(err)
		}
		return n, oci.ErrUploadInvalid.Because("no byte of the request body arrived for %s", b.idleTimeout).Wrap(err)
	}
	return n, oci.ErrUploadInvalid.Because("the request body ended early").Wrap(err)
}
