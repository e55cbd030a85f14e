package transfer

import (
	"errors"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"time"
)

// errDetached means that a read must wait for another connection.
var errDetached = errors.New("the transfer has no connection")

// requestBody is the body of a transfer's request, across its connections.
type requestBody struct{ t *Transfer }

// Read implements io.Reader.
func (b requestBody) Read(p []byte) (int, error) {
	b.t.setWaitBegan(time.Now())
	defer b.t.setWaitBegan(time.Time{})
	for {
		if err := b.t.awaitConnection(); err != nil {
			return 0, err
		}
		n, err := b.t.readFromCurrent(p)
		if err != errDetached {
			return n, err
		}
		if n > 0 {
			return n, nil
		}
	}
}

func (t *Transfer) readFromCurrent(p []byte) (int, error) {
	t.reading.Lock()
	defer t.reading.Unlock()
	if t.isBodyRead {
		return 0, io.EOF
	}
	c := t.useCurrent()
	if c == nil {
		return 0, errDetached
	}
	defer c.users.Done()

	n, err := c.Request.Body.Read(p)
	t.received.Add(int64(n))
	t.isBodyRead = err == io.EOF
	hasTimedOut := errors.Is(err, os.ErrDeadlineExceeded) && t.loadCurrent() == c // the client has had its Timeout
	if err == nil || err == io.EOF || hasTimedOut {
		return n, err
	}
	t.detach(c)
	return n, errDetached
}

// skipKnownBody discards the bytes of c that an earlier connection has brought. The caller holds t.reading.
func (t *Transfer) skipKnownBody(c *Connection) error {
	known := t.Received() - c.BodyOffset
	if t.isBodyRead {
		known++ // reports of progress wait for the body's end
	}
	_, err := io.CopyN(io.Discard, c.Request.Body, known)
	if err == io.EOF && t.isBodyRead {
		return nil
	}
	return err
}

// response is the http.ResponseWriter of a transfer's handler.
type response struct {
	t     *Transfer
	first *Connection
}

// Header implements http.ResponseWriter.
func (w response) Header() http.Header { return w.first.Writer.Header() }

// WriteHeader implements http.ResponseWriter. The first request gets the status even after a break, for its logs.
func (w response) WriteHeader(status int) {
	t := w.t
	t.writing.Lock()
	defer t.writing.Unlock()
	if t.status != 0 {
		return
	}
	t.status = status
	t.header = w.Header().Clone()
	w.first.hasStatus = true
	w.first.Writer.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (w response) Write(p []byte) (written int, _ error) {
	w.WriteHeader(http.StatusOK)
	defer w.t.setWaitBegan(time.Time{})
	for chunk := range slices.Chunk(p, chunkSize) {
		w.t.setWaitBegan(time.Now())
		// A short response waits for no client, so that the handler can end.
		if w.t.hasFullChunk() {
			if err := w.t.awaitConnection(); err != nil {
				return written, err
			}
		}
		w.t.send(chunk)
		written += len(chunk)
	}
	return written, nil
}

// FlushError lets http.ResponseController flush.
func (w response) FlushError() error {
	w.WriteHeader(http.StatusOK)
	w.t.writing.Lock()
	defer w.t.writing.Unlock()
	c := w.t.useCurrent()
	if c == nil {
		return nil // the next connection gets the bytes
	}
	defer c.users.Done()
	if err := w.t.catchUp(c); err != nil {
		return err
	}
	return http.NewResponseController(c.Writer).Flush()
}

func (t *Transfer) hasFullChunk() bool {
	t.writing.Lock()
	defer t.writing.Unlock()
	return t.sent.end >= chunkSize
}

// send adds p to the response. If the connection fails, the next one gets p.
func (t *Transfer) send(p []byte) {
	memory := t.table.shareOfMemory()
	t.writing.Lock()
	defer t.writing.Unlock()
	if t.ctx.Err() == nil { // otherwise clearSpill may have run
		t.spilled.save(t.ctx, t.table.NewScratch, &t.sent, memory)
	}
	t.sent.Append(p, memory)

	c := t.useCurrent()
	if c == nil {
		return
	}
	defer c.users.Done()
	if err := t.catchUp(c); err != nil {
		t.detach(c)
	}
}

// canRepeatFrom reports whether the response can resume at offset. The caller holds t.writing.
func (t *Transfer) canRepeatFrom(offset int64) bool {
	return t.sent.Reaches(offset) || t.spilled.reachesWindowFrom(offset, &t.sent)
}

func (t *Transfer) clearSpill() {
	t.writing.Lock()
	defer t.writing.Unlock()
	t.spilled.clear()
}

// catchUp writes what c lacks of the response. The caller holds t.writing.
func (t *Transfer) catchUp(c *Connection) error {
	if t.status == 0 {
		return nil
	}
	if !t.canRepeatFrom(c.ResponseOffset) {
		return errOutOfReach
	}
	if !c.hasStatus {
		c.hasStatus = true
		maps.Copy(c.Writer.Header(), t.header)
		c.Writer.Header().Del("Content-Length") // it is that of the whole response
		c.Writer.WriteHeader(t.status)
	}

	for c.ResponseOffset < t.sent.start {
		n, err := io.Copy(c.Writer, t.spilled.openAt(c.ResponseOffset))
		if err != nil {
			return err
		}
		c.ResponseOffset += n
	}
	for c.ResponseOffset < t.sent.end {
		n, err := c.Writer.Write(t.sent.BytesAt(c.ResponseOffset))
		if err != nil {
			return err
		}
		c.ResponseOffset += int64(n)
	}
	return nil
}
