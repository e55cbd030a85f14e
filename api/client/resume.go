package client

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/internal/transfer"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

const (
	// maxFutileResumes is how many attempts in a row may be refused, or reach a node without the transfer. With their
	// pauses they take about 12 seconds, in which a load balancer has tried all nodes, or a proxy has restarted.
	maxFutileResumes = 30
	firstResumePause = 10 * time.Millisecond
	maxResumePause   = 500 * time.Millisecond
	// cancelTimeout limits the request that frees a transfer at the node. Without it, the transfer expires there.
	cancelTimeout = 2 * time.Second
)

// resumableCall is a long request and its response, across their connections. Package transfer describes the protocol.
type resumableCall struct {
	client  *Client
	ctx     context.Context // of the call; Close ends it
	stop    context.CancelFunc
	id      string
	timeout time.Duration // see openResponse
	body    *replayableBody
	// hasLongResponse means that the node keeps much of the response until it is told that the client is done.
	hasLongResponse bool

	isAccepted atomic.Bool // the last response has come from the transfer's handler
	sent       int64       // bytes of the body that the node is known to have
	received   int64       // bytes of the response that the caller has
	futile     int         // attempts since either has grown
	err        error       // ends the response

	mu       sync.Mutex
	response io.ReadCloser
}

// openResumable is openResponse for a request that goes on after a broken connection.
func (c *Client) openResumable(ctx context.Context, r request, timeout time.Duration) (io.ReadCloser, error) {
	body, err := c.newReplayableBody(r)
	if err != nil {
		return nil, err
	}
	call := &resumableCall{client: c, id: rand.Text(), timeout: timeout, body: body, hasLongResponse: !r.waitsForCopies}
	call.ctx, call.stop = context.WithCancel(ctx)
	body.pacer.call = call
	c.uploads.Add(1)
	defer c.uploads.Add(-1)

	var hasConnected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { hasConnected.Store(true) }}
	r.json = nil
	err = call.send(httptrace.WithClientTrace(call.ctx, trace), r)
	if err != nil && hasConnected.Load() && !isAnswer(err) {
		err = call.resume(err)
	}
	if err != nil {
		call.stop()
		return nil, err
	}
	return call, nil
}

// send sends r with the rest of the body, and makes its response the current one.
func (call *resumableCall) send(ctx context.Context, r request) error {
	r.transferID = call.id
	r.body = call.body.openAt(call.sent)
	r.onResponse = func(resp *http.Response) { call.isAccepted.Store(resp.Header.Get(transfer.Header) == call.id) }
	response, err := call.client.openResponse(ctx, r, call.timeout)
	if err != nil {
		return err
	}

	call.mu.Lock()
	defer call.mu.Unlock()
	call.response = response
	return nil
}

// resume opens the rest of the response. It returns the node's verdict on the request, or else cause, which has
// interrupted it.
func (call *resumableCall) resume(cause error) error {
	defer call.client.reportProgress(Progress{})
	pauses := backoff.Exponential{First: firstResumePause, Max: maxResumePause}
	pause := pauses.First
	lastContact := time.Now()
	knowsSent := false

	for err := cause; call.mayResumeAfter(err) && time.Since(lastContact) < transfer.Timeout; pause = pauses.Next(pause) {
		call.isAccepted.Store(false)
		if !isUnreachable(err) {
			call.futile++
		}
		call.client.reportProgress(Progress{Step: "reconnecting"})
		backoff.Sleep(call.ctx, pause)
		if !knowsSent {
			if err = call.fetchSent(); err != nil {
				continue
			}
		}

		call.client.reportProgress(Progress{})
		err = call.sendRest()
		if err == nil || (isAnswer(err) && call.isAccepted.Load()) {
			return err
		}
		knowsSent = isAnswer(err) // a question before each attempt would keep a balancer of two nodes from changing sides
		if !knowsSent {
			lastContact = time.Now()
		}
	}

	call.isAccepted.Store(false)
	if !errors.As(cause, new(progress.StallError)) {
		call.cancelAtNode()
	}
	return cause
}

// mayResumeAfter reports whether another attempt can succeed after err.
func (call *resumableCall) mayResumeAfter(err error) bool {
	switch status := StatusCode(err); {
	case call.ctx.Err() != nil, call.body.hasFailed.Load(), call.futile >= maxFutileResumes:
		return false
	case errors.As(err, new(progress.StallError)): // the link may be silent, but a node that hangs gets only one more chance
		return call.futile == 0 && call.received+call.body.taken.Load() > 0
	case status == http.StatusNotFound, status == http.StatusTooManyRequests, status == http.StatusServiceUnavailable:
		return true
	}
	return !isAnswer(err)
}

// fetchSent asks the node how much of the body it has.
func (call *resumableCall) fetchSent() error {
	r := request{method: http.MethodGet, path: transfer.Path, transferID: call.id, closesConnection: true}
	point, err := callJSON[admin.ResumePoint](call.ctx, call.client, r)
	if err != nil {
		return err
	}
	if point.Sent > call.sent {
		call.sent = point.Sent
		call.futile = 0
	}
	return nil
}

func (call *resumableCall) sendRest() error {
	query := url.Values{"sent": {strconv.FormatInt(call.sent, 10)}, "received": {strconv.FormatInt(call.received, 10)}}
	return call.send(call.ctx, request{method: http.MethodPost, path: transfer.Path, query: query, closesConnection: true})
}

func (call *resumableCall) cancelAtNode() {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(call.ctx), cancelTimeout)
	defer cancel()
	_ = call.client.callNoResult(ctx, request{method: http.MethodDelete, path: transfer.Path, transferID: call.id})
}

// Read implements io.Reader.
func (call *resumableCall) Read(p []byte) (n int, _ error) {
	for n == 0 && len(p) > 0 && call.err == nil {
		n, call.err = call.response.Read(p)
		if n > 0 {
			call.received += int64(n)
			call.futile = 0
		}
		if call.err != nil && call.err != io.EOF && call.isAccepted.Load() {
			_ = call.response.Close()
			call.err = call.resume(call.err)
		}
	}
	return n, call.err
}

// Close implements io.Closer. It may be called during a Read.
func (call *resumableCall) Close() error {
	call.mu.Lock()
	err := call.response.Close()
	call.mu.Unlock()
	call.stop()
	if call.isAccepted.Swap(false) && call.hasLongResponse {
		call.cancelAtNode()
	}
	return err
}

// isAnswer reports whether err is what a server has said of a request, and not a failure on the way to a node.
func isAnswer(err error) bool {
	if proxy, isFromProxy := errors.AsType[*HTTPError](err); isFromProxy {
		return proxy.StatusCode < http.StatusBadGateway && proxy.StatusCode != http.StatusRequestTimeout
	}
	return StatusCode(err) != 0 || errors.Is(err, ErrTLSRequired) || errors.Is(err, ErrNotFlotilla)
}

// isUnreachable reports whether err shows a link that is down, which says nothing of the node behind it.
func isUnreachable(err error) bool {
	if failed, isNetwork := errors.AsType[*net.OpError](err); isNetwork && failed.Op == "dial" && failed.Timeout() {
		return true
	}
	return errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, syscall.EHOSTUNREACH) || errors.As(err, new(*net.DNSError))
}
