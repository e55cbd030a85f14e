package outbound

import (
	"io"
	"time"
)

// IdleReader ends a body of which nothing more arrives. Only the time inside a Read counts, so a slow consumer is no silence.
type IdleReader struct {
	Body    io.Reader
	Timeout time.Duration
	// Abort must make the blocked Read return, by cancelling the request or closing the body.
	Abort func()
}

// Read implements io.Reader.
func (r IdleReader) Read(p []byte) (int, error) {
	timer := time.AfterFunc(r.Timeout, r.Abort)
	defer timer.Stop()
	return r.Body.Read(p)
}
