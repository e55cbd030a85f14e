package peers

import (
	"context"
	"errors"
	"io"
	"math"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/peer"
)

// ChunkSize lets a chunk of a body of unknown size, with its framing, fill exactly four TLS records.
const ChunkSize = 64<<10 - 8

var (
	ErrNoAnswer    = errors.New("no answer in time")
	errPeerStalled = errors.New("it takes no bytes")
	errPeerDown    = errors.New("gossip sees it down")
)

// outgoingBody is a request body that is being sent to a peer. It cancels the request if the peer
// stops accepting bytes. After the whole body is sent, it cancels the request if the peer goes down
// or does not respond in time. Time spent reading from r does not count, because r may be a slow
// client.
type outgoingBody struct {
	r          io.Reader
	timeouts   SendTimeouts
	cancel     context.CancelCauseFunc
	timer      *time.Timer
	Counter    *atomic.Int64 // counts the bytes read from r; may be nil
	AckCounter *atomic.Int64 // if set, a receiver in this zone is asked to acknowledge bytes, and this counts them
	uplink     *uplink       // nil unless acknowledgements were requested

	mu         sync.Mutex
	started    bool      // Read has been called
	isReading  bool      // a Read of r is in progress
	sentAt     time.Time // when the whole request had been written; zero before
	finished   bool      // finish has been called
	bytesRead  int64
	bytesAcked int64
	err        error // error from r, other than io.EOF
}

// SendTimeouts says how long a peer may keep an outgoingBody waiting.
type SendTimeouts struct {
	Stall      time.Duration // how long the peer may accept no bytes; also the interval for checking isPeerDown
	ExtraStall time.Duration // how much longer, in total, a peer that is up may accept none
	Answer     time.Duration // wait for the response after the whole body is sent; 0 means no limit
	IsPeerDown func() bool   // reports whether gossip sees the peer as down
	OnSlow     func()        // called after each stall interval without a response; may be nil
}

// NewOutgoingBody wraps r as a request body with timeouts. It starts the stall timer at once, because the
// request first waits for the peer's "100 Continue".
func NewOutgoingBody(r io.Reader, l SendTimeouts, cancel context.CancelCauseFunc) *outgoingBody {
	o := &outgoingBody{r: r, timeouts: l, cancel: cancel}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.timer = time.AfterFunc(l.Stall, o.checkTimeouts)
	return o
}

// checkTimeouts runs when the stall timer fires. It cancels the request, or restarts the timer.
func (o *outgoingBody) checkTimeouts() {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.finished || o.isReading:
	case o.sentAt.IsZero() && o.timeouts.ExtraStall > 0 && !o.timeouts.IsPeerDown():
		o.timeouts.ExtraStall -= o.timeouts.Stall
		o.timer.Reset(o.timeouts.Stall)
	case o.sentAt.IsZero():
		o.cancel(errPeerStalled)
	case o.timeouts.IsPeerDown():
		o.cancel(errPeerDown)
	case o.timeouts.Answer > 0 && time.Since(o.sentAt) > o.timeouts.Answer:
		o.cancel(ErrNoAnswer)
	default:
		if o.timeouts.OnSlow != nil {
			o.timeouts.OnSlow()
		}
		o.timer.Reset(o.timeouts.Stall)
	}
}

// HasStarted reports whether the transport has begun to read the body.
func (o *outgoingBody) HasStarted() bool {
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
	if o.Counter != nil {
		o.Counter.Add(int64(n))
	}
	if err != nil && err != io.EOF {
		o.err = err
	}
	if !o.finished {
		o.timer.Reset(o.timeouts.Stall)
	}
	return n, err
}

// WriteTo implements io.WriterTo. The transport uses it for a body of unknown size, which it would
// otherwise send in chunks of half the size, at twice the system calls.
func (o *outgoingBody) WriteTo(w io.Writer) (int64, error) {
	return io.CopyBuffer(struct{ io.Writer }{w}, struct{ io.Reader }{o}, make([]byte, ChunkSize))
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
		o.timer.Reset(o.timeouts.Stall)
	}
}

// onInterimResponse is the httptrace hook for 1xx responses, by which a peer that throttles the body
// shows that it is alive, or acknowledges bytes. It restarts the timeouts.
func (o *outgoingBody) onInterimResponse(_ int, header textproto.MIMEHeader) error {
	if received, err := strconv.ParseInt(header.Get(ackHeader), 10, 64); err == nil {
		o.recordAck(received)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.finished || o.isReading {
		return nil
	}
	if !o.sentAt.IsZero() {
		o.sentAt = time.Now()
	}
	o.timer.Reset(o.timeouts.Stall)
	return nil
}

// recordAck records that the receiver has the first total bytes, as far as they were sent.
func (o *outgoingBody) recordAck(total int64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	added := min(total, o.bytesRead) - o.bytesAcked
	if added <= 0 || o.uplink == nil {
		return
	}
	o.bytesAcked += added
	o.uplink.delivered.Add(added)
	o.AckCounter.Add(added)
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

// Finish stops the timeouts, and returns the number of bytes read from the underlying reader, and that
// reader's error. No new Read of the underlying reader starts afterwards, but an earlier Read may still be
// blocked.
func (o *outgoingBody) Finish() (int64, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.finished = true
	o.timer.Stop()
	return o.bytesRead, o.err
}

// DoWithBody sends req with the body o, whose size is negative if unknown. With expectContinue, the
// body is sent only if the peer asks for it; a peer that refuses from the header alone closes the
// connection.
//
// A pooled connection may break while the header is being written, which the transport does not
// retry. DoWithBody retries as long as nothing of the body has been read.
func (c *Client) DoWithBody(req *http.Request, o *outgoingBody, size int64, expectContinue bool) (*http.Response, error) {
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
		if o.AckCounter != nil && c.isInZone(req.URL.Host) {
			o.uplink = &c.uplink
			req.Header.Set(ackHeader, "1")
		}
		// A nil value is not sent. It only allows the transport to retry the request while nothing
		// of the body has been sent.
		req.Header["Idempotency-Key"] = nil
	}
	resp, err := c.client.Do(req)
	for err != nil && reused.Load() && !o.HasStarted() && req.Context().Err() == nil {
		reused.Store(false) // a failed dial does not call GotConn
		resp, err = c.client.Do(req)

		// A shared connection can outlast a failed request, so its attempts would never run out.
		if peer.SharedConnection(req.Context()) > 0 {
			break
		}
	}
	if cause := context.Cause(req.Context()); err != nil && cause != nil {
		err = cause
	}
	if err == nil && (resp.StatusCode == http.StatusOK || resp.StatusCode == http.StatusCreated) {
		o.recordAck(math.MaxInt64)
	}
	return resp, err
}

func (c *Client) isInZone(node string) bool {
	_, isRemote := c.self.RemoteZoneOf(node)
	return !isRemote
}
