package recode

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
)

const (
	zstdMagic          = 0xfd2fb528
	zstdSkippableMagic = 0x184d2a50 // the lowest four bits may vary
	maxZstdHeaderSize  = 18
)

// hasZstdMagic reports whether b starts with a zstd frame, which may be a skippable one.
func hasZstdMagic(b []byte) bool {
	magic := bitsAt(b, 0, 32)
	return magic == zstdMagic || magic&^15 == zstdSkippableMagic
}

// zstdFrameHeader is the header of a frame, RFC 8878 section 3.1.1.1.
type zstdFrameHeader struct {
	size            int // bytes, including the magic number
	window          int64
	isSingleSegment bool // the window is the size of the content
	hasChecksum     bool
}

// parseZstdFrameHeader parses the header at the start of b. It returns ErrUnknown for a frame that
// this package cannot decompress.
func parseZstdFrameHeader(b []byte) (h zstdFrameHeader, err error) {
	flags := bitsAt(b, 32, 8)
	h = zstdFrameHeader{size: 5, isSingleSegment: flags&0x20 != 0, hasChecksum: flags&4 != 0}
	dictionaryBytes, contentBytes := [4]int{0, 1, 2, 4}[flags&3], [4]int{0, 2, 4, 8}[flags>>6]
	if h.isSingleSegment {
		contentBytes = max(contentBytes, 1)
	} else {
		exponent := bitsAt(b, 43, 5)
		mantissa := bitsAt(b, 40, 3)
		h.window = int64(8+mantissa) << (7 + exponent)
		h.size++
	}
	dictionary := bitsAt(b, 8*h.size, 8*dictionaryBytes)
	h.size += dictionaryBytes + contentBytes
	if h.size > len(b) {
		return h, io.ErrUnexpectedEOF
	}
	if h.isSingleSegment {
		var content [8]byte
		copy(content[:], b[h.size-contentBytes:h.size])
		h.window = int64(min(binary.LittleEndian.Uint64(content[:]), 1<<62))
		if contentBytes == 2 {
			h.window += 256
		}
	}
	switch {
	case bitsAt(b, 0, 32) != zstdMagic || flags&8 != 0:
		return h, corruptZstd("frame header")
	case dictionary != 0:
		return h, fmt.Errorf("%w: its zstd frame needs a dictionary", ErrUnknown)
	}
	return h, nil
}

// zstdVisitor receives the parts of a zstd blob in order. The slices are valid only during a call.
type zstdVisitor interface {
	visitFrameHeader(raw []byte) error
	// visitBlock receives a block with its header, and the block's data. For a compressed block,
	// parsed describes it.
	visitBlock(raw, data []byte, parsed *zstdBlockParser) error
	// visitOtherBytes receives checksums, skippable frames, and whatever follows the last frame.
	visitOtherBytes(raw []byte) error
}

// zstdReader decompresses zstd frames. Unlike a library's decoder, it shows how each block is coded,
// and can keep most of a large window on disk. It does not verify checksums, because callers verify
// the blob's digest.
type zstdReader struct {
	in            *bufio.Reader
	visitor       zstdVisitor
	maxWindow     int64
	window        zstdWindow
	parser        zstdBlockParser
	recentOffsets [3]int64
	raw, literals []byte
}

// readFrames reads the whole blob.
func (z *zstdReader) readFrames() error {
	defer func() { z.window.deleteOldestSpillFiles(len(z.window.spilled)) }()
	z.raw = make([]byte, zstdBlockHeaderSize+maxZstdBlockSize)
	for {
		b, err := z.in.Peek(maxZstdHeaderSize)
		switch {
		case err != nil && err != io.EOF:
		case len(b) == 0:
			return nil
		case !hasZstdMagic(b):
			_, err = z.in.WriteTo(writerFunc(func(p []byte) (int, error) { return len(p), z.visitor.visitOtherBytes(p) }))
			return err
		case bitsAt(b, 0, 32) == zstdMagic:
			err = z.readFrame(b)
		default:
			err = z.passBytesToVisitor(8 + int64(bitsAt(b, 32, 32)))
		}
		if err != nil {
			return err
		}
	}
}

func (z *zstdReader) passBytesToVisitor(n int64) error {
	for n > 0 {
		raw := z.raw[:min(n, maxZstdBlockSize)]
		if _, err := io.ReadFull(z.in, raw); err != nil {
			return noEOF(err)
		}
		if err := z.visitor.visitOtherBytes(raw); err != nil {
			return err
		}
		n -= int64(len(raw))
	}
	return nil
}

// readFrame reads one frame. start is the peeked beginning of it.
func (z *zstdReader) readFrame(start []byte) error {
	header, err := parseZstdFrameHeader(start)
	if err != nil {
		return err
	}
	if header.window > z.maxWindow {
		return fmt.Errorf("%w: its zstd window of %d MiB is above %d MiB", ErrUnknown, header.window>>20, z.maxWindow>>20)
	}
	if err := z.visitor.visitFrameHeader(start[:header.size]); err != nil {
		return err
	}
	if _, err := z.in.Discard(header.size); err != nil {
		return err
	}
	z.window.startFrame(header.window)
	z.parser.startFrame()
	z.recentOffsets = [3]int64{1, 4, 8}
	for isLast := false; !isLast; {
		if isLast, err = z.readBlock(); err != nil {
			return err
		}
	}
	if header.hasChecksum {
		return z.passBytesToVisitor(4)
	}
	return nil
}

func (z *zstdReader) readBlock() (isLast bool, err error) {
	if _, err := io.ReadFull(z.in, z.raw[:zstdBlockHeaderSize]); err != nil {
		return false, noEOF(err)
	}
	header := parseZstdBlockHeader(z.raw)
	if header.kind() > zstdCompressed || header.size() > maxZstdBlockSize {
		return false, corruptZstd("block header")
	}
	raw := z.raw[:zstdBlockHeaderSize+header.bodySize()]
	body := raw[zstdBlockHeaderSize:]
	if _, err := io.ReadFull(z.in, body); err != nil {
		return false, noEOF(err)
	}
	w := &z.window
	if err := w.makeRoom(); err != nil {
		return false, err
	}
	start := len(w.recent)
	switch header.kind() {
	case zstdRaw:
		w.recent = append(w.recent, body...)
	case zstdRLE:
		w.recent = w.recent[:start+header.size()]
		fillBytes(w.recent[start:], body[0])
	default:
		if err := z.decompressBlock(body); err != nil {
			return false, err
		}
	}
	return header.isLast(), z.visitor.visitBlock(raw, w.recent[start:], &z.parser)
}

// decompressBlock appends the data of a compressed block to the window.
func (z *zstdReader) decompressBlock(body []byte) (err error) {
	if err := z.parser.parseBlock(body); err != nil {
		return err
	}
	if z.literals, err = z.parser.decodeLiterals(z.literals); err != nil {
		return err
	}
	w, literals, size := &z.window, z.literals, len(z.literals)
	for _, seq := range z.parser.sequences {
		run := int(seq[seqLiteralLength])
		length := int(seq[seqMatchLength])
		size += length
		if run > len(literals) || size > maxZstdBlockSize {
			return corruptZstd("length in a sequence")
		}
		w.recent = append(w.recent, literals[:run]...)
		literals = literals[run:]
		if err := w.appendMatch(z.resolveOffset(seq), length); err != nil {
			return err
		}
	}
	w.recent = append(w.recent, literals...)
	return nil
}

// resolveOffset returns the distance of a sequence's match, and updates the recent offsets.
func (z *zstdReader) resolveOffset(seq sequence) int64 {
	recent := &z.recentOffsets
	distance := int64(seq[seqOffset]) - 3
	index := 3
	if distance <= 0 {
		index = int(seq[seqOffset]) - 1
		if seq[seqLiteralLength] == 0 {
			index++
		}
		distance = recent[0] - 1
		if index < 3 {
			distance = recent[index]
		}
	}
	if index > 1 {
		recent[2] = recent[1]
	}
	if index > 0 {
		recent[0], recent[1] = distance, recent[0]
	}
	return distance
}

// zstdDataWriter is a zstdVisitor that writes only the data.
type zstdDataWriter struct{ w io.Writer }

func (zstdDataWriter) visitFrameHeader([]byte) error { return nil }
func (zstdDataWriter) visitOtherBytes([]byte) error  { return nil }

func (d zstdDataWriter) visitBlock(_, data []byte, _ *zstdBlockParser) error {
	_, err := d.w.Write(data)
	return err
}
