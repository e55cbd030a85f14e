package mesh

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

// The body of an answer that is a delta is a sequence of records: a byte that says the
// kind, the length in 3 bytes, and so many bytes. Records of one kind form a stream of
// their own.
const (
	recRecipe    = iota + 1 // the first one: who made the blob, see recode.ParseRecipe
	recChecksums            // of the next pieces of the blob
	recLayout               // see recode.Recipe.Split
	recDelta                // see delta.Index.NewWriter
	recKeepAlive            // nothing: the sender computes
	recEnd                  // the last one: nothing, or in one word why the rest is to come as it is
	recKinds
)

const (
	// deltaEncoding is the name of all this in the headers of RFC 3229. What changes the
	// records, or what they hold, changes the name.
	deltaEncoding = "flotilla-delta-1"

	maxRecordSize = 64 << 10
	// maxBufferedPerKind bounds what the receiver keeps of one kind while it looks for another. A
	// sender writes what belongs together next to each other.
	maxBufferedPerKind = 1 << 20

	checksumLen  = 16
	minPieceSize = 1 << 20
	// maxPieces is how many pieces a blob has at most.
	maxPieces = 1024

	// After worthText of text, and a quarter of the blob, a delta has to be shorter than
	// worthShare percent of the blob so far.
	savingsCheckAfter = 8 << 20
	maxDeltaPercent   = 70
)

// pieceSize is how long the pieces of a blob of this size are. Each has a seal, which is
// the beginning of its SHA-256.
func pieceSize(size int64) int {
	return int(max(minPieceSize, (size+maxPieces-1)/maxPieces))
}

// recordWriter writes records. What belongs to a frame of the delta is written before it.
type recordWriter struct {
	w         io.Writer // takes one whole record at a time
	layout    []byte
	checksums []byte
	buf       []byte
	written   int64
}

func (p *recordWriter) writeRecord(kind byte, b []byte) error {
	for first := true; first || len(b) > 0; first = false {
		n := min(len(b), maxRecordSize)
		p.buf = append(p.buf[:0], kind, byte(n>>16), byte(n>>8), byte(n))
		p.buf = append(p.buf, b[:n]...)
		if _, err := p.w.Write(p.buf); err != nil {
			return err
		}
		p.written += int64(len(p.buf))
		b = b[n:]
	}
	return nil
}

// flushPending writes what waits for the next frame.
func (p *recordWriter) flushPending() error {
	var errs [2]error
	if len(p.checksums) > 0 {
		errs[0] = p.writeRecord(recChecksums, p.checksums)
	}
	if len(p.layout) > 0 {
		errs[1] = p.writeRecord(recLayout, p.layout)
	}
	p.checksums, p.layout = p.checksums[:0], p.layout[:0]
	return errors.Join(errs[:]...)
}

// frameWriter takes the delta of the text, a frame at a time.
type frameWriter struct {
	*recordWriter
	blob           *pieceHasher
	uncompressed   int64 // that has gone
	savingsChecked bool
}

func (f *frameWriter) Write(p []byte) (int, error) {
	if err := errors.Join(f.flushPending(), f.writeRecord(recDelta, p)); err != nil {
		return 0, err
	}
	f.uncompressed += delta.FrameSize
	if f.savingsChecked || f.uncompressed < savingsCheckAfter || f.blob.hashed < f.blob.blobSize/4 {
		return len(p), nil
	}
	f.savingsChecked = true
	if f.written*100 > f.blob.hashed*maxDeltaPercent {
		return 0, noDeltaError{deltaNotWorthIt, fmt.Errorf("%d bytes for the first %d of the layer", f.written, f.blob.hashed)}
	}
	return len(p), nil
}

// layoutWriter takes the layout of the blob.
type layoutWriter struct{ *recordWriter }

func (l layoutWriter) Write(p []byte) (int, error) {
	l.layout = append(l.layout, p...)
	if len(l.layout) >= maxRecordSize {
		return len(p), l.flushPending()
	}
	return len(p), nil
}

// pieceHasher takes the blob itself and has a seal made of each piece.
type pieceHasher struct {
	*recordWriter
	sum        hash.Hash
	pieceSize  int
	pieceBytes int   // of the piece that is not complete
	hashed     int64 // so far
	blobSize   int64 // of the blob
}

func newPieceHasher(p *recordWriter, size int64) *pieceHasher {
	return &pieceHasher{recordWriter: p, sum: sha256.New(), pieceSize: pieceSize(size), blobSize: size}
}

func (s *pieceHasher) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		k := min(len(rest), s.pieceSize-s.pieceBytes)
		s.sum.Write(rest[:k]) // a hash never errs
		s.pieceBytes, s.hashed, rest = s.pieceBytes+k, s.hashed+int64(k), rest[k:]
		if s.pieceBytes == s.pieceSize {
			s.finishPiece()
		}
	}
	return len(p), nil
}

func (s *pieceHasher) finishPiece() {
	if s.pieceBytes > 0 {
		s.checksums = append(s.checksums, s.sum.Sum(nil)[:checksumLen]...)
		s.sum.Reset()
		s.pieceBytes = 0
	}
}

// expansionLimit is a writer that declines the delta once a layer's uncompressed stream exceeds
// the limit. It keeps the work for a delta proportional to the layer's size: a node encodes one
// delta at a time, so a gzip bomb would block all others.
type expansionLimit struct {
	w         io.Writer
	remaining int64 // bytes
}

func (l *expansionLimit) Write(p []byte) (int, error) {
	if l.remaining -= int64(len(p)); l.remaining < 0 {
		return 0, noDeltaError{deltaNotWorthIt, fmt.Errorf("the layer expands to more than %d times its size", maxExpansionRatio)}
	}
	return l.w.Write(p)
}

// encodeRecords writes all records of the delta from the base that x knows to a blob.
func encodeRecords(to io.Writer, blob io.Reader, size int64, recipe recode.Recipe, baseIndex *delta.Index) error {
	p := &recordWriter{w: to}
	hasher := newPieceHasher(p, size)
	uncompressed := baseIndex.NewWriter(&frameWriter{recordWriter: p, blob: hasher})
	if err := recipe.Split(io.TeeReader(blob, hasher), &expansionLimit{uncompressed, maxExpansionRatio * size}, layoutWriter{p}); err != nil {
		return err
	}
	if hasher.finishPiece(); hasher.hashed != size {
		return fmt.Errorf("the blob has %d bytes instead of %d", hasher.hashed, size)
	}
	return errors.Join(uncompressed.Close(), p.flushPending(), p.writeRecord(recEnd, nil))
}

// errMalformedDelta says that records are not what a sender writes.
var errMalformedDelta = errors.New("the delta cannot be read")

// recordReader reads records: first those that came before the link broke, if it did.
type recordReader struct {
	replay      *bufio.Reader // nil once they are read
	in          *bufio.Reader
	buf         [4 + maxRecordSize]byte
	onRecord    func(record []byte) // told of those that are new
	queues      [recKinds]bytes.Buffer
	onKeepAlive func() error // told of each record that says nothing
	ended       bool
	failure     string // after ended: why it is not complete, or ""
}

func newRecordReader(replay, r io.Reader, onRecord func([]byte), onKeepAlive func() error) *recordReader {
	return &recordReader{replay: bufio.NewReader(replay), in: bufio.NewReaderSize(r, maxRecordSize), onRecord: onRecord, onKeepAlive: onKeepAlive}
}

// readRecord reads one record.
func (u *recordReader) readRecord() error {
	in := u.in
	if u.replay != nil {
		if _, err := u.replay.Peek(1); err == io.EOF {
			u.replay = nil
		} else {
			in = u.replay
		}
	}
	if _, err := io.ReadFull(in, u.buf[:4]); err != nil {
		return unexpectedIfEOF(err)
	}
	kind, n := u.buf[0], int(binary.BigEndian.Uint32(u.buf[:])&0xffffff)
	if kind == 0 || kind >= recKinds || n > maxRecordSize || u.queues[kind].Len() > maxBufferedPerKind {
		return fmt.Errorf("%w: a record of kind %d and %d bytes", errMalformedDelta, kind, n)
	}
	record := u.buf[:4+n]
	if _, err := io.ReadFull(in, record[4:]); err != nil {
		return unexpectedIfEOF(err)
	}
	u.queues[kind].Write(record[4:])
	if in == u.in && kind != recKeepAlive {
		u.onRecord(record)
	}
	switch kind {
	case recKeepAlive:
		u.queues[kind].Reset()
		return u.onKeepAlive()
	case recEnd:
		u.ended, u.failure = true, u.queues[kind].String()
	}
	return nil
}

// unexpectedIfEOF is for places where more must follow.
func unexpectedIfEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// deltaAbortedError says that the sender ended a delta before its end.
type deltaAbortedError struct{ reason string }

func (e deltaAbortedError) Error() string {
	return fmt.Sprintf("the sender ended the delta: %.40q", e.reason)
}

// readRecipe returns the first record.
func (u *recordReader) readRecipe() (string, error) {
	for u.queues[recRecipe].Len() == 0 {
		if u.ended {
			return "", deltaAbortedError{u.failure}
		}
		if err := u.readRecord(); err != nil {
			return "", err
		}
	}
	return u.queues[recRecipe].String(), nil
}

// streamOf returns the stream of one kind.
func (u *recordReader) streamOf(kind byte) io.Reader { return recordStream{u, kind} }

type recordStream struct {
	u    *recordReader
	kind byte
}

func (s recordStream) Read(p []byte) (int, error) {
	for s.u.queues[s.kind].Len() == 0 {
		if s.u.ended {
			if s.u.failure != "" {
				return 0, deltaAbortedError{s.u.failure}
			}
			return 0, io.EOF
		}
		if err := s.u.readRecord(); err != nil {
			return 0, err
		}
	}
	return s.u.queues[s.kind].Read(p)
}
