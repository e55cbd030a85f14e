package delta

import (
	"encoding/binary"
	"errors"
	"io"

	"github.com/klauspost/compress/zstd"

	"github.com/flotilla-registry/flotilla/mesh/arith"
)

// NewWriter returns a writer that takes the target, and writes its delta against the base to w. Each
// frame is one call of w.Write, and so is the end marker that Close writes. Close does not close w.
// The previous writer of x must not be used any more.
func (x *Index) NewWriter(w io.Writer) io.WriteCloser { return x.NewWriterWith(w, Runs) }

// NewWriterWith is like NewWriter, which uses Runs, for any codec.
func (x *Index) NewWriterWith(w io.Writer, codec Codec) io.WriteCloser {
	d := &x.writer
	d.resetForCodec(codec)
	d.matcher.codec = codec
	d.matcher.recentLiterals = 0
	d.w, d.matcher.Index, d.lastAlignment, d.buf, d.err = w, x, alignment{valid: true}, d.buf[:0], nil
	if d.columns != nil {
		d.columns.reset()
		d.zip.Reset(&d.buf)
	}
	return d
}

type writer struct {
	w             io.Writer
	matcher       matcher
	lastAlignment alignment    // alignment at the end of the previous frame
	buf           appendBuffer // collects the target for the next frame, then holds the encoded frame
	err           error

	columns *columnCoder
	zip     *zstd.Encoder // compresses the literals
	codecState
}

// appendBuffer is an io.Writer that appends to a slice.
type appendBuffer []byte

func (b *appendBuffer) Write(p []byte) (int, error) {
	*b = append(*b, p...)
	return len(p), nil
}

// zstdWindowSize is the window for compressing literals. A window of FrameSize made deltas at most
// 0.4 % smaller, and needs more memory on both sides.
const zstdWindowSize = 1 << 20

var errClosed = errors.New("the delta is complete already")

func (d *writer) Write(p []byte) (n int, err error) {
	for len(p) > 0 && d.err == nil {
		if d.buf == nil {
			d.buf = make([]byte, 0, FrameSize+FrameSize>>8)
			// Either column can approach FrameSize, and gradual growth would leave several copies in
			// memory. Untouched pages use no physical memory.
			d.matcher.frame[colDiff], d.matcher.frame[colLiteral] = make([]byte, 0, FrameSize), make([]byte, 0, FrameSize)
		}
		k := min(len(p), FrameSize-len(d.buf))
		d.buf = append(d.buf, p[:k]...)
		n += k
		p = p[k:]
		if len(d.buf) == FrameSize {
			d.err = d.flushFrame()
		}
	}
	return n, d.err
}

func (d *writer) Close() error {
	if d.err != nil {
		return d.err
	}
	if len(d.buf) > 0 {
		d.err = d.flushFrame()
	}
	if d.err == nil {
		_, d.err = d.w.Write(make([]byte, frameHeaderSize))
	}
	if d.err != nil {
		return d.err
	}
	d.err = errClosed
	return nil
}

// flushFrame encodes the buffered target as one frame and writes it.
func (d *writer) flushFrame() error {
	d.lastAlignment = d.matcher.buildFrame(d.buf, d.lastAlignment)
	if err := d.encodeFrame(&d.matcher.frame); err != nil {
		return err
	}
	_, err := d.w.Write(d.buf)
	d.buf = d.buf[:0]
	return err
}

// encodeFrame replaces the content of d.buf with the wire form of f.
func (d *writer) encodeFrame(f *frame) error {
	if d.columns == nil {
		var err error
		if d.zip, err = zstd.NewWriter(&d.buf, zstd.WithEncoderLevel(zstd.SpeedBetterCompression), zstd.WithWindowSize(zstdWindowSize),
			zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true), zstd.WithEncoderCRC(false)); err != nil {
			return err
		}
		d.columns = newColumnCoder()
	}
	entries := f.countVarints(colCopyLen)
	runs := f.countVarints(colEqualLen)
	target := d.buf
	checksum := f.checksum()
	if d.patches != nil { // the target is still needed, and the frame has no use for its column of differences
		d.buf = f[colDiff]
		f[colDiff] = target[:0]
	}
	d.buf = append(d.buf[:0], make([]byte, frameHeaderSize)...)
	d.buf = binary.AppendUvarint(d.buf, uint64(entries))
	d.buf = binary.AppendUvarint(d.buf, uint64(runs))
	var c arith.Coder
	c.Write(d.buf)
	err := d.columns.codeFrame(&c, f, entries, runs)
	if err == nil && d.patches != nil {
		checksum, err = d.encodePatches(&c, f, target)
	}
	if err != nil {
		return err
	}
	d.buf = binary.BigEndian.AppendUint32(c.Out, c.Low)
	columnsSize := len(d.buf) - frameHeaderSize
	if len(f[colLiteral]) > 0 {
		_, err := d.zip.Write(f[colLiteral])
		if err = errors.Join(err, d.zip.Flush()); err != nil {
			return err
		}
	}
	literalsSize := len(d.buf) - frameHeaderSize - columnsSize
	if max(columnsSize, literalsSize) > maxSectionSize {
		return errors.New("the frame does not compress")
	}
	binary.BigEndian.PutUint32(d.buf, uint32(columnsSize))
	binary.BigEndian.PutUint32(d.buf[4:], uint32(literalsSize))
	binary.BigEndian.PutUint32(d.buf[8:], checksum)
	return nil
}
