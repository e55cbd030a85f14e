// Package arith is a binary arithmetic coder. Callers supply the probability of each bit, and a
// well-predicted bit takes almost no space.
package arith

import "io"

// Coder encodes bits, or decodes them through the same sequence of calls. Start it with Write or
// Read.
type Coder struct {
	Out []byte // encoded bytes so far

	// Low is the lower bound of the current interval. To finish encoding, append it to Out in
	// big-endian order, or enough bytes of any other value in the interval.
	Low  uint32
	high uint32

	in    io.ByteReader // nil while encoding
	value uint32        // the 32 bits of input being decoded
	err   error
}

// Write starts encoding. The output is appended to out.
func (c *Coder) Write(out []byte) { *c = Coder{Out: out, high: 1<<32 - 1} }

// Read starts decoding from in. Past the end of in, the coder reads zeros and Err returns the error.
func (c *Coder) Read(in io.ByteReader) {
	*c = Coder{Out: c.Out, high: 1<<32 - 1, in: in}
	for range 4 {
		c.shiftInByte()
	}
}

// Reads reports whether the coder is decoding.
func (c *Coder) Reads() bool { return c.in != nil }

// Err returns the first error from the input.
func (c *Coder) Err() error { return c.err }

func (c *Coder) shiftInByte() {
	b, err := c.in.ReadByte()
	if err != nil && c.err == nil {
		c.err = err
	}
	c.value = c.value<<8 | uint32(b)
}

// Bit encodes bit or, when decoding, ignores it and decodes one. It returns the bit. probOne is the
// probability of a 1, in units of 1/65536.
func (c *Coder) Bit(bit int32, probOne uint32) int32 {
	middle := c.Low + uint32(uint64(c.high-c.Low)*uint64(probOne)>>16)
	if c.in != nil {
		bit = 0
		if c.value <= middle {
			bit = 1
		}
	}
	if bit == 1 {
		c.high = middle
	} else {
		c.Low = middle + 1
	}
	for (c.Low^c.high)>>24 == 0 {
		if c.in != nil {
			c.shiftInByte()
		} else {
			c.Out = append(c.Out, byte(c.high>>24))
		}
		c.Low, c.high = c.Low<<8, c.high<<8|0xff
	}
	return bit
}
