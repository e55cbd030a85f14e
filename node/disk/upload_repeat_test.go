package disk

import (
	"bytes"
	"context"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestBrokenChunkCanBeRepeated(t *testing.T) {
	cfg := Config{Dir: t.TempDir()}
	s := newStore(t, cfg)
	b, d := content(100_000)
	u := start(t, s, digest.SHA256)
	wantRefusal := func(off int64, chunk []byte) {
		t.Helper()
		_, err := s.Append(t.Context(), u, off, bytes.NewReader(chunk))
		wantErr(t, err, oci.ErrUploadOutOfOrder)
	}
	add(t, s, u, 0, b[:1000], 1000)
	for _, cut := range []int{30_000, 2000, 50_000} {
		_, err := s.Append(t.Context(), u, 1000, brokenBody(b[1000:cut]))
		wantErr(t, err, errBody)
	}
	must(t, s.Close())
	s = newStore(t, cfg)
	wantSize(t, s, u, 50_000)

	wantRefusal(0, b[:1000])          // acknowledged
	wantRefusal(1000, b[1001:60_000]) // other bytes
	wantRefusal(50_001, b[50_001:])   // a gap
	add(t, s, u, 1000, b[1000:20_000], 50_000)
	wantRefusal(1000, b[1000:20_000])
	add(t, s, u, 20_000, b[20_000:60_000], 60_000)
	wantRefusal(20_000, b[20_000:60_000])
	_, err := s.Finish(t.Context(), u, 60_000, bytes.NewReader(b[60_000:]), d)
	must(t, err)
	wantBlob(t, s, d, b)
}

// Without Content-Range, only its length tells a repeated PUT from one that sends the rest.
func TestBrokenFinishIsRepeatedOrResumed(t *testing.T) {
	s := newStore(t, Config{})
	b, d := content(1000)
	for _, next := range [][]byte{b, b[500:]} {
		u := start(t, s, digest.SHA256)
		_, err := s.Finish(oci.WithChunkLength(t.Context(), 1000), u, -1, brokenBody(b[:500]), d)
		wantErr(t, err, errBody)
		_, err = s.Finish(oci.WithChunkLength(t.Context(), int64(len(next))), u, -1, bytes.NewReader(next), d)
		must(t, err)
		wantBlob(t, s, d, b)
	}
}

func TestUploadIsFinishedWithoutRepeatingItsBrokenChunk(t *testing.T) {
	runFakeDisk(t, "once its hash is computed again", Config{}, func(t *testing.T, d *fakeDisk) {
		b, blob := content(10)
		u := start(t, d.Store, digest.SHA256)
		if _, err := d.Append(t.Context(), u, 0, failing(b, errDied)); err == nil {
			t.Fatal("a broken chunk succeeds, want an error")
		}
		up := d.uploads.byID[u.ID]
		up.hash = nil
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := d.openUploadWriter(ended, up, 0); err == nil {
			t.Fatal("the file is hashed for a request that has ended, want an error")
		}
		wantNoOpenFiles(t, d.Store)

		_, err := d.Finish(t.Context(), u, 0, nil, blob)
		must(t, err)
		wantBlob(t, d.Store, blob, b)
	})
}
