package recode

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
)

// maxQueuedLayout limits the layout that an embedded stream may have ahead of its data. An expander
// stays below it; see maxLayoutBurst.
const maxQueuedLayout = 512 << 10

// collapser takes an expanded stream, compresses its embedded streams again, and writes the original
// to out. The expanded stream comes from another machine, so it is untrusted.
type collapser struct {
	out      io.WriteCloser
	streams  [maxDepth]streamEncoder
	depth    int // number of open streams
	encoders encoderPool
	pending  []byte // the start of a marker or of a control record
	err      error
}

// newCollapser returns a writer that reverses expand. Its Close closes out.
func newCollapser(out io.WriteCloser) *collapser { return &collapser{out: out} }

// currentWriter returns the writer for the next data: the innermost open stream, or the output if no stream
// is open.
func (c *collapser) currentWriter() io.Writer {
	if c.depth == 0 {
		return c.out
	}
	return &c.streams[c.depth-1]
}

func (c *collapser) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0 && c.err == nil; {
		n := min(len(rest), readSize)
		c.pending = append(c.pending, rest[:n]...)
		rest = rest[n:]
		unused := c.pending
		for n > 0 && len(unused) > 0 && c.err == nil {
			n, c.err = c.consume(unused)
			unused = unused[n:]
		}
		c.pending = c.pending[:copy(c.pending, unused)]
	}
	if c.err != nil {
		return 0, c.err
	}
	return len(p), nil
}

// consume handles the data or the control record at the start of buf, and returns its size. It
// returns 0 if it needs more bytes.
func (c *collapser) consume(buf []byte) (int, error) {
	n := bytes.Index(buf, []byte(escapeMarker))
	if n == 0 {
		size, err := c.applyControl(buf[len(escapeMarker):])
		if size == 0 {
			return 0, err
		}
		return len(escapeMarker) + size, err
	}
	if n < 0 {
		n = max(0, len(buf)-len(escapeMarker)+1) // the last bytes may start a marker
	}
	_, err := c.currentWriter().Write(buf[:n])
	return n, err
}

// applyControl executes the control record at the start of buf, which follows a marker. It returns
// the record's size, or 0 if the record is incomplete.
func (c *collapser) applyControl(buf []byte) (size int, err error) {
	switch {
	case len(buf) == 0, buf[0] == ctlOpen && len(buf) < 2, buf[0] == ctlLayout && len(buf) < 4:
		return 0, nil
	case buf[0] == ctlEscaped:
		_, err = io.WriteString(c.currentWriter(), escapeMarker)
		return 1, err
	case buf[0] == ctlOpen && c.depth < maxDepth && int(buf[1]) < len(embeddedRecipes):
		c.streams[c.depth].start(&c.encoders, embeddedRecipes[buf[1]], c.currentWriter())
		c.depth++
		return 2, nil
	case buf[0] == ctlLayout && int(buf[1]) < c.depth && c.streams[buf[1]].layout.Len() < maxQueuedLayout:
		size = 4 + int(binary.BigEndian.Uint16(buf[2:]))
		if len(buf) < size {
			return 0, nil
		}
		c.streams[buf[1]].layout.Write(buf[4:size])
		return size, nil
	case (buf[0] == ctlClose || buf[0] == ctlAbandon) && c.depth > 0:
		c.depth--
		if buf[0] == ctlClose {
			err = c.streams[c.depth].finish()
		}
		c.streams[c.depth].release()
		return 1, err
	}
	return 0, fmt.Errorf("%w: control record %d at depth %d", errCorruptLayout, buf[0], c.depth)
}

// Close writes the last bytes, and closes the output.
func (c *collapser) Close() error {
	if c.err != nil {
		return c.err
	}
	c.err = io.ErrClosedPipe
	if c.depth > 0 || len(c.pending) >= len(escapeMarker) {
		return fmt.Errorf("the expanded data ends too early: %w", io.ErrUnexpectedEOF)
	}
	if _, err := c.out.Write(c.pending); err != nil {
		return err
	}
	return c.out.Close()
}
