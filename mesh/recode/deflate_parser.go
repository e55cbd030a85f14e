package recode

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

var errCorruptDeflate = errors.New("deflate: the stream is broken")

// These errors are allocated once, because an expander meets one at nearly every false signature.
var (
	errStoredLength    = fmt.Errorf("%w: a stored block has an invalid length", errCorruptDeflate)
	errBlockType       = fmt.Errorf("%w: unknown block type", errCorruptDeflate)
	errTooManyCodes    = fmt.Errorf("%w: too many codes", errCorruptDeflate)
	errCodeLengthCode  = fmt.Errorf("%w: a code length has an invalid code", errCorruptDeflate)
	errNothingToRepeat = fmt.Errorf("%w: the code lengths start with a repetition", errCorruptDeflate)
	errCodeLengthCount = fmt.Errorf("%w: wrong number of code lengths", errCorruptDeflate)
	errNoEndOfBlock    = fmt.Errorf("%w: a block has no code for its end", errCorruptDeflate)
	errInvalidCode     = fmt.Errorf("%w: invalid code", errCorruptDeflate)
	errMatchBeforeData = fmt.Errorf("%w: a match starts before the data", errCorruptDeflate)
)

// deflateParser parses a DEFLATE stream into tokens and blocks, without expanding matches. The
// caller feeds it input in pieces of any size, whenever next returns needMore.
type deflateParser struct {
	tokens []token   // valid after next has returned gotTokens
	block  blockInfo // the current or most recent block
	// keepsAliases makes the parser return aliasOfMaxMatch, which is no real length, where the stream has it.
	keepsAliases bool

	in          []byte // current input; consumed up to pos
	pos         int
	isLastInput bool // in is the end of the stream
	acc         uint64
	n           int // number of bits in acc; negative after a read past the end of the stream

	state             int
	storedLeft        int // bytes remaining in the current stored block
	literal, distance huffmanDecoder
}

// blockInfo holds everything about a block except its tokens.
type blockInfo struct {
	kind   int
	final  bool
	header blockHeader // valid for dynamic blocks only
	// padding has the ignored bits before the length of a stored block, or after another block that is final.
	padding byte
}

// Results of deflateParser.next.
const (
	needMore  = iota // more input is needed
	gotTokens        // a batch of tokens is ready
	gotBlock         // a block has ended
	gotEnd           // the final block has ended
)

const (
	atHeader = iota
	inCodes
	inStored
	atBlockEnd
)

const (
	tokenBatch    = 4096
	maxHeaderSize = 600 // upper bound for a block header, in bytes
)

func (f *deflateParser) reset() {
	f.in = nil
	f.pos = 0
	f.isLastInput = false
	f.acc = 0
	f.n = 0
	f.state = atHeader
	f.block.final = false
	if f.tokens == nil {
		f.tokens = make([]token, 0, tokenBatch)
	}
}

// feed sets the next input. It must start with the bytes that releaseInput reported as not consumed.
func (f *deflateParser) feed(in []byte, last bool) { f.in, f.pos, f.isLastInput = in, 0, last }

// releaseInput drops the current input, and returns how many of its bytes were consumed.
func (f *deflateParser) releaseInput() int {
	if f.n >= 0 {
		f.pos -= f.n / 8
		f.n %= 8
		f.acc &= 1<<f.n - 1
	}
	f.in = nil
	return f.pos
}

// next parses until it has tokens, reaches the end of a block, or needs input. After needMore the
// caller must call feed, unless the stream has ended between two blocks.
func (f *deflateParser) next() (int, error) {
	if f.state == atBlockEnd {
		f.state = atHeader
		if f.block.final {
			f.block.padding = byte(f.acc & (1<<(f.n%8) - 1))
		}
		return gotBlock, nil
	}
	if f.state == atHeader {
		if f.block.final {
			return gotEnd, nil
		}
		if left := len(f.in) - f.pos + max(f.n, 0)/8; left == 0 || (!f.isLastInput && left < maxHeaderSize) {
			return needMore, nil
		}
		if err := f.readBlockHeader(); err != nil {
			return 0, err
		}
	}
	if f.state == inStored {
		return f.readStoredTokens()
	}
	return f.decodeTokens()
}

// parseStream parses a whole stream after reset, and leaves in at the byte that follows it. It calls addTokens for
// each batch of tokens, and endBlock after each block.
func (f *deflateParser) parseStream(in *bufio.Reader, addTokens func([]token) error, endBlock func() error) error {
	for {
		event, err := f.next()
		if err != nil {
			return err
		}
		switch event {
		case needMore:
			err = f.feedFrom(in)
		case gotTokens:
			err = addTokens(f.tokens)
		case gotBlock:
			err = endBlock()
		case gotEnd:
			_, err = in.Discard(f.releaseInput())
			return err
		}
		if err != nil {
			return err
		}
	}
}

// feedFrom discards the consumed bytes of in, and feeds the parser those that follow.
func (f *deflateParser) feedFrom(in *bufio.Reader) error {
	if f.isLastInput {
		return io.ErrUnexpectedEOF
	}
	if _, err := in.Discard(f.releaseInput()); err != nil {
		return err
	}
	piece, err := in.Peek(in.Size())
	if err != nil && err != io.EOF {
		return err
	}
	f.feed(piece, err == io.EOF)
	return nil
}

// readBits returns the next k bits, at most 16. Past the end of the stream they are zeros.
func (f *deflateParser) readBits(k int) uint32 {
	for f.n < k && f.pos < len(f.in) {
		f.acc |= uint64(f.in[f.pos]) << f.n
		f.pos++
		f.n += 8
	}
	v := uint32(f.acc & (1<<k - 1))
	f.acc >>= k
	f.n -= k
	return v
}

func (f *deflateParser) readBlockHeader() error {
	f.block.final = f.readBits(1) == 1
	f.block.kind = int(f.readBits(2))
	f.block.padding = 0
	f.state = inCodes
	switch f.block.kind {
	case kindStored:
		f.block.padding = byte(f.readBits(max(f.n, 0) % 8))
		n := f.readBits(16)
		if n^f.readBits(16) != 0xffff {
			return errStoredLength
		}
		f.storedLeft = int(n)
		f.state = inStored
	case kindFixed:
		if err := f.literal.buildTable(fixedLengths[:288]); err != nil {
			return err
		}
		return f.distance.buildTable(fixedLengths[288:])
	case kindDynamic:
		literals, distances, err := f.readCodeLengths()
		if err != nil {
			return err
		}
		if err := f.literal.buildTable(literals); err != nil {
			return err
		}
		return f.distance.buildTable(distances)
	default:
		return errBlockType
	}
	return nil
}

// readCodeLengths parses the header of a dynamic block.
func (f *deflateParser) readCodeLengths() (litLengths, distLengths []uint8, err error) {
	h := &f.block.header
	h.numLitLen, h.numDist, h.numCodeLen = int(f.readBits(5))+257, int(f.readBits(5))+1, int(f.readBits(4))+4
	if h.numLitLen > numLitLenSymbols || h.numDist > numDistSymbols {
		return nil, nil, errTooManyCodes
	}
	clear(h.codeLenLengths[:])
	for _, k := range codeLengthOrder[:h.numCodeLen] {
		h.codeLenLengths[k] = uint8(f.readBits(3))
	}
	if err := f.literal.buildTable(h.codeLenLengths[:]); err != nil {
		return nil, nil, err
	}
	var all [numLitLenSymbols + numDistSymbols]uint8
	n := h.numLitLen + h.numDist
	h.runs = h.runs[:0]
	for at := 0; at < n; {
		f.refillBits()
		e := f.literal.lookup(f.acc)
		if e == 0 {
			return nil, nil, errCodeLengthCode
		}
		f.readBits(int(e & 0xff))
		s := lengthRun{symbol: uint8(e >> 8)}
		s.extra = uint8(f.readBits(int(runExtraBits[s.symbol])))
		value := s.symbol
		repeat := max(1, int(runMinRepeat[s.symbol])+int(s.extra))
		switch {
		case value == 16 && at == 0:
			return nil, nil, errNothingToRepeat
		case value == 16:
			value = all[at-1]
		case value > 16:
			value = 0
		}
		if at+repeat > n || f.n < 0 {
			return nil, nil, errCodeLengthCount
		}
		for ; repeat > 0; repeat-- {
			all[at] = value
			at++
		}
		h.runs = append(h.runs, s)
	}
	if all[endOfBlock] == 0 {
		return nil, nil, errNoEndOfBlock
	}
	clear(h.lengths[:])
	copy(h.lengths[:], all[:h.numLitLen])
	copy(h.lengths[numLitLenSymbols:], all[h.numLitLen:n])
	litLengths, distLengths = h.storedLengths()
	return litLengths, distLengths, nil
}

// refillBits loads as many whole input bytes into acc as fit.
func (f *deflateParser) refillBits() {
	for f.n <= 56 && f.pos < len(f.in) {
		f.acc |= uint64(f.in[f.pos]) << f.n
		f.pos++
		f.n += 8
	}
}

func (f *deflateParser) readStoredTokens() (int, error) {
	f.tokens = f.tokens[:0]
	for f.storedLeft > 0 && len(f.tokens) < cap(f.tokens) && (f.n > 0 || f.pos < len(f.in)) {
		f.tokens = append(f.tokens, token(f.readBits(8)))
		f.storedLeft--
	}
	switch {
	case len(f.tokens) > 0:
		return gotTokens, nil
	case f.storedLeft > 0 && f.isLastInput:
		return 0, io.ErrUnexpectedEOF
	case f.storedLeft > 0:
		return needMore, nil
	}
	f.state = atHeader
	return gotBlock, nil
}

// decodeTokens decodes a batch of tokens from a Huffman block. This is the hot loop.
func (f *deflateParser) decodeTokens() (int, error) {
	ts := f.tokens[:0]
	for len(ts) < cap(ts) {
		if f.n < 48 { // a token has at most 48 bits
			if len(f.in)-f.pos >= 8 {
				f.acc |= binary.LittleEndian.Uint64(f.in[f.pos:]) << f.n
				f.pos += (63 - f.n) >> 3
				f.n |= 56
			} else if f.refillBits(); f.n < 48 && !f.isLastInput {
				break
			}
		}
		e := f.literal.lookup(f.acc)
		if e == 0 {
			return 0, f.invalidCodeError()
		}
		f.acc >>= e & 0xff
		f.n -= int(e & 0xff)
		symbol := int(e >> 8)
		if symbol < endOfBlock {
			ts = append(ts, token(symbol))
			continue
		}
		if f.n < 0 {
			return 0, io.ErrUnexpectedEOF
		}
		if symbol == endOfBlock {
			f.state = atBlockEnd
			break
		}
		symbol -= endOfBlock + 1
		if symbol >= len(lengthBase) {
			return 0, f.invalidCodeError()
		}
		extra := lengthExtra[symbol]
		length := int(lengthBase[symbol]) + int(f.acc&(1<<extra-1))
		f.acc >>= extra
		f.n -= int(extra)
		if length == maxMatch && extra > 0 && f.keepsAliases {
			length = aliasOfMaxMatch
		}

		e = f.distance.lookup(f.acc)
		if e == 0 || e>>8 >= numDistSymbols {
			return 0, f.invalidCodeError()
		}
		f.acc >>= e & 0xff
		extra = distanceExtra[e>>8]
		distance := int(distanceBase[e>>8]) + int(f.acc&(1<<extra-1))
		f.acc >>= extra
		f.n -= int(e&0xff) + int(extra)
		ts = append(ts, matchToken(length, distance))
	}
	f.tokens = ts
	switch {
	case f.n < 0:
		return 0, io.ErrUnexpectedEOF
	case len(ts) > 0:
		return gotTokens, nil
	case f.state == atBlockEnd:
		return f.next()
	}
	return needMore, nil
}

// invalidCodeError returns the error for bits that match no code: the stream is truncated or
// corrupt.
func (f *deflateParser) invalidCodeError() error {
	if f.n <= 0 {
		return io.ErrUnexpectedEOF
	}
	return errInvalidCode
}
