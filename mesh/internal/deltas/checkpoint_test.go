package deltas

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
)

func TestCheckpointsSurviveEncodingAndRepetition(t *testing.T) {
	want := []deltaCheckpoint{{10, 100}, {11, 1 << 40}, {30, 1 << 41}}
	var encoded []byte
	for _, c := range want {
		encoded = c.appendTo(encoded)
	}

	var log checkpointLog
	log.add(parseCheckpoints(encoded[:len(encoded)-1])...)
	if got := log.list(); !slices.Equal(got, want[:2]) {
		t.Errorf("a list without its last byte yields %v, want %v", got, want[:2])
	}
	log.add(parseCheckpoints(encoded)...)
	if got := log.list(); !slices.Equal(got, want) {
		t.Errorf("after another source has repeated them, the checkpoints are %v, want %v", got, want)
	}
}

func TestLastCheckpointThatPaysOff(t *testing.T) {
	var log checkpointLog
	log.add(deltaCheckpoint{10, 110}, deltaCheckpoint{20, 70})
	for _, row := range []struct {
		length, minSavings int64
		want               deltaCheckpoint
	}{
		{20, 50, deltaCheckpoint{20, 70}},
		{19, 50, deltaCheckpoint{10, 110}},
		{20, 51, deltaCheckpoint{10, 110}},
		{20, 101, deltaCheckpoint{}},
	} {
		if got, isFound := log.findLast(row.length, row.minSavings); got != row.want || isFound != (row.want.length > 0) {
			t.Errorf("findLast(%d, %d) = %v, %t; want %v", row.length, row.minSavings, got, isFound, row.want)
		}
	}
}

func TestMinSavings(t *testing.T) {
	for _, row := range []struct {
		name                         string
		off, blobOffset, start, want int64
	}{
		{"this response decides", 100, 20, 30, 70},
		{"all responses decide", 100, 80, 30, 80},
		{"the receiver has lost bytes", 50, 80, 30, 50},
	} {
		q := Request{off: row.off, resumePrefix: deltaPrefix{blobOffset: row.blobOffset}}
		if got := q.minSavings(row.start); got != row.want {
			t.Errorf("%s: the delta must save %d bytes, want %d", row.name, got, row.want)
		}
	}
}

func TestResumedDeltaNeverCostsMoreThanTheRestOfTheBlob(t *testing.T) {
	// The records end at 10, 20 and 30. The receiver has 100 bytes of the blob.
	records := slices.Concat(newRecord(recRecipe, "aaaaaa"), newRecord(recDelta, "bbbbbb"), newRecord(recDelta, "cccccc"))
	for _, row := range []struct {
		name        string
		size, start int64
		checkpoints []deltaCheckpoint
		failure     string
		isCancelled bool
		wantSent    int64
		wantAbort   string
		wantErr     error
	}{
		{name: "as long as the rest", size: 130},
		{name: "a byte longer", size: 129, wantAbort: ResultNotWorthIt, wantErr: io.EOF},
		{name: "a start within a record", size: 119, start: 3, wantSent: 7, wantAbort: ResultNotWorthIt, wantErr: io.EOF},
		{name: "a start at a boundary", size: 120, start: 10},
		{name: "a start in the second record", size: 110, start: 11, wantSent: 9},
		{name: "a start beyond the delta", size: 200, start: 31, wantErr: io.ErrUnexpectedEOF},
		{name: "a checkpoint that pays off", size: 130, checkpoints: []deltaCheckpoint{{20, 120}}, wantSent: 20},
		{name: "one that saves a byte less", size: 130, checkpoints: []deltaCheckpoint{{20, 119}}},
		{name: "one that pays off with the received bytes", size: 130, start: 10, checkpoints: []deltaCheckpoint{{20, 110}}, wantSent: 10},
		{name: "one before the start", size: 130, start: 20, checkpoints: []deltaCheckpoint{{10, 125}}},
		{
			name: "one at the start, with an expensive rest", size: 130, start: 10, checkpoints: []deltaCheckpoint{{10, 125}},
			wantAbort: ResultNotWorthIt, wantErr: io.EOF,
		},
		{name: "a failed delta", size: 130, failure: ResultDiskFull, wantAbort: ResultDiskFull, wantErr: io.EOF},
		{name: "a sender that stops", size: 130, failure: ResultBusy, isCancelled: true, wantErr: io.EOF},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newGrowingDelta(t, records)
			m.checkpoints.add(row.checkpoints...)
			m.failure = row.failure
			m.wasCancelled.Store(row.isCancelled)
			m.spool.markEnded()

			var body bytes.Buffer
			sent, err := new(deltaCache).sendAffordablePrefix(t.Context(), newTestKeepAlives(&body), Request{off: 100}, m, row.size, row.start)

			want := slices.Clone(records[min(row.start, 30):][:row.wantSent])
			if row.wantAbort != "" {
				want = append(want, newRecord(recEnd, row.wantAbort)...)
			}
			if sent != row.wantSent || !bytes.Equal(body.Bytes(), want) || !errors.Is(err, row.wantErr) {
				t.Errorf("%s: sent %d bytes in %q, %v; want %d in %q, %v", row.name, sent, body.Bytes(), err, row.wantSent, want, row.wantErr)
			}
		})
	}
}

func TestGrowingDeltaIsAbortedOnceItCostsTooMuch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), deltaKeepAliveInterval)
		defer cancel()

		var body bytes.Buffer
		m := newGrowingDelta(t, newRecord(recRecipe, "a"))
		_, err := new(deltaCache).sendAffordablePrefix(ctx, newTestKeepAlives(&body), Request{off: 100}, m, 101, 0)

		if err != io.EOF || !bytes.Equal(body.Bytes(), newRecord(recEnd, ResultNotWorthIt)) {
			t.Errorf("the response is %q, %v; want only an abort", &body, err)
		}
	})
}

func TestGrowingDeltaIsHeldBackBehindKeepAlives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), deltaKeepAliveInterval*3/2)
		defer cancel()

		var body bytes.Buffer
		m := newGrowingDelta(t, newRecord(recRecipe, "a"))
		sent, err := new(deltaCache).sendAffordablePrefix(ctx, newTestKeepAlives(&body), Request{off: 100}, m, 200, 0)

		kind, payload, _ := readShortRecord(&body)
		if kind != recKeepAlive || parseKeepAlive(payload)&(senderAdvanced|senderQueued) != senderQueued || body.Len() > 0 {
			t.Errorf("a stalled delta sends a record of kind %d with %v, and %d more bytes; want one keep-alive of a queued delta, without progress", kind, payload, body.Len())
		}
		if sent != 0 || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("it ends after %d bytes with %v, want none and the request's deadline", sent, err)
		}
	})
}
