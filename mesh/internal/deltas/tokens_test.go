package deltas

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/klauspost/compress/zstd"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/flushedgzip"
	"github.com/flotilla-registry/flotilla/mesh/delta"
)

// compressFlushed compresses text with a flush after every 10,000 bytes, which no recipe reproduces.
func compressFlushed(text []byte) []byte {
	return flushedgzip.Compress(2, slices.Collect(slices.Chunk(text, 10_000))...)
}

// newFlushedVersions returns the versions of newVersions in hexadecimal, from an unknown encoder.
func newFlushedVersions() (base, blob []byte) {
	base, blob = newVersions()
	return compressFlushed(hex.AppendEncode(nil, base)), compressFlushed(hex.AppendEncode(nil, blob))
}

func keepBody(body []byte) []byte { return body }

// askForDelta returns the response of sender to a request that lists the given formats.
func askForDelta(t *testing.T, sender *Service, base, blob []byte, formats string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	Request{bases: []digest.Digest{digest.FromBytes(base)}}.SetHeaders(r.Header)
	r.Header.Set(formatsHeader, formats)
	q, err := ParseRequest(r, digest.FromBytes(blob), 0)
	if err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	sender.ServePeer(w, r, q, int64(len(blob)))
	return w
}

// TestOnlyReceiversThatListTokensGetThem: neither kind of receiver gets what the sender has cached for the other.
func TestOnlyReceiversThatListTokensGetThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		base, blob := newFlushedVersions()
		sender := newMemoryService(t, base, blob)
		for _, row := range []struct{ formats, wantFormat, wantResult string }{
			{"flotilla-delta-2", "", ResultUnknownEncoder},
			{"flotilla-delta-9, flotilla-delta-2, flotilla-delta-tokens", "flotilla-delta-2", ResultMade},
			{"flotilla-delta-2,flotilla-delta-tokens", "flotilla-delta-2", ResultReused},
			{"flotilla-delta-2", "", ResultUnknownEncoder},
			{"flotilla-delta-2-fast, flotilla-delta-tokens", "flotilla-delta-2-fast", ResultMade},
			{"flotilla-delta-2-fast", "", ResultUnknownEncoder},
			{"flotilla-delta-tokens", "flotilla-delta-tokens", ResultMade},
			{"", "", ""},
		} {
			w := askForDelta(t, sender, base, blob, row.formats)
			if w.Header().Get("IM") != row.wantFormat || w.Header().Get(deltaResultHeader) != row.wantResult || w.Body.Len() > 2*addedBytes {
				t.Errorf("%q: %d bytes with %v", row.formats, w.Body.Len(), w.Header())
			}
		}
	})
}

func TestKnownEncoderHasOneDeltaForAllReceivers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		base, blob := newVersions()
		sender := newMemoryService(t, base, blob)
		newer := askForDelta(t, sender, base, blob, "flotilla-delta-2, flotilla-delta-tokens")
		older := askForDelta(t, sender, base, blob, "flotilla-delta-2")
		if older.Header().Get(deltaResultHeader) != ResultReused || !bytes.Equal(older.Body.Bytes(), newer.Body.Bytes()) {
			t.Errorf("%d bytes, and then %d with %v", newer.Body.Len(), older.Body.Len(), older.Header())
		}
	})
}

func TestDeltaOfTokensResumesAtAnotherSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		base, blob := newFlushedVersions()
		s := newMemoryService(t, base)
		download := &fakeDownload{isMetered: true}
		rx := s.NewReceiver(digest.FromBytes(blob), download)
		var rest int
		_, err := transferDelta(t, newMemoryService(t, base, blob), rx, blob, func(body []byte) []byte {
			rest = len(body) / 4
			return body[:len(body)-rest]
		})
		if err == nil || !rx.HasSaved() {
			t.Fatalf("nothing is saved after %v", err)
		}

		rx = s.NewReceiver(rx.digest, download) // a later download has only the journal
		got, err := transferDelta(t, newMemoryService(t, base, blob), rx, blob, func(body []byte) []byte {
			if len(body) > rest+100 {
				t.Errorf("%d bytes were sent for the last %d", len(body), rest)
			}
			return body
		})
		if err != nil || !bytes.Equal(got, blob) {
			t.Errorf("%d of %d bytes: %v", len(got), len(blob), err)
		}
	})
}

func TestDamagedDeltaOfTokensFallsBackToBlob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		base, blob := newFlushedVersions()
		sender := newMemoryService(t, base, blob)
		for _, at := range []int{4, 30, 105, 1000, 30_000} { // the recipe, the bases, a checksum and a frame
			rx := newMemoryService(t, base).NewReceiver(digest.FromBytes(blob), &fakeDownload{})
			got, err := transferDelta(t, sender, rx, blob, func(body []byte) []byte {
				body[at]++
				return body
			})
			if err == nil || len(got) > 0 || rx.DisabledReason() == "" {
				t.Errorf("byte %d: %d bytes were rebuilt, with the result %q: %v", at, len(got), rx.DisabledReason(), err)
			}
		}
	})
}

// TestDeltaThatEndsLateCountsAndIsReused sends a zstd layer that ends, as zstd:chunked does, with a table that is too
// large for a layout.
func TestDeltaThatEndsLateCountsAndIsReused(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	synctest.Test(t, func(t *testing.T) {
		const tableSize = 500_000
		base := make([]byte, 2*delta.FrameSize+tableSize)
		_, _ = rand.NewChaCha8([32]byte{}).Read(base)
		var b bytes.Buffer
		z, err := zstd.NewWriter(&b, zstd.WithEncoderConcurrency(1))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := z.Write(base); errors.Join(err, z.Close()) != nil {
			t.Fatal(err)
		}
		blob := binary.LittleEndian.AppendUint32(append(b.Bytes(), "\x50\x2a\x4d\x18"...), tableSize)
		blob = append(blob, base[:tableSize]...)
		sender := newMemoryService(t, base, blob)
		for _, want := range []string{ResultMade, ResultReused} {
			s := newMemoryService(t, base)
			rx := s.NewReceiver(digest.FromBytes(blob), &fakeDownload{isMetered: true})
			got, err := transferDelta(t, sender, rx, blob, keepBody)
			if err == nil || len(got) < len(blob)*3/4 || !bytes.HasPrefix(blob, got) || rx.DisabledReason() != ResultUnknownEncoder {
				t.Errorf("%d of %d bytes, with the result %q: %v", len(got), len(blob), rx.DisabledReason(), err)
			}
			if results, _ := s.Results(); len(results) != 1 || results[0].Result != want {
				t.Errorf("results: %v, want %s", results, want)
			}
		}
	})
}
