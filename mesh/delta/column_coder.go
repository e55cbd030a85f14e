package delta

import (
	"encoding/binary"

	"github.com/flotilla-registry/flotilla/mesh/arith"
)

// columnCoder entropy-codes all columns of a frame except the literals. Columns that predict each
// other are interleaved, and share one history.
type columnCoder struct {
	model   *model
	entries history // history of colSkip, colCopyLen and colLiteralLen
	runs    history // history of colEqualLen and colDiffLen
	values  history

	coder     *arith.Coder
	frame     *frame
	remaining frame // while encoding: the part of frame that is not coded yet
}

func newColumnCoder() *columnCoder {
	n := &columnCoder{model: &model{}}
	n.reset()
	return n
}

// reset clears the model and the histories for a new delta.
func (n *columnCoder) reset() {
	n.model.reset()
	for _, p := range []*history{&n.entries, &n.runs, &n.values} {
		if p.n > 0 { // Patches uses only the first history, and clearing the others would touch their pages
			*p = history{}
		}
	}
}

// codeFrame encodes the columns of f if c is an encoder, and decodes them into an empty f if c is a decoder.
// entries is the number of rows in the entry columns (colSkip to colLiteralLen), and runs the number in the
// run columns (colEqualLen and colDiffLen).
func (n *columnCoder) codeFrame(c *arith.Coder, f *frame, entries, runs int) error {
	n.coder, n.frame, n.remaining = c, f, *f
	for range entries {
		for column := colSkip; column <= colLiteralLen; column++ {
			if err := n.codeVarint(&n.entries, column, column-colSkip); err != nil {
				return err
			}
		}
	}
	maxChanged := FrameSize
	if c.Reads() { // bound the decoding work by the output that it produces
		copied, err := f.sumColumn(colCopyLen)
		if err != nil || runs > copied {
			return ErrDamaged
		}
		maxChanged = copied
	}
	for range runs {
		for column := colEqualLen; column <= colDiffLen; column++ {
			if err := n.codeVarint(&n.runs, column, column-colEqualLen); err != nil {
				return err
			}
		}
	}
	if changed, err := f.sumColumn(colDiffLen); err != nil || changed > maxChanged {
		return ErrDamaged
	}
	for lengths := *f; len(lengths[colDiffLen]) > 0; {
		run, err := lengths.popUvarint(colDiffLen)
		if err != nil {
			return err
		}
		for index := range run {
			contexts, weightSet := n.values.contexts(1<<8 | uint64(min(run, 15))<<4 | uint64(min(index, 15)))
			n.codeByte(&n.values, colDiff, &contexts, weightSet<<2|min(index, 3))
		}
	}
	return c.Err()
}

// codeVarint encodes or decodes the next varint of a column, one byte at a time. kind distinguishes
// the columns that share the history p.
func (n *columnCoder) codeVarint(p *history, column, kind int) error {
	for index := range binary.MaxVarintLen64 {
		contexts, weightSet := p.contexts(uint64(column<<4 | index))
		if n.codeByte(p, column, &contexts, weightSet<<2|kind) < 0x80 {
			return n.coder.Err()
		}
		if len(n.frame[column]) > maxVarintBytes {
			break
		}
	}
	return ErrDamaged
}

// codeByte encodes or decodes the next byte of a column, and adds it to the history p.
func (n *columnCoder) codeByte(p *history, column int, contexts *[numContexts]uint64, weightSet int) (b byte) {
	if !n.coder.Reads() {
		b = n.remaining[column][0]
		n.remaining[column] = n.remaining[column][1:]
	}
	b = n.model.codeByte(n.coder, b, contexts, weightSet)
	if n.coder.Reads() {
		n.frame[column] = append(n.frame[column], b)
	}
	p.add(b)
	return b
}
