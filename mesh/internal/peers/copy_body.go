package peers

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"
)

// ackInterval is the least time between two acknowledgements of a body; see ackHeader.
const ackInterval = 50 * time.Millisecond

// CopyRequestBody is the body of a PUT that another node sends from its disk. It fails if the sender
// stalls. Bodies that come from clients have no such timeout, because clients may be slow. Close
// unblocks a pending Read.
type CopyRequestBody struct {
	r           io.Reader
	w           http.ResponseWriter
	wantsAcks   bool
	isHTTP1     bool
	control     *http.ResponseController
	idleTimeout time.Duration

	mu        sync.Mutex
	remaining int64 // bytes still expected; negative if unknown
	received  int64
	ackedAt   time.Time
	ended     bool // the body reached its end or failed before Close
	closed    bool
}

// NewCopyRequestBody wraps the body of r. The handler must call Finish before it writes its response.
func NewCopyRequestBody(w http.ResponseWriter, r *http.Request, idleTimeout time.Duration) *CopyRequestBody {
	return &CopyRequestBody{
		r: r.Body, w: w, remaining: r.ContentLength, control: http.NewResponseController(w), idleTimeout: idleTimeout,
		wantsAcks: r.Header.Get(ackHeader) != "", ackedAt: time.Now(), isHTTP1: r.ProtoMajor < 2,
	}
}

// Read implements io.Reader.
func (o *CopyRequestBody) Read(p []byte) (int, error) {
	if err := o.extendDeadline(); err != nil {
		return 0, err
	}
	n, err := o.r.Read(p)
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.remaining >= 0 {
		o.remaining -= int64(n)
	}
	if (err != nil || o.remaining == 0) && !o.closed {
		// Clear the deadline: net/http keeps reading from the connection while the disk syncs.
		o.ended = true
		_ = o.control.SetReadDeadline(time.Time{})
	}
	o.received += int64(n)
	if n > 0 && o.wantsAcks && !o.closed && time.Since(o.ackedAt) >= ackInterval {
		o.acknowledgeLocked()
	}
	return n, err
}

// acknowledgeLocked tells the sender how many bytes have arrived. The handler leaves the response alone until Finish.
func (o *CopyRequestBody) acknowledgeLocked() {
	o.ackedAt = time.Now()
	o.w.Header().Set(ackHeader, strconv.FormatInt(o.received, 10))
	o.w.WriteHeader(http.StatusProcessing)
	o.w.Header().Del(ackHeader)
}

// extendDeadline sets the deadline for the next Read, if the transport supports deadlines.
func (o *CopyRequestBody) extendDeadline() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return fmt.Errorf("read the body of a copy: %w", http.ErrBodyReadAfterClose)
	}
	if !o.ended {
		_ = o.control.SetReadDeadline(time.Now().Add(o.idleTimeout))
	}
	return nil
}

// Close implements io.Closer.
func (o *CopyRequestBody) Close() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.closed && !o.ended {
		_ = o.control.SetReadDeadline(time.Unix(1, 0))
	}
	o.closed = true
	return nil
}

// Finish closes the body and, if the body was interrupted, prevents reuse of the connection. Reuse is unsafe
// because Close expires the read deadline. If that happens just after the last byte, when net/http is already
// watching for a disconnect, the context of every later request on the connection is cancelled.
func (o *CopyRequestBody) Finish(w http.ResponseWriter) {
	_ = o.Close()
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.ended && o.isHTTP1 { // in HTTP/2, a deadline ends only its stream
		w.Header().Set("Connection", "close")
	}
}
