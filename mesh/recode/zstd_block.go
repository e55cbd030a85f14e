package recode

import (
	"encoding/binary"
	"slices"
)

// This file parses the blocks of Zstandard, RFC 8878 section 3.1.1.2.

const (
	zstdBlockHeaderSize = 3
	maxZstdBlockSize    = 128 << 10 // before and after decompression
)

// Types of blocks, and of literals sections.
const (
	zstdRaw = iota
	zstdRLE
	zstdCompressed
	zstdTreeless // literals that use the previous Huffman code
)

// The three values of a sequence, in the order of their tables.
const (
	seqLiteralLength = iota
	seqOffset
	seqMatchLength
	numSeqFields
)

// sequence is a run of literals followed by a match. Its offset is as stored: 1 to 3 name a recent
// offset, and higher values are the distance plus 3.
type sequence [numSeqFields]uint32

// sequenceAlphabet describes the codes for one value of a sequence. A code stands for its baseline
// plus extra bits.
type sequenceAlphabet struct {
	baselines     []uint32
	extraBits     []uint8
	maxLog        uint8
	defaultLog    uint8
	defaultCounts []int16
}

func newSequenceAlphabet(first uint32, extraBits []uint8, maxLog, defaultLog uint8, defaultCounts []int16) sequenceAlphabet {
	a := sequenceAlphabet{nil, extraBits, maxLog, defaultLog, defaultCounts}
	for _, n := range extraBits {
		a.baselines = append(a.baselines, first)
		first += 1 << n
	}
	return a
}

var sequenceAlphabets = [numSeqFields]sequenceAlphabet{
	seqLiteralLength: newSequenceAlphabet(0,
		append(make([]uint8, 16), 1, 1, 1, 1, 2, 2, 3, 3, 4, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16), 9, 6,
		[]int16{4, 3, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 1, 1, 1, 2, 2, 2, 2, 2, 2, 2, 2, 2, 3, 2, 1, 1, 1, 1, 1, -1, -1, -1, -1}),
	seqOffset: newSequenceAlphabet(1,
		[]uint8{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31}, 8, 5,
		slices.Concat(slices.Repeat([]int16{1}, 6), []int16{2, 2, 2}, slices.Repeat([]int16{1}, 15), slices.Repeat([]int16{-1}, 5))),
	seqMatchLength: newSequenceAlphabet(3,
		append(make([]uint8, 32), 1, 1, 1, 1, 2, 2, 3, 3, 4, 4, 5, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16), 9, 6,
		slices.Concat([]int16{1, 4, 3, 2, 2, 2, 2, 2, 2}, slices.Repeat([]int16{1}, 37), slices.Repeat([]int16{-1}, 7))),
}

// zstdBlockHeader is the 3-byte header of a block.
type zstdBlockHeader uint32

func parseZstdBlockHeader(b []byte) zstdBlockHeader { return zstdBlockHeader(bitsAt(b, 0, 24)) }

func (h zstdBlockHeader) isLast() bool { return h&1 == 1 }
func (h zstdBlockHeader) kind() int    { return int(h >> 1 & 3) }
func (h zstdBlockHeader) size() int    { return int(h >> 3) }

// bodySize returns the number of bytes that follow the header.
func (h zstdBlockHeader) bodySize() int {
	if h.kind() == zstdRLE {
		return 1
	}
	return h.size()
}

// zstdBlockParser parses the compressed blocks of one frame, in order: a block may use the tables of
// an earlier one. The other fields describe the latest block.
type zstdBlockParser struct {
	huffman literalCode
	tables  [numSeqFields]fseTable

	literalsKind    int
	numLiterals     int
	hasFourStreams  bool
	literalsSize    int    // bytes of the literals after literalsHeader
	literalsHeader  []byte // with the description of the Huffman code
	literalsBody    []byte
	numSequences    int
	sequencesHeader []byte // with the descriptions of the FSE tables
	sequences       []sequence
	lastStates      [numSeqFields]uint32 // FSE states of the last sequence, which an encoder may choose freely
}

func (p *zstdBlockParser) startFrame() {
	p.huffman.maxLength = 0
	for i := range p.tables {
		p.tables[i].states = p.tables[i].states[:0]
	}
}

// parseBlock parses the body of a compressed block. It decodes the sequences, but not the literals.
func (p *zstdBlockParser) parseBlock(body []byte) error {
	rest, err := p.readLiteralsHeader(body)
	if err != nil {
		return err
	}
	if p.literalsSize > len(rest) {
		return corruptZstd("size of the literals")
	}
	p.literalsBody = rest[:p.literalsSize]
	if rest, err = p.readSequencesHeader(rest[p.literalsSize:]); err != nil {
		return err
	}
	return p.decodeSequences(rest)
}

// readLiteralsHeader parses the start of a literals section, and returns the rest of b.
func (p *zstdBlockParser) readLiteralsHeader(b []byte) (rest []byte, err error) {
	p.literalsKind = int(bitsAt(b, 0, 2))
	sizeFormat := bitsAt(b, 2, 2)
	headerBits := 0
	if p.literalsKind < zstdCompressed {
		start, width := [4]int{3, 4, 3, 4}[sizeFormat], [4]int{5, 12, 5, 20}[sizeFormat]
		p.numLiterals = int(bitsAt(b, start, width))
		headerBits = start + width
		p.literalsSize = p.numLiterals
		if p.literalsKind == zstdRLE {
			p.literalsSize = 1
		}
	} else {
		width := [4]int{10, 10, 14, 18}[sizeFormat]
		p.numLiterals, p.literalsSize, headerBits = int(bitsAt(b, 4, width)), int(bitsAt(b, 4+width, width)), 4+2*width
		p.hasFourStreams = sizeFormat > 0
	}
	if headerBits > 8*len(b) || p.numLiterals > maxZstdBlockSize {
		return nil, corruptZstd("literals header")
	}
	rest = b[headerBits/8:]
	if p.literalsKind == zstdCompressed {
		before := len(rest)
		if rest, err = p.huffman.readDescription(rest); err != nil {
			return nil, err
		}
		p.literalsSize -= before - len(rest)
	}
	if p.literalsSize < 0 || (p.literalsKind == zstdTreeless && p.huffman.maxLength == 0) {
		return nil, corruptZstd("literals header")
	}
	p.literalsHeader = b[:len(b)-len(rest)]
	return rest, nil
}

// readSequencesHeader parses the start of a sequences section, and returns the rest of b.
func (p *zstdBlockParser) readSequencesHeader(b []byte) (rest []byte, err error) {
	n := int(bitsAt(b, 0, 8))
	size := 1
	if n == 255 {
		n = int(bitsAt(b, 8, 16)) + 0x7f00
		size = 3
	} else if n >= 128 {
		n = (n-128)<<8 + int(bitsAt(b, 8, 8))
		size = 2
	}
	p.numSequences = n
	if n > 0 {
		size++ // the modes of the tables
	}
	if size > len(b) {
		return nil, corruptZstd("sequences header")
	}
	rest = b[size:]
	for field := 0; field < numSeqFields && n > 0; field++ {
		if rest, err = p.readSequenceTable(field, b[size-1]>>(6-2*field)&3, rest); err != nil {
			return nil, err
		}
	}
	p.sequencesHeader = b[:len(b)-len(rest)]
	return rest, nil
}

func (p *zstdBlockParser) readSequenceTable(field int, mode byte, b []byte) ([]byte, error) {
	const predefined, single, described, repeated = 0, 1, 2, 3
	table, alphabet := &p.tables[field], &sequenceAlphabets[field]
	switch {
	case mode == predefined:
		table.build(alphabet.defaultLog, alphabet.defaultCounts)
		return b, nil
	case mode == single && len(b) > 0 && int(b[0]) < len(alphabet.extraBits):
		table.log, table.states = 0, append(table.states[:0], fseState{symbol: b[0]})
		return b[1:], nil
	case mode == described:
		return table.readDescription(b, alphabet.maxLog, len(alphabet.extraBits))
	case mode == repeated && len(table.states) > 0:
		return b, nil
	}
	return nil, corruptZstd("sequence table")
}

// The orders in which a decoder reads the extra bits of a sequence, and updates its states.
var (
	extraBitsOrder   = [numSeqFields]int{seqOffset, seqMatchLength, seqLiteralLength}
	stateUpdateOrder = [numSeqFields]int{seqLiteralLength, seqMatchLength, seqOffset}
)

func (p *zstdBlockParser) decodeSequences(stream []byte) error {
	p.sequences = p.sequences[:0]
	p.lastStates = [numSeqFields]uint32{}
	if p.numSequences == 0 {
		return nil
	}
	in, err := newReverseBitReader(stream)
	if err != nil {
		return err
	}
	states := &p.lastStates
	for field := range states {
		states[field] = in.read(p.tables[field].log)
	}
	for i := 0; i < p.numSequences && in.left >= 0; i++ {
		if i > 0 {
			for _, field := range stateUpdateOrder {
				s := p.tables[field].states[states[field]]
				states[field] = uint32(s.baseline) + in.read(s.numBits)
			}
		}
		var seq sequence
		for _, field := range extraBitsOrder {
			alphabet, code := &sequenceAlphabets[field], p.tables[field].states[states[field]].symbol
			seq[field] = alphabet.baselines[code] + in.read(alphabet.extraBits[code])
		}
		p.sequences = append(p.sequences, seq)
	}
	if in.left != 0 {
		return corruptZstd("size of the sequences")
	}
	return nil
}

// decodeLiterals returns the literals of the latest block, in the memory of buf.
func (p *zstdBlockParser) decodeLiterals(buf []byte) ([]byte, error) {
	literals, body := slices.Grow(buf[:0], p.numLiterals)[:p.numLiterals], p.literalsBody
	switch {
	case p.literalsKind == zstdRaw:
		copy(literals, body)
		return literals, nil
	case p.literalsKind == zstdRLE:
		fillBytes(literals, body[0])
		return literals, nil
	case !p.hasFourStreams:
		return literals, p.huffman.decodeStream(literals, body)
	case len(body) < jumpTableSize:
		return nil, corruptZstd("jump table")
	}
	streams := body[jumpTableSize:]
	for i := range 4 {
		size := len(streams)
		if i < 3 {
			size = min(size, int(binary.LittleEndian.Uint16(body[2*i:])))
		}
		if err := p.huffman.decodeStream(quarterOf(literals, i), streams[:size]); err != nil {
			return nil, err
		}
		streams = streams[size:]
	}
	return literals, nil
}

// jumpTableSize is the size of the table that gives the sizes of the first three literal streams.
const jumpTableSize = 6

// quarterOf returns the literals of the i-th of four streams.
func quarterOf(literals []byte, i int) []byte {
	n := (len(literals) + 3) / 4
	return literals[min(i*n, len(literals)):min((i+1)*n, len(literals))]
}

func fillBytes(b []byte, value byte) {
	for i := range b {
		b[i] = value
	}
}
