package disk

import (
	"bytes"
	"context"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// pipedLink is a resumable source with one body, which the test writes.
type pipedLink struct {
	link
	body io.ReadCloser
}

func (l *pipedLink) Next(context.Context, int64) (body io.ReadCloser, size int64, err error) {
	body, l.body = l.body, nil
	if body == nil {
		return nil, 0, oci.ErrUnavailable
	}
	return body, int64(len(l.blob)), nil
}

// startSparse starts a download of b, and returns its body, its file and a reader of ranges.
func startSparse(t *testing.T, s *Store, b []byte, d digest.Digest) (*io.PipeWriter, SparseCopy, *fillReader) {
	from, body := io.Pipe()
	r, _, err := s.FillFrom(t.Context(), d, &pipedLink{link{blob: b}, from})
	must(t, err)
	t.Cleanup(func() { _ = r.Close() })
	_, err = body.Write(nil) // returns with the first Read
	must(t, err)
	file, err := s.SparseCopy(d)
	must(t, err)
	s.AllowRanges(r)
	return body, file, r.(*fillReader)
}

func TestRangesAndBodyWriteEachByteOnce(t *testing.T) {
	const size = 1 << 20
	for seed := range 10 {
		b, d := content(size + seed)
		s := newStore(t, Config{})
		body, file, _ := startSparse(t, s, b, d)
		var writers sync.WaitGroup
		for i := range uint64(4) {
			writers.Go(func() {
				for r, n := rand.New(rand.NewPCG(uint64(seed), i)), 0; n < 20; n++ {
					off := r.Int64N(size)
					if err := file.WriteAt(t.Context(), b[off:min(size-1, off+r.Int64N(50_000))], off); err != nil {
						t.Error(err)
					}
				}
			})
		}
		_, err := body.Write(b[:size/2])
		writers.Wait()
		must(t, err)
		_, err = body.Write(b[size/2:])
		must(t, err)
		<-file.Done()
		wantBlob(t, s, d, b)
		if n := s.Stats().BytesWritten; n != int64(len(b)) || file.WriteAt(t.Context(), []byte{1}, 0) == nil {
			t.Errorf("seed %d: %d bytes were written, or the stored blob accepts more", seed, n)
		}
	}
}

// TestRangesNeverAddUpToWrongBlob: the byte that arrives last waits for the digest, wherever it is. A correct body does
// not hide wrong bytes that a reader has seen.
func TestRangesNeverAddUpToWrongBlob(t *testing.T) {
	b, d := content(100_000)
	s := newStore(t, Config{})
	body, file, r := startSparse(t, s, b, d)
	must(t, file.WriteAt(t.Context(), make([]byte, 50_000), 50_000))
	must(t, file.WriteAt(t.Context(), b[:50_000], 0))
	for off, want := range map[int64]int{0: 49_999, 50_000: 50_000} {
		r.off = off
		if n, err := r.Read(make([]byte, len(b))); n != want {
			t.Errorf("%d bytes at %d, %v", n, off, err)
		}
	}
	_, err := body.Write(b)
	must(t, err)
	r.off = 49_999
	_, err = r.Read(make([]byte, 1))
	wantErr(t, err, oci.ErrDigestInvalid)
	wantFiles(t, s, 0)
}

// TestSparseFileResumes: ranges outlast a restart, and their gaps take no capacity. With a damaged table, no gap is taken
// for content.
func TestSparseFileResumes(t *testing.T) {
	const size, capacity = 2 << 20, 8 << 20
	b, d := content(size)
	ranges := oci.RangeSet{{End: 10}, {Start: 500_000, End: 600_000}, {Start: size - 51, End: size}}
	for _, isDamaged := range []bool{false, true} {
		cfg := Config{Dir: t.TempDir(), Capacity: capacity}
		s, err := Open(cfg)
		must(t, err)
		_, file, r := startSparse(t, s, b, d)
		for _, r := range ranges {
			must(t, file.WriteAt(t.Context(), b[r.Start:r.End], r.Start))
		}
		must(t, s.Close())
		want := ranges
		if name := r.fill.file.Name(); isDamaged { // as a power cut leaves it
			want = nil
			must(t, os.Truncate(name, size))
			must(t, os.Truncate(name, size+blockSize))
		}
		s = newStore(t, cfg)
		if free, _, _ := s.Free(); free < capacity-size/2 {
			t.Errorf("%d bytes are free", free)
		}
		body, file, _ := startSparse(t, s, b, d)
		if got := file.Present(); !slices.Equal(got, want) {
			t.Fatalf("the copy has %v, want %v", got, want)
		}
		_, err = body.Write(b[want.RunAt(0):])
		must(t, err)
		<-file.Done()
		wantBlob(t, s, d, b)
	}
}

func TestRangeTableKeepsLongestRanges(t *testing.T) {
	const size = 256 * blockSize
	var ranges oci.RangeSet
	for i := range int64(2 * maxTableRanges) {
		ranges.Add(oci.ByteRange{Start: i * 1000, End: i*1000 + i + 1})
	}
	file := append(make([]byte, size), encodeRangeTable(slices.Clone(ranges))...)
	if got := readRangeTable(bytes.NewReader(file), size); !slices.Equal(got, ranges[maxTableRanges:]) {
		t.Errorf("the table has %v", got)
	}
}

func TestSparseCopyHasExactlyTheBytesThatWereWritten(t *testing.T) {
	runFakeDisk(t, "around gaps of one byte", Config{}, func(t *testing.T, d *fakeDisk) {
		b, blob := content(10)
		_, err := d.SparseCopy(blob)
		wantErr(t, err, errNoRunningFill)
		body, file, r := startSparse(t, d.Store, b, blob)

		wantErr(t, file.WriteAt(t.Context(), b[:1], -1), fs.ErrInvalid)
		wantErr(t, file.WriteAt(t.Context(), b[:2], 9), fs.ErrInvalid)
		must(t, file.WriteAt(t.Context(), b[3:4], 3))
		must(t, file.WriteAt(t.Context(), b[2:5], 2))
		must(t, file.WriteAt(t.Context(), b[8:9], 8))

		buf := make([]byte, len(b))
		for off, want := range map[int64][]byte{1: nil, 2: b[2:5], 4: b[4:5], 5: nil, 8: b[8:9]} {
			if n, err := file.ReadPresent(buf, off); !bytes.Equal(buf[:n], want) || err != nil {
				t.Errorf("the bytes at %d are %x, %v; want %x", off, buf[:n], err, want)
			}
		}
		r.off = 8
		if n, err := r.Read(buf); n != 1 {
			t.Errorf("a client reads %d bytes of the newest range, %v; want its one, because others are missing", n, err)
		}

		for _, part := range [][]byte{b[:6], b[6:9], b[9:]} {
			_, err = body.Write(part)
			must(t, err)
			synctest.Wait()
		}
		wantBlob(t, d.Store, blob, b)
		if n := d.Stats().BytesWritten; n != int64(len(b)) {
			t.Errorf("%d bytes were written, want each of the %d once", n, len(b))
		}
	})
	runFakeDisk(t, "or reports their loss", Config{}, func(t *testing.T, d *fakeDisk) {
		b, blob := content(10)
		_, file, r := startSparse(t, d.Store, b, blob)
		must(t, file.WriteAt(t.Context(), b[5:], 5))
		must(t, r.fill.file.Truncate(0))

		_, err := file.ReadPresent(make([]byte, 1), 5)
		if err == nil || err == io.EOF {
			t.Errorf("reading lost bytes gives %v, want a failure", err)
		}
	})
}

// A crash leaves the table as it is, so it must exist before the first gap, and follow ranges and body alike.
func TestRangeTableFollowsASparseDownload(t *testing.T) {
	runFakeDisk(t, "at each checkpoint", Config{}, func(t *testing.T, d *fakeDisk) {
		const size = 2 * minCheckpointStep
		b, blob := content(size)
		body, file, r := startSparse(t, d.Store, b, blob)
		writeRange := func(off int64) func() error {
			return func() error { return file.WriteAt(t.Context(), b[off:off+10], off) }
		}
		writeStep := func() error { return file.WriteAt(t.Context(), b[size-minCheckpointStep:], size-minCheckpointStep) }
		writeBody := func(off int64) func() error {
			return func() error {
				_, err := body.Write(b[off : off+10])
				return err
			}
		}

		for _, step := range []struct {
			name  string
			pause time.Duration
			write func() error
			want  int64
		}{
			{name: "the start", write: writeBody(0), want: 10},
			{name: "a first range", write: writeRange(100), want: 10},
			{name: "another at once", write: writeRange(200), want: 10},
			{name: "a range after a pause", pause: maxCheckpointInterval, write: writeRange(300), want: 40},
			{name: "the body at once", write: writeBody(10), want: 40},
			{name: "the body after a pause", pause: maxCheckpointInterval, write: writeBody(20), want: 60},
			{name: "a whole step", pause: minCheckpointInterval, write: writeStep, want: 60 + minCheckpointStep},
		} {
			time.Sleep(step.pause)
			must(t, step.write())
			synctest.Wait()

			info, err := r.fill.file.Stat()
			must(t, err)
			if got := readPresentRanges(r.fill.file, info.Size(), size); got.Len() != step.want {
				t.Errorf("after %s, a restart would find %v; want %d bytes", step.name, got, step.want)
			}
		}
	})
}

func TestDownloadWithoutAFileHasNoBytes(t *testing.T) {
	if n, err := (sparseCopy{fill: &fill{}}).ReadPresent(make([]byte, 1), 0); n != 0 || err != nil {
		t.Errorf("a read returns %d bytes and %v, want none and no error", n, err)
	}
}
