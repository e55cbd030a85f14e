package recode

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
)

// streamEncoder compresses the data of one embedded stream at a time. It gives its encoder whole
// pieces, as the layout announces them. Some encoders emit earlier or later depending on the size of
// writes, and sender and receiver must have the same output when a stream is abandoned.
type streamEncoder struct {
	layout  bytes.Buffer // records that are not applied yet; the owner appends to it
	records layoutReader

	pool      *encoderPool
	recipe    Recipe
	out       io.Writer
	encoder   deflateEncoder // nil until it is needed, because most false signatures fail before
	piece     []byte
	pieceSize int // announced size of piece; 0 between pieces
}

// start begins a stream. The previous one must have been released.
func (e *streamEncoder) start(pool *encoderPool, recipe Recipe, out io.Writer) {
	if e.records.r == nil {
		e.records.r = bufio.NewReader(&e.layout)
	}
	e.layout.Reset()
	e.records.r.Reset(&e.layout)
	e.pool, e.recipe, e.out, e.piece, e.pieceSize = pool, recipe, out, e.piece[:0], 0
}

func (e *streamEncoder) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		if e.pieceSize == 0 {
			if err := e.applyNextRecord(); err == io.EOF {
				return 0, fmt.Errorf("%w: it ends before the data", errCorruptLayout)
			} else if err != nil {
				return 0, err
			}
			continue
		}
		n := min(len(rest), e.pieceSize-len(e.piece))
		e.piece = append(e.piece, rest[:n]...)
		rest = rest[n:]
		if len(e.piece) == e.pieceSize {
			if _, err := e.encoder.Write(e.piece); err != nil {
				return 0, err
			}
			e.piece = e.piece[:0]
			e.pieceSize = 0
		}
	}
	return len(p), nil
}

// applyNextRecord executes one layout record. It returns io.EOF if there is none.
func (e *streamEncoder) applyNextRecord() (err error) {
	if e.encoder == nil {
		if e.encoder, err = e.pool.get(e.recipe, e.out); err != nil {
			return err
		}
	}
	op, n, payload, err := e.records.readRecord()
	blocks, hasBlocks := e.encoder.(*blockWriter)
	switch {
	case err != nil:
		return err
	case op == opBlock && hasBlocks:
		return blocks.endBlock(payload)
	case op != opData && op != opLiteral:
		return fmt.Errorf("%w: record %d in an embedded stream", errCorruptLayout, op)
	}
	e.pieceSize = n
	if hasBlocks {
		return blocks.beginData(op == opLiteral)
	}
	return nil
}

// finish writes the end of the stream.
func (e *streamEncoder) finish() error {
	for e.pieceSize == 0 {
		if err := e.applyNextRecord(); err == io.EOF {
			return e.encoder.Close()
		} else if err != nil {
			return err
		}
	}
	return fmt.Errorf("%w: an embedded stream ends before its data", errCorruptLayout)
}

// release returns the encoder to the pool, without flushing it.
func (e *streamEncoder) release() {
	if e.encoder != nil {
		e.pool.put(e.recipe, e.encoder)
		e.encoder = nil
	}
}

// encoderPool keeps idle encoders, because an archive has thousands of small entries, and an encoder
// takes about 1 MiB. The zero value is ready to use.
type encoderPool struct {
	idle map[Recipe][]deflateEncoder // by poolKey
}

// poolKey returns the same key for all recipes that one encoder can serve.
func poolKey(r Recipe) Recipe {
	if r.Family == Zlib || r.Family == GNUGzip {
		return Recipe{Family: Zlib}
	}
	return r
}

func (p *encoderPool) get(r Recipe, w io.Writer) (e deflateEncoder, err error) {
	if idle := p.idle[poolKey(r)]; len(idle) > 0 {
		e, p.idle[poolKey(r)] = idle[len(idle)-1], idle[:len(idle)-1]
		e.Reset(w)
	} else if e, err = r.newEncoder(w); err != nil {
		return nil, err
	}
	if blocks, ok := e.(*blockWriter); ok {
		blocks.headers.resetForEmbedded(r)
		if z, ok := blocks.tokenizer.(*zlibTokenizer); ok {
			z.zlibLevel = zlibLevels[r.Level]
			z.gnu = r.Family == GNUGzip
		}
	}
	return e, nil
}

func (p *encoderPool) put(r Recipe, e deflateEncoder) {
	if p.idle == nil {
		p.idle = map[Recipe][]deflateEncoder{}
	}
	p.idle[poolKey(r)] = append(p.idle[poolKey(r)], e)
}
