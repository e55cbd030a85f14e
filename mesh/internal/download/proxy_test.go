package download

import (
	"crypto/sha256"
	"errors"
	"hash"
	"io"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func TestProxyWithholdsTheEndOfAWrongBlob(t *testing.T) {
	for _, row := range []struct {
		name         string
		first        fakeMember
		want         string
		wantErr      error
		wantSuspects []string
	}{
		{name: "right", first: fakeMember{blob: goodCopy}, want: goodCopy},
		{name: "from two sources", first: fakeMember{blob: goodCopy, breaksAt: 4}, want: goodCopy},
		{name: "wrong", first: fakeMember{blob: flippedCopy}, want: flippedCopy[:blobSize-1], wantErr: oci.ErrDigestInvalid, wantSuspects: []string{"first"}},
		{name: "truncated", first: fakeMember{blob: shortCopy}, want: shortCopy[:len(shortCopy)-1], wantErr: oci.ErrDigestInvalid, wantSuspects: []string{"first"}},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			row.first.Node = ring.Node{ID: "first", Weight: 1}
			m := newFakeMesh(t, row.first, fakeMember{Node: ring.Node{ID: "second", Zone: "b"}, blob: goodCopy})
			f, _, err := m.openProxied(t.Context(), blobDigest, oci.Read{})
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()

			got, err := io.ReadAll(iotest.OneByteReader(f))
			if string(got) != row.want || !errors.Is(err, row.wantErr) || !slices.Equal(m.listSuspects(), row.wantSuspects) {
				t.Errorf("read %q, %v, with the suspects %v; want %q, %v and %v", got, err, m.listSuspects(), row.want, row.wantErr, row.wantSuspects)
			}
			if n := len(m.listRequests("first", "blob")); n != 1 {
				t.Errorf("the first source is asked %d times; want once", n)
			}
			if n := m.self.Stats.Snapshot().PassedThrough; n != 1 {
				t.Errorf("%d blobs count as passed through; want 1", n)
			}
		})
	}
}

func TestProxyReadsLikeAFile(t *testing.T) {
	for name, read := range map[string]oci.Read{
		"a whole blob": {},
		"ranges":       {Partial: &oci.PartialRead{Size: blobSize, Ranges: oci.RangeSet{{Start: 1, End: 2}, {Start: 4, End: 9}}}},
	} {
		runSimulated(t, name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("holder"), blob: goodCopy})
			f, size, err := m.openProxied(t.Context(), blobDigest, read)
			if err != nil || size != blobSize {
				t.Fatalf("opening the blob: %d bytes, %v; want %d", size, err, blobSize)
			}

			began := time.Now()
			if err := iotest.TestReader(f, []byte(goodCopy)); err != nil || time.Since(began) > 0 {
				t.Errorf("reading and seeking: %v, after %v; want no error and no back-off", err, time.Since(began))
			}
			if _, err := f.Seek(-1, io.SeekStart); !errors.Is(err, fs.ErrInvalid) {
				t.Errorf("seeking before the start: %v; want %v", err, fs.ErrInvalid)
			}

			_ = f.Close()
			_, _ = f.Seek(0, io.SeekStart)
			if _, err := f.Read(make([]byte, 1)); !errors.Is(err, fs.ErrClosed) {
				t.Errorf("reading after Close: %v; want %v", err, fs.ErrClosed)
			}
		})
	}
}

func TestProxyHashesRepeatedBytesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newFakeMesh(t, fakeMember{Node: named("holder"), blob: goodCopy})
		f, _, err := m.openProxied(t.Context(), blobDigest, oci.Read{})
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()

		half := make([]byte, blobSize/2)
		for _, off := range []int64{0, 0, blobSize / 2} {
			_, _ = f.Seek(off, io.SeekStart)
			if _, err := io.ReadFull(f, half); err != nil || !strings.HasPrefix(goodCopy[off:], string(half)) {
				t.Errorf("the half at %d is %q, %v; want that of %q", off, half, err, goodCopy)
			}
		}
		if got := f.(*proxyReader).idleTimeout; got != m.self.Timeouts.Stall {
			t.Errorf("a source may be silent for %v; want %v", got, m.self.Timeouts.Stall)
		}
	})
}

func TestProxyFetchesOnlyAnnouncedRanges(t *testing.T) {
	for _, length := range []int64{1, 5} {
		synctest.Test(t, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("holder"), blob: goodCopy})
			read := oci.Read{Partial: &oci.PartialRead{Size: blobSize, Ranges: oci.RangeSet{{Start: 4, End: 4 + length}}}}
			f, _, err := m.openProxied(t.Context(), blobDigest, read)
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()

			buf := make([]byte, blobSize)
			for _, want := range []oci.ByteRange{{Start: 0, End: 1}, read.Partial.Ranges[0], {Start: 12, End: blobSize}} {
				_, _ = f.Seek(want.Start, io.SeekStart)
				if n, err := f.Read(buf); err != nil || string(buf[:n]) != goodCopy[want.Start:want.End] {
					t.Errorf("the response at %d has %q, %v; want %q", want.Start, buf[:n], err, goodCopy[want.Start:want.End])
				}
			}
			if _, err := f.Read(buf); err != io.EOF || len(m.listRequests("holder", "blob")) != 3 {
				t.Errorf("after three ranges: %v, with %d requests; want io.EOF and three", err, len(m.listRequests("holder", "blob")))
			}
		})
	}
}

func TestProxyFailsWithoutASourceForTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newFakeMesh(t, fakeMember{Node: named("holder"), blob: goodCopy, breaksAt: 4})
		f, _, err := m.openProxied(t.Context(), blobDigest, oci.Read{})
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()

		m.update("holder", func(member *fakeMember) { member.blob = "" })
		if got, err := io.ReadAll(f); string(got) != goodCopy[:4] || !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("read %q, %v; want the first bytes and %v", got, err, oci.ErrUnavailable)
		}
		if _, _, err := m.openProxied(t.Context(), blobDigest, oci.Read{}); !errors.Is(err, oci.ErrBlobUnknown) || m.self.Stats.Snapshot().PassedThrough != 1 {
			t.Errorf("opening the lost blob: %v; want %v, which counts as no pull", err, oci.ErrBlobUnknown)
		}
	})
}

// newProxyReader returns a reader whose first source is body, and whose next is a good copy.
func newProxyReader(body io.ReadCloser, size int64, verifyErr error) (r *proxyReader, next *fakeFile) {
	next = newFakeFile(goodCopy)
	return &proxyReader{
		open:   func(int64, bool) (io.ReadCloser, error) { return next, nil },
		verify: func(hash.Hash) error { return verifyErr },
		sum:    sha256.New(), body: body, size: size, idleTimeout: time.Minute,
	}, next
}

func TestProxyVerifiesAnEmptyBlob(t *testing.T) {
	for _, want := range []error{nil, oci.ErrDigestInvalid} {
		r, _ := newProxyReader(newFakeFile(""), 0, want)
		if _, err := io.ReadAll(r); err != want {
			t.Errorf("reading an empty copy: %v; want the result of its verification, %v", err, want)
		}
	}
}

func TestProxyPassesOnNoMoreThanTheAnnouncedSize(t *testing.T) {
	r, _ := newProxyReader(newFakeFile(goodCopy+"!"), blobSize, nil)
	if got, err := io.ReadAll(r); string(got) != goodCopy || err != nil {
		t.Errorf("reading a longer body: %q, %v; want %q", got, err, goodCopy)
	}
}

func TestProxyLeavesASilentSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent, _ := io.Pipe()
		r, next := newProxyReader(silent, blobSize, nil)
		if got, err := io.ReadAll(r); string(got) != goodCopy || err != nil {
			t.Errorf("read %q, %v; want the blob from the next source", got, err)
		}

		time.Sleep(2 * r.idleTimeout)
		if next.isClosed {
			t.Error("a source was closed because the client paused")
		}

		_ = r.Close()
		if !next.isClosed {
			t.Error("the source stays open after Close")
		}
	})
}

func TestProxyClosesASourceThatOpensAfterClose(t *testing.T) {
	r, next := newProxyReader(nil, blobSize, nil)
	r.open = func(int64, bool) (io.ReadCloser, error) { return next, r.Close() }

	if _, err := r.Read(make([]byte, 1)); !errors.Is(err, fs.ErrClosed) || !next.isClosed {
		t.Errorf("a Read during Close: %v, and the source is closed: %t; want %v and true", err, next.isClosed, fs.ErrClosed)
	}
}
