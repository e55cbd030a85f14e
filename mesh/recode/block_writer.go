package recode

import (
	"bytes"
	"errors"
	"fmt"
	"io"
)

// errEncoderMismatch means that the recipe matched only the start of the layer.
var errEncoderMismatch = errors.New("the encoder here does not make this layer")

// These errors are allocated once, because an expander meets one with most wrong recipes.
var (
	errMatchCrossesBlock = fmt.Errorf("%w: a match crosses the end of a block", errEncoderMismatch)
	errLiteralHasNoCode  = fmt.Errorf("%w: a literal has no code", errEncoderMismatch)
	errMatchHasNoCode    = fmt.Errorf("%w: a match has no code", errEncoderMismatch)
)

// tokenizer splits uncompressed data into the same LZ77 tokens as the encoders of one family.
type tokenizer interface {
	// write consumes data, and emits the tokens that later data cannot change.
	write(data []byte) error
	// flush emits the tokens for all remaining data. No data may follow.
	flush() error
	// reset prepares for a new stream.
	reset()
}

// blockWriter writes a DEFLATE stream. It takes the tokens from a tokenizer, and the block
// boundaries and Huffman codes from the layout.
type blockWriter struct {
	blockEncoder
	tokenizer tokenizer

	tokens        []token // tokens that are not written yet
	scannedTokens int     // number of tokens that scannedOffset covers
	scannedOffset int64
	inputSize     int64          // uncompressed bytes received so far
	pending       []pendingBlock // ended blocks that wait for their tokens
	pendingBytes  int            // memory used by pending, in bytes
	blockStart    int64          // uncompressed offset at which the current block starts
	sawFinal      bool           // the final block has ended

	isInTail  bool // the tokenizer is flushed, and all further data becomes literals
	isLiteral bool // the current block has no matches
	// queued has the bytes of the pending blocks in order: of each the data, if it has no matches, and
	// then the encoded header. The data of the current block follows if isLiteral is set.
	queued bytes.Buffer

	// A tokenizer is only tested by blocks that are written from its tokens.
	hasWrittenTokens bool
	longestLiteral   int // size of the longest block without matches that was written
}

// pendingBlock is a block whose data has been received. It is written once the tokenizer has emitted
// its tokens.
type pendingBlock struct {
	endOffset               int64 // uncompressed offset of the block's end
	kind                    int
	final                   bool
	isLiteral               bool
	literalSize, headerSize int // bytes in blockWriter.queued
}

// memorySize estimates the block's memory use in bytes.
func (e *pendingBlock) memorySize() int { return 100 + e.headerSize + e.literalSize }

// Memory limits of a blockWriter. Most encoders end a block after at most 65,535 tokens, and emit a
// token within as many more. The klauspost family extends a block as long as its codes fit the data,
// which with pgzip can be a whole chunk.
const (
	fewTokens       = 1 << 13 // up to this number, the buffer of tokens grows gradually
	typicalTokens   = 1 << 16
	maxTokens       = pgzipChunkSize + typicalTokens
	maxPendingBytes = 1 << 20
)

func (b *blockWriter) Reset(w io.Writer) {
	b.w = w
	b.out.reset()
	b.tokens = b.tokens[:0]
	b.scannedTokens = 0
	b.scannedOffset = 0
	b.inputSize = 0
	b.pending = b.pending[:0]
	b.pendingBytes = 0
	b.blockStart = 0
	b.sawFinal = false
	b.isInTail = false
	b.isLiteral = false
	b.hasWrittenTokens = false
	b.longestLiteral = 0
	b.queued.Reset()
	b.tokenizer.reset()
}

func (b *blockWriter) Write(data []byte) (int, error) {
	b.inputSize += int64(len(data))
	if b.isLiteral {
		b.queued.Write(data)
	}
	if b.isInTail {
		literals := make([]token, len(data))
		for i, c := range data {
			literals[i] = token(c)
		}
		return len(data), b.addTokens(literals)
	}
	return len(data), b.tokenizer.write(data)
}

// beginTail ends the search for matches in this stream; see minSearchedSize.
func (b *blockWriter) beginTail() error {
	if b.isInTail {
		return nil
	}
	b.isInTail = true
	return b.tokenizer.flush()
}

// beginData records whether the next piece of data is literal, which means that it is a whole block without
// matches. It fails if literal data would share a block with other data.
func (b *blockWriter) beginData(literal bool) error {
	if b.isLiteral || (literal && b.inputSize > b.blockStart) {
		return fmt.Errorf("%w: more than a whole block", errCorruptLayout)
	}
	b.isLiteral = literal
	return nil
}

// addTokens receives tokens from the tokenizer, and writes the blocks that they complete.
func (b *blockWriter) addTokens(tokens []token) error {
	switch n := len(b.tokens) + len(tokens); {
	case n > maxTokens:
		return fmt.Errorf("%w: a block of more than %d tokens", errCorruptLayout, maxTokens)
	case n > max(cap(b.tokens), typicalTokens): // grow once to the limit; gradual growth would leave several copies in memory
		b.tokens = append(make([]token, 0, maxTokens), b.tokens...)
	case n > max(cap(b.tokens), fewTokens):
		b.tokens = append(make([]token, 0, typicalTokens), b.tokens...)
	}
	b.tokens = append(b.tokens, tokens...)
	return b.writeReadyBlocks()
}

// endBlock ends the current block. payload comes from an opBlock record: the block type and final
// flag, then the encoded header.
func (b *blockWriter) endBlock(payload []byte) error {
	if len(payload) == 0 || payload[0]>>1 > kindDynamic || b.sawFinal {
		return fmt.Errorf("%w: a block that cannot be", errCorruptLayout)
	}
	block := pendingBlock{endOffset: b.inputSize, kind: int(payload[0] >> 1), final: payload[0]&1 == 1, headerSize: len(payload) - 1}
	if b.isLiteral {
		block.isLiteral = true
		block.literalSize = int(b.inputSize - b.blockStart)
	}
	b.queued.Write(payload[1:])
	b.blockStart = b.inputSize
	b.isLiteral = false
	b.sawFinal = block.final
	b.pending = append(b.pending, block)
	b.pendingBytes += block.memorySize()
	if b.pendingBytes > maxPendingBytes {
		return fmt.Errorf("%w: too many blocks wait for their tokens", errCorruptLayout)
	}
	return b.writeReadyBlocks()
}

// writeReadyBlocks writes the pending blocks whose tokens are complete.
func (b *blockWriter) writeReadyBlocks() error {
	for len(b.pending) > 0 {
		block := b.pending[0]
		for b.scannedOffset < block.endOffset && b.scannedTokens < len(b.tokens) {
			b.scannedOffset += int64(b.tokens[b.scannedTokens].uncompressedSize())
			b.scannedTokens++
		}
		if b.scannedOffset < block.endOffset {
			return nil
		}
		if b.scannedOffset > block.endOffset {
			return errMatchCrossesBlock
		}
		if err := b.writeBlock(block, b.tokens[:b.scannedTokens]); err != nil {
			return err
		}
		b.tokens = b.tokens[:copy(b.tokens, b.tokens[b.scannedTokens:])]
		b.scannedTokens = 0
		b.pendingBytes -= block.memorySize()
		b.pending = b.pending[:copy(b.pending, b.pending[1:])]
	}
	return nil
}

func (b *blockWriter) writeBlock(block pendingBlock, tokens []token) error {
	queued := b.queued.Next(block.literalSize + block.headerSize)
	literal, encodedHeader := queued[:block.literalSize], queued[block.literalSize:]
	b.longestLiteral = max(b.longestLiteral, len(literal))
	b.hasWrittenTokens = b.hasWrittenTokens || (!block.isLiteral && len(tokens) > 0)
	b.writeBlockType(block.kind, block.final)
	if block.kind == kindStored {
		return b.writeStoredBlock(literal, len(tokens))
	}
	if block.kind == kindDynamic {
		b.headers.startBlock()
		if block.isLiteral {
			b.headers.countLiterals(literal)
		} else {
			b.headers.countTokens(tokens)
		}
	}
	if err := b.prepareHuffmanCodes(block.kind, encodedHeader); err != nil {
		return err
	}
	if block.isLiteral {
		for _, c := range literal {
			if err := b.writeToken(token(c)); err != nil {
				return err
			}
		}
	} else {
		for _, t := range tokens {
			if err := b.writeToken(t); err != nil {
				return err
			}
		}
	}
	b.writeEndOfBlock()
	return b.flushBytes(block.final)
}

// Close writes the rest of the stream. It does not close w.
func (b *blockWriter) Close() error {
	if err := b.beginTail(); err != nil {
		return err
	}
	if len(b.pending) > 0 || len(b.tokens) > 0 || !b.sawFinal {
		return fmt.Errorf("%w: blocks and data do not end together", errCorruptLayout)
	}
	return nil
}
