package progress

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"
)

// maxLineSize limits the line of a frame. The longest has the response's header.
const maxLineSize = 64 << 10

// ErrBadFrame marks a framed response that cannot be decoded.
var ErrBadFrame = errors.New("the response has a malformed frame")

// StallError means that the server showed no progress for Timeout.
type StallError struct{ Timeout time.Duration }

// Error implements error.
func (e StallError) Error() string {
	return fmt.Sprintf("the server showed no progress for %v", e.Timeout)
}

// Unwrap makes the error match that of a plain timeout.
func (StallError) Unwrap() error { return context.DeadlineExceeded }

// Options configures Do.
type Options struct {
	// Timeout is how long the server may be silent. Time that the caller spends on the request's body,
	// or between reads of the response, does not count.
	Timeout time.Duration
	// UnframedTimeout replaces Timeout until the server has shown that it sends reports, which an older
	// one never does. The default is Timeout.
	UnframedTimeout time.Duration
	// Ping, if set, tells a server that works without reports from a silent one. It is called after each half of Timeout
	// without progress, and must return at any answer, or when its context ends. In the latter case the request fails.
	Ping func(context.Context)
	// OnReport, if set, receives each report, and the zero Report when the reports pause or end.
	OnReport func(Report)
}

// Do sends req with send, asks for reports, and returns the response that the handler wrote. It fails
// with a StallError, as does the response's body, once the server has been silent for too long.
func Do(send func(*http.Request) (*http.Response, error), req *http.Request, o Options) (*http.Response, error) {
	if o.UnframedTimeout == 0 {
		o.UnframedTimeout = o.Timeout
	}
	ctx, cancel := context.WithCancelCause(req.Context())
	dog := &watchdog{timeout: o.UnframedTimeout, cancel: cancel, cause: func() error { return context.Cause(ctx) }}
	if o.Ping != nil && o.UnframedTimeout > o.Timeout {
		dog.pingInterval = o.Timeout / 2
		dog.isAnswering = func() bool {
			ctx, cancel := context.WithTimeout(ctx, o.Timeout/2)
			defer cancel()
			deadline, _ := ctx.Deadline()
			o.Ping(ctx)
			return ctx.Err() == nil && time.Now().Before(deadline)
		}
	}
	req = req.Clone(ctx)
	req.Header.Set(RequestHeader, "1")
	if req.Body != nil && req.Body != http.NoBody {
		req.Body = &requestBody{req.Body, dog}
	}
	dog.addPendingWaits(1)
	resp, err := send(req)
	dog.addPendingWaits(-1)
	if err != nil {
		err = dog.replaceWithStallError(err)
		cancel(nil)
		return nil, err
	}
	resp.Body = &responseBody{resp.Body, dog}
	if resp.StatusCode != http.StatusOK || resp.Header.Get("Content-Type") != ContentType {
		return resp, nil
	}
	dog.expectReports(o.Timeout)
	body := &frameReader{from: bufio.NewReaderSize(resp.Body, maxLineSize), Closer: resp.Body, onReport: o.OnReport}
	f, err := body.nextFrame()
	if err == nil && (f.Status < 200 || f.Status > 599) {
		err = ErrBadFrame
	}
	if err != nil {
		_ = body.Close()
		return nil, err
	}
	resp.StatusCode = f.Status
	resp.Status = fmt.Sprintf("%d %s", f.Status, http.StatusText(f.Status))
	resp.Header = f.Header
	resp.Body = body
	resp.ContentLength = -1
	return resp, nil
}

// watchdog cancels a request when the caller has waited for the server for too long.
type watchdog struct {
	cancel      context.CancelCauseFunc
	cause       func() error // why the request's context has ended, or nil
	isAnswering func() bool  // sends Options.Ping

	mu      sync.Mutex
	timeout time.Duration
	waits   int // calls that wait for the server, less those that wait for the request's body
	timer   *time.Timer

	pingInterval time.Duration // 0 without pings
	pingTimer    *time.Timer   // nil while no wait is pending
}

// addPendingWaits adds waits, which may be negative, to the number of pending waits. It stops the stall
// timer, and restarts it if any wait is still pending.
func (d *watchdog) addPendingWaits(waits int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil {
		d.timer.Stop()
	}
	if d.pingTimer != nil {
		d.pingTimer.Stop()
		d.pingTimer = nil
	}
	d.waits += waits
	if d.waits > 0 {
		stall := StallError{d.timeout}
		d.timer = time.AfterFunc(stall.Timeout, func() { d.cancel(stall) })
		d.schedulePing()
	}
}

// schedulePing starts the timer for the next ping. The caller holds d.mu.
func (d *watchdog) schedulePing() {
	if d.pingInterval == 0 {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(d.pingInterval, func() {
		isAnswering := d.isAnswering()
		d.mu.Lock()
		defer d.mu.Unlock()
		switch {
		case d.pingTimer != timer: // the request has advanced meanwhile
		case isAnswering:
			d.schedulePing()
		default:
			d.cancel(StallError{2 * d.pingInterval})
		}
	})
	d.pingTimer = timer
}

// expectReports sets the timeout for a server that sends reports, which make pings needless.
func (d *watchdog) expectReports(timeout time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.timeout = timeout
	d.pingInterval = 0
}

// replaceWithStallError returns the StallError in place of err if the watchdog has cancelled the request.
// Otherwise, and for nil and io.EOF, it returns err.
func (d *watchdog) replaceWithStallError(err error) error {
	if cause := d.cause(); err != nil && err != io.EOF && errors.As(cause, new(StallError)) {
		return cause
	}
	return err
}

// requestBody pauses the watchdog while the transport waits for the caller's bytes.
type requestBody struct {
	io.ReadCloser
	dog *watchdog
}

func (b *requestBody) Read(p []byte) (int, error) {
	b.dog.addPendingWaits(-1)
	defer b.dog.addPendingWaits(1)
	return b.ReadCloser.Read(p)
}

// responseBody runs the watchdog while the caller waits for the server's bytes.
type responseBody struct {
	io.ReadCloser
	dog *watchdog
}

func (b *responseBody) Read(p []byte) (int, error) {
	b.dog.addPendingWaits(1)
	defer b.dog.addPendingWaits(-1)
	n, err := b.ReadCloser.Read(p)
	return n, b.dog.replaceWithStallError(err)
}

func (b *responseBody) Close() error {
	defer b.dog.cancel(nil)
	return b.ReadCloser.Close()
}

// frameReader is the real body of a framed response.
type frameReader struct {
	io.Closer
	from      *bufio.Reader
	onReport  func(Report) // may be nil
	remaining int64        // bytes of the current data frame
	err       error        // io.EOF after the last frame
}

// nextFrame returns the next frame that is not a progress report. It passes the reports before that frame to
// onReport.
func (r *frameReader) nextFrame() (frame, error) {
	for isFirst := true; ; isFirst = false {
		line, err := r.from.ReadSlice('\n')
		var f frame
		switch {
		case err == io.EOF:
			return f, io.ErrUnexpectedEOF
		case err != nil && err != bufio.ErrBufferFull:
			return f, err
		case err != nil || json.Unmarshal(line, &f) != nil:
			return f, ErrBadFrame
		case f.Progress == nil:
			return f, nil
		case r.onReport != nil:
			if isFirst {
				defer r.onReport(Report{})
			}
			r.onReport(*f.Progress)
		}
	}
}

func (r *frameReader) Read(p []byte) (int, error) {
	if r.remaining == 0 && r.err == nil {
		switch f, err := r.nextFrame(); {
		case err != nil:
			r.err = err
		case f.End:
			r.err = io.EOF
			_, _ = r.from.ReadByte() // reading the connection's end of the response allows its reuse
		case f.Data <= 0:
			r.err = ErrBadFrame
		default:
			r.remaining = f.Data
		}
	}
	if r.err != nil {
		return 0, r.err
	}
	n, err := r.from.Read(p[:min(int64(len(p)), r.remaining)])
	r.remaining -= int64(n)
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	r.err = err
	return n, err
}
