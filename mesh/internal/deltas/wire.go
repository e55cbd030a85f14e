package deltas

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// A delta response body is a sequence of records. Each has one byte for its kind, three bytes for
// its length, and the payload. The payloads of each kind form a separate stream.
const (
	recRecipe    = iota + 1 // first record: the encoder that compressed the blob, see recode.ParseRecipe
	recChecksums            // checksums of the next pieces of the blob
	recLayout               // compression layout, see recode.Recipe.Split
	recDelta                // delta of the uncompressed stream, see delta.Index.NewWriter
	recKeepAlive            // the sender is still encoding; not a part of the delta, see keepAliveWriter
	recEnd                  // last record: empty on success, else the delta result that says why it was aborted
	recBases                // second record: the parts of layers that form the base, see joinedBase
	recOpened               // may precede recBases in deltaFormat3: the archives of the base that are opened, see openedSpans
	recKinds
)

// recordHeaderSize is the size of a record's kind and length.
const recordHeaderSize = 4

// decodePayloadLen returns the length in a record's header. It may exceed maxRecordSize.
func decodePayloadLen(header []byte) int { return int(binary.BigEndian.Uint32(header) & 0xffffff) }

const (
	maxRecordSize = 64 << 10
	// maxBufferedPerKind limits the bytes of one record kind that the receiver buffers while it
	// looks for another kind. A sender writes related records close together.
	maxBufferedPerKind = 1 << 20

	checksumLen  = 16
	minPieceSize = 1 << 20
	// maxPieces limits the number of pieces in a blob.
	maxPieces = 1024

	// maxReadAhead is more than the bytes of a blob that the sender reads before it has passed their
	// content to the delta encoder.
	maxReadAhead = 256 << 10
	// scanReadAhead is added for a recipe that collects tokens or looks for embedded streams, and expandReadAhead
	// instead once it has probed one. Records wait in the costGate for as long as these bytes take to encode, and
	// the receiver idles meanwhile.
	scanReadAhead   = 256 << 10
	expandReadAhead = 3 << 20
)

// pieceSize returns the size of the pieces into which a blob of the given size is divided. Each
// piece has a checksum: the first checksumLen bytes of its SHA-256.
func pieceSize(size int64) int {
	return int(max(minPieceSize, (size+maxPieces-1)/maxPieces))
}

// recordWriter writes the records of a delta. It buffers checksums and layout, and writes them
// before the frame that needs them.
type recordWriter struct {
	w         io.Writer // gets exactly one record per Write
	layout    []byte
	checksums []byte
	buf       []byte
}

// writeRecord writes b as one record of the given kind, or as several if it exceeds maxRecordSize.
func (w *recordWriter) writeRecord(kind byte, b []byte) error {
	for first := true; first || len(b) > 0; first = false {
		n := min(len(b), maxRecordSize)
		w.buf = append(w.buf[:0], kind, byte(n>>16), byte(n>>8), byte(n))
		w.buf = append(w.buf, b[:n]...)
		if _, err := w.w.Write(w.buf); err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}

// flushPending writes the buffered checksums and layout.
func (w *recordWriter) flushPending() error {
	var errs [2]error
	if len(w.checksums) > 0 {
		errs[0] = w.writeRecord(recChecksums, w.checksums)
	}
	if len(w.layout) > 0 {
		errs[1] = w.writeRecord(recLayout, w.layout)
	}
	w.checksums, w.layout = w.checksums[:0], w.layout[:0]
	return errors.Join(errs[:]...)
}

// frameWriter writes each frame from the delta encoder as a record, and tells the gate what the frame
// is worth.
type frameWriter struct {
	*recordWriter
	gate      *costGate
	blob      *pieceHasher
	readAhead int64
	encoded   int64 // blob bytes whose content is sure to be in the previous frames
}

// ObserveStream implements recode.StreamObserver.
func (f *frameWriter) ObserveStream() { f.readAhead = maxReadAhead + expandReadAhead }

func (f *frameWriter) Write(p []byte) (int, error) {
	// The receiver's compressor lags behind its input, so only the previous frames count, and of
	// these only whole pieces.
	piece := int64(f.blob.pieceSize)
	rebuildable := f.encoded / piece * piece
	f.encoded = max(f.encoded, f.blob.hashed-f.readAhead)
	payload := len(f.checksums) + len(f.layout) + len(p)
	if err := f.gate.flushIfAffordable(int64(payload+4*(payload/maxRecordSize+3)), rebuildable); err != nil {
		return 0, err
	}
	if err := errors.Join(f.flushPending(), f.writeRecord(recDelta, p)); err != nil {
		return 0, err
	}
	if f.gate.onFrame != nil {
		f.gate.onFrame(f.gate.rebuildable)
	}
	return len(p), nil
}

// layoutWriter buffers the blob's compression layout in a recordWriter.
type layoutWriter struct{ *recordWriter }

func (l layoutWriter) Write(p []byte) (int, error) {
	l.layout = append(l.layout, p...)
	if len(l.layout) >= maxRecordSize {
		return len(p), l.flushPending()
	}
	return len(p), nil
}

// pieceHasher hashes the compressed blob, and adds each piece's checksum to a recordWriter.
type pieceHasher struct {
	*recordWriter
	sum        hash.Hash
	pieceSize  int
	pieceBytes int   // bytes hashed of the current piece
	hashed     int64 // bytes hashed of the whole blob
	blobSize   int64
}

func newPieceHasher(p *recordWriter, size int64) *pieceHasher {
	return &pieceHasher{recordWriter: p, sum: sha256.New(), pieceSize: pieceSize(size), blobSize: size}
}

func (h *pieceHasher) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		k := min(len(rest), h.pieceSize-h.pieceBytes)
		h.sum.Write(rest[:k]) // hash.Hash never returns an error
		h.pieceBytes, h.hashed, rest = h.pieceBytes+k, h.hashed+int64(k), rest[k:]
		if h.pieceBytes == h.pieceSize {
			h.finishPiece()
		}
	}
	return len(p), nil
}

// finishPiece emits the checksum of the current piece, unless that is empty.
func (h *pieceHasher) finishPiece() {
	if h.pieceBytes > 0 {
		h.checksums = append(h.checksums, h.sum.Sum(nil)[:checksumLen]...)
		h.sum.Reset()
		h.pieceBytes = 0
	}
}

// expansionLimit is a writer that declines the delta once a layer's uncompressed stream exceeds
// the limit. It keeps the work for a delta proportional to the layer's size: a gzip bomb
// would block the lane of small deltas.
type expansionLimit struct {
	w         io.Writer
	remaining int64 // as delta.Work counts it
}

func (l *expansionLimit) Write(p []byte) (int, error) {
	l.remaining -= delta.Work(p)
	if l.remaining < 0 {
		return 0, noDeltaError{ResultNotWorthIt, fmt.Errorf("the layer expands to more than %d times its size", maxExpansionRatio)}
	}
	return l.w.Write(p)
}

// encodeRecords writes all records that follow the recipe and the bases, for the delta from the base
// in baseIndex to the blob that split reads.
func encodeRecords(to *costGate, split splitFunc, size int64, plan deltaPlan, baseIndex *delta.Index) error {
	p := &recordWriter{w: to}
	hasher := newPieceHasher(p, size)
	frames := &frameWriter{recordWriter: p, gate: to, blob: hasher, readAhead: maxReadAhead}
	if plan.recipe.Expand != recode.ExpandNone || plan.recipe.Family == recode.Tokens {
		frames.readAhead += scanReadAhead
	}
	uncompressed := baseIndex.NewWriterWith(frames, plan.codec())
	data := struct {
		io.Writer
		recode.StreamObserver
	}{&expansionLimit{uncompressed, maxExpansionRatio * size}, frames}
	if err := split(hasher, data, layoutWriter{p}); err != nil {
		return err
	}
	hasher.finishPiece()
	if hasher.hashed != size {
		return fmt.Errorf("the blob has %d bytes instead of %d", hasher.hashed, size)
	}
	if err := errors.Join(uncompressed.Close(), p.flushPending()); err != nil {
		return err
	}
	if err := p.writeRecord(recEnd, nil); err != nil {
		return err
	}
	return to.flush()
}

// copyRecords copies the complete records in from, one per Write.
func copyRecords(to io.Writer, from io.Reader) error {
	buf := make([]byte, recordHeaderSize+maxRecordSize)
	for {
		record, err := readWholeRecord(from, buf)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := to.Write(record); err != nil {
			return err
		}
	}
}

// readWholeRecord reads the next record into buf, and returns it with its header. It returns io.EOF only between records.
func readWholeRecord(from io.Reader, buf []byte) ([]byte, error) {
	if _, err := io.ReadFull(from, buf[:recordHeaderSize]); err != nil {
		return nil, err
	}
	n := recordHeaderSize + decodePayloadLen(buf)
	if n > len(buf) {
		return nil, fmt.Errorf("%w: a record of %d bytes", errMalformedDelta, n)
	}
	_, err := io.ReadFull(from, buf[recordHeaderSize:n])
	return buf[:n], unexpectedIfEOF(err)
}

// errMalformedDelta means that a delta's records violate the format.
var errMalformedDelta = errors.New("the delta cannot be read")

// recordReader splits the records of a delta into one stream per kind.
type recordReader struct {
	in      *bufio.Reader
	buf     [recordHeaderSize + maxRecordSize]byte
	queues  [recKinds]bytes.Buffer
	err     error // the first failure, after which no record can be found
	ended   bool
	failure string // once ended: why the sender aborted the delta, or ""
}

func newRecordReader(r io.Reader) *recordReader {
	return &recordReader{in: bufio.NewReaderSize(r, maxRecordSize)}
}

// readRecord reads one record, and appends its payload to the queue of its kind.
func (r *recordReader) readRecord() error {
	if r.err == nil {
		r.err = r.enqueueNextRecord()
	}
	return r.err
}

func (r *recordReader) enqueueNextRecord() error {
	if _, err := io.ReadFull(r.in, r.buf[:recordHeaderSize]); err != nil {
		return unexpectedIfEOF(err)
	}
	kind := r.buf[0]
	n := decodePayloadLen(r.buf[:])
	if kind == 0 || kind >= recKinds || n > maxRecordSize || r.queues[kind].Len() > maxBufferedPerKind {
		return fmt.Errorf("%w: a record of kind %d and %d bytes", errMalformedDelta, kind, n)
	}
	record := r.buf[:recordHeaderSize+n]
	if _, err := io.ReadFull(r.in, record[recordHeaderSize:]); err != nil {
		return unexpectedIfEOF(err)
	}
	r.queues[kind].Write(record[recordHeaderSize:])
	if kind == recEnd {
		r.ended, r.failure = true, r.queues[kind].String()
	}
	return nil
}

// unexpectedIfEOF turns io.EOF into io.ErrUnexpectedEOF, for reads after which more data must
// follow.
func unexpectedIfEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// deltaAbortedError means that the sender aborted a delta.
type deltaAbortedError struct{ reason string }

func (e deltaAbortedError) Error() string {
	return fmt.Sprintf("the sender ended the delta: %.40q", e.reason)
}

// readRecipe returns the payload of the first record, which names the blob's encoder.
func (r *recordReader) readRecipe() (string, error) {
	for r.queues[recRecipe].Len() == 0 {
		if r.ended {
			return "", deltaAbortedError{r.failure}
		}
		if err := r.readRecord(); err != nil {
			return "", err
		}
	}
	return r.queues[recRecipe].String(), nil
}

// readBases returns the base of a delta in the given format. from lists the layers that the response header
// named.
func (r *recordReader) readBases(format deltaFormat, from []Base) (joinedBase, error) {
	payload := make([]byte, maxRecordSize)
	n, err := r.streamOf(recBases).Read(payload)
	if err != nil {
		return joinedBase{}, unexpectedIfEOF(err)
	}
	base, err := parseJoinedBase(payload[:n], from)
	if err != nil {
		return joinedBase{}, err
	}
	opened := r.queues[recOpened].Bytes()
	if len(opened) == 0 {
		return base, nil
	}
	if format != deltaFormat3 {
		return joinedBase{}, fmt.Errorf("%w: %s has no list of opened archives", errMalformedDelta, format)
	}
	base.opened, err = parseOpenedSpans(opened)
	return base, err
}

// streamOf returns a reader for the payloads of one record kind.
func (r *recordReader) streamOf(kind byte) io.Reader { return recordStream{r, kind} }

type recordStream struct {
	u    *recordReader
	kind byte
}

func (s recordStream) Read(p []byte) (int, error) {
	if err := s.u.awaitPayload(s.kind); err != nil {
		return 0, err
	}
	return s.u.queues[s.kind].Read(p)
}

// awaitPayload reads records until the queue of kind has bytes. It returns io.EOF if a complete delta has no more.
func (r *recordReader) awaitPayload(kind byte) error {
	for r.queues[kind].Len() == 0 {
		if r.failure != "" {
			return deltaAbortedError{r.failure}
		}
		if r.ended {
			return io.EOF
		}
		if err := r.readRecord(); err != nil {
			return err
		}
	}
	return nil
}
