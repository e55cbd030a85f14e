package recode

import "io"

const (
	lookaheadSize = 1 << 20
	// readSize is the unit in which the expander reads, scans and parses its input.
	readSize = 64 << 10
)

// lookahead buffers the input of one nesting level. What peek returns does not depend on how the
// source divides its reads, so neither does the expanded stream.
type lookahead struct {
	r         io.Reader
	buf       []byte
	start     int   // position in buf of the first byte that is not discarded
	discarded int64 // bytes
	err       error // why the source has ended
}

func (l *lookahead) reset(r io.Reader) {
	if l.buf == nil {
		l.buf = make([]byte, 0, lookaheadSize)
	}
	*l = lookahead{r: r, buf: l.buf[:0]}
}

// peek returns the next n bytes, or fewer at the end of the input. It may invalidate the results of
// earlier calls. n is at most lookaheadSize.
func (l *lookahead) peek(n int) []byte {
	for len(l.buf)-l.start < n && l.err == nil {
		if l.start+n > cap(l.buf) {
			l.buf = l.buf[:copy(l.buf, l.buf[l.start:])]
			l.start = 0
		}
		var k int
		k, l.err = l.r.Read(l.buf[len(l.buf):min(cap(l.buf), l.start+n+readSize)])
		l.buf = l.buf[:len(l.buf)+k]
	}
	return l.buf[l.start:min(len(l.buf), l.start+n)]
}

// discard drops n bytes that peek has returned.
func (l *lookahead) discard(n int) {
	l.start += n
	l.discarded += int64(n)
}
