package deltas

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"
)

func TestOnlyAValidPrefixIsParsed(t *testing.T) {
	sum := sha256.Sum256(nil)
	for _, valid := range []deltaPrefix{{1, sum, 1, 0}, {1 << 62, sum, MaxBases, 1 << 61}, {19, sum, 2, 29}} {
		if got := parseDeltaPrefix(valid.String()); got != valid {
			t.Errorf("%q is parsed as %q, want it unchanged", valid, got)
		}
	}

	hash := strings.Repeat("ab", sha256.Size)
	for _, invalid := range []string{
		"",
		"1 HASH 1",
		"1 HASH 1 0 0",
		"0 HASH 1 0",
		"99999999999999999999 HASH 1 0",
		"1 HASHab 1 0",
		"1 HASHxx 1 0",
		"1 ab 1 0",
		"1 HASH 0 0",
		"1 HASH 17 0",
		"1 HASH 1 -1",
		"1 HASH 1 x",
		"1 HASH 1 a",
	} {
		if got := parseDeltaPrefix(strings.Replace(invalid, "HASH", hash, 1)); got != (deltaPrefix{}) {
			t.Errorf("%q is parsed as %q, want no prefix", invalid, got)
		}
	}
}

func TestResumeHeadersReachTheSender(t *testing.T) {
	at, prefix := deltaOffset{"first", 1}, deltaPrefix{1, sha256.Sum256(nil), 1, 0}
	for _, row := range []struct {
		name        string
		sent, want  Request
		wantHeaders int
	}{
		{"a new delta", Request{format: deltaFormat2, isUrgent: true}, Request{isUrgent: true}, 0},
		{"a requester that does not wait", Request{format: deltaFormat2}, Request{isUrgent: true}, 0},
		{"a background download", Request{format: deltaFormat2, waitsForDelta: true}, Request{waitsForDelta: true}, 1},
		{
			"an urgent resumption",
			Request{format: deltaFormat2, resumeAt: at, resumePrefix: prefix, waitsForDelta: true, isUrgent: true},
			Request{resumeAt: at, resumePrefix: prefix, waitsForDelta: true, isUrgent: true},
			3,
		},
	} {
		h := http.Header{}
		row.sent.setResumeHeaders(h)
		if len(h) != row.wantHeaders {
			t.Errorf("%s sends %v, want %d headers", row.name, h, row.wantHeaders)
		}

		offerDeltaFormats(h, row.sent.format)
		var got Request
		got.parseResumeHeaders(h)
		if !reflect.DeepEqual(got, row.want) {
			t.Errorf("%s arrives as %+v, want %+v", row.name, got, row.want)
		}
	}
}

func TestBegunDeltaIsFinishedHoweverLittleRemains(t *testing.T) {
	const size = 4 * MinBlobSize
	begun := deltaPrefix{length: 1}
	for _, row := range []struct {
		name string
		q    Request
		size int64
		want bool
	}{
		{"the smallest rest", Request{off: size - MinBlobSize}, size, false},
		{"a byte less", Request{off: size - MinBlobSize + 1}, size, true},
		{"the requester's minimum", Request{minDeltaSize: size}, size, false},
		{"a byte below that", Request{off: 1, minDeltaSize: size}, size, true},
		{"the last byte of a begun delta", Request{off: size - 1, minDeltaSize: size, resumePrefix: begun}, size, false},
		{"no byte of a begun delta", Request{off: size, resumePrefix: begun}, size, true},
		{"a begun delta of the smallest blob", Request{resumePrefix: begun}, MinBlobSize, false},
		{"a begun delta of a smaller blob", Request{resumePrefix: begun}, MinBlobSize - 1, true},
	} {
		if got := row.q.isTooSmallForDelta(row.size); got != row.want {
			t.Errorf("%s is too small: %t, want %t", row.name, got, row.want)
		}
	}
}

func TestDeltaResumesOnlyFromAllOfItsBases(t *testing.T) {
	a, b, lost := digest.FromString("a"), digest.FromString("b"), digest.FromString("lost")
	s := newMemoryService(t, []byte("a"), []byte("b"))
	for _, row := range []struct {
		name    string
		offer   []digest.Digest
		resumed int
		format  deltaFormat
		want    []digest.Digest
	}{
		{"no resumption", []digest.Digest{a}, 0, deltaFormat2, nil},
		{"the first of two", []digest.Digest{a, b}, 1, deltaFormat2, []digest.Digest{a}},
		{"both", []digest.Digest{a, b}, 2, deltaFormat2, []digest.Digest{a, b}},
		{"more than are offered", []digest.Digest{a}, 2, deltaFormat2, nil},
		{"a lost one", []digest.Digest{a, lost}, 2, deltaFormat2, nil},
		{"one twice", []digest.Digest{a, a}, 2, deltaFormat2, nil},
	} {
		got := s.locateResumedBases(t.Context(), Request{bases: row.offer, format: row.format, resumePrefix: deltaPrefix{bases: row.resumed}})
		if newBaseList(got) != listBases(row.want...) {
			t.Errorf("%s: resumes from %v, want %v", row.name, got, row.want)
		}
	}
}

// newGrowingDelta returns a delta that has the given bytes so far.
func newGrowingDelta(t *testing.T, content []byte) *cachedDelta {
	t.Helper()
	m := newCachedDelta(deltaKey{}, 0, memoryScratch)
	if err := m.spool.write(t.Context(), content); err != nil {
		t.Fatal(err)
	}
	return m
}

// newRecord returns a record of any kind and length, even an invalid one.
func newRecord(kind byte, payload string) []byte {
	return append(binary.BigEndian.AppendUint32(nil, uint32(kind)<<24|uint32(len(payload))), payload...)
}

func newTestKeepAlives(out io.Writer) *keepAliveWriter {
	return newKeepAliveWriter(out, new(scratchWrites), func() int64 { return 0 })
}

func TestSenderSkipsOnlyBytesThatEqualItsOwn(t *testing.T) {
	startAt := func(offset byte) []byte { return []byte{recStart, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, offset} }
	prefix := deltaPrefix{length: 4, sum: sha256.Sum256([]byte("abcd"))}
	for _, row := range []struct {
		name, delta string
		prefix      deltaPrefix
		failure     string
		isCancelled bool
		wantStart   int64
		wantBody    []byte
		wantErr     error
	}{
		{name: "the same start", delta: "abcdefgh", prefix: prefix, wantStart: 4, wantBody: startAt(4)},
		{name: "the whole delta", delta: "abcd", prefix: prefix, failure: ResultNotWorthIt, wantStart: 4, wantBody: startAt(4)},
		{name: "another last byte", delta: "abcxefgh", prefix: prefix, wantBody: startAt(0)},
		{name: "a shorter delta with the same hash", delta: "abcd", prefix: deltaPrefix{length: 5, sum: prefix.sum}, wantBody: startAt(0)},
		{
			name: "a failed delta", delta: "ab", prefix: prefix, failure: ResultBusy,
			wantBody: newRecord(recEnd, ResultBusy), wantErr: deltaAbortedError{ResultBusy},
		},
		{name: "a sender that stops", delta: "ab", prefix: prefix, failure: ResultBusy, isCancelled: true, wantErr: io.ErrUnexpectedEOF},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newGrowingDelta(t, []byte(row.delta))
			m.failure = row.failure
			m.wasCancelled.Store(row.isCancelled)
			m.spool.markEnded()

			var body bytes.Buffer
			start, err := newLoneService(t).sendResumePreamble(t.Context(), newTestKeepAlives(&body), m, row.prefix, make([]byte, 3))

			if start != row.wantStart || !bytes.Equal(body.Bytes(), row.wantBody) || !errors.Is(err, row.wantErr) {
				t.Errorf("%s: starts at %d after %v, %v; want %d after %v, %v", row.name, start, body.Bytes(), err, row.wantStart, row.wantBody, row.wantErr)
			}
		})
	}
}

func TestSenderKeepsTheResponseAliveUntilItHasThePrefix(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*deltaKeepAliveInterval+time.Millisecond)
		defer cancel()

		var body bytes.Buffer
		m := newGrowingDelta(t, []byte("a"))
		_, err := newLoneService(t).sendResumePreamble(ctx, newTestKeepAlives(&body), m, deltaPrefix{length: 4}, make([]byte, 3))

		var statuses []senderStatus
		for kind, payload, _ := readShortRecord(&body); kind == recKeepAlive; kind, payload, _ = readShortRecord(&body) {
			statuses = append(statuses, parseKeepAlive(payload)&(senderAdvanced|senderQueued))
		}
		if want := []senderStatus{senderAdvanced | senderQueued, senderQueued}; !slices.Equal(statuses, want) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a stalled delta sends %v and ends with %v, want %v and the request's deadline", statuses, err, want)
		}
	})
}
