package recode

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

var errCorruptTokens = errors.New("the token stream is broken")

// tokenDecoder turns a token stream back into its blob. The stream comes from another machine, so the decoder
// checks every size, and holds one segment at a time. See token_format.go.
type tokenDecoder struct {
	blockEncoder
	sizeField []byte // the bytes so far of the next segment's size
	size      int    // of the segment that is arriving; 0 until its size is complete
	segment   []byte
	tokens    []token
	isInBlock bool // the last segment has not ended its block
	err       error
}

func (d *tokenDecoder) Write(p []byte) (int, error) {
	done := 0
	for d.err == nil && done < len(p) {
		if d.size == 0 {
			d.err = d.addSizeByte(p[done])
			done++
			continue
		}
		n := min(len(p)-done, d.size-len(d.segment))
		d.segment = append(d.segment, p[done:done+n]...)
		done += n
		if len(d.segment) == d.size {
			d.err = d.decodeSegment(d.segment)
			d.segment = d.segment[:0]
			d.size = 0
		}
	}
	return done, d.err
}

// Close fails if the stream ends within a segment or a block. It does not close the blob.
func (d *tokenDecoder) Close() error {
	if d.err != nil {
		return d.err
	}
	d.err = io.ErrClosedPipe
	if d.size > 0 || len(d.sizeField) > 0 || d.isInBlock || d.out.n > 0 {
		return fmt.Errorf("%w: it ends too early", errCorruptTokens)
	}
	return nil
}

func (d *tokenDecoder) addSizeByte(c byte) error {
	d.sizeField = append(d.sizeField, c)
	size, n := binary.Uvarint(d.sizeField)
	if n == 0 && len(d.sizeField) < binary.MaxVarintLen32 {
		return nil
	}
	if size == 0 || size > maxSegmentSize {
		return fmt.Errorf("%w: a segment of %d bytes", errCorruptTokens, size)
	}
	d.size = int(size)
	d.sizeField = d.sizeField[:0]
	return nil
}

func (d *tokenDecoder) decodeSegment(segment []byte) error {
	flags, body := segment[0], segment[1:]
	var padding byte
	if flags&segmentHasPadding != 0 {
		if len(body) == 0 {
			return fmt.Errorf("%w: a segment lacks its padding", errCorruptTokens)
		}
		padding, body = body[0], body[1:]
	}
	switch kind := int(flags & segmentKindMask); {
	case kind == kindFixed, kind == kindDynamic:
		return d.decodeHuffmanSegment(flags, padding, body)
	case d.isInBlock, kind == kindRaw && d.out.n > 0:
		return fmt.Errorf("%w: a segment is out of order", errCorruptTokens)
	case kind == kindRaw:
		_, err := d.w.Write(body)
		return err
	}
	d.writeBlockType(kindStored, flags&segmentIsFinal != 0)
	if err := d.writePadding(padding); err != nil {
		return err
	}
	return d.writeStoredBlock(body, 0)
}

func (d *tokenDecoder) decodeHuffmanSegment(flags, padding byte, body []byte) (err error) {
	kind := int(flags & segmentKindMask)
	var header []byte
	if kind == kindDynamic && !d.isInBlock {
		size, n := binary.Uvarint(body)
		if n <= 0 || size > uint64(len(body)-n) {
			return fmt.Errorf("%w: a header exceeds its segment", errCorruptTokens)
		}
		header, body = body[n:n+int(size)], body[n+int(size):]
	}
	if d.tokens, err = parseSequences(d.tokens[:0], body); err != nil {
		return err
	}
	if !d.isInBlock {
		d.writeBlockType(kind, flags&segmentIsFinal != 0)
		if kind == kindDynamic {
			d.headers.predictHeader(flags, d.tokens)
		}
		if err := d.prepareHuffmanCodes(kind, header); err != nil {
			return err
		}
	}
	for _, t := range d.tokens {
		if err := d.writeToken(t); err != nil {
			return err
		}
	}
	d.isInBlock = flags&segmentIsUnended != 0
	if !d.isInBlock {
		d.writeEndOfBlock()
	}
	if !d.isInBlock && flags&segmentIsFinal != 0 {
		if err := d.writePadding(padding); err != nil {
			return err
		}
	}
	return d.flushBytes(false)
}

// writePadding fills the current byte of the output with the given bits.
func (d *tokenDecoder) writePadding(padding byte) error {
	bits := (8 - d.out.n) % 8
	if padding>>bits != 0 {
		return fmt.Errorf("%w: its padding exceeds %d bits", errCorruptTokens, bits)
	}
	d.out.writeBits(uint64(padding), bits)
	return nil
}

var errCorruptSequence = fmt.Errorf("%w: a sequence is cut off or out of range", errCorruptTokens)

// parseSequences appends the tokens in b, the result of appendSequences, to tokens.
func parseSequences(tokens []token, b []byte) ([]token, error) {
	for len(b) > 0 {
		run := int(b[0] >> matchBits)
		length := int(b[0]&(1<<matchBits-1)) + matchBias
		b = b[1:]
		if run == longLiteralRun {
			more, n := binary.Uvarint(b)
			if n <= 0 || more > maxSegmentTokens {
				return nil, errCorruptSequence
			}
			run += int(more)
			b = b[n:]
		}
		if run > len(b) || len(tokens)+run > maxSegmentTokens {
			return nil, errCorruptSequence
		}
		for _, c := range b[:run] {
			tokens = append(tokens, token(c))
		}
		b = b[run:]
		if length == matchBias && len(b) == 0 {
			break
		}
		if length == longMatch && len(b) > 0 {
			length += int(b[0])
			b = b[1:]
		}
		if length == matchBias || length > aliasOfMaxMatch || len(b) < 2 {
			return nil, errCorruptSequence
		}
		distance := int(binary.LittleEndian.Uint16(b))
		if distance == 0 || distance > windowSize {
			return nil, errCorruptSequence
		}
		tokens = append(tokens, matchToken(length, distance))
		b = b[2:]
	}
	return tokens, nil
}
