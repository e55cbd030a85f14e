package recode

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"

	flate126 "github.com/moby/buildkit/util/compression/go126flate"
)

// NewWriter returns a writer that compresses a blob's uncompressed stream back into the original
// bytes, and writes them to blob. It reads Split's layout, and waits only for as much of it as the
// data so far needs. Close reads the rest of the layout and finishes the output, but does not close
// blob.
func (r Recipe) NewWriter(blob io.Writer, layout io.Reader) io.WriteCloser {
	switch {
	case r.Expand != ExpandNone:
		return newCollapser(r.withoutExpand().NewWriter(blob, layout))
	case r.Family == KlauspostZstd && r.isSupported():
		return newZstdRecompressor(r, blob, layout)
	case r.Family == Tokens && r.isSupported():
		return &tokenDecoder{blockEncoder: blockEncoder{w: blob}}
	}
	w := &recompressor{recipe: r, blob: blob, layout: layoutReader{r: bufio.NewReader(layout)}}
	if !r.isSupported() {
		w.err = fmt.Errorf("recipe %s: %w", r, ErrUnknown)
	}
	return w
}

type recompressor struct {
	recipe   Recipe
	blob     io.Writer
	layout   layoutReader
	dataLeft int  // bytes announced by the last record that have not been written yet
	inMember bool // between opHeader and opEnd

	encoder   deflateEncoder
	sum, size uint32 // CRC-32 and length of the member's data, for its trailer
	err       error
}

// deflateEncoder compresses one gzip member at a time. Reset starts the next.
type deflateEncoder interface {
	io.WriteCloser
	Reset(w io.Writer)
}

func (w *recompressor) Write(p []byte) (int, error) {
	done := 0
	for w.err == nil && done < len(p) {
		if w.recipe.Family == Plain {
			n, err := w.blob.Write(p[done:])
			done += n
			w.err = err
			continue
		}
		if w.dataLeft == 0 {
			w.err = w.applyNextRecord()
			if w.err == io.EOF {
				w.err = fmt.Errorf("%w: it ends before the data", errCorruptLayout)
			}
			continue
		}
		part := p[done : done+min(w.dataLeft, len(p)-done)]
		_, w.err = w.encoder.Write(part)
		if w.err == nil {
			w.sum = crc32.Update(w.sum, crc32.IEEETable, part)
			w.size += uint32(len(part))
			w.dataLeft -= len(part)
			done += len(part)
		}
	}
	return done, w.err
}

// Close writes the end of the blob.
func (w *recompressor) Close() error {
	for w.err == nil && w.recipe.Family != Plain {
		w.err = w.applyNextRecord()
		if (w.err == nil && w.dataLeft > 0) || (w.err == io.EOF && w.inMember) {
			w.err = fmt.Errorf("the uncompressed data ends too early: %w", io.ErrUnexpectedEOF)
		}
	}
	if w.err != nil && w.err != io.EOF {
		return w.err
	}
	w.err = io.ErrClosedPipe
	return nil
}

// applyNextRecord reads and executes one layout record. It returns io.EOF at the end of the layout.
func (w *recompressor) applyNextRecord() error {
	op, n, payload, err := w.layout.readRecord()
	if err != nil {
		return err
	}
	if (op == opHeader || op == opRaw) == w.inMember {
		return fmt.Errorf("%w: record %d is out of order", errCorruptLayout, op)
	}
	switch op {
	case opHeader:
		w.inMember = true
		w.sum = 0
		w.size = 0
		if _, err := w.blob.Write(payload); err != nil {
			return err
		}
		if w.encoder != nil {
			w.encoder.Reset(w.blob)
			return nil
		}
		w.encoder, err = w.recipe.newEncoder(w.blob)
		return err
	case opData, opLiteral:
		w.dataLeft = n
		if b, ok := w.encoder.(*blockWriter); ok {
			err = b.beginData(op == opLiteral)
			if err == nil && op == opData && n == 0 {
				err = b.beginTail()
			}
		}
	case opBlock:
		b, ok := w.encoder.(*blockWriter)
		if !ok {
			return fmt.Errorf("%w: blocks where the encoder makes them", errCorruptLayout)
		}
		err = b.endBlock(payload)
	case opEnd:
		w.inMember = false
		if err := w.encoder.Close(); err != nil {
			return err
		}
		trailer := binary.LittleEndian.AppendUint32(nil, w.sum)
		_, err = w.blob.Write(binary.LittleEndian.AppendUint32(trailer, w.size))
	case opRaw:
		_, err = w.blob.Write(payload)
	}
	return err
}

func (r Recipe) newEncoder(w io.Writer) (deflateEncoder, error) {
	if r.Family == Go126 {
		encoder, err := flate126.NewWriter(w, r.Level)
		return &alignedEncoder{encoder: encoder}, err
	}
	b := &blockWriter{blockEncoder: blockEncoder{w: w, headers: headerCoder{recipe: r}}}
	if r.Family == Zlib || r.Family == GNUGzip {
		b.tokenizer = newZlibTokenizer(r, b.addTokens)
		return b, nil
	}
	var err error
	b.tokenizer, err = newKlauspostTokenizer(r, b.addTokens)
	return b, err
}
