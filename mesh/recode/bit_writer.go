package recode

import "encoding/binary"

// bitWriter packs bits into bytes, least significant bit first, as DEFLATE requires.
type bitWriter struct {
	buf []byte
	acc uint64
	n   int // number of bits in acc, at most 7
}

func (b *bitWriter) reset() { *b = bitWriter{buf: b.buf[:0]} }

// writeBits appends the low k bits of v. k is at most 48, and the higher bits of v must be zero.
func (b *bitWriter) writeBits(v uint64, k int) {
	b.acc |= v << b.n
	b.n += k
	b.buf = binary.LittleEndian.AppendUint64(b.buf, b.acc)
	b.buf = b.buf[:len(b.buf)-8+b.n>>3]
	b.acc >>= b.n &^ 7
	b.n &= 7
}

// alignToByte pads the output with zero bits to a byte boundary.
func (b *bitWriter) alignToByte() {
	if b.n > 0 {
		b.writeBits(0, 8-b.n)
	}
}
