package recode

import (
	"errors"
	"math/bits"
)

var errInvalidCodeLengths = errors.New("deflate: code lengths that no code has")

// maxCodeLength is the longest Huffman code that DEFLATE allows, in bits.
const maxCodeLength = 15

// assignCanonicalCodes calls set with the canonical Huffman code of each symbol that has a length
// (RFC 1951 section 3.2.2). Codes are bit-reversed, ready to be written LSB first.
func assignCanonicalCodes(lengths []uint8, set func(symbol int, code uint32, length uint8)) error {
	var count, next [maxCodeLength + 1]int
	for _, n := range lengths {
		count[n]++
	}
	count[0] = 0
	free := 1
	for n := 1; n <= maxCodeLength; n++ {
		free = free<<1 - count[n]
		if free < 0 {
			return errInvalidCodeLengths
		}
		next[n] = (next[n-1] + count[n-1]) << 1
	}
	for s, n := range lengths {
		if n > 0 {
			set(s, uint32(bits.Reverse16(uint16(next[n]))>>(16-n)), n)
			next[n]++
		}
	}
	return nil
}

// huffmanDecoder is a two-level lookup table. The first primaryBits of a code index primary; longer
// codes continue in secondary.
type huffmanDecoder struct {
	primary   [1 << primaryBits]uint32 // symbol<<8 | length, or offset<<8 | secondaryLink; 0 for no code
	secondary []uint32
}

const (
	primaryBits   = 10
	secondaryLink = maxCodeLength + 1 // length value that marks an entry as an offset into secondary
)

func (d *huffmanDecoder) buildTable(lengths []uint8) error {
	clear(d.primary[:])
	d.secondary = d.secondary[:0]
	return assignCanonicalCodes(lengths, func(symbol int, code uint32, length uint8) {
		entry := uint32(symbol)<<8 | uint32(length)
		if length <= primaryBits {
			for at := code; at < 1<<primaryBits; at += 1 << length {
				d.primary[at] = entry
			}
			return
		}
		link := &d.primary[code&(1<<primaryBits-1)]
		if *link == 0 {
			*link = uint32(len(d.secondary))<<8 | secondaryLink
			var empty [1 << (maxCodeLength - primaryBits)]uint32
			d.secondary = append(d.secondary, empty[:]...)
		}
		for at := code >> primaryBits; at < 1<<(maxCodeLength-primaryBits); at += 1 << (length - primaryBits) {
			d.secondary[*link>>8+at] = entry
		}
	})
}

// lookup returns the table entry for the code in the low bits of next, or 0 if no code matches.
func (d *huffmanDecoder) lookup(next uint64) uint32 {
	e := d.primary[next&(1<<primaryBits-1)]
	if e&0xff == secondaryLink {
		e = d.secondary[e>>8+uint32(next>>primaryBits)&(1<<(maxCodeLength-primaryBits)-1)]
	}
	return e
}
