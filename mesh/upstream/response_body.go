package upstream

import (
	"errors"
	"io"
	"net/http"
	"time"
)

// idleTimeout is how long a response body may stall while this package reads it. There is no overall
// timeout, because a link may be very slow.
const idleTimeout = 30 * time.Second

var errTooLong = errors.New("the answer is too long")

// idleTimeoutReader closes its body after idleTimeout without data, which ends a blocked Read.
type idleTimeoutReader struct {
	body  io.ReadCloser
	timer *time.Timer
}

func newIdleTimeoutReader(body io.ReadCloser) *idleTimeoutReader {
	return &idleTimeoutReader{body, time.AfterFunc(idleTimeout, func() { _ = body.Close() })}
}

func (r *idleTimeoutReader) Read(p []byte) (int, error) {
	n, err := r.body.Read(p)
	r.timer.Reset(idleTimeout)
	return n, err
}

// readBody reads and closes the response body. It returns errTooLong if that has more than limit
// bytes.
func readBody(resp *http.Response, limit int64) ([]byte, error) {
	defer resp.Body.Close()
	r := newIdleTimeoutReader(resp.Body)
	defer r.timer.Stop()
	b, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err == nil && int64(len(b)) > limit {
		return nil, errTooLong
	}
	return b, err
}

// skipBytes reads and discards the first n bytes of body.
func skipBytes(body io.ReadCloser, n int64) (skipped int64, err error) {
	r := newIdleTimeoutReader(body)
	defer r.timer.Stop()
	return io.CopyN(io.Discard, r, n)
}

// drainAndClose discards a response. It reads a short body to its end, so that the connection can be
// reused.
func drainAndClose(resp *http.Response) { _, _ = readBody(resp, maxErrorBody) }
