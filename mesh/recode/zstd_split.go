package recode

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
)

// Record types of a zstd blob's layout. Each record has one of these bytes, the size of the data
// that belongs to it, the size of its payload, and the payload.
const (
	zstdOpOther    = 1 + iota // bytes of the blob outside any block
	zstdOpFrame               // a frame header
	zstdOpBlock               // the skeleton of a block; the only record with data
	zstdOpVerbatim            // the bytes of the next block, which cannot be rebuilt
)

const (
	maxZstdPayloadSize = zstdBlockHeaderSize + maxZstdBlockSize
	// A layout may grow by one byte for each zstdLayoutRatio bytes of data, in bursts of up to
	// maxZstdLayoutBurst bytes. A blob that needs more has another encoder, and a receiver would
	// have to buffer too much of its layout.
	zstdLayoutRatio    = 32
	maxZstdLayoutBurst = 384 << 10
	// maxRebuiltZstdWindow limits the window of a blob that is rebuilt, because its encoder keeps the
	// whole window in memory.
	maxRebuiltZstdWindow = 16 << 20
)

var errOtherZstdEncoder = fmt.Errorf("%w: its zstd blocks are not those of a supported level of klauspost/compress", ErrUnknown)

// zstdSplitter is the zstdVisitor that splits a blob into data and layout. It rebuilds each block as
// the receiver will, and puts a block that differs into the layout.
type zstdSplitter struct {
	data, layout io.Writer
	blocks       *zstdBlockWriter
	skeleton     []byte
	record       []byte
	layoutLeft   int // see maxZstdLayoutBurst

	rebuiltBytes, verbatimBytes int64 // of compressed blocks that were rebuilt, and of all blocks that were not
	reproducedBytes             int64 // of the blocks of all kinds that were rebuilt
	rebuiltMatches              int64 // sequences in the blocks that were rebuilt
}

func (s *zstdSplitter) split(r Recipe, blob io.Reader) (err error) {
	if s.blocks, err = newZstdBlockWriter(r); err != nil {
		return err
	}
	s.layoutLeft = maxZstdLayoutBurst
	z := zstdReader{in: bufio.NewReaderSize(blob, maxRecordSize), visitor: s, maxWindow: maxRebuiltZstdWindow}
	return z.readFrames()
}

func (s *zstdSplitter) writeRecord(op byte, dataSize int, payload []byte) error {
	s.record = binary.AppendUvarint(append(s.record[:0], op), uint64(dataSize))
	s.record = append(binary.AppendUvarint(s.record, uint64(len(payload))), payload...)
	s.layoutLeft = min(maxZstdLayoutBurst, s.layoutLeft+dataSize/zstdLayoutRatio) - len(s.record)
	if s.layoutLeft < 0 {
		return errOtherZstdEncoder
	}
	_, err := s.layout.Write(s.record)
	return err
}

func (s *zstdSplitter) visitOtherBytes(raw []byte) error {
	for len(raw) > 0 {
		n := min(len(raw), maxZstdPayloadSize)
		if err := s.writeRecord(zstdOpOther, 0, raw[:n]); err != nil {
			return err
		}
		raw = raw[n:]
	}
	return nil
}

func (s *zstdSplitter) visitFrameHeader(raw []byte) error {
	s.blocks.startFrame()
	return s.writeRecord(zstdOpFrame, 0, raw)
}

func (s *zstdSplitter) visitBlock(raw, data []byte, parsed *zstdBlockParser) error {
	s.skeleton = appendZstdSkeleton(s.skeleton[:0], raw, parsed)
	rebuilt, err := s.blocks.rebuildBlock(s.skeleton, data)
	if err != nil {
		return err
	}
	if bytes.Equal(rebuilt, raw) {
		s.reproducedBytes += int64(len(raw))
		if parseZstdBlockHeader(raw).kind() == zstdCompressed { // other blocks say nothing about the encoder
			s.rebuiltBytes += int64(len(raw))
			s.rebuiltMatches += int64(parsed.numSequences)
		}
	} else {
		s.verbatimBytes += int64(len(raw))
		if err := s.writeRecord(zstdOpVerbatim, 0, raw); err != nil {
			return err
		}
	}
	if err := s.writeRecord(zstdOpBlock, len(data), s.skeleton); err != nil {
		return err
	}
	_, err = s.data.Write(data)
	return err
}

// zstdRecompressor rebuilds a zstd blob from its data and its layout.
type zstdRecompressor struct {
	blob   io.Writer
	layout *bufio.Reader
	blocks *zstdBlockWriter

	payload  []byte // of the latest record
	verbatim []byte // the bytes of the current block, if the layout has them
	data     []byte // the part of the current block's data that has arrived
	dataSize int    // announced size of data; 0 between blocks
	err      error
}

func newZstdRecompressor(r Recipe, blob io.Writer, layout io.Reader) *zstdRecompressor {
	w := &zstdRecompressor{blob: blob, layout: bufio.NewReader(layout), payload: make([]byte, maxZstdPayloadSize)}
	w.blocks, w.err = newZstdBlockWriter(r)
	return w
}

func (w *zstdRecompressor) Write(p []byte) (int, error) {
	done := 0
	for w.err == nil && done < len(p) {
		if w.dataSize == 0 {
			w.err = w.applyNextRecord()
			if w.err == io.EOF {
				w.err = fmt.Errorf("%w: it ends before the data", errCorruptLayout)
			}
			continue
		}
		n := min(len(p)-done, w.dataSize-len(w.data))
		w.data = append(w.data, p[done:done+n]...)
		done += n
		if len(w.data) == w.dataSize {
			w.err = w.writeBlock()
		}
	}
	return done, w.err
}

// applyNextRecord reads and executes one layout record. It returns io.EOF at the end of the layout.
func (w *zstdRecompressor) applyNextRecord() error {
	op, err := w.layout.ReadByte()
	if err != nil {
		return err
	}
	var sizes [2]uint64 // of the data and of the payload
	for i := range sizes {
		if sizes[i], err = binary.ReadUvarint(w.layout); err != nil {
			return fmt.Errorf("%w: %w", errCorruptLayout, noEOF(err))
		}
	}
	if op == 0 || op > zstdOpVerbatim || sizes[0] > maxZstdBlockSize || sizes[1] > maxZstdPayloadSize {
		return fmt.Errorf("%w: record %d of %d bytes", errCorruptLayout, op, sizes[1])
	}
	w.payload = w.payload[:sizes[1]]
	if _, err := io.ReadFull(w.layout, w.payload); err != nil {
		return fmt.Errorf("%w: %w", errCorruptLayout, noEOF(err))
	}
	switch op {
	case zstdOpVerbatim:
		w.verbatim = append(w.verbatim[:0], w.payload...)
		return nil
	case zstdOpBlock:
		w.dataSize = int(sizes[0])
		if w.dataSize > 0 {
			return nil
		}
		return w.writeBlock()
	case zstdOpFrame:
		w.blocks.startFrame()
	}
	_, err = w.blob.Write(w.payload)
	return err
}

// writeBlock writes the block whose data is complete. It also rebuilds a verbatim block, because the
// encoder's window and the tables carry over to later blocks.
func (w *zstdRecompressor) writeBlock() error {
	block, err := w.blocks.rebuildBlock(w.payload, w.data)
	if err != nil {
		return err
	}
	if len(w.verbatim) > 0 {
		block = w.verbatim
	}
	if block == nil {
		return fmt.Errorf("%w: a zstd block has other sequences", errEncoderMismatch)
	}
	w.data, w.dataSize, w.verbatim = w.data[:0], 0, w.verbatim[:0]
	_, err = w.blob.Write(block)
	return err
}

// Close writes the end of the blob.
func (w *zstdRecompressor) Close() error {
	for w.err == nil && w.dataSize == 0 {
		w.err = w.applyNextRecord()
	}
	if w.err == nil {
		w.err = fmt.Errorf("the uncompressed data ends too early: %w", io.ErrUnexpectedEOF)
	}
	if w.err != io.EOF {
		return w.err
	}
	w.err = io.ErrClosedPipe
	return nil
}
