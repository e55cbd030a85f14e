package deltas

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// inboxReadSize is the most that a deltaInbox reads from the link at once.
const inboxReadSize = 32 << 10

// recordFraming follows the record boundaries in the bytes that are written to it, so that a delta can
// resume within a record. The zero value is at a boundary.
type recordFraming struct {
	header    [recordHeaderSize]byte
	headerLen int // bytes seen of an incomplete header
	remaining int // bytes that the current record's payload still lacks
}

func (f *recordFraming) isAtBoundary() bool { return f.headerLen == 0 && f.remaining == 0 }

// consumeToRecordEnd consumes b up to the end of the current record, and returns the number of bytes consumed.
func (f *recordFraming) consumeToRecordEnd(b []byte) (n int) {
	if f.remaining == 0 {
		n = copy(f.header[f.headerLen:], b)
		f.headerLen += n
		if f.headerLen < recordHeaderSize {
			return n
		}
		f.headerLen, f.remaining = 0, decodePayloadLen(f.header[:])
	}
	payload := min(f.remaining, len(b)-n)
	f.remaining -= payload
	return n + payload
}

// Write implements io.Writer. It never fails.
func (f *recordFraming) Write(b []byte) (int, error) {
	for rest := b; len(rest) > 0; {
		rest = rest[f.consumeToRecordEnd(rest):]
	}
	return len(b), nil
}

// deltaInbox connects the body of a delta response with the decoder. Its goroutine takes out the
// keep-alives, and saves all other bytes in the journal. The decoder reads the journal from its start.
// Bytes that cannot be saved, as on a full disk, reach the decoder through memory.
type deltaInbox struct {
	body    io.ReadCloser
	partial *partialDelta // used only by receive
	// readsAhead makes the link independent of the decoder. Bytes then do not wait in socket buffers,
	// where a crash loses them, and the sender does not time out while the saved part is decoded again.
	// Without it, few bytes are wasted if the delta is abandoned.
	readsAhead bool

	received atomic.Int64 // bytes read from body
	closed   chan struct{}

	mu         sync.Mutex
	changed    sync.Cond
	journal    io.ReaderAt
	discards   int    // partialDelta.discards, which identifies the journal's content
	next, end  int64  // the part of the journal that the decoder has not read
	unsaved    []byte // bytes that follow the journal's
	isWanted   bool   // the decoder waits for bytes
	keepAlives int
	status     senderStatus // of the last keep-alive; senderAdvanced stays until the decoder has seen it
	lastHeard  time.Time
	hasSaved   bool
	hasUnsaved bool // some bytes have bypassed the journal
	isClosed   bool
	linkBroke  bool
	err        error // why no more bytes will come
}

func newDeltaInbox(body io.ReadCloser, partial *partialDelta, readsAhead bool) *deltaInbox {
	in := &deltaInbox{body: body, partial: partial, readsAhead: readsAhead, closed: make(chan struct{}), lastHeard: time.Now()}
	in.changed.L = &in.mu
	return in
}

// update calls change with in.mu held, and then wakes all goroutines that wait for the inbox to change.
func (in *deltaInbox) update(change func()) {
	in.mu.Lock()
	defer in.mu.Unlock()
	change()
	in.changed.Broadcast()
}

// close makes current and future calls of read fail. The receive method also returns, once the caller has
// closed the response body.
func (in *deltaInbox) close() {
	in.update(func() {
		if !in.isClosed {
			in.isClosed = true
			close(in.closed)
		}
	})
}

// read returns the next bytes of the delta. If a keep-alive arrives while it waits, it returns no
// bytes and the sender's status.
func (in *deltaInbox) read(p []byte) (int, senderStatus, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for seen := in.keepAlives; ; in.changed.Wait() {
		switch {
		case in.isClosed:
			return 0, 0, fs.ErrClosed
		case in.keepAlives != seen:
			status := in.status
			in.status = 0
			return 0, status, nil
		case in.next < in.end:
			journal := in.journal
			off := in.next
			n := min(int64(len(p)), in.end-in.next)
			in.next += n
			in.mu.Unlock()
			got, err := journal.ReadAt(p[:n], off)
			in.mu.Lock()
			if errors.Is(err, oci.ErrDiskFull) { // the journal has given way to a download
				return 0, 0, err
			}
			if err != nil { // not wrapped: an early end of the file must not look like a broken link
				return 0, 0, fmt.Errorf("read the saved delta: %v", err)
			}
			return got, 0, nil
		case len(in.unsaved) > 0:
			n := copy(p, in.unsaved)
			in.unsaved = in.unsaved[n:]
			return n, 0, nil
		case in.err != nil:
			return 0, 0, in.err
		}
		in.isWanted = true
		in.changed.Broadcast()
	}
}

// hasRecordReady reports whether a record of any size can be read without waiting for the link.
func (in *deltaInbox) hasRecordReady() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.err == io.EOF || in.end-in.next >= recordHeaderSize+maxRecordSize
}

// silence returns how long the sender has not been heard.
func (in *deltaInbox) silence() time.Duration {
	in.mu.Lock()
	defer in.mu.Unlock()
	return time.Since(in.lastHeard)
}

// hasSavedBytes reports whether this response has added to the journal.
func (in *deltaInbox) hasSavedBytes() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.hasSaved
}

// hasLinkBroken reports whether the decoder has read everything up to a failure of the body, or the
// inbox was closed.
func (in *deltaInbox) hasLinkBroken() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.isClosed || (in.linkBroke && in.next == in.end)
}

func (in *deltaInbox) wasClosed() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.isClosed
}

// isAllSaved reports whether the journal has every byte that the decoder was given.
func (in *deltaInbox) isAllSaved() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return !in.hasUnsaved
}

// continueAfter makes read go on where it has ended in earlier, whose goroutine must have returned. It returns false if
// the sender has begun another delta since.
func (in *deltaInbox) continueAfter(earlier *deltaInbox) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.discards != earlier.discards {
		return false
	}
	in.next = earlier.next
	in.received.Add(earlier.received.Load())
	return true
}

// receive reads the body of resp until it ends, fails or is closed. label describes its delta.
func (in *deltaInbox) receive(ctx context.Context, label deltaLabel, resp Response) {
	source := &inboxLink{inbox: in}
	err := in.receiveRecords(ctx, bufio.NewReaderSize(source, inboxReadSize), source, label, resp)
	in.update(func() { in.err, in.linkBroke = err, source.err != nil && source.err != io.EOF })
}

func (in *deltaInbox) receiveRecords(
	ctx context.Context, body *bufio.Reader, source *inboxLink, label deltaLabel, resp Response,
) (err error) {
	p, offset := in.partial, resp.offset.offset
	if resp.hasPreamble {
		if offset, err = in.readPreamble(body); err != nil {
			return err
		}
	}
	// The saved bytes are replaced only once the first byte of their replacement is here.
	if offset == 0 {
		if err := in.consumeKeepAlives(body); err != nil {
			return err
		}
	}
	if err := p.resumeOrRestartAt(label, offset, resp.hasPreamble); err != nil {
		return err
	}
	in.update(func() {
		in.journal = p.journal
		in.discards = p.discards
		in.next, in.end = p.start, p.start+p.saved
	})
	for framing := p.framing; ; {
		if framing.isAtBoundary() {
			err = in.consumeKeepAlives(body)
		} else {
			_, err = body.Peek(1)
		}
		if err != nil {
			return err
		}
		buffered, _ := body.Peek(body.Buffered())
		chunk := buffered[:framing.consumeToRecordEnd(buffered)]
		source.isUnsaved = source.isUnsaved || p.save(ctx, chunk) != nil
		if source.isUnsaved {
			in.update(func() {
				in.unsaved = append(in.unsaved, chunk...)
				in.hasUnsaved = true
				in.isWanted = false
			})
		} else {
			in.update(func() {
				in.next = max(in.next, p.start)
				in.end = p.start + p.saved
				in.hasSaved = true
				in.isWanted = false
			})
		}
		_, _ = body.Discard(len(chunk)) // the bytes are buffered
	}
}

// consumeKeepAlives reads the keep-alives at the start of body, which must be at a record boundary, and
// reports them to the decoder. It returns nil once the header of another kind of record is buffered.
func (in *deltaInbox) consumeKeepAlives(body *bufio.Reader) error {
	for {
		header, err := body.Peek(recordHeaderSize)
		if err != nil || header[0] != recKeepAlive {
			return err
		}
		_, payload, err := readShortRecord(body)
		if err != nil {
			return err
		}
		in.update(func() {
			in.status &= senderAdvanced
			in.status |= parseKeepAlive(payload)
			in.keepAlives++
			in.isWanted = false
		})
	}
}

// readPreamble returns the offset in the delta at which the body continues.
func (in *deltaInbox) readPreamble(body *bufio.Reader) (int64, error) {
	if err := in.consumeKeepAlives(body); err != nil {
		return 0, err
	}
	switch kind, payload, err := readShortRecord(body); {
	case err != nil:
		return 0, err
	case kind == recDeferred:
		return 0, errDeltaDeferred
	case kind == recEnd:
		return 0, deltaAbortedError{string(payload)}
	case kind != recStart || len(payload) != 8:
		return 0, fmt.Errorf("%w: its preamble has a record of kind %d", errMalformedDelta, kind)
	default:
		return int64(binary.BigEndian.Uint64(payload)), nil
	}
}

// readShortRecord reads a keep-alive, or a record of the preamble.
func readShortRecord(body io.Reader) (kind byte, payload []byte, err error) {
	var header [recordHeaderSize]byte
	if _, err := io.ReadFull(body, header[:]); err != nil {
		return 0, nil, err
	}
	n := decodePayloadLen(header[:])
	if n > math.MaxUint8 {
		return 0, nil, fmt.Errorf("%w: a record of kind %d is too long", errMalformedDelta, header[0])
	}
	payload = make([]byte, n)
	_, err = io.ReadFull(body, payload)
	return header[0], payload, err
}

// inboxLink reads the body of a deltaInbox, and no sooner than the inbox may.
type inboxLink struct {
	inbox     *deltaInbox
	isUnsaved bool  // saving has failed, so reading ahead would fill the memory
	err       error // of the last read of the body
}

func (l *inboxLink) Read(p []byte) (n int, err error) {
	in := l.inbox
	in.mu.Lock()
	for !in.isClosed && !in.isWanted && (!in.readsAhead || l.isUnsaved) {
		in.changed.Wait()
	}
	isClosed := in.isClosed
	in.mu.Unlock()
	if isClosed {
		return 0, fs.ErrClosed
	}
	n, l.err = in.body.Read(p)
	in.received.Add(int64(n))
	in.update(func() { in.lastHeard = time.Now() })
	return n, l.err
}
