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
	recRecipe = iota + 1 // the first one: who made the blob, see recode.ParseRecipe
	recSeals             // of the next pieces of the blob
	recLayout            // see recode.Recipe.Split
	recDelta             // see delta.Index.NewWriter
	recAlive             // nothing: the sender computes
	recEnd               // the last one: nothing, or in one word why the rest is to come as it is
	recKinds
)

const (
	// manner is the name of all this in the headers of RFC 3229. What changes the
	// records, or what they hold, changes the name.
	manner = "flotilla-delta-1"

	maxRecord = 64 << 10
	// maxAhead bounds what the receiver keeps of one kind while it looks for another. A
	// sender writes what belongs together next to each other.
	maxAhead = 1 << 20

	sealLen  = 16
	minPiece = 1 << 20
	// maxPieces is how many pieces a blob has at most.
	maxPieces = 1024

	// After worthText of text, and a quarter of the blob, a delta has to be shorter than
	// worthShare percent of the blob so far.
	worthText  = 8 << 20
	worthShare = 70
)

// pieceOf is how long the pieces of a blob of this size are. Each has a seal, which is
// the beginning of its SHA-256.
func pieceOf(size int64) int {
	return int(max(minPiece, (size+maxPieces-1)/maxPieces))
}

// packer writes records. What belongs to a frame of the delta is written before it.
type packer struct {
	w      io.Writer // takes one whole record at a time
	layout []byte
	seals  []byte
	buf    []byte
	sent   int64
}

func (p *packer) record(kind byte, b []byte) error {
	for first := true; first || len(b) > 0; first = false {
		n := min(len(b), maxRecord)
		p.buf = append(p.buf[:0], kind, byte(n>>16), byte(n>>8), byte(n))
		p.buf = append(p.buf, b[:n]...)
		if _, err := p.w.Write(p.buf); err != nil {
			return err
		}
		p.sent += int64(len(p.buf))
		b = b[n:]
	}
	return nil
}

// flush writes what waits for the next frame.
func (p *packer) flush() error {
	var errs [2]error
	if len(p.seals) > 0 {
		errs[0] = p.record(recSeals, p.seals)
	}
	if len(p.layout) > 0 {
		errs[1] = p.record(recLayout, p.layout)
	}
	p.seals, p.layout = p.seals[:0], p.layout[:0]
	return errors.Join(errs[:]...)
}

// frames takes the delta of the text, a frame at a time.
type frames struct {
	*packer
	blob   *sealer
	text   int64 // that has gone
	judged bool
}

func (f *frames) Write(p []byte) (int, error) {
	if err := errors.Join(f.flush(), f.record(recDelta, p)); err != nil {
		return 0, err
	}
	f.text += delta.FrameSize
	if f.judged || f.text < worthText || f.blob.size < f.blob.whole/4 {
		return len(p), nil
	}
	f.judged = true
	if f.sent*100 > f.blob.size*worthShare {
		return 0, declined{deltaNotWorth, fmt.Errorf("%d bytes for the first %d of the layer", f.sent, f.blob.size)}
	}
	return len(p), nil
}

// layouts takes the layout of the blob.
type layouts struct{ *packer }

func (l layouts) Write(p []byte) (int, error) {
	l.layout = append(l.layout, p...)
	if len(l.layout) >= maxRecord {
		return len(p), l.flush()
	}
	return len(p), nil
}

// sealer takes the blob itself and has a seal made of each piece.
type sealer struct {
	*packer
	sum   hash.Hash
	piece int
	n     int   // of the piece that is not complete
	size  int64 // so far
	whole int64 // of the blob
}

func newSealer(p *packer, size int64) *sealer {
	return &sealer{packer: p, sum: sha256.New(), piece: pieceOf(size), whole: size}
}

func (s *sealer) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		k := min(len(rest), s.piece-s.n)
		s.sum.Write(rest[:k]) // a hash never errs
		s.n, s.size, rest = s.n+k, s.size+int64(k), rest[k:]
		if s.n == s.piece {
			s.seal()
		}
	}
	return len(p), nil
}

func (s *sealer) seal() {
	if s.n > 0 {
		s.seals = append(s.seals, s.sum.Sum(nil)[:sealLen]...)
		s.sum.Reset()
		s.n = 0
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
		return 0, declined{deltaNotWorth, fmt.Errorf("the layer expands to more than %d times its size", maxText)}
	}
	return l.w.Write(p)
}

// pack writes all records of the delta from the base that x knows to a blob.
func pack(to io.Writer, blob io.Reader, size int64, recipe recode.Recipe, x *delta.Index) error {
	p := &packer{w: to}
	seals := newSealer(p, size)
	text := x.NewWriter(&frames{packer: p, blob: seals})
	if err := recipe.Split(io.TeeReader(blob, seals), &expansionLimit{text, maxText * size}, layouts{p}); err != nil {
		return err
	}
	if seals.seal(); seals.size != size {
		return fmt.Errorf("the blob has %d bytes instead of %d", seals.size, size)
	}
	return errors.Join(text.Close(), p.flush(), p.record(recEnd, nil))
}

// errPacked says that records are not what a sender writes.
var errPacked = errors.New("the delta cannot be read")

// unpacker reads records: first those that came before the link broke, if it did.
type unpacker struct {
	old    *bufio.Reader // nil once they are read
	in     *bufio.Reader
	buf    [4 + maxRecord]byte
	keep   func(record []byte) // told of those that are new
	queues [recKinds]bytes.Buffer
	alive  func() error // told of each record that says nothing
	ended  bool
	why    string // after ended: why it is not complete, or ""
}

func newUnpacker(old, r io.Reader, keep func([]byte), alive func() error) *unpacker {
	return &unpacker{old: bufio.NewReader(old), in: bufio.NewReaderSize(r, maxRecord), keep: keep, alive: alive}
}

// next reads one record.
func (u *unpacker) next() error {
	in := u.in
	if u.old != nil {
		if _, err := u.old.Peek(1); err == io.EOF {
			u.old = nil
		} else {
			in = u.old
		}
	}
	if _, err := io.ReadFull(in, u.buf[:4]); err != nil {
		return cutShort(err)
	}
	kind, n := u.buf[0], int(binary.BigEndian.Uint32(u.buf[:])&0xffffff)
	if kind == 0 || kind >= recKinds || n > maxRecord || u.queues[kind].Len() > maxAhead {
		return fmt.Errorf("%w: a record of kind %d and %d bytes", errPacked, kind, n)
	}
	record := u.buf[:4+n]
	if _, err := io.ReadFull(in, record[4:]); err != nil {
		return cutShort(err)
	}
	u.queues[kind].Write(record[4:])
	if in == u.in && kind != recAlive {
		u.keep(record)
	}
	switch kind {
	case recAlive:
		u.queues[kind].Reset()
		return u.alive()
	case recEnd:
		u.ended, u.why = true, u.queues[kind].String()
	}
	return nil
}

// cutShort is for places where more must follow.
func cutShort(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// stoppedError says that the sender ended a delta before its end.
type stoppedError struct{ why string }

func (e stoppedError) Error() string { return fmt.Sprintf("the sender ended the delta: %.40q", e.why) }

// recipe returns the first record.
func (u *unpacker) recipe() (string, error) {
	for u.queues[recRecipe].Len() == 0 {
		if u.ended {
			return "", stoppedError{u.why}
		}
		if err := u.next(); err != nil {
			return "", err
		}
	}
	return u.queues[recRecipe].String(), nil
}

// of returns the stream of one kind.
func (u *unpacker) of(kind byte) io.Reader { return stream{u, kind} }

type stream struct {
	u    *unpacker
	kind byte
}

func (s stream) Read(p []byte) (int, error) {
	for s.u.queues[s.kind].Len() == 0 {
		if s.u.ended {
			if s.u.why != "" {
				return 0, stoppedError{s.u.why}
			}
			return 0, io.EOF
		}
		if err := s.u.next(); err != nil {
			return 0, err
		}
	}
	return s.u.queues[s.kind].Read(p)
}
