package delta

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
)

// FrameSize is the number of target bytes that one frame produces. A reader can output them as soon
// as it has received the frame.
const FrameSize = 4 << 20

// The columns of a frame, each with one kind of value. An entry is a copy from the base, followed by
// literal bytes. A run is a stretch of equal bytes and then of differing bytes; runs cover the
// copied bytes and continue across entries.
//
// On the wire, a frame starts with three 4-byte integers: the size of the coded columns, the size of
// the compressed literals, and the CRC-32 of all columns. The coded columns begin with the numbers
// of entries and runs; see columnCoder.codeFrame. The literals of all frames form one zstd stream.
const (
	colSkip       = iota // per entry: signed distance in the base from the end of the previous copy
	colCopyLen           // per entry: length of the copy
	colLiteralLen        // per entry: number of literal bytes after the copy
	colEqualLen          // per run: number of copied bytes that equal the base
	colDiffLen           // per run: number of following bytes that differ from the base
	colDiff              // per differing byte: target minus base, modulo 256
	colLiteral           // the literal bytes
	numColumns
)

const (
	frameHeaderSize = 12
	// maxVarintBytes bounds the total size of a frame's varint columns. A frame that would exceed it
	// is sent as literals.
	maxVarintBytes = 1 << 20
	// maxSectionSize bounds the wire size of the coded columns, and of the literals. It allows for
	// incompressible data, which grows by a few percent.
	maxSectionSize = 2 * FrameSize
)

// ErrDamaged means that a delta is corrupt, or was made for a different base.
var ErrDamaged = errors.New("the delta is damaged")

// frame holds the columns of one frame. Reading a value removes it from the front of its column.
type frame [numColumns][]byte

func (f *frame) reset() {
	for i := range f {
		f[i] = f[i][:0]
	}
}

func (f *frame) appendUvarint(column, n int) { f[column] = binary.AppendUvarint(f[column], uint64(n)) }

// varintBytes returns the total size of the varint columns.
func (f *frame) varintBytes() (n int) {
	for _, c := range f[:colDiff] {
		n += len(c)
	}
	return n
}

// countVarints returns the number of varints in a column.
func (f *frame) countVarints(column int) (n int) {
	for _, b := range f[column] {
		n += int(^b >> 7) // only the last byte of a varint is below 128
	}
	return n
}

// popUvarint removes and returns the first value of a column. A value above FrameSize is an error.
func (f *frame) popUvarint(column int) (int, error) {
	n, k := binary.Uvarint(f[column])
	if k <= 0 || n > FrameSize {
		return 0, ErrDamaged
	}
	f[column] = f[column][k:]
	return int(n), nil
}

// sumColumn returns the sum of a column's values. A sum above FrameSize is an error.
func (f *frame) sumColumn(column int) (sum int, err error) {
	rest := *f
	for len(rest[column]) > 0 {
		n, err := rest.popUvarint(column)
		sum += n
		if err != nil || sum > FrameSize {
			return 0, ErrDamaged
		}
	}
	return sum, nil
}

// checksum returns the CRC-32 of all columns.
func (f *frame) checksum() (sum uint32) {
	for _, c := range f {
		sum = crc32.Update(sum, crc32.IEEETable, c)
	}
	return sum
}
