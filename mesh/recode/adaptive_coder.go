package recode

import (
	"bytes"

	"github.com/flotilla-registry/flotilla/mesh/arith"
)

// adaptiveCoder is a binary arithmetic coder with adaptive probabilities. The same calls encode or
// decode, depending on how it was started.
type adaptiveCoder struct {
	arith.Coder
	packed bytes.Reader // input while decoding
}

// probability is the adaptive estimate that a bit is 1. It is centred so that the zero value means
// one half.
type probability int16

// adaptShift sets the adaptation rate: each bit moves a probability by 1/16 of the remaining range.
const adaptShift = 4

// startEncoding resets the coder for encoding.
func (c *adaptiveCoder) startEncoding() { c.Write(c.Out[:0]) }

// startDecoding resets the coder to decode packed. Reads past the end yield zeros.
func (c *adaptiveCoder) startDecoding(packed []byte) {
	c.packed.Reset(packed)
	c.Read(&c.packed)
}

// codeBit encodes or decodes one bit with probability p, updates p, and returns the bit.
func (c *adaptiveCoder) codeBit(p *probability, bit int) int {
	bit = int(c.Bit(int32(bit), uint32(int(*p)+1<<15)))
	if bit == 1 {
		*p += (1<<15 - 1 - *p) >> adaptShift
	} else {
		*p -= probability((int(*p) + 1<<15) >> adaptShift)
	}
	return bit
}

// codeNumber encodes or decodes n with a bit tree, and returns it. For k bits, tree has 1<<k
// probabilities, one for each prefix.
func (c *adaptiveCoder) codeNumber(tree []probability, n int) int {
	at := 1
	for top := len(tree) >> 1; top > 0; top >>= 1 {
		bit := 0
		if n&top != 0 {
			bit = 1
		}
		at = at<<1 | c.codeBit(&tree[at], bit)
	}
	return at - len(tree)
}

// finishEncoding returns the encoded bytes, without the trailing zeros that the decoder supplies
// itself.
func (c *adaptiveCoder) finishEncoding() []byte {
	if c.Low > 0 {
		c.Out = append(c.Out, byte(c.Low>>24)+1)
	}
	for len(c.Out) > 0 && c.Out[len(c.Out)-1] == 0 {
		c.Out = c.Out[:len(c.Out)-1]
	}
	return c.Out
}
