package recode

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
)

// This file has the entropy codes of Zstandard, RFC 8878 section 4: FSE and Huffman.

var errCorruptZstd = errors.New("zstd: the stream is corrupt")

func corruptZstd(what string) error { return fmt.Errorf("%w: invalid %s", errCorruptZstd, what) }

// bitsAt returns n bits of b, at most 32, starting at bit position pos. Bits outside b are zeros.
func bitsAt(b []byte, pos, n int) uint32 {
	if i := pos >> 3; pos >= 0 && i+8 <= len(b) {
		return uint32(binary.LittleEndian.Uint64(b[i:]) >> (pos & 7) & (1<<n - 1))
	}
	var word uint64
	for k := range 5 {
		if i := pos>>3 + k; i >= 0 && i < len(b) {
			word |= uint64(b[i]) << (8 * k)
		}
	}
	return uint32(word >> (pos & 7) & (1<<n - 1))
}

// reverseBitReader reads a bit stream from its end, as all entropy-coded streams of zstd are read.
type reverseBitReader struct {
	b    []byte
	left int // unread bits; negative after a read past the start
}

// newReverseBitReader returns a reader of the bits of b from last to first. It skips the padding and the
// marker bit in the last byte.
func newReverseBitReader(b []byte) (reverseBitReader, error) {
	if len(b) == 0 || b[len(b)-1] == 0 {
		return reverseBitReader{}, corruptZstd("end of a bit stream")
	}
	return reverseBitReader{b, 8*(len(b)-1) + bits.Len8(b[len(b)-1]) - 1}, nil
}

func (r *reverseBitReader) read(n uint8) uint32 {
	r.left -= int(n)
	return bitsAt(r.b, r.left, int(n))
}

// endReverseStream appends the marker bit and the padding.
func (b *bitWriter) endReverseStream() {
	b.writeBits(1, 1)
	b.alignToByte()
}

const (
	maxFSELog     = 9
	maxFSESymbols = 53
)

// fseTable is the decoding table of a finite state entropy code.
type fseTable struct {
	states []fseState // empty until a table is defined
	log    uint8
}

// fseState yields symbol. The next state is baseline plus the next numBits bits.
type fseState struct {
	baseline        uint16
	symbol, numBits uint8
}

// readDescription builds the table from the normalized counts at the start of b, and returns the
// rest of b.
func (t *fseTable) readDescription(b []byte, maxLog uint8, numSymbols int) ([]byte, error) {
	log := uint8(bitsAt(b, 0, 4)) + 5
	pos := 4
	if log > maxLog {
		return nil, corruptZstd("FSE accuracy")
	}
	counts := make([]int16, 0, maxFSESymbols+3)
	for left := 1 << log; left > 0; {
		// The values 0 to left+1 are possible, and the smallest ones take one bit less.
		width := bits.Len(uint(left + 1))
		value := int(bitsAt(b, pos, width))
		numShort := 1<<width - left - 2
		if low := value & (1<<(width-1) - 1); low < numShort {
			value = low
			width--
		} else if value != low {
			value -= numShort
		}
		pos += width
		counts = append(counts, int16(value-1))
		left -= max(value-1, 1-value)
		for zeros := uint32(3); value == 1 && zeros == 3 && len(counts) <= numSymbols; pos += 2 {
			zeros = bitsAt(b, pos, 2)
			counts = append(counts, make([]int16, zeros)...)
		}
		if len(counts) > numSymbols || pos > 8*len(b) {
			return nil, corruptZstd("FSE table")
		}
	}
	t.build(log, counts)
	return b[(pos+7)/8:], nil
}

// build fills the table from normalized counts, which add up to 1<<log. A count of -1 stands for a
// probability below 1, and takes one state.
func (t *fseTable) build(log uint8, counts []int16) {
	size := 1 << log
	t.log, t.states = log, append(t.states[:0], make([]fseState, size)...)
	var next [maxFSESymbols]int
	free := size
	for symbol, count := range counts {
		next[symbol] = int(count)
		if count < 0 {
			free--
			t.states[free].symbol, next[symbol] = uint8(symbol), 1
		}
	}
	at := 0
	for symbol, count := range counts {
		for range count {
			t.states[at].symbol = uint8(symbol)
			for first := true; first || at >= free; first = false {
				at = (at + size>>1 + size>>3 + 3) & (size - 1)
			}
		}
	}
	for i := range t.states {
		s := &t.states[i]
		rank := next[s.symbol]
		next[s.symbol]++
		s.numBits = log + 1 - uint8(bits.Len(uint(rank)))
		s.baseline = uint16(rank<<s.numBits - size)
	}
}

// fseEncodingTable gives, for a symbol and the decoder's next state, the state before plus 1. It has
// 0 for a symbol without a code.
type fseEncodingTable [maxFSESymbols][1 << maxFSELog]uint16

func (e *fseEncodingTable) buildFromDecodingTable(t *fseTable) {
	clear(e[:])
	for i, s := range t.states {
		for next := range 1 << s.numBits {
			e[s.symbol][int(s.baseline)+next] = uint16(i + 1)
		}
	}
}

const maxLiteralCodeLength = 11

// literalCode is the Huffman code of a block's literals.
type literalCode struct {
	maxLength uint8 // 0 until a code is defined
	lengths   [256]uint8
	codes     [256]uint16
	symbols   [1 << maxLiteralCodeLength]uint8 // by the next maxLength bits
}

// readDescription builds the code from the weights at the start of b, and returns the rest of b.
func (c *literalCode) readDescription(b []byte) ([]byte, error) {
	weights, rest, err := readHuffmanWeights(b)
	if err != nil {
		return nil, err
	}
	total := uint(0)
	for _, w := range weights {
		total += 1 << w >> 1
	}
	// The weight of the last symbol is implied: it completes the total to a power of two.
	maxLength := bits.Len(total)
	missing := uint(1)<<maxLength - total
	if total == 0 || maxLength > maxLiteralCodeLength || bits.OnesCount(missing) != 1 {
		return nil, corruptZstd("Huffman weights")
	}
	weights = append(weights, uint8(bits.Len(missing)))
	c.maxLength = uint8(maxLength)
	c.lengths = [256]uint8{}
	at := 0
	for weight := uint8(1); weight <= c.maxLength; weight++ {
		for symbol, w := range weights {
			if w != weight {
				continue
			}
			c.lengths[symbol], c.codes[symbol] = c.maxLength+1-w, uint16(at>>(w-1))
			for range 1 << (w - 1) {
				c.symbols[at] = uint8(symbol)
				at++
			}
		}
	}
	return rest, nil
}

// readHuffmanWeights returns at most 255 weights, each below 16, and the rest of b.
func readHuffmanWeights(b []byte) (weights, rest []byte, err error) {
	size := int(bitsAt(b, 0, 8))
	numDirect := size - 127
	if numDirect > 0 {
		size = (numDirect + 1) / 2
	}
	if size >= len(b) {
		return nil, nil, corruptZstd("size of a Huffman tree")
	}
	b, rest, weights = b[1:1+size], b[1+size:], make([]byte, 0, 256)
	if numDirect > 0 {
		for i := range numDirect {
			weights = append(weights, b[i/2]>>(4-i%2*4)&15)
		}
		return weights, rest, nil
	}
	var table fseTable
	if b, err = table.readDescription(b, 6, maxLiteralCodeLength+2); err != nil {
		return nil, nil, err
	}
	in, err := newReverseBitReader(b)
	if err != nil {
		return nil, nil, err
	}
	// Two states take turns, until one of them reads past the start.
	for state, other := in.read(table.log), in.read(table.log); len(weights) < 254; {
		s := table.states[state]
		weights = append(weights, s.symbol)
		state, other = other, uint32(s.baseline)+in.read(s.numBits)
		if in.left < 0 {
			return append(weights, table.states[state].symbol), rest, nil
		}
	}
	return nil, nil, corruptZstd("number of Huffman weights")
}

// decodeStream fills literals from one Huffman-coded stream.
func (c *literalCode) decodeStream(literals, stream []byte) error {
	in, err := newReverseBitReader(stream)
	if err != nil {
		return err
	}
	left := in.left
	width := int(c.maxLength)
	for i := range literals {
		literals[i] = c.symbols[bitsAt(stream, left-width, width)]
		left -= int(c.lengths[literals[i]])
	}
	if left != 0 {
		return corruptZstd("size of a literal stream")
	}
	return nil
}

// encodeStream writes literals to out as one Huffman-coded stream. A literal that has no code is skipped,
// which makes the output wrong.
func (c *literalCode) encodeStream(out *bitWriter, literals []byte) {
	for i := len(literals) - 1; i >= 0; i-- {
		if n := c.lengths[literals[i]]; n > 0 {
			out.writeBits(uint64(c.codes[literals[i]]), int(n))
		}
	}
	out.endReverseStream()
}
