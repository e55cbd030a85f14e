package client

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/api/internal/transfer"
	"github.com/flotilla-registry/flotilla/internal/lock"
)

var errBeyondWindow = errors.New("the connection has lost more bytes than the client keeps")

// replayableBody is the body of a resumable request.
type replayableBody struct {
	whole   []byte    // the body, if source is nil
	source  io.Reader // can be read only once
	uploads *atomic.Int64

	attempt   atomic.Int64 // counts the calls of openAt; only the latest reader works
	taken     atomic.Int64 // bytes read from source
	hasFailed atomic.Bool  // another connection would not help

	mu    lock.Mutex // held while source is read, which may outlast a connection
	pacer uploadPacer
	sent  transfer.Window
	err   error // of source
}

func (c *Client) newReplayableBody(r request) (b *replayableBody, err error) {
	b = &replayableBody{uploads: c.uploads}
	switch buffer, isBuffer := r.body.(*bytes.Buffer); {
	case r.json != nil:
		b.whole, err = json.Marshal(r.json)
	case isBuffer:
		b.whole = buffer.Bytes()
	default:
		b.source = r.body
	}
	return b, err
}

// openAt returns the body from offset on.
func (b *replayableBody) openAt(offset int64) io.Reader {
	if b.source == nil {
		return bytes.NewReader(b.whole[min(max(offset, 0), int64(len(b.whole))):])
	}
	return &replayReader{body: b, offset: offset, attempt: b.attempt.Add(1)}
}

type replayReader struct {
	body    *replayableBody
	offset  int64
	attempt int64
}

// Read implements io.Reader.
func (r *replayReader) Read(p []byte) (n int, err error) {
	b := r.body
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.attempt != b.attempt.Load() {
		return 0, io.ErrClosedPipe
	}

	n, err = b.readAt(p, r.offset)
	r.offset += int64(n)
	if err != nil && err != io.EOF {
		b.hasFailed.Store(true)
	}
	return n, err
}

// readAt reads from the window, and at its end from the source. The caller holds b.mu.
func (b *replayableBody) readAt(p []byte, offset int64) (n int, _ error) {
	if !b.sent.Reaches(offset) {
		return 0, errBeyondWindow
	}
	if kept := b.sent.BytesAt(offset); len(kept) > 0 {
		return copy(p, kept), nil
	}
	if b.err != nil {
		return 0, b.err
	}

	window := transfer.UploadWindowSize / max(b.uploads.Load(), 1) // concurrent uploads share the link, and so the memory
	b.pacer.slowDown(offset, window)
	n, b.err = b.source.Read(p)
	b.taken.Add(int64(n))
	b.sent.Append(p[:n], window)
	return n, b.err
}
