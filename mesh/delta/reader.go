package delta

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"

	"github.com/flotilla-registry/flotilla/mesh/arith"
)

// Reader reconstructs a target from a base and a delta. Reset prepares the zero value. It validates all
// values in the delta: a frame produces at most FrameSize bytes, and copies must lie within the base.
//
// Read returns io.EOF at the delta's end marker, and reads nothing beyond it. It returns
// io.ErrUnexpectedEOF for a truncated delta, and ErrDamaged for one that is corrupt or was made for
// another base. Errors from base and delta are wrapped.
type Reader struct {
	base     baseCache
	delta    io.Reader
	section  sectionReader // the section of the frame that is being read
	buffered *bufio.Reader
	columns  *columnCoder
	unzip    *zstd.Decoder // decompresses the literals; its state continues across frames
	decoded  frame
	codecState
	readerState
}

// readerState is a Reader's position in the current frame.
type readerState struct {
	frame        frame // unread part of Reader.decoded
	produced     int   // target bytes of this frame, up to the end of the current entry
	basePos      int64 // position in the base
	copyLeft     int   // bytes left in the current copy
	literalsLeft int   // literal bytes left after the current copy
	equalLeft    int   // equal bytes left in the current run
	diffLeft     int   // differing bytes left in the current run
	err          error
}

// Reset starts reading another delta, as NewReader does, but reuses d's memory.
func (d *Reader) Reset(base io.ReaderAt, size int64, delta io.Reader) {
	d.ResetWith(base, size, delta, Runs)
}

// ResetWith is like Reset, which uses Runs, for any codec.
func (d *Reader) ResetWith(base io.ReaderAt, size int64, delta io.Reader, codec Codec) {
	d.resetForCodec(codec)
	d.base = baseCache{r: base, size: size, buf: d.base.buf[:0]}
	d.delta = delta
	d.section = sectionReader{}
	d.readerState = readerState{}
	if d.columns != nil {
		d.columns.reset()
		d.err = d.unzip.Reset(&d.section)
	}
}

func (d *Reader) Read(p []byte) (n int, err error) {
	for n < len(p) && d.err == nil {
		k := 0
		switch {
		case d.copyLeft > 0 && d.equalLeft+d.diffLeft == 0:
			d.err = d.popPair(colEqualLen, &d.equalLeft, &d.diffLeft)
		case d.copyLeft > 0:
			k, d.err = d.copyFromBase(p[n:])
		case d.literalsLeft > 0:
			k = copy(p[n:], d.frame[colLiteral][:d.literalsLeft])
			d.literalsLeft, d.frame[colLiteral] = d.literalsLeft-k, d.frame[colLiteral][k:]
		case len(d.frame[colCopyLen]) > 0:
			d.err = d.startNextEntry()
		case n > 0: // return what is ready; the next frame may block
			return n, nil
		default:
			d.err = d.readFrame()
		}
		n += k
	}
	if n > 0 {
		return n, nil
	}
	return 0, d.err
}

// popPair removes one value from column into a, and one from the next column into b.
func (d *Reader) popPair(column int, a, b *int) (err error) {
	if *a, err = d.frame.popUvarint(column); err == nil {
		*b, err = d.frame.popUvarint(column + 1)
	}
	if err == nil && *a+*b == 0 {
		err = ErrDamaged // an empty entry or run would cost work without producing output
	}
	return err
}

// startNextEntry loads and validates the next entry of the frame.
func (d *Reader) startNextEntry() error {
	skip, k := binary.Varint(d.frame[colSkip])
	if k <= 0 {
		return ErrDamaged
	}
	d.frame[colSkip] = d.frame[colSkip][k:]
	if err := d.popPair(colCopyLen, &d.copyLeft, &d.literalsLeft); err != nil {
		return err
	}
	d.produced += d.copyLeft + d.literalsLeft
	if d.produced > FrameSize || d.literalsLeft > len(d.frame[colLiteral]) || skip < -d.basePos || skip > d.base.size-d.basePos-int64(d.copyLeft) {
		return ErrDamaged
	}
	d.basePos += skip
	return nil
}

// copyFromBase fills p from the base for the delta's current copy instruction, up to the end of the
// current run. In a run that differs from the base, it adds the stored difference to each byte.
func (d *Reader) copyFromBase(p []byte) (int, error) {
	run := &d.equalLeft
	if d.equalLeft == 0 {
		run = &d.diffLeft
	}
	old, err := d.base.readAt(d.basePos, min(len(p), d.copyLeft, *run))
	if err != nil {
		return 0, fmt.Errorf("read the base of a delta: %w", err)
	}
	n := copy(p, old)
	if run == &d.diffLeft {
		if n > len(d.frame[colDiff]) {
			return 0, ErrDamaged
		}
		for k, v := range d.frame[colDiff][:n] {
			p[k] += v
		}
		d.frame[colDiff] = d.frame[colDiff][n:]
	}
	*run -= n
	d.basePos, d.copyLeft = d.basePos+int64(n), d.copyLeft-n
	return n, nil
}

// readFrame reads, decodes and verifies the next frame. It returns io.EOF at the end marker.
func (d *Reader) readFrame() error {
	var header [frameHeaderSize]byte
	if _, err := io.ReadFull(d.delta, header[:]); err != nil {
		return wrapReadError(err)
	}
	if header == [frameHeaderSize]byte{} {
		return io.EOF
	}
	columnsSize := binary.BigEndian.Uint32(header[:])
	literalsSize := binary.BigEndian.Uint32(header[4:])
	if max(columnsSize, literalsSize) > maxSectionSize {
		return ErrDamaged
	}
	if d.columns == nil {
		var err error
		if d.unzip, err = zstd.NewReader(&d.section, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true), zstd.WithDecoderMaxWindow(FrameSize)); err != nil {
			return err
		}
		d.columns = newColumnCoder()
		d.buffered = bufio.NewReader(&d.section)
		d.decoded[colLiteral] = make([]byte, 0, FrameSize) // untouched pages use no physical memory
	}
	if d.patches == nil && d.decoded[colDiff] == nil {
		d.decoded[colDiff] = make([]byte, 0, FrameSize)
	}
	d.decoded.reset()
	d.section = sectionReader{r: d.delta, left: int(columnsSize)}
	err := d.readColumns()
	if err == nil && d.section.left > 0 {
		err = ErrDamaged
	}
	if err == nil {
		d.section.left = int(literalsSize)
		err = d.readLiterals()
	}
	switch {
	case d.section.err != nil:
		return wrapReadError(d.section.err)
	case errors.As(err, new(baseError)):
		return err
	case err != nil && !errors.Is(err, ErrDamaged):
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	case err != nil || d.section.left > 0 || d.decoded.checksum() != binary.BigEndian.Uint32(header[8:]):
		return ErrDamaged
	}
	d.frame = d.decoded
	d.produced = 0
	d.basePos = 0
	d.equalLeft = 0
	d.diffLeft = 0
	if d.patches != nil {
		d.literalsLeft = len(d.frame[colLiteral])
	}
	return nil
}

// readColumns decodes all columns of the frame except the literals.
func (d *Reader) readColumns() error {
	d.buffered.Reset(&d.section)
	entries, err := binary.ReadUvarint(d.buffered)
	if err != nil {
		return err
	}
	runs, err := binary.ReadUvarint(d.buffered)
	if err != nil {
		return err
	}
	if entries == 0 || entries > maxVarintBytes || runs > maxVarintBytes || 3*entries+2*runs > maxVarintBytes || (d.patches != nil && runs > 0) {
		return ErrDamaged
	}
	var c arith.Coder
	c.Read(d.buffered)
	if err := d.columns.codeFrame(&c, &d.decoded, int(entries), int(runs)); err != nil {
		return err
	}
	if d.patches != nil {
		if err := d.readPatches(&c); err != nil {
			return err
		}
	}
	if d.buffered.Buffered() > 0 {
		return ErrDamaged
	}
	return nil
}

// readLiterals decompresses the literals of the frame.
func (d *Reader) readLiterals() error {
	if d.patches != nil {
		return d.completePatchedFrame()
	}
	n, err := d.decoded.sumColumn(colLiteralLen)
	if err != nil || n == 0 {
		return err
	}
	d.decoded[colLiteral] = d.decoded[colLiteral][:n]
	_, err = io.ReadFull(d.unzip, d.decoded[colLiteral])
	return err
}

// sectionReader limits r to one section of a frame. It records an error that r returns before the
// section's end.
type sectionReader struct {
	r    io.Reader
	left int
	err  error
}

// Read implements io.Reader.
func (p *sectionReader) Read(b []byte) (int, error) {
	if p.left == 0 {
		return 0, io.EOF
	}
	n, err := p.r.Read(b[:min(len(b), p.left)])
	p.left -= n
	if p.left > 0 {
		p.err = err
	}
	return n, err
}

// wrapReadError wraps a read error. It turns io.EOF into io.ErrUnexpectedEOF, because only the end
// marker ends a delta.
func wrapReadError(err error) error {
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("read a delta: %w", err)
}

const (
	// minBaseRead and maxBaseRead bound one read from the base. Most copies are short, and start
	// near the end of the previous one.
	minBaseRead = 4 << 10
	maxBaseRead = 64 << 10
)

// baseCache buffers the most recently read range of the base.
type baseCache struct {
	r    io.ReaderAt
	size int64
	at   int64
	buf  []byte
}

// readAt returns between 1 and n bytes of the base from offset at. The slice is valid until the next
// call.
func (w *baseCache) readAt(at int64, n int) ([]byte, error) {
	if at < w.at || at >= w.at+int64(len(w.buf)) {
		if w.buf == nil {
			w.buf = make([]byte, maxBaseRead)
		}
		length := min(int64(min(max(n, minBaseRead), maxBaseRead)), w.size-at)
		k, err := w.r.ReadAt(w.buf[:length], at)
		w.at, w.buf = at, w.buf[:k]
		if k == 0 {
			return nil, fmt.Errorf("%d bytes at %d: %w", n, at, wrapReadError(err))
		}
	}
	have := w.buf[at-w.at:]
	return have[:min(n, len(have))], nil
}
