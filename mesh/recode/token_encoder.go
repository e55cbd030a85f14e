package recode

import (
	"bufio"
	"encoding/binary"
	"io"
)

// TokenStream returns a layer of any gzip encoder with only its Huffman coding undone. It is the base for the recipe
// of Tokens. Bytes that are not gzip stay as they are. The reader does not verify gzip's checksums, and closing it
// does not close blob.
func TokenStream(blob io.Reader) io.ReadCloser {
	return newPullReader(func(w io.Writer) error {
		buffered := bufio.NewWriterSize(w, maxRecordSize) // each gzip member has several tiny segments
		if err := writeTokenStream(buffered, blob); err != nil {
			return err
		}
		return buffered.Flush()
	})
}

// tokenEncoder writes the token stream of a blob. See token_format.go.
type tokenEncoder struct {
	in      *bufio.Reader
	w       io.Writer
	parser  deflateParser
	headers headerCoder

	tokens    []token // of the current segment
	isInBlock bool    // a segment of the current block has been written
	header    []byte  // the shortest encoding of the current block's header
	segment   []byte
}

func writeTokenStream(w io.Writer, blob io.Reader) error {
	e := &tokenEncoder{in: bufio.NewReaderSize(blob, maxRecordSize), w: w, parser: deflateParser{keepsAliases: true}}
	for hasGzipMagic(e.in) {
		if err := e.encodeMember(); err != nil {
			return err
		}
	}
	return e.copyRest()
}

// copyRest writes the bytes after the last gzip member as raw segments.
func (e *tokenEncoder) copyRest() error {
	for {
		piece, err := e.in.Peek(e.in.Size())
		if err != nil && err != io.EOF {
			return err
		}
		if len(piece) == 0 {
			return nil
		}
		if err := e.writeRaw(piece); err != nil {
			return err
		}
		_, _ = e.in.Discard(len(piece)) // these bytes are buffered
	}
}

func (e *tokenEncoder) encodeMember() error {
	header, err := readGzipHeader(e.in, maxTokenHeaderSize)
	if err != nil {
		return err
	}
	if err := e.writeRaw(header); err != nil {
		return err
	}
	e.parser.reset()
	if err := e.parser.parseStream(e.in, e.addTokens, func() error { return e.writeTokens(true) }); err != nil {
		return err
	}
	var trailer [gzipTrailerSize]byte
	if _, err := io.ReadFull(e.in, trailer[:]); err != nil {
		return noEOF(err)
	}
	return e.writeRaw(trailer[:])
}

// addTokens collects tokens. Where it ends a segment does not depend on the sizes of the batches.
func (e *tokenEncoder) addTokens(tokens []token) error {
	if room := maxSegmentTokens - len(e.tokens); len(tokens) > room {
		e.tokens = append(e.tokens, tokens[:room]...)
		tokens = tokens[room:]
		if err := e.writeTokens(false); err != nil {
			return err
		}
	}
	e.tokens = append(e.tokens, tokens...)
	return nil
}

// writeTokens writes the collected tokens as a segment of the parser's current block.
func (e *tokenEncoder) writeTokens(endsBlock bool) error {
	block := &e.parser.block
	flags := byte(block.kind)
	if block.final {
		flags |= segmentIsFinal
	}
	if !endsBlock {
		flags |= segmentIsUnended
	}
	e.segment = append(e.segment[:0], flags)
	if endsBlock && block.padding != 0 {
		e.segment[0] |= segmentHasPadding
		e.segment = append(e.segment, block.padding)
	}
	if block.kind == kindDynamic && !e.isInBlock {
		e.segment[0] |= e.encodeHeader()
		e.segment = binary.AppendUvarint(e.segment, uint64(len(e.header)))
		e.segment = append(e.segment, e.header...)
	}
	if block.kind == kindStored {
		e.segment = appendLiterals(e.segment, e.tokens)
	} else {
		e.segment = appendSequences(e.segment, e.tokens)
	}
	e.tokens = e.tokens[:0]
	e.isInBlock = !endsBlock
	return e.writeSegment()
}

// encodeHeader sets e.header with the better of the two predictions, and returns the segment flags that select it.
func (e *tokenEncoder) encodeHeader() (flags byte) {
	e.headers.predictHeader(0, e.tokens)
	e.header = append(e.header[:0], e.headers.encode(&e.parser.block.header)...)
	if len(e.header) <= 1 {
		return 0
	}
	e.headers.predictHeader(segmentIsUnlikeZlib, e.tokens)
	other := e.headers.encode(&e.parser.block.header)
	if len(other) >= len(e.header) {
		return 0
	}
	e.header = append(e.header[:0], other...)
	return segmentIsUnlikeZlib
}

func (e *tokenEncoder) writeRaw(data []byte) error {
	e.segment = append(e.segment[:0], kindRaw)
	e.segment = append(e.segment, data...)
	return e.writeSegment()
}

func (e *tokenEncoder) writeSegment() error {
	var size [binary.MaxVarintLen32]byte
	if _, err := e.w.Write(binary.AppendUvarint(size[:0], uint64(len(e.segment)))); err != nil {
		return err
	}
	_, err := e.w.Write(e.segment)
	return err
}

func appendLiterals(b []byte, literals []token) []byte {
	for _, t := range literals {
		b = append(b, byte(t))
	}
	return b
}

func appendSequences(b []byte, tokens []token) []byte {
	for len(tokens) > 0 {
		run := 0
		for run < len(tokens) && tokens[run].isLiteral() {
			run++
		}
		first := len(b)
		b = append(b, byte(min(run, longLiteralRun))<<matchBits)
		if run >= longLiteralRun {
			b = binary.AppendUvarint(b, uint64(run-longLiteralRun))
		}
		b = appendLiterals(b, tokens[:run])
		if run == len(tokens) {
			break
		}
		match := tokens[run]
		b[first] |= byte(min(match.length(), longMatch) - matchBias)
		if match.length() >= longMatch {
			b = append(b, byte(match.length()-longMatch))
		}
		b = binary.LittleEndian.AppendUint16(b, uint16(match.distance()))
		tokens = tokens[run+1:]
	}
	return b
}
