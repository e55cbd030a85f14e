package recode

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// Record types of a layout. Each record starts with one of these bytes.
const (
	opHeader  = 1 + iota // starts a gzip member; followed by length and header
	opData               // announces uncompressed data; followed by its length, which is 0 before an unsearched tail
	opEnd                // ends a gzip member; the trailer is recomputed from the data
	opRaw                // bytes outside any member; followed by length and bytes
	opLiteral            // like opData, but the data is a whole block without matches
	opBlock              // ends a block; followed by length, block type and encoded header
)

// Size limits of records, in bytes. They bound the memory that a reader needs.
const (
	maxRecordSize       = 64 << 10
	maxDataRecordSize   = 256 << 10
	maxLiteralBlockSize = 64 << 10
)

var errCorruptLayout = errors.New("the layout is broken")

// layoutWriter writes layout records. After an error it writes nothing more.
type layoutWriter struct {
	w   io.Writer
	buf []byte
	err error
}

func (l *layoutWriter) writeRecord(op byte, n int, payload []byte) {
	if l.err != nil {
		return
	}
	l.buf = append(l.buf[:0], op)
	if op != opEnd {
		l.buf = binary.AppendUvarint(l.buf, uint64(n))
	}
	l.buf = append(l.buf, payload...)
	_, l.err = l.w.Write(l.buf)
}

// layoutReader reads and validates layout records.
type layoutReader struct {
	r   *bufio.Reader
	buf []byte
}

// readRecord returns the next record, or io.EOF at the end of the layout. payload is valid until the
// next call.
func (l *layoutReader) readRecord() (op byte, n int, payload []byte, err error) {
	if op, err = l.r.ReadByte(); err != nil || op == opEnd {
		return op, 0, nil, err
	}
	size, err := binary.ReadUvarint(l.r)
	if err != nil {
		return 0, 0, nil, fmt.Errorf("%w: %w", errCorruptLayout, noEOF(err))
	}
	if op == 0 || op > opBlock || (size > maxRecordSize && (op != opData || size > maxDataRecordSize)) {
		return 0, 0, nil, fmt.Errorf("%w: record %d of %d bytes", errCorruptLayout, op, size)
	}
	if op == opData || op == opLiteral {
		return op, int(size), nil, nil
	}
	if l.buf == nil {
		l.buf = make([]byte, maxRecordSize)
	}
	if _, err := io.ReadFull(l.r, l.buf[:size]); err != nil {
		return 0, 0, nil, fmt.Errorf("%w: %w", errCorruptLayout, noEOF(err))
	}
	return op, int(size), l.buf[:size], nil
}

// noEOF converts io.EOF to io.ErrUnexpectedEOF, for reads that must not reach the end.
func noEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}
