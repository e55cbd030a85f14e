package recode

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"slices"
	"testing"
)

// These tests give the receiver what no sender has made. Each limit is tried at its last value, and one beyond.

func TestLayoutRecordsAreBounded(t *testing.T) {
	for _, row := range []struct {
		name    string
		op      byte
		size    int
		payload int // bytes that follow
		want    error
	}{
		{name: "the largest record", op: opBlock, size: maxRecordSize, payload: maxRecordSize},
		{name: "a larger record", op: opRaw, size: maxRecordSize + 1, payload: maxRecordSize + 1, want: errCorruptLayout},
		{name: "the most data", op: opData, size: maxDataRecordSize},
		{name: "more data", op: opData, size: maxDataRecordSize + 1, want: errCorruptLayout},
		{name: "the largest literal block", op: opLiteral, size: maxLiteralBlockSize},
		{name: "a larger literal block", op: opLiteral, size: maxLiteralBlockSize + 1, want: errCorruptLayout},
		{name: "type 0", want: errCorruptLayout},
		{name: "an unknown type", op: opBlock + 1, want: errCorruptLayout},
		{name: "a missing payload", op: opHeader, size: 1, want: io.ErrUnexpectedEOF},
	} {
		var layout bytes.Buffer
		(&layoutWriter{w: &layout}).writeRecord(row.op, row.size, make([]byte, row.payload))

		op, size, payload, err := (&layoutReader{r: bufio.NewReader(&layout)}).readRecord()
		if !errors.Is(err, row.want) || (err == nil && (op != row.op || size != row.size || len(payload) != row.payload)) {
			t.Errorf("%s is read as type %d, size %d and %d bytes, %v; want the error %v, or else %+v", row.name, op, size, len(payload), err, row.want, row)
		}
	}

	cut := layoutReader{r: bufio.NewReader(bytes.NewReader([]byte{opData}))}
	if _, _, _, err := cut.readRecord(); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a record without a size: %v; want %v", err, io.ErrUnexpectedEOF)
	}
}

func TestZstdLayoutRecordsAreBounded(t *testing.T) {
	record := func(op byte, dataSize, payloadSize uint64) []byte {
		b := binary.AppendUvarint([]byte{op}, dataSize)
		b = binary.AppendUvarint(b, payloadSize)
		return append(b, make([]byte, payloadSize)...)
	}
	for _, row := range []struct {
		name   string
		layout []byte
		want   error
	}{
		{name: "the largest block", layout: record(zstdOpBlock, maxZstdBlockSize, 0)},
		{name: "a larger block", layout: record(zstdOpBlock, maxZstdBlockSize+1, 0), want: errCorruptLayout},
		{name: "the smallest block", layout: record(zstdOpBlock, 1, 0)},
		{name: "the largest payload", layout: record(zstdOpVerbatim, 0, maxZstdPayloadSize)},
		{name: "a larger payload", layout: record(zstdOpVerbatim, 0, maxZstdPayloadSize+1), want: errCorruptLayout},
		{name: "type 0", layout: record(0, 0, 0), want: errCorruptLayout},
		{name: "an unknown type", layout: record(zstdOpVerbatim+1, 0, 0), want: errCorruptLayout},
		{name: "a missing size", layout: record(zstdOpOther, 0, 0)[:2], want: io.ErrUnexpectedEOF},
		{name: "a missing payload", layout: record(zstdOpOther, 0, 1)[:3], want: io.ErrUnexpectedEOF},
		{name: "the end", want: io.EOF},
	} {
		var blob bytes.Buffer
		w := zstdRecompressor{blob: &blob, layout: bufio.NewReader(bytes.NewReader(row.layout)), payload: make([]byte, maxZstdPayloadSize)}
		if err := w.applyNextRecord(); !errors.Is(err, row.want) || blob.Len() > 0 {
			t.Errorf("%s: %v, and %d bytes of the blob; want %v, and none", row.name, err, blob.Len(), row.want)
		}
	}
}

func TestWaitingBlocksAndTokensAreBounded(t *testing.T) {
	const dynamic = kindDynamic << 1
	largest := make([]byte, 1+maxPendingBytes-(&pendingBlock{}).memorySize())
	for _, row := range []struct {
		name   string
		blocks [][]byte
		want   error
	}{
		{name: "two blocks", blocks: [][]byte{{dynamic}, {dynamic | 1}}},
		{name: "a block after the final one", blocks: [][]byte{{dynamic | 1}, {dynamic}}, want: errCorruptLayout},
		{name: "no type", blocks: [][]byte{{}}, want: errCorruptLayout},
		{name: "an unknown type", blocks: [][]byte{{(kindDynamic + 1) << 1}}, want: errCorruptLayout},
		{name: "the most bytes", blocks: [][]byte{largest}},
		{name: "more bytes", blocks: [][]byte{append(largest, 0)}, want: errCorruptLayout},
		{name: "more bytes in two blocks", blocks: [][]byte{{dynamic}, largest}, want: errCorruptLayout},
	} {
		b := blockWriter{inputSize: 1} // the token of this byte never arrives
		var err error
		for _, block := range row.blocks {
			err = errors.Join(err, b.endBlock(block))
		}
		if !errors.Is(err, row.want) {
			t.Errorf("%s: %v; want %v", row.name, err, row.want)
		}
	}

	var b blockWriter
	if err := b.addTokens(make([]token, maxTokens)); err != nil {
		t.Errorf("the most tokens of a block: %v; want success", err)
	}
	if err := b.addTokens(make([]token, 1)); !errors.Is(err, errCorruptLayout) {
		t.Errorf("one more token: %v; want %v", err, errCorruptLayout)
	}
}

func TestControlRecordsAreBounded(t *testing.T) {
	for _, row := range []struct {
		name     string
		depth    int // of the open streams
		queued   int // bytes of layout of the outermost stream
		record   []byte
		wantSize int // 0 if the record is incomplete
		wantErr  error
	}{
		{name: "only a marker"},
		{name: "an escaped marker", record: []byte{ctlEscaped, 0}, wantSize: 1},
		{name: "no recipe yet", record: []byte{ctlOpen}},
		{name: "the last recipe, innermost", depth: maxDepth - 1, record: []byte{ctlOpen, byte(len(embeddedRecipes) - 1)}, wantSize: 2},
		{name: "an unknown recipe", record: []byte{ctlOpen, byte(len(embeddedRecipes))}, wantErr: errCorruptLayout},
		{name: "too deep", depth: maxDepth, record: []byte{ctlOpen, 0}, wantErr: errCorruptLayout},
		{name: "no length yet", depth: 1, record: []byte{ctlLayout, 0, 0}},
		{name: "no layout yet", depth: 1, record: []byte{ctlLayout, 0, 0, 1}},
		{name: "an empty layout", depth: 1, record: []byte{ctlLayout, 0, 0, 0}, wantSize: 4},
		{name: "the last layout that fits", depth: 1, queued: maxQueuedLayout - 1, record: []byte{ctlLayout, 0, 0, 1, 0}, wantSize: 5},
		{name: "more layout", depth: 1, queued: maxQueuedLayout, record: []byte{ctlLayout, 0, 0, 1, 0}, wantErr: errCorruptLayout},
		{name: "layout of a closed stream", depth: 1, record: []byte{ctlLayout, 1, 0, 1, 0}, wantErr: errCorruptLayout},
		{name: "an abandoned stream", depth: 1, record: []byte{ctlAbandon}, wantSize: 1},
		{name: "no stream to abandon", record: []byte{ctlAbandon}, wantErr: errCorruptLayout},
		{name: "an unknown record", depth: 1, record: []byte{ctlAbandon + 1, 0, 0, 0}, wantErr: errCorruptLayout},
	} {
		c := newCollapser(Recipe{Family: Plain}.NewWriter(io.Discard, nil))
		for range row.depth {
			if _, err := c.applyControl([]byte{ctlOpen, 0}); err != nil {
				t.Fatal(err)
			}
		}
		c.streams[0].layout.Write(make([]byte, row.queued))

		if size, err := c.applyControl(row.record); size != row.wantSize || !errors.Is(err, row.wantErr) {
			t.Errorf("%s takes %d bytes, %v; want %d, %v", row.name, size, err, row.wantSize, row.wantErr)
		}
	}
}

func TestSegmentsAreBounded(t *testing.T) {
	for _, row := range []struct {
		name  string
		field []byte
		want  int // 0 for an error
	}{
		{name: "the smallest", field: []byte{1}, want: 1},
		{name: "the largest", field: binary.AppendUvarint(nil, maxSegmentSize), want: maxSegmentSize},
		{name: "larger", field: binary.AppendUvarint(nil, maxSegmentSize+1)},
		{name: "endless", field: bytes.Repeat([]byte{0x80}, binary.MaxVarintLen32)},
	} {
		var d tokenDecoder
		if _, err := d.Write(row.field); d.size != row.want || errors.Is(err, errCorruptTokens) != (row.want == 0) {
			t.Errorf("%s: a segment of %d bytes, %v; want %d, or else an error", row.name, d.size, err, row.want)
		}
	}
}

func TestSequencesAreBounded(t *testing.T) {
	literals := func(n int) []byte {
		head := binary.AppendUvarint([]byte{longLiteralRun << matchBits}, uint64(n-longLiteralRun))
		return append(head, make([]byte, n)...)
	}
	const long = longMatch - matchBias
	for _, row := range []struct {
		name      string
		sequences []byte
		want      []token // nil for an error
	}{
		{name: "a literal and the shortest match", sequences: []byte{1<<matchBits | 1, 'a', 1, 0}, want: []token{'a', matchToken(3, 1)}},
		{name: "the longest, farthest match", sequences: []byte{long, aliasOfMaxMatch - longMatch, 0, 0x80}, want: []token{matchToken(aliasOfMaxMatch, windowSize)}},
		{name: "a longer match", sequences: []byte{long, aliasOfMaxMatch - longMatch + 1, 1, 0}},
		{name: "a long match without its length", sequences: []byte{long}},
		{name: "no match before the end", sequences: []byte{0, 1, 0}},
		{name: "the most literals", sequences: literals(maxSegmentTokens), want: make([]token, maxSegmentTokens)},
		{name: "more literals", sequences: literals(maxSegmentTokens + 1)},
		{name: "as many after a match", sequences: append([]byte{1, 1, 0}, literals(maxSegmentTokens)...)},
		{name: "a run without its length", sequences: append([]byte{longLiteralRun << matchBits}, bytes.Repeat([]byte{0x80}, longLiteralRun)...)},
		{name: "a run that overflows", sequences: binary.AppendUvarint([]byte{longLiteralRun << matchBits}, math.MaxInt64)},
	} {
		got, err := parseSequences(nil, row.sequences)
		if !slices.Equal(got, row.want) || errors.Is(err, errCorruptTokens) != (row.want == nil) {
			t.Errorf("%s: %d tokens, %v; want the %d given ones, or else an error", row.name, len(got), err, len(row.want))
		}
	}
}
