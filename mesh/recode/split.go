package recode

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
)

var errChecksumMismatch = errors.New("the layer is damaged: its content does not match its gzip checksum")

// Split decompresses blob into data, and writes to layout the other information that NewWriter
// needs. The layout for each piece of data is written before that piece. It returns ErrUnknown
// if a zstd blob turns out to have another encoder.
func (r Recipe) Split(blob io.Reader, data, layout io.Writer) error {
	if !r.isSupported() {
		return fmt.Errorf("recipe %s: %w", r, ErrUnknown)
	}
	switch {
	case r.Expand != ExpandNone:
		return r.splitAndExpand(blob, data, layout, expansionScope{expansion: r.Expand})
	case r.Family == Plain:
		_, err := io.Copy(data, blob)
		return err
	case r.Family == Tokens:
		return writeTokenStream(data, blob)
	case r.Family == KlauspostZstd:
		return (&zstdSplitter{data: data, layout: layout}).split(r, blob)
	}
	return newSplitter(r, blob, data, layout).split()
}

// splitAndExpand writes data in the caller's goroutine, which may be recovering from page faults.
func (r Recipe) splitAndExpand(blob io.Reader, data, layout io.Writer, scope expansionScope) error {
	uncompressed := newPullReader(func(w io.Writer) error { return r.withoutExpand().Split(blob, w, layout) })
	defer uncompressed.Close()
	return expand(data, uncompressed, scope)
}

func newSplitter(r Recipe, blob io.Reader, data, layout io.Writer) *splitter {
	return &splitter{
		in:           bufio.NewReaderSize(blob, maxRecordSize),
		data:         data,
		layout:       layoutWriter{w: layout},
		recordBlocks: r.Family != Go126,
		headers:      headerCoder{recipe: r},
		out:          make([]byte, 0, maxDataRecordSize),
	}
}

// split splits all gzip members of the blob, and the bytes that follow them.
func (s *splitter) split() error {
	for hasGzipMagic(s.in) {
		if err := s.splitGzipMember(); err != nil {
			return err
		}
	}
	return s.copyTrailingBytes()
}

type splitter struct {
	in           *bufio.Reader
	data         io.Writer
	layout       layoutWriter
	recordBlocks bool // the layout includes block boundaries

	parser             deflateParser
	headers            headerCoder
	payload            []byte // buffer for an opBlock record
	out                []byte // uncompressed data, including the 32 KiB window that matches refer to
	unwritten          int    // start of the data in out that has not been written yet
	hasMatches         bool   // the unwritten data came from at least one match
	blockPartlyWritten bool   // part of the current block has been written already
	sum, size          uint32 // CRC-32 and length of the member's data, for its trailer
	matches            int64  // matches in all members so far
	flushedSize        int64  // bytes of the member's data before unwritten
	lastMatchEnd       int    // position in out; only valid with hasMatches

	// marksTails is false for expanded streams, whose layout must be the same in all versions.
	marksTails bool
}

// startStream prepares for a new DEFLATE stream.
func (s *splitter) startStream() {
	s.parser.reset()
	s.headers.startBlock()
	s.out = s.out[:0]
	s.unwritten = 0
	s.hasMatches = false
	s.blockPartlyWritten = false
	s.sum = 0
	s.size = 0
	s.flushedSize = 0
}

func (s *splitter) splitGzipMember() error {
	header, err := readGzipHeader(s.in, maxRecordSize)
	if err != nil {
		return err
	}
	s.layout.writeRecord(opHeader, len(header), header)
	s.startStream()
	s.marksTails = true
	if err := s.parser.parseStream(s.in, s.expandTokens, s.endBlock); err != nil {
		return err
	}
	if err := s.flushData(opData); err != nil {
		return err
	}
	var trailer [gzipTrailerSize]byte
	if _, err := io.ReadFull(s.in, trailer[:]); err != nil {
		return noEOF(err)
	}
	if binary.LittleEndian.Uint32(trailer[:]) != s.sum || binary.LittleEndian.Uint32(trailer[4:]) != s.size {
		return errChecksumMismatch
	}
	s.layout.writeRecord(opEnd, 0, nil)
	return s.layout.err
}

// expandTokens decompresses tokens into out.
func (s *splitter) expandTokens(tokens []token) error {
	if s.recordBlocks {
		s.headers.countTokens(tokens)
	}
	out := s.out
	for _, t := range tokens {
		if cap(out)-len(out) < maxMatch {
			s.out = out
			if err := s.flushData(opData); err != nil {
				return err
			}
			out = s.out
			s.blockPartlyWritten = true
		}
		if t.isLiteral() {
			out = append(out, byte(t))
			continue
		}
		pos := len(out)
		from := pos - t.distance()
		end := pos + t.length()
		if from < 0 {
			return errMatchBeforeData
		}
		s.hasMatches = true
		s.matches++
		s.lastMatchEnd = end
		out = out[:end]
		for pos < end { // a match may overlap its own output, and then repeats it
			pos += copy(out[pos:end], out[from:pos])
		}
	}
	s.out = out
	return nil
}

func (s *splitter) endBlock() error {
	if !s.recordBlocks {
		return nil
	}
	op := byte(opData)
	if !s.hasMatches && !s.blockPartlyWritten && len(s.out)-s.unwritten <= maxLiteralBlockSize {
		op = opLiteral
	}
	if op == opData && s.marksTails {
		if err := s.markUnsearchedTail(); err != nil {
			return err
		}
	}
	if err := s.flushData(op); err != nil {
		return err
	}
	s.blockPartlyWritten = false
	b := &s.parser.block
	s.payload = append(s.payload[:0], byte(b.kind)<<1)
	if b.final {
		s.payload[0] |= 1
	}
	if b.kind == kindDynamic {
		s.payload = append(s.payload, s.headers.encode(&b.header)...)
	}
	s.headers.startBlock()
	s.layout.writeRecord(opBlock, len(s.payload), s.payload)
	return s.layout.err
}

// markUnsearchedTail writes the data before a short last window without matches, and then its mark; see minSearchedSize.
func (s *splitter) markUnsearchedTail() error {
	unwritten := len(s.out) - s.unwritten
	size := s.headers.recipe.measureShortTail(s.flushedSize + int64(unwritten))
	start := len(s.out) - size
	if size == 0 || size > unwritten || (s.hasMatches && s.lastMatchEnd > start) {
		return nil
	}
	tail := slices.Clone(s.out[start:]) // flushData may slide the window
	s.out = s.out[:start]
	if err := s.flushData(opData); err != nil {
		return err
	}
	s.out = append(s.out, tail...)
	s.layout.writeRecord(opData, 0, nil)
	return s.layout.err
}

// flushData writes the unwritten data in out, after a layout record op that announces it. It slides
// the window if out is nearly full.
func (s *splitter) flushData(op byte) error {
	if data := s.out[s.unwritten:]; len(data) > 0 {
		s.layout.writeRecord(op, len(data), nil)
		if s.layout.err != nil {
			return s.layout.err
		}
		if _, err := s.data.Write(data); err != nil {
			return err
		}
		s.sum = crc32.Update(s.sum, crc32.IEEETable, data)
		s.size += uint32(len(data))
		s.flushedSize += int64(len(data))
	}
	if cap(s.out)-len(s.out) < maxLiteralBlockSize+maxMatch {
		s.out = s.out[:copy(s.out, s.out[len(s.out)-windowSize:])]
	}
	s.unwritten = len(s.out)
	s.hasMatches = false
	return nil
}

// copyTrailingBytes stores any bytes after the last gzip member in the layout, unchanged.
func (s *splitter) copyTrailingBytes() error {
	for s.layout.err == nil {
		n, err := io.ReadFull(s.in, s.out[:maxRecordSize])
		if n > 0 {
			s.layout.writeRecord(opRaw, n, s.out[:n])
		}
		if err == io.EOF || err == io.ErrUnexpectedEOF {
			break
		}
		if err != nil {
			return err
		}
	}
	return s.layout.err
}
