package recode_test

import (
	"archive/zip"
	"bytes"
	"cmp"
	"compress/zlib"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/klauspost/pgzip"

	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// TestHoldsLittle takes a layer apart that is never in memory as a whole, and makes it
// again. What is live meanwhile must not grow with the layer.
func TestHoldsLittle(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	// The layer is packed first, since the packer's own buffers come and go with its goroutines.
	blob, err := os.CreateTemp(t.TempDir(), "layer")
	if err != nil {
		t.Fatal(err)
	}
	defer blob.Close()
	packed := sha256.New()
	z, piece := pgzip.NewWriter(io.MultiWriter(io.NewOffsetWriter(blob, 0), packed)), append(words(1<<20), make([]byte, 1<<20)...)
	for range 48 {
		_, _ = z.Write(piece) // Close returns the error
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	runtime.GC() // the next collection then empties the packer's pools
	r := recode.Recipe{Family: recode.Klauspost, Level: 5, Cut: 1 << 20}
	made := sha256.New()
	var layout bytes.Buffer
	w := r.NewWriter(made, &layout)
	meter := &meter{w: w}
	if err = r.Split(blob, meter, &layout); err == nil {
		err = w.Close()
	}
	if err != nil || string(made.Sum(nil)) != string(packed.Sum(nil)) {
		t.Fatalf("the layer did not come back: %v", err)
	}
	if meter.most > meter.first+16<<20 {
		t.Errorf("%d KiB are live, %d after the first piece", meter.most>>10, meter.first>>10)
	}
}

// TestMemoryOfNestedArchives expands and collapses a zip of zips of zips that is never anywhere as a
// whole. FLOTILLA_LAYER_MIB sets the size of the innermost files together.
func TestMemoryOfNestedArchives(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	mib, err := strconv.Atoi(cmp.Or(os.Getenv("FLOTILLA_LAYER_MIB"), "2"))
	if err != nil {
		t.Fatal(err)
	}
	file := words(1 << 20)
	compress := precompressed(t, goLevel(1), file)
	blob, out := io.Pipe()
	packed, made := sha256.New(), sha256.New()
	var writing sync.WaitGroup
	writing.Go(func() {
		out.CloseWithError(writeNestedZips(io.MultiWriter(out, packed), 2, compress, func(i int) []byte {
			if i < mib {
				return file
			}
			return nil
		}))
	})
	before := liveBytes()
	w := plainExpanded.NewWriter(made, bytes.NewReader(nil))
	meter := &meter{w: w}
	err = errors.Join(plainExpanded.Split(blob, meter, io.Discard), w.Close())
	blob.CloseWithError(err)
	writing.Wait()
	if err != nil || !bytes.Equal(made.Sum(nil), packed.Sum(nil)) || meter.n < mib<<20 {
		t.Fatalf("%d bytes were expanded, and the layer did not come back: %v", meter.n, err)
	}
	t.Logf("%d MiB expanded with %d KiB live, for the archives' writer, the sender and the receiver", meter.n>>20, (meter.most-before)>>10)
	if meter.most > before+40<<20 {
		t.Errorf("%d KiB are live, %d before", meter.most>>10, before>>10)
	}
}

// writeNestedZips writes a zip archive within depth others, each of which has one deflated entry.
func writeNestedZips(out io.Writer, depth int, compress compressor, entry func(int) []byte) error {
	if depth == 0 {
		return writeZip(out, compress, entry)
	}
	w := zip.NewWriter(out)
	w.RegisterCompressor(zip.Deflate, zip.Compressor(goLevel(5)))
	f, err := w.Create("inner.zip")
	if err != nil {
		return err
	}
	return errors.Join(writeNestedZips(f, depth-1, compress, entry), w.Close())
}

// precompressed returns a compressor for entries that all have the given content, which it compresses once.
func precompressed(t *testing.T, compress compressor, content []byte) compressor {
	var stream bytes.Buffer
	z, err := compress(&stream)
	if err != nil {
		t.Fatal(err)
	}
	write(t, z, content)
	return func(w io.Writer) (io.WriteCloser, error) { return replayWriter{w, stream.Bytes()}, nil }
}

// replayWriter ignores its input, and writes stream to w when it is closed.
type replayWriter struct {
	w      io.Writer
	stream []byte
}

func (replayWriter) Write(p []byte) (int, error) { return len(p), nil }

func (r replayWriter) Close() error {
	_, err := r.w.Write(r.stream)
	return err
}

// TestAllocationDoesNotGrow expands and collapses the same input several times in one stream. Once
// the buffers and encoders exist, nothing more is allocated.
func TestAllocationDoesNotGrow(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	text := words(20_000)
	var wrapped bytes.Buffer
	write(t, zlib.NewWriter(&wrapped), text)
	unit := slices.Concat(falseZlibHeaders(128<<10), wrapped.Bytes(),
		zipOf(t, klauspostLevel(5), slices.Repeat([][]byte{text[:1000], random(1000)}, 10)...),
		zipOf(t, goLevel(5), zipOf(t, goLevel(6), text), random(40_000)))
	const warmUpUnits, measuredUnits = 4, 8
	var before, after uint64
	var parts []io.Reader
	for i := range warmUpUnits + measuredUnits {
		if i == warmUpUnits {
			parts = append(parts, onRead(func() { before = allocatedBytes() }))
		}
		parts = append(parts, bytes.NewReader(unit))
	}
	parts = append(parts, onRead(func() { after = allocatedBytes() }))
	w := plainExpanded.NewWriter(io.Discard, bytes.NewReader(nil))
	if err := errors.Join(plainExpanded.Split(io.MultiReader(parts...), w, io.Discard), w.Close()); err != nil {
		t.Fatal(err)
	}
	if after-before > 16<<10 {
		t.Errorf("%d bytes were allocated for %d more of input", after-before, measuredUnits*len(unit))
	}
}

// TestFalseHeadersNeedNoEncoder has as many false zlib headers as 128 MiB of compressed data.
func TestFalseHeadersNeedNoEncoder(t *testing.T) {
	blob := falseZlibHeaders(2 << 20)
	runtime.GC()
	runtime.GC() // idle expanders have encoders already
	before := allocatedBytes()
	if err := plainExpanded.Split(bytes.NewReader(blob), io.Discard, io.Discard); err != nil {
		t.Fatal(err)
	}
	if n := allocatedBytes() - before; n > 1600<<10 {
		t.Errorf("%d KiB were allocated", n>>10)
	}
}

// falseZlibHeaders returns n random bytes with a zlib header every 256.
func falseZlibHeaders(n int) []byte {
	b := random(n)
	for at := 0; at+2 <= n; at += 256 {
		b[at], b[at+1] = 0x78, []byte{0x01, 0x5e, 0x9c, 0xda}[at/256%4]
	}
	return b
}

// onRead is an empty reader that calls a function when it is read.
type onRead func()

func (f onRead) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

func allocatedBytes() uint64 {
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return s.TotalAlloc
}

func liveBytes() uint64 {
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return s.HeapAlloc
}

// TestLongBlock: pgzip makes one block of a whole MiB where the text is alike throughout.
func TestLongBlock(t *testing.T) {
	table := random(2 << 20)
	for at := 0; at < len(table); at += 32 {
		copy(table[at:], "a record")
		table[at+8], table[at+31] = byte(at>>5), byte(at>>5) // so that all copies are equally long
	}
	var blob bytes.Buffer
	write(t, pgzip.NewWriter(&blob), table)
	back(t, blob.Bytes())
}

// meter looks at what is live after every 16 MiB.
type meter struct {
	w           io.Writer
	n, next     int
	first, most uint64
}

func (m *meter) Write(p []byte) (int, error) {
	m.n += len(p)
	if m.n > m.next {
		m.next += 16 << 20
		live := liveBytes()
		if m.first == 0 && m.n > 1<<20 {
			m.first = live
		}
		m.most = max(m.most, live)
	}
	return m.w.Write(p)
}
