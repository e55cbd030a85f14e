package delta

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"strings"
	"testing"
	"testing/iotest"
)

// entryValues are the numbers of one entry of a frame.
type entryValues struct {
	skip             int64
	copied, literals int
}

func newEntries(entries ...entryValues) (f frame) {
	for _, e := range entries {
		f[colSkip] = binary.AppendVarint(f[colSkip], e.skip)
		f.appendUvarint(colCopyLen, e.copied)
		f.appendUvarint(colLiteralLen, e.literals)
	}
	return f
}

func TestEntriesStayWithinBaseAndFrame(t *testing.T) {
	const baseSize = FrameSize + 100
	literals := make([]byte, FrameSize)
	first := entryValues{skip: 10, copied: 5, literals: 1}
	for _, row := range []struct {
		name    string
		entries []entryValues
		change  func(*frame)
		want    error
	}{
		{name: "the first byte of the base", entries: []entryValues{first, {skip: -15, copied: 1}}},
		{name: "before it", entries: []entryValues{first, {skip: -16, copied: 1}}, want: ErrDamaged},
		{name: "the last bytes of the base", entries: []entryValues{first, {skip: baseSize - 17, copied: 2}}},
		{name: "beyond them", entries: []entryValues{first, {skip: baseSize - 16, copied: 2}}, want: ErrDamaged},
		{name: "a copy fills the frame", entries: []entryValues{{copied: FrameSize}}},
		{name: "literals fill the frame", entries: []entryValues{{literals: FrameSize}}},
		{name: "a byte too many", entries: []entryValues{first, {copied: FrameSize - 6, literals: 1}}, want: ErrDamaged},
		{name: "an empty entry", entries: []entryValues{first, {}}, want: ErrDamaged},
		{name: "an excessive copy", entries: []entryValues{{copied: FrameSize + 1, literals: 1}}, want: ErrDamaged},
		{name: "a negative number of literals", entries: []entryValues{{copied: 2, literals: -1}}, want: ErrDamaged},
		{name: "no position", entries: []entryValues{first}, change: func(f *frame) { f[colSkip] = nil }, want: ErrDamaged},
		{name: "no number of literals", entries: []entryValues{first}, change: func(f *frame) { f[colLiteralLen] = nil }, want: ErrDamaged},
	} {
		f := newEntries(row.entries...)
		f[colLiteral] = literals
		if row.change != nil {
			row.change(&f)
		}

		if err := f.forEachEntry(baseSize, func(entry) error { return nil }); err != row.want {
			t.Errorf("%s, with patches: %v; want %v", row.name, err, row.want)
		}

		r := Reader{base: baseCache{size: baseSize}, readerState: readerState{frame: f}}
		var err error
		for err == nil && len(r.frame[colCopyLen]) > 0 {
			r.basePos += int64(r.copyLeft)
			err = r.startNextEntry()
		}
		if err != row.want {
			t.Errorf("%s, with runs: %v; want %v", row.name, err, row.want)
		}
	}
}

func TestColumnsDescribeAtMostOneFrame(t *testing.T) {
	for _, row := range []struct {
		lengths []int
		want    error
	}{
		{lengths: []int{FrameSize - 1, 1}},
		{lengths: []int{FrameSize, 1}, want: ErrDamaged},
		{lengths: []int{FrameSize + 1}, want: ErrDamaged},
	} {
		var f frame
		for _, n := range row.lengths {
			f.appendUvarint(colLiteralLen, n)
		}
		if sum, err := f.sumColumn(colLiteralLen); err != row.want || (err == nil && sum != FrameSize) {
			t.Errorf("the sum of %v is %d, %v; want the error %v, or else a whole frame", row.lengths, sum, err, row.want)
		}
	}
}

func TestRunNeedsItsBytes(t *testing.T) {
	for _, row := range []struct {
		name        string
		equal, diff int
		differences string
		literals    string
		want        string
		wantErr     error
	}{
		{name: "complete", equal: 1, diff: 2, differences: "\x01\x02", literals: "!", want: "ace!", wantErr: io.ErrUnexpectedEOF},
		{name: "an empty run", literals: "!", wantErr: ErrDamaged},
		{name: "a difference is missing", equal: 1, diff: 2, differences: "\x01", literals: "!", want: "ac", wantErr: ErrDamaged},
		{name: "an excessive run", equal: FrameSize + 1, diff: 3, differences: "\x01\x02\x03", literals: "!", wantErr: ErrDamaged},
		{name: "a literal is missing", equal: 3, wantErr: ErrDamaged},
	} {
		r := NewReader(strings.NewReader("abc"), 3, strings.NewReader(""))
		r.frame = newEntries(entryValues{copied: 3, literals: 1})
		r.frame.appendUvarint(colEqualLen, row.equal)
		r.frame.appendUvarint(colDiffLen, row.diff)
		r.frame[colDiff] = []byte(row.differences)
		r.frame[colLiteral] = []byte(row.literals)

		if got, err := io.ReadAll(iotest.OneByteReader(r)); string(got) != row.want || !errors.Is(err, row.wantErr) {
			t.Errorf("%s: read %q, %v; want %q, %v", row.name, got, err, row.want, row.wantErr)
		}
	}
}

// A frame that is within the limits ends with io.ErrUnexpectedEOF here, because only its sizes are sent.
func TestExcessiveFrameIsRefusedBeforeItIsRead(t *testing.T) {
	const maxEntries = maxVarintBytes / 3
	var r Reader
	for _, row := range []struct {
		name                      string
		codec                     Codec
		columnsSize, literalsSize uint32
		entries, runs             uint64
		want                      error
	}{
		{name: "the largest sections", columnsSize: maxSectionSize, literalsSize: maxSectionSize, entries: 1, want: io.ErrUnexpectedEOF},
		{name: "larger columns", columnsSize: maxSectionSize + 1, entries: 1, want: ErrDamaged},
		{name: "larger literals", columnsSize: 100, literalsSize: maxSectionSize + 1, entries: 1, want: ErrDamaged},
		{name: "no entries", columnsSize: 100, want: ErrDamaged},
		{name: "the most numbers", columnsSize: 100, entries: maxEntries - 1, runs: 2, want: io.ErrUnexpectedEOF},
		{name: "more numbers", columnsSize: 100, entries: maxEntries, runs: 1, want: ErrDamaged},
		{name: "entries that overflow", columnsSize: 100, entries: math.MaxUint64/3 + 1, want: ErrDamaged},
		{name: "runs that overflow", columnsSize: 100, entries: 1, runs: 1 << 63, want: ErrDamaged},
		{name: "patches", codec: Patches, columnsSize: 100, entries: 1, want: io.ErrUnexpectedEOF},
		{name: "runs among patches", codec: Patches, columnsSize: 100, entries: 1, runs: 1, want: ErrDamaged},
	} {
		start := make([]byte, frameHeaderSize)
		binary.BigEndian.PutUint32(start, row.columnsSize)
		binary.BigEndian.PutUint32(start[4:], row.literalsSize)
		start = binary.AppendUvarint(start, row.entries)
		start = binary.AppendUvarint(start, row.runs)

		r.ResetWith(strings.NewReader(""), 0, bytes.NewReader(start), row.codec)
		if _, err := io.ReadAll(&r); !errors.Is(err, row.want) {
			t.Errorf("a frame with %s: %v; want %v", row.name, err, row.want)
		}
	}
}

func TestFrameYieldsNothingUnlessItIsIntact(t *testing.T) {
	var r Reader
	for name, row := range map[string]struct {
		change func(frame []byte) []byte
		want   string
	}{
		"intact": {change: func(frame []byte) []byte { return frame }, want: "bc"},
		"another checksum": {change: func(frame []byte) []byte {
			frame[8]++
			return frame
		}},
		"no columns": {change: func(frame []byte) []byte {
			frame[3] = 0
			return frame[:frameHeaderSize]
		}},
		"a byte after the columns": {change: func(frame []byte) []byte {
			frame[3]++
			return append(frame, 0)
		}},
		"an unused byte of literals": {change: func(frame []byte) []byte {
			frame[7]++
			return append(frame, 0)
		}},
	} {
		f := newEntries(entryValues{skip: 1, copied: 2})
		f.appendUvarint(colEqualLen, 2)
		f.appendUvarint(colDiffLen, 0)
		delta := append(row.change(Pack(t, f)), make([]byte, frameHeaderSize)...)

		// A link delivers the bytes all at once, or one by one.
		for _, link := range []io.Reader{bytes.NewReader(delta), iotest.OneByteReader(bytes.NewReader(delta))} {
			r.Reset(strings.NewReader("abc"), 3, link)
			if got, err := io.ReadAll(&r); string(got) != row.want || errors.Is(err, ErrDamaged) != (row.want == "") {
				t.Errorf("%s: read %q, %v; want %q, or else %v", name, got, err, row.want, ErrDamaged)
			}
		}
	}
}

func TestRunEndsWithItsFrame(t *testing.T) {
	var w writer
	var delta []byte
	for _, equal := range []int{3, 1} {
		f := newEntries(entryValues{copied: 2})
		f.appendUvarint(colEqualLen, equal)
		f.appendUvarint(colDiffLen, 1)
		f[colDiff] = []byte{1}
		if err := w.encodeFrame(&f); err != nil {
			t.Fatal(err)
		}
		delta = append(delta, w.buf...)
	}

	if got, _ := io.ReadAll(NewReader(strings.NewReader("ab"), 2, bytes.NewReader(delta))); string(got) != "abac" {
		t.Errorf("a frame whose run exceeds its copy, and another, yield %q; want abac", got)
	}
}
