package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
)

const (
	copyBufferSize = 256 << 10
	maxMessageSize = 64 << 10 // limit for small JSON messages

	// deniedHeader marks a 404 that means "this node lacks the blob". A response to HEAD has no body
	// that could distinguish it from other 404s.
	deniedHeader = "Flotilla-Denied"
)

var (
	errNoAnswer    = errors.New("no answer in time")
	errPeerStalled = errors.New("it takes no bytes")
	errPeerDown    = errors.New("gossip sees it down")
)

// decodePeerError returns the error in a peer's unsuccessful response.
func decodePeerError(resp *http.Response) error {
	return unavailableIfUnreadable(peer.ResponseError(resp))
}

// writePeerError sends err as the response to a peer's request.
func writePeerError(w http.ResponseWriter, err error) {
	status := http.StatusBadRequest
	var known *oci.Error
	if !errors.As(err, &known) {
		known = oci.ErrUnavailable
	}
	switch known.Kind {
	case oci.ErrBlobUnknown.Kind:
		w.Header().Set(deniedHeader, "1")
		status = http.StatusNotFound
	case oci.ErrUploadUnknown.Kind:
		status = http.StatusNotFound
	case oci.ErrUnavailable.Kind:
		status = http.StatusServiceUnavailable
	}
	body := oci.EncodeError(err)
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", fmt.Sprint(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body) // a write error means that the peer has gone
}

// outgoingBody is a request body that is being sent to a peer. It cancels the request if the peer
// stops accepting bytes. After the whole body is sent, it cancels the request if the peer goes down
// or does not respond in time. Time spent reading from r does not count, because r may be a slow
// client.
type outgoingBody struct {
	r        io.Reader
	timeouts sendTimeouts
	cancel   context.CancelCauseFunc
	timer    *time.Timer
	counter  *atomic.Int64 // counts the bytes read from r; may be nil

	mu        sync.Mutex
	started   bool      // Read has been called
	isReading bool      // a Read of r is in progress
	sentAt    time.Time // when the whole request had been written; zero before
	finished  bool      // finish has been called
	bytesRead int64
	err       error // error from r, other than io.EOF
}

// sendTimeouts says how long a peer may keep an outgoingBody waiting.
type sendTimeouts struct {
	stall      time.Duration // how long the peer may accept no bytes; also the interval for checking isPeerDown
	answer     time.Duration // wait for the response after the whole body is sent; 0 means no limit
	isPeerDown func() bool   // reports whether gossip sees the peer as down
	onSlow     func()        // called after each stall interval without a response; may be nil
}

// newOutgoingBody wraps r as a request body with timeouts. It starts the stall timer at once, because the
// request first waits for the peer's "100 Continue".
func newOutgoingBody(r io.Reader, l sendTimeouts, cancel context.CancelCauseFunc) *outgoingBody {
	o := &outgoingBody{r: r, timeouts: l, cancel: cancel}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.timer = time.AfterFunc(l.stall, o.checkTimeouts)
	return o
}

// checkTimeouts runs when the stall timer fires. It cancels the request, or restarts the timer.
func (o *outgoingBody) checkTimeouts() {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.finished || o.isReading:
	case o.sentAt.IsZero():
		o.cancel(errPeerStalled)
	case o.timeouts.isPeerDown():
		o.cancel(errPeerDown)
	case o.timeouts.answer > 0 && time.Since(o.sentAt) > o.timeouts.answer:
		o.cancel(errNoAnswer)
	default:
		if o.timeouts.onSlow != nil {
			o.timeouts.onSlow()
		}
		o.timer.Reset(o.timeouts.stall)
	}
}

// hasStarted reports whether the transport has begun to read the body.
func (o *outgoingBody) hasStarted() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.started
}

// Read implements io.Reader.
func (o *outgoingBody) Read(p []byte) (int, error) {
	o.mu.Lock()
	if o.finished {
		o.mu.Unlock()
		return 0, http.ErrBodyReadAfterClose
	}
	o.started = true
	o.isReading = true
	o.timer.Stop()
	o.mu.Unlock()

	n, err := o.r.Read(p)

	o.mu.Lock()
	defer o.mu.Unlock()
	o.isReading = false
	o.bytesRead += int64(n)
	if o.counter != nil {
		o.counter.Add(int64(n))
	}
	if err != nil && err != io.EOF {
		o.err = err
	}
	if !o.finished {
		o.timer.Reset(o.timeouts.stall)
	}
	return n, err
}

// WriteTo implements io.WriterTo. The transport uses it for a body of unknown size, which it would
// otherwise send in chunks of half the size, at twice the system calls.
func (o *outgoingBody) WriteTo(w io.Writer) (int64, error) {
	return io.CopyBuffer(struct{ io.Writer }{w}, struct{ io.Reader }{o}, make([]byte, stageChunkSize))
}

// Close implements io.Closer, and does nothing. The transport calls it before the response arrives,
// when the timeouts must still run.
func (o *outgoingBody) Close() error { return nil }

// onRequestWritten is the httptrace hook that starts the wait for the response.
func (o *outgoingBody) onRequestWritten(info httptrace.WroteRequestInfo) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if info.Err == nil && !o.finished {
		o.sentAt = time.Now()
		o.timer.Reset(o.timeouts.stall)
	}
}

// onInterimResponse is the httptrace hook for 1xx responses, by which a peer that throttles the body
// shows that it is alive. It restarts the timeouts.
func (o *outgoingBody) onInterimResponse(int, textproto.MIMEHeader) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.finished || o.isReading {
		return nil
	}
	if !o.sentAt.IsZero() {
		o.sentAt = time.Now()
	}
	o.timer.Reset(o.timeouts.stall)
	return nil
}

// reuseIfUnread implements http.Request.GetBody, which the transport calls when a pooled connection
// turns out to be closed. It fails once reading has started.
func (o *outgoingBody) reuseIfUnread() (io.ReadCloser, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.started {
		return nil, errors.New("part of the body was sent")
	}
	return o, nil
}

// finish stops the timeouts, and returns the number of bytes read from the underlying reader, and that
// reader's error. No new Read of the underlying reader starts afterwards, but an earlier Read may still be
// blocked.
func (o *outgoingBody) finish() (int64, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.finished = true
	o.timer.Stop()
	return o.bytesRead, o.err
}

// doWithBody sends req with the body o, whose size is negative if unknown. With expectContinue, the
// body is sent only if the peer asks for it; a peer that refuses from the header alone closes the
// connection.
//
// A pooled connection may break while the header is being written, which the transport does not
// retry. doWithBody retries as long as nothing of the body has been read.
func (b *Blobs) doWithBody(req *http.Request, o *outgoingBody, size int64, expectContinue bool) (*http.Response, error) {
	var reused atomic.Bool
	req = req.WithContext(httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{
		GotConn:      func(c httptrace.GotConnInfo) { reused.Store(c.Reused) },
		WroteRequest: o.onRequestWritten, Got1xxResponse: o.onInterimResponse,
	}))
	if size != 0 {
		req.Body = o
		req.ContentLength = size
		req.GetBody = o.reuseIfUnread
		if expectContinue {
			req.Header.Set("Expect", "100-continue")
		}
		// A nil value is not sent. It only allows the transport to retry the request while nothing
		// of the body has been sent.
		req.Header["Idempotency-Key"] = nil
	}
	resp, err := b.client.Do(req)
	for err != nil && reused.Load() && !o.hasStarted() && req.Context().Err() == nil {
		resp, err = b.client.Do(req)
	}
	if cause := context.Cause(req.Context()); err != nil && cause != nil {
		err = cause
	}
	return resp, err
}

// parseBlobSize returns the size of the whole blob from the response to q. It fails if the response
// covers another range than requested.
func parseBlobSize(resp *http.Response, q blobRequest) (int64, error) {
	if resp.StatusCode == http.StatusIMUsed {
		size, err := strconv.ParseInt(resp.Header.Get(oci.SizeHeader), 10, 64)
		if err != nil || size <= q.off {
			return 0, fmt.Errorf("the answer is a delta to a blob of %.40q bytes", resp.Header.Get(oci.SizeHeader))
		}
		return size, nil
	}
	if q.off == 0 && q.end == 0 {
		if resp.StatusCode != http.StatusOK || resp.ContentLength < 0 {
			return 0, errors.New("the answer does not say how large the blob is")
		}
		return resp.ContentLength, nil
	}
	var from, to, size int64
	got := resp.Header.Get("Content-Range")
	if _, err := fmt.Sscanf(got, "bytes %d-%d/%d", &from, &to, &size); err != nil || from != q.off || to != q.lastByte(size) || (size <= q.off && q.off > 0) {
		return 0, fmt.Errorf("the answer serves %q instead of the bytes from %d on", got, q.off)
	}
	return size, nil
}

// incomingBody is the body of a peer's blob response. It counts the bytes received.
type incomingBody struct {
	io.ReadCloser
	cancel context.CancelCauseFunc
	stats  *statsCounters
}

func (i *incomingBody) Read(p []byte) (int, error) {
	n, err := i.ReadCloser.Read(p)
	i.stats.update(func(s *Stats) { s.BytesFromPeers += int64(n) })
	return n, err
}

// Close implements io.Closer. It unblocks a pending Read.
func (i *incomingBody) Close() error {
	i.cancel(nil)
	return i.ReadCloser.Close()
}

// idleTimeoutReader is a response body that cancels its request if a Read blocks for longer than
// timeout.
type idleTimeoutReader struct {
	io.ReadCloser
	timeout time.Duration
	cancel  context.CancelFunc // cancels the request's context
}

// Read implements io.Reader.
func (r idleTimeoutReader) Read(p []byte) (int, error) {
	timer := time.AfterFunc(r.timeout, r.cancel)
	defer timer.Stop()
	return r.ReadCloser.Read(p)
}

// Close implements io.Closer.
func (r idleTimeoutReader) Close() error {
	defer r.cancel()
	return r.ReadCloser.Close()
}
