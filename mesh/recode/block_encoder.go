package recode

import (
	"fmt"
	"io"
)

// blockEncoder writes the bits of DEFLATE blocks whose tokens and headers are known.
type blockEncoder struct {
	w       io.Writer
	out     bitWriter
	headers headerCoder
	header  blockHeader
	codes   [288 + numDistSymbols]uint32 // Huffman codes of the block being written, each as code<<8 | length
}

// writeBlockType writes the three bits with which every block starts.
func (b *blockEncoder) writeBlockType(kind int, final bool) {
	bits := uint64(kind) << 1
	if final {
		bits |= 1
	}
	b.out.writeBits(bits, 3)
}

func (b *blockEncoder) writeEndOfBlock() {
	b.out.writeBits(uint64(b.codes[endOfBlock]>>8), int(b.codes[endOfBlock]&0xff))
}

func (b *blockEncoder) writeStoredBlock(data []byte, tokens int) error {
	if len(data) > maxStoredSize || (len(data) == 0 && tokens > 0) {
		return fmt.Errorf("%w: a stored block without its data", errCorruptLayout)
	}
	b.out.alignToByte()
	b.out.writeBits(uint64(len(data))|uint64(^uint16(len(data)))<<16, 32)
	b.out.buf = append(b.out.buf, data...)
	return b.flushBytes(false)
}

// flushBytes writes the complete bytes to w. After the final block it pads the last byte first.
func (b *blockEncoder) flushBytes(final bool) error {
	if final {
		b.out.alignToByte()
	}
	_, err := b.w.Write(b.out.buf)
	b.out.buf = b.out.buf[:0]
	return err
}

func (b *blockEncoder) prepareHuffmanCodes(kind int, encodedHeader []byte) error {
	litLengths, distLengths := fixedLengths[:288], fixedLengths[288:]
	if kind == kindDynamic {
		if err := b.headers.decode(encodedHeader, &b.header); err != nil {
			return err
		}
		if err := b.header.writeTo(&b.out); err != nil {
			return err
		}
		litLengths, distLengths = b.header.storedLengths()
	}
	clear(b.codes[:])
	if err := assignCanonicalCodes(litLengths, func(s int, code uint32, n uint8) { b.codes[s] = code<<8 | uint32(n) }); err != nil {
		return err
	}
	return assignCanonicalCodes(distLengths, func(s int, code uint32, n uint8) { b.codes[288+s] = code<<8 | uint32(n) })
}

func (b *blockEncoder) writeToken(t token) error {
	if t.isLiteral() {
		c := b.codes[t]
		b.out.writeBits(uint64(c>>8), int(c&0xff))
		if c == 0 {
			return errLiteralHasNoCode
		}
		return nil
	}
	s := t.lengthSymbol()
	c := b.codes[endOfBlock+1+s]
	n := int(c & 0xff)
	v := uint64(c>>8) | uint64(min(t.length(), maxMatch)-int(lengthBase[s]))<<n
	n += int(lengthExtra[s])

	s = symbolForDistance(t.distance())
	d := b.codes[288+s]
	v |= uint64(d>>8) << n
	n += int(d & 0xff)
	v |= uint64(t.distance()-int(distanceBase[s])) << n
	b.out.writeBits(v, n+int(distanceExtra[s]))
	if c == 0 || d == 0 {
		return errMatchHasNoCode
	}
	return nil
}
