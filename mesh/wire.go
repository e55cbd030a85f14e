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
)

const (
	copyBufferSize = 256 << 10
	maxMessageSize = 64 << 10 // of an answer that is not a blob

	// deniedHeader marks an answer that a node lacks a blob: a 404 to HEAD has no
	// body to tell it from other ones.
	deniedHeader = "Flotilla-Denied"
)

var (
	errNoAnswer    = errors.New("no answer in time")
	errPeerStalled = errors.New("it takes no bytes")
	errPeerDown    = errors.New("gossip sees it down")
)

// decodePeerError turns an answer that is not a success into the error that it carries.
func decodePeerError(resp *http.Response) error {
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxMessageSize))
	if err != nil {
		return oci.ErrUnavailable.Wrap(err)
	}
	err = oci.DecodeError(body)
	if resp.StatusCode == http.StatusForbidden { // by the port, before PeerHandler: it is about this node and not its client
		return oci.ErrUnavailable.Because("another member refuses this node").Wrap(errors.New(err.Error()))
	}
	return err
}

// writePeerError answers a peer's request with an error.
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
	_, _ = w.Write(body) // a client that does not read it has gone
}

// outgoingBody is a request body on its way to a peer. It ends the request when
// the peer takes no bytes for a while; and, once it has them all, when it goes
// down or takes too long before it answers. The time that r needs is r's own:
// it may be a slow client.
type outgoingBody struct {
	r        io.Reader
	timeouts sendTimeouts
	cancel   context.CancelCauseFunc
	timer    *time.Timer
	counter  *atomic.Int64 // nil, or counts what was read of r

	mu        sync.Mutex
	started   bool      // something was read, or is being read
	isReading bool      // r is being read
	sentAt    time.Time // when the peer had been sent everything
	finished  bool      // the request has its answer
	bytesRead int64
	err       error // of r, unless it just ended
}

// sendTimeouts is what a peer may keep a request waiting for.
type sendTimeouts struct {
	stall      time.Duration // without taking a byte; and between looks at down
	answer     time.Duration // for the answer to the whole body, 0 for no bound
	isPeerDown func() bool   // the peer seems down
	onSlow     func()        // nil, or told when the answer to the whole body takes longer than stall
}

// newOutgoingBody starts counting at once: the request begins with a wait for the
// peer's permission to send.
func newOutgoingBody(r io.Reader, l sendTimeouts, cancel context.CancelCauseFunc) *outgoingBody {
	o := &outgoingBody{r: r, timeouts: l, cancel: cancel}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.timer = time.AfterFunc(l.stall, o.checkTimeouts)
	return o
}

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

// hasStarted reports whether the peer has asked for bytes.
func (o *outgoingBody) hasStarted() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.started
}

// Read implements io.Reader for the transport.
func (o *outgoingBody) Read(p []byte) (int, error) {
	o.mu.Lock()
	if o.finished {
		o.mu.Unlock()
		return 0, http.ErrBodyReadAfterClose
	}
	o.started, o.isReading = true, true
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

// Close implements io.Closer for the transport, which closes too early to end
// anything: the answer is still to come.
func (o *outgoingBody) Close() error { return nil }

// onRequestWritten is told by the transport when the request is out.
func (o *outgoingBody) onRequestWritten(info httptrace.WroteRequestInfo) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if info.Err == nil && !o.finished {
		o.sentAt = time.Now()
		o.timer.Reset(o.timeouts.stall)
	}
}

// onInterimResponse is told by the transport of an answer before the last one: the peer
// holds the body back for a while, and says that it has not gone.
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

// reuseIfUnread returns the body once more, as long as nothing was read of it: the
// transport asks when a connection that it had kept turns out to be gone.
func (o *outgoingBody) reuseIfUnread() (io.ReadCloser, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.started {
		return nil, errors.New("part of the body was sent")
	}
	return o, nil
}

// finish stops the watch. It returns how much of r was read, and r's error.
// The owner of r has it back, but for a Read that may still wait in it.
func (o *outgoingBody) finish() (int64, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.finished = true
	o.timer.Stop()
	return o.bytesRead, o.err
}

// doWithBody sends req with o as its body, of which size below 0 is unknown. Where it asks,
// the body goes out only if the peer wants it: one that cannot take it answers from
// the header alone, which costs the connection.
//
// A connection that was kept may break while the header is written, which the
// transport does not repeat: the next one is tried as long as nothing of the body
// was read.
func (b *Blobs) doWithBody(req *http.Request, o *outgoingBody, size int64, expectContinue bool) (*http.Response, error) {
	var reused atomic.Bool
	req = req.WithContext(httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{
		GotConn:      func(c httptrace.GotConnInfo) { reused.Store(c.Reused) },
		WroteRequest: o.onRequestWritten, Got1xxResponse: o.onInterimResponse,
	}))
	if size != 0 {
		req.Body, req.ContentLength, req.GetBody = o, size, o.reuseIfUnread
		if expectContinue {
			req.Header.Set("Expect", "100-continue")
		}
		// Tells the transport alone that it may repeat the request
		// where nothing of the body was sent.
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

// parseBlobSize returns the size of the whole blob of which resp serves what q asks for.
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
	if _, err := fmt.Sscanf(got, "bytes %d-%d/%d", &from, &to, &size); err != nil || from != q.off || to != q.lastByte(size) || size <= q.off && q.off > 0 {
		return 0, fmt.Errorf("the answer serves %q instead of the bytes from %d on", got, q.off)
	}
	return size, nil
}

// incomingBody is the body of a source.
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

// Close may come while Read waits, and frees it.
func (i *incomingBody) Close() error {
	i.cancel(nil)
	return i.ReadCloser.Close()
}
