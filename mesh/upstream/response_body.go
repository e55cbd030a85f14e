package upstream

import (
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/internal/outbound"
)

// idleTimeout is how long a response body may stall while this package reads it. There is no overall
// timeout, because a link may be very slow.
const idleTimeout = 30 * time.Second

var errTooLong = errors.New("the answer is too long")

// closeWhenIdle returns a reader that closes body after idleTimeout without data.
func closeWhenIdle(body io.ReadCloser) io.Reader {
	return outbound.IdleReader{Body: body, Timeout: idleTimeout, Abort: func() { _ = body.Close() }}
}

// readBody reads and closes the response body. It returns errTooLong if that has more than limit
// bytes.
func readBody(resp *http.Response, limit int64) ([]byte, error) {
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(closeWhenIdle(resp.Body), limit+1))
	if err == nil && int64(len(b)) > limit {
		return nil, errTooLong
	}
	return b, err
}

// skipBytes reads and discards the first n bytes of body.
func skipBytes(body io.ReadCloser, n int64) (skipped int64, err error) {
	return io.CopyN(io.Discard, closeWhenIdle(body), n)
}

// drainAndClose discards a response. It reads a short body to its end, so that the connection can be
// reused.
func drainAndClose(resp *http.Response) { _, _ = readBody(resp, maxErrorBody) }
