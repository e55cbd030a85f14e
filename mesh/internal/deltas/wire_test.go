package deltas

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/delta"
)

func TestRecordsOfAPeerAreBounded(t *testing.T) {
	end := newRecord(recEnd, "")
	frames := newRecord(recDelta, "x")
	fullQueue := bytes.Repeat(newRecord(recLayout, strings.Repeat("x", maxRecordSize)), maxBufferedPerKind/maxRecordSize)
	moreLayout := newRecord(recLayout, "x")
	for _, row := range []struct {
		name    string
		records [][]byte
		want    int // bytes of frames
		wantErr error
	}{
		{name: "the largest record", records: [][]byte{newRecord(recDelta, strings.Repeat("x", maxRecordSize)), end}, want: maxRecordSize},
		{name: "a larger record", records: [][]byte{newRecord(recDelta, strings.Repeat("x", maxRecordSize+1)), end}, wantErr: errMalformedDelta},
		{name: "the first and the last kind", records: [][]byte{newRecord(recRecipe, ""), newRecord(recKinds-1, ""), frames, end}, want: 1},
		{name: "kind 0", records: [][]byte{newRecord(0, ""), end}, wantErr: errMalformedDelta},
		{name: "an unknown kind", records: [][]byte{newRecord(recKinds, ""), end}, wantErr: errMalformedDelta},
		{name: "a full queue", records: [][]byte{fullQueue, moreLayout, frames, end}, want: 1},
		{name: "an overflowing queue", records: [][]byte{fullQueue, moreLayout, moreLayout, frames, end}, wantErr: errMalformedDelta},
		{name: "no end", records: [][]byte{frames}, want: 1, wantErr: io.ErrUnexpectedEOF},
		{name: "no payload", records: [][]byte{frames[:recordHeaderSize]}, wantErr: io.ErrUnexpectedEOF},
		{name: "an abort", records: [][]byte{frames, newRecord(recEnd, ResultBusy)}, want: 1, wantErr: deltaAbortedError{ResultBusy}},
	} {
		got, err := io.ReadAll(newRecordReader(bytes.NewReader(slices.Concat(row.records...))).streamOf(recDelta))
		if len(got) != row.want || !errors.Is(err, row.wantErr) {
			t.Errorf("%s: %d bytes, %v; want %d, %v", row.name, len(got), err, row.want, row.wantErr)
		}
	}
}

func TestOnlyWholeRecordsAreCopied(t *testing.T) {
	largest := newRecord(recDelta, strings.Repeat("x", maxRecordSize))
	for _, row := range []struct {
		name string
		next []byte
		want error
	}{
		{name: "nothing"},
		{name: "half a header", next: largest[:2], want: io.ErrUnexpectedEOF},
		{name: "only a header", next: largest[:recordHeaderSize], want: io.ErrUnexpectedEOF},
		{name: "a larger record", next: newRecord(recDelta, strings.Repeat("x", maxRecordSize+1)), want: errMalformedDelta},
	} {
		var got bytes.Buffer
		if err := copyRecords(&got, bytes.NewReader(slices.Concat(largest, row.next))); !errors.Is(err, row.want) || !bytes.Equal(got.Bytes(), largest) {
			t.Errorf("a record and %s: %d bytes, %v; want the record, and %v", row.name, got.Len(), err, row.want)
		}
	}
}

func TestExpansionIsLimited(t *testing.T) {
	var got bytes.Buffer
	limit := expansionLimit{w: &got, remaining: 3}
	_, err := io.WriteString(&limit, "abc")
	n, excessErr := io.WriteString(&limit, "d")
	if refusal, _ := errors.AsType[noDeltaError](excessErr); err != nil || refusal.reason != ResultNotWorthIt || got.String() != "abc" {
		t.Errorf("writing 3 bytes and 1 under a limit of 3: %v and %v, with %q; want only the last refused as not worth it", err, excessErr, &got)
	}
	if n != 0 {
		t.Errorf("the refused write counts %d bytes; want none", n)
	}
}

func TestDeltaUsesOnlyOfferedBases(t *testing.T) {
	const maxOffset = math.MaxInt64 / (4 * delta.MaxRanges)
	offered := []Base{{Digest: digest.FromString("a")}, {Digest: digest.FromString("b")}}
	part := func(from Base, ranges ...delta.Range) basePart { return basePart{Base: from, ranges: ranges} }
	of := func(parts ...basePart) joinedBase { return joinedBase{parts: parts} }
	head := delta.Range{End: 1}
	var mostRanges []delta.Range
	for i := range int64(delta.MaxRanges) {
		mostRanges = append(mostRanges, delta.Range{Start: i, End: i + 1})
	}
	opened := joinedBase{parts: []basePart{part(offered[0], head)}, opened: &openedSpans{codec: delta.Patches}}

	for _, row := range []struct {
		name   string
		format deltaFormat
		base   joinedBase
		want   error
	}{
		{name: "two bases", base: of(part(offered[1], head, delta.Range{Start: 5, End: 9}), part(offered[0], head))},
		{name: "no base", base: of(), want: errMalformedDelta},
		{name: "a base twice", base: of(part(offered[0], head), part(offered[0], head)), want: errMalformedDelta},
		{name: "another layer", base: of(part(Base{Digest: digest.FromString("c")}, head)), want: errMalformedDelta},
		{name: "no range", base: of(part(offered[0])), want: errMalformedDelta},
		{name: "an empty range", base: of(part(offered[0], delta.Range{})), want: errMalformedDelta},
		{name: "the most ranges", base: of(part(offered[0], mostRanges...))},
		{name: "more ranges", base: of(part(offered[0], append(mostRanges, delta.Range{Start: 1 << 30, End: 1 << 31})...)), want: errMalformedDelta},
		{name: "the farthest range", base: of(part(offered[0], delta.Range{Start: maxOffset, End: 2 * maxOffset}))},
		{name: "a farther range", base: of(part(offered[0], delta.Range{Start: maxOffset + 1, End: maxOffset + 2})), want: errMalformedDelta},
		{name: "a longer range", base: of(part(offered[0], delta.Range{End: maxOffset + 1})), want: errMalformedDelta},
		{name: "the most zeros", base: joinedBase{zeros: delta.FrameSize, parts: opened.parts}},
		{name: "more zeros", base: joinedBase{zeros: delta.FrameSize + 1, parts: opened.parts}, want: errMalformedDelta},
		{name: "opened archives", format: deltaFormat3, base: opened},
		{name: "opened archives in an older format", base: opened, want: errMalformedDelta},
	} {
		records := newRecordReader(strings.NewReader(row.base.identify()))
		got, err := records.readBases(cmp.Or(row.format, deltaFormat2), offered)
		if !errors.Is(err, row.want) || (err == nil && got.identify() != row.base.identify()) {
			t.Errorf("%s: %d parts, %v; want the error %v, or else the same base", row.name, len(got.parts), err, row.want)
		}
	}
}

func TestListOfBasesMustBeWhole(t *testing.T) {
	offered := []Base{{Digest: digest.FromString("a")}}
	whole := joinedBase{parts: []basePart{{Base: offered[0], ranges: []delta.Range{{End: 1}}}}}.marshal()
	for length := range len(whole) {
		if _, err := parseJoinedBase(whole[:length], offered); !errors.Is(err, errMalformedDelta) {
			t.Errorf("%d of the %d bytes of a list of bases: %v; want %v", length, len(whole), err, errMalformedDelta)
		}
	}
	for _, tail := range [][]byte{{0}, {0x80}, bytes.Repeat([]byte{0xff}, binary.MaxVarintLen64+1)} {
		if _, err := parseJoinedBase(slices.Concat(whole, tail), offered); !errors.Is(err, errMalformedDelta) {
			t.Errorf("a list of bases that goes on with %x: %v; want %v", tail, err, errMalformedDelta)
		}
	}
	if _, err := parseJoinedBase(bytes.Repeat([]byte{0xff}, binary.MaxVarintLen64+1), offered); !errors.Is(err, errMalformedDelta) {
		t.Errorf("a number of zeros that overflows: %v; want %v", err, errMalformedDelta)
	}

	if _, err := newRecordReader(bytes.NewReader(newRecord(recEnd, ""))).readBases(deltaFormat2, offered); err != io.ErrUnexpectedEOF {
		t.Errorf("a delta without a list of bases: %v; want %v", err, io.ErrUnexpectedEOF)
	}
}
