package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/census"
)

// blobList is a blobLister with pages of one blob.
type blobList []metadata.Want

func (l blobList) Wanted(after digest.Digest, _ int) ([]metadata.Want, error) {
	if i := slices.IndexFunc(l, func(w metadata.Want) bool { return w.Digest > after }); i >= 0 {
		return l[i : i+1], nil
	}
	return nil, nil
}

func TestMatchKnownBlobs(t *testing.T) {
	snapshot := blobList{{Digest: "b", Size: 1}, {Digest: "d", Size: 2}, {Digest: "f", Size: 3}}
	for known, want := range map[string][]bool{
		"":                          nil,
		"b 1\nd 2\nf 3\n":           {true, true, true},
		"a 1\nc 1\nd 2\ne 1\ng 3\n": {false, true, false},
		"b 1\nd 1\n":                {true, false}, // a truncated file is sent again
		"f 3\nb 1\n":                {false, false, true},
	} {
		if got, err := matchKnownBlobs(snapshot, strings.NewReader(known)); err != nil || !slices.Equal(got, want) {
			t.Errorf("%q: %v, %v, want %v", known, got, err, want)
		}
	}
}

// stallingBlobs serves the blob whole, and stalls after the first byte of any other.
type stallingBlobs struct {
	Blobs
	whole string
}

func (b stallingBlobs) OpenUncached(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	r, w := io.Pipe()
	context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })
	sent := "x"
	if d == digest.FromString(b.whole) {
		sent = b.whole
	}
	return struct {
		io.Reader
		io.Seeker
		io.Closer
	}{Reader: io.MultiReader(strings.NewReader(sent), r), Closer: r}, int64(len(b.whole)), nil
}

type unlinkedCatalog struct{ Catalog }

func (unlinkedCatalog) Linking(digest.Digest, string, int) ([]string, error) { return nil, nil }

// slowWriter is a client that takes longer for each write than a source may.
type slowWriter struct{ bytes.Buffer }

func (w *slowWriter) Write(p []byte) (int, error) {
	time.Sleep(time.Hour)
	return w.Buffer.Write(p)
}

// TestStalledBlob: a blob whose source stalls halfway is reported, and the archive goes on. A slow
// client is no stall.
func TestStalledBlob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		whole := strings.Repeat("whole", 20_000)
		var out slowWriter
		w := &archiveWriter{tar: tar.NewWriter(&out), isBestEffort: true, cfg: Config{
			Catalog: unlinkedCatalog{}, Blobs: stallingBlobs{whole: whole}, StallTimeout: time.Minute, Log: slog.New(slog.DiscardHandler),
		}}
		stalled := digest.FromString("stalled")
		for _, d := range []digest.Digest{stalled, digest.FromString(whole)} {
			if err := w.writeBlob(t.Context(), d); err != nil {
				t.Fatal(err)
			}
		}
		if m := w.report.Missing; len(m) != 1 || m[0].Digest != stalled || !strings.Contains(m[0].Reason, "no member sent a byte") {
			t.Errorf("missing: %+v", m)
		}
		if err := w.tar.Close(); err != nil || !strings.Contains(out.String(), whole) {
			t.Errorf("the archive lacks the second blob: %v", err)
		}
		w.tar, w.isBestEffort = tar.NewWriter(io.Discard), false
		if err := w.writeBlob(t.Context(), stalled); err == nil {
			t.Error("a strict backup continued")
		}
	})
}

// TestLossChecker: only a blob that all members deny twice is passed over.
func TestLossChecker(t *testing.T) {
	for _, c := range []struct {
		name    string
		answers []census.Availability
		isLost  bool
	}{
		{"lost", []census.Availability{census.Lost, census.Lost}, true},
		{"holder down", []census.Availability{census.Unavailable, census.Unavailable}, false},
		{"holder silent", []census.Availability{census.Unproven, census.Unproven}, false},
		{"moving", []census.Availability{census.Lost, census.Available}, false},
	} {
		l := lossChecker{blobList{{Digest: "a"}}, func([]digest.Digest) (map[digest.Digest]census.Availability, error) {
			answer := c.answers[0]
			c.answers = c.answers[1:]
			return map[digest.Digest]census.Availability{"a": answer}, nil
		}}
		if page, err := l.Wanted("", 1); err != nil || page[0].Lost != c.isLost {
			t.Errorf("%s: %+v, %v", c.name, page, err)
		}
	}
}
