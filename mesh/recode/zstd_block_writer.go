package recode

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/klauspost/compress/zstd"
)

// appendZstdSkeleton appends the skeleton of a block: its header and, for a compressed block, the
// headers and tables of both sections and the last FSE states. These are the choices in which the
// versions of klauspost's encoder differ, about 150 bytes.
func appendZstdSkeleton(to, raw []byte, parsed *zstdBlockParser) []byte {
	to = append(to, raw[:zstdBlockHeaderSize]...)
	if parseZstdBlockHeader(raw).kind() != zstdCompressed {
		return to
	}
	to = append(append(to, parsed.literalsHeader...), parsed.sequencesHeader...)
	for _, state := range parsed.lastStates {
		to = binary.LittleEndian.AppendUint16(to, uint16(state))
	}
	return to
}

// zstdBlockWriter rebuilds the blocks of a zstd blob from their data and their skeletons. It finds
// the sequences by running the linked encoder and parsing its output.
type zstdBlockWriter struct {
	encoder  *zstd.Encoder
	encoded  bytes.Buffer    // the encoder's output for the current block
	found    zstdBlockParser // parses encoded
	isFirst  bool            // encoded starts with a frame header
	skeleton zstdBlockParser

	out       bitWriter
	literals  []byte
	inverted  [numSeqFields]fseEncodingTable
	sequences []sequence
}

func newZstdBlockWriter(r Recipe) (w *zstdBlockWriter, err error) {
	w = &zstdBlockWriter{isFirst: true}
	w.encoder, err = zstd.NewWriter(&w.encoded, zstd.WithEncoderLevel(zstd.EncoderLevel(r.Level)), zstd.WithWindowSize(r.Cut),
		zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true), zstd.WithEncoderCRC(false))
	return w, err
}

func (w *zstdBlockWriter) startFrame() {
	w.encoder.Reset(&w.encoded)
	w.found.startFrame()
	w.skeleton.startFrame()
	w.isFirst = true
}

// rebuildBlock returns the zstd block rebuilt from its skeleton and its uncompressed data. The result is
// valid until the next call. If the original encoder found different sequences than w does, the result is
// wrong or nil, but later blocks can still be rebuilt.
func (w *zstdBlockWriter) rebuildBlock(skeleton, data []byte) ([]byte, error) {
	if len(skeleton) < zstdBlockHeaderSize {
		return nil, fmt.Errorf("%w: a zstd block without a header", errCorruptLayout)
	}
	header := parseZstdBlockHeader(skeleton)
	if err := w.findSequences(data, header.isLast()); err != nil {
		return nil, err
	}
	w.out.reset()
	w.out.buf = append(w.out.buf, skeleton[:zstdBlockHeaderSize]...)
	if header.kind() != zstdCompressed {
		return append(w.out.buf, data[:min(len(data), header.bodySize())]...), nil
	}
	p := &w.skeleton
	rest, err := p.readLiteralsHeader(skeleton[zstdBlockHeaderSize:])
	if err == nil {
		rest, err = p.readSequencesHeader(rest)
	}
	if err != nil || len(rest) != 2*numSeqFields {
		return nil, fmt.Errorf("%w: the tables of a zstd block", errCorruptLayout)
	}
	for field := range p.lastStates {
		p.lastStates[field] = uint32(binary.LittleEndian.Uint16(rest[2*field:]))
	}
	if p.numSequences == 0 {
		w.sequences = nil
	}
	if len(w.sequences) != p.numSequences {
		return nil, nil
	}
	w.writeLiterals(data)
	w.out.buf = append(w.out.buf, p.sequencesHeader...)
	if p.numSequences > 0 && !w.writeSequences() {
		return nil, nil
	}
	return w.out.buf, nil
}

// findSequences compresses data as the frame's next block, and stores the block's sequences in w.sequences.
// It leaves w.sequences empty unless the encoder produced exactly one block, and that block is compressed.
func (w *zstdBlockWriter) findSequences(data []byte, isLast bool) error {
	w.encoded.Reset()
	w.sequences = nil
	_, err := w.encoder.Write(data)
	if err == nil && isLast { // the encoder treats a frame of a single block differently
		err = w.encoder.Close()
	} else if err == nil {
		err = w.encoder.Flush()
	}
	b := w.encoded.Bytes()
	if err == nil && w.isFirst && len(b) > 0 {
		var frame zstdFrameHeader
		if frame, err = parseZstdFrameHeader(b); err == nil {
			b = b[frame.size:]
			w.isFirst = false
		}
	}
	for blocks := 0; err == nil && len(b) >= zstdBlockHeaderSize; {
		header := parseZstdBlockHeader(b)
		body := b[zstdBlockHeaderSize:][:header.bodySize()]
		b = b[zstdBlockHeaderSize+len(body):]
		if len(body) == 0 {
			continue
		}
		blocks++
		if header.kind() == zstdCompressed {
			err = w.found.parseBlock(body)
			w.sequences = w.found.sequences
		}
		if blocks > 1 {
			w.sequences = nil
		}
	}
	return err
}

// writeLiterals writes the literals section: the bytes of data that no match covers.
func (w *zstdBlockWriter) writeLiterals(data []byte) {
	literals := w.literals[:0]
	for _, seq := range w.sequences {
		literals = append(literals, data[:seq[seqLiteralLength]]...)
		data = data[seq[seqLiteralLength]+seq[seqMatchLength]:]
	}
	literals = append(literals, data...)
	w.literals = literals
	p, out := &w.skeleton, &w.out
	out.buf = append(out.buf, p.literalsHeader...)
	switch {
	case p.literalsKind < zstdCompressed:
		out.buf = append(out.buf, literals[:min(len(literals), p.literalsSize)]...)
	case !p.hasFourStreams:
		p.huffman.encodeStream(out, literals)
	default:
		jumpTable := len(out.buf)
		out.buf = append(out.buf, make([]byte, jumpTableSize)...)
		for i := range 4 {
			start := len(out.buf)
			p.huffman.encodeStream(out, quarterOf(literals, i))
			if i < 3 {
				binary.LittleEndian.PutUint16(out.buf[jumpTable+2*i:], uint16(len(out.buf)-start))
			}
		}
	}
}

// writeSequences writes the bit stream of the sequences, in the reverse of a decoder's order. It
// reports whether the skeleton's tables can code them.
func (w *zstdBlockWriter) writeSequences() bool {
	tables, states := &w.skeleton.tables, w.skeleton.lastStates
	for field := range tables {
		if int(states[field]) >= len(tables[field].states) {
			return false
		}
		w.inverted[field].buildFromDecodingTable(&tables[field])
	}
	for i, seq := range slices.Backward(w.sequences) {
		var codes [numSeqFields]int
		for field, value := range seq {
			codes[field] = sequenceAlphabets[field].findCode(value)
		}
		for k := numSeqFields - 1; k >= 0 && i < len(w.sequences)-1; k-- {
			field := stateUpdateOrder[k]
			previous := uint32(w.inverted[field][codes[field]][states[field]])
			if previous == 0 {
				return false
			}
			s := tables[field].states[previous-1]
			w.out.writeBits(uint64(states[field]-uint32(s.baseline)), int(s.numBits))
			states[field] = previous - 1
		}
		for k := numSeqFields - 1; k >= 0; k-- {
			field := extraBitsOrder[k]
			alphabet, code := &sequenceAlphabets[field], codes[field]
			w.out.writeBits(uint64(seq[field]-alphabet.baselines[code]), int(alphabet.extraBits[code]))
		}
	}
	for field := numSeqFields - 1; field >= 0; field-- {
		w.out.writeBits(uint64(states[field]), int(tables[field].log))
	}
	w.out.endReverseStream()
	return true
}

// findCode returns the code whose range includes value.
func (a *sequenceAlphabet) findCode(value uint32) int {
	if small := value - a.baselines[0]; small < uint32(len(a.baselines)) && a.baselines[small] == value {
		return int(small)
	}
	code, isBaseline := slices.BinarySearch(a.baselines, value)
	if !isBaseline {
		code--
	}
	return code
}
