package recode_test

import (
	"archive/zip"
	"bytes"
	"compress/flate"
	"compress/zlib"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"slices"
	"testing"
	"testing/iotest"

	kflate "github.com/klauspost/compress/flate"
	flate126 "github.com/moby/buildkit/util/compression/go126flate"

	"github.com/flotilla-registry/flotilla/mesh/recode"
)

const marker = "\xf9\xc1\x9b\xe7"

var plainExpanded = recode.Recipe{Family: recode.Plain, Expand: recode.ExpandAll}

// compressor makes the DEFLATE streams of a zip archive. With nil, the entries are stored.
type compressor func(io.Writer) (io.WriteCloser, error)

func goLevel(level int) compressor {
	return func(w io.Writer) (io.WriteCloser, error) { return flate126.NewWriter(w, level) }
}

func klauspostLevel(level int) compressor {
	return func(w io.Writer) (io.WriteCloser, error) { return kflate.NewWriter(w, level) }
}

// switchingWriter flushes after so many bytes. No recipe reproduces a stream beyond that point.
type switchingWriter struct {
	*flate126.Writer
	left int
}

func (s *switchingWriter) Write(p []byte) (int, error) {
	n := min(len(p), s.left)
	_, err := s.Writer.Write(p[:n])
	s.left -= n
	if n > 0 && s.left == 0 {
		err = errors.Join(err, s.Flush())
	}
	_, restErr := s.Writer.Write(p[n:])
	return len(p), errors.Join(err, restErr)
}

func unknownAfter(n int) compressor {
	return func(w io.Writer) (io.WriteCloser, error) {
		z, err := flate126.NewWriter(w, 1)
		return &switchingWriter{z, n}, err
	}
}

// writeZip writes an archive with data descriptors. entry returns nil after the last file.
func writeZip(out io.Writer, compress compressor, entry func(i int) []byte) error {
	w, method := zip.NewWriter(out), zip.Store
	if compress != nil {
		method = zip.Deflate
		w.RegisterCompressor(method, zip.Compressor(compress))
	}
	for i := 0; ; i++ {
		content := entry(i)
		if content == nil {
			return w.Close()
		}
		f, err := w.CreateHeader(&zip.FileHeader{Name: fmt.Sprint("entry", i), Method: method})
		if err == nil {
			_, err = f.Write(content)
		}
		if err != nil {
			return err
		}
	}
}

func zipOf(t testing.TB, compress compressor, files ...[]byte) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := writeZip(&b, compress, func(i int) []byte { return append(files, nil)[i] }); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// expandAndCollapse checks that a blob comes back from its expanded stream, and that this stream is
// the same for a base, however the blob is read. It returns the stream.
func expandAndCollapse(t testing.TB, r recode.Recipe, blob []byte) []byte {
	t.Helper()
	var expanded, layout, made bytes.Buffer
	if err := r.Split(bytes.NewReader(blob), &expanded, &layout); err != nil {
		t.Fatal("split: ", err)
	}
	w := r.NewWriter(&made, &layout)
	for piece := range slices.Chunk(expanded.Bytes(), 1+len(blob)%1000) {
		if _, err := w.Write(piece); err != nil {
			t.Fatal("write: ", err)
		}
	}
	if err := w.Close(); err != nil || !bytes.Equal(made.Bytes(), blob) {
		t.Fatalf("%d bytes became %d others: %v", len(blob), made.Len(), err)
	}
	var base bytes.Buffer
	if err := r.Split(iotest.HalfReader(bytes.NewReader(blob)), &base, io.Discard); err != nil || !bytes.Equal(base.Bytes(), expanded.Bytes()) {
		t.Fatalf("the expanded stream depends on the size of reads: %v", err)
	}
	return expanded.Bytes()
}

func TestEmbeddedStreamsAreOpened(t *testing.T) {
	text := words(20_000)
	jar := zipOf(t, goLevel(5), []byte{}, words(100), text)
	var wrapped bytes.Buffer
	write(t, zlib.NewWriter(&wrapped), text)
	for name, row := range map[string]struct {
		blob     []byte
		isOpened bool
	}{
		"zip":                      {jar, true},
		"in a tar":                 {archive(t, jar), true},
		"behind a launcher script": {slices.Concat([]byte("#!/bin/sh\n"), jar), true},
		"without its directory":    {jar[:bytes.Index(jar, []byte("PK\x01\x02"))], true},
		"stored in a zip":          {zipOf(t, nil, zipOf(t, nil, jar)), true},
		"deflated three times":     {zipOf(t, goLevel(6), zipOf(t, goLevel(9), jar)), true},
		"deflated four times":      {zipOf(t, goLevel(6), zipOf(t, goLevel(6), zipOf(t, goLevel(6), jar))), false},
		"klauspost":                {zipOf(t, klauspostLevel(5), text), true},
		"gzip file":                {archive(t, member126(t, 6, text)), true},
		"zlib stream":              {slices.Concat(random(100), wrapped.Bytes(), random(100)), true},
		"zlib stream at the end":   {wrapped.Bytes(), true},
		"zlib without checksum":    {slices.Concat(wrapped.Bytes()[:wrapped.Len()-4], random(100)), false},
		"unknown encoder":          {zipOf(t, unknownAfter(1000), text), false},
		"after an unknown archive": {slices.Concat(zipOf(t, unknownAfter(100), slices.Repeat([][]byte{text[:500]}, 12)...), jar), true},
		"truncated":                {jar[:len(jar)/2], false},
	} {
		t.Run(name, func(t *testing.T) {
			r, err := recode.RecogniseExpanded(bytes.NewReader(row.blob), int64(len(row.blob)), recode.ExpandAll)
			if r != plainExpanded || err != nil {
				t.Fatal(r, err)
			}
			if got := bytes.Contains(expandAndCollapse(t, r, row.blob), text); got != row.isOpened {
				t.Errorf("opened: %v", got)
			}
		})
	}
}

func TestExpandFastOpensOnlyTheFastestLevel(t *testing.T) {
	text := words(20_000)
	zlibOf := func(level int) []byte {
		var b bytes.Buffer
		w, err := zlib.NewWriterLevel(&b, level)
		if err != nil {
			t.Fatal(err)
		}
		write(t, w, text)
		return b.Bytes()
	}
	r, err := recode.ParseRecipe("plain+expand-fast")
	if err != nil {
		t.Fatal(err)
	}
	for name, row := range map[string]struct {
		blob     []byte
		isOpened bool
	}{
		"zlib level 1": {zlibOf(1), true},
		"zlib level 6": {zlibOf(6), false},
		"gzip level 6": {archive(t, member126(t, 6, text)), false},
		"zip":          {zipOf(t, goLevel(1), text), false},
	} {
		t.Run(name, func(t *testing.T) {
			target := expandAndCollapse(t, r, row.blob)
			if got := bytes.Contains(target, text); got != row.isOpened {
				t.Errorf("opened: %v", got)
			}
			base := recode.ExpandedText(bytes.NewReader(row.blob), recode.ExpandFast, nil)
			defer base.Close()
			if got, err := io.ReadAll(base); err != nil || !bytes.Equal(got, target) {
				t.Errorf("the layer is expanded differently as a base and as a target: %v", err)
			}
		})
	}
}

func TestUnknownExpansionIsRefused(t *testing.T) {
	for _, s := range []string{"plain+", "plain+other", "plain+expand+expand"} {
		if _, err := recode.ParseRecipe(s); !errors.Is(err, recode.ErrUnknown) {
			t.Errorf("%s: %v", s, err)
		}
	}
}

// TestArchivesOfOtherPrograms covers zlib's and Info-ZIP's streams, and headers with sizes and zip64.
func TestArchivesOfOtherPrograms(t *testing.T) {
	if testing.Short() {
		t.Skip("runs other programs")
	}
	const python = `import io, sys, zipfile
b = io.BytesIO()
with zipfile.ZipFile(b, "w", zipfile.ZIP_DEFLATED, compresslevel=int(sys.argv[1])) as z, z.open("a", "w", force_zip64=True) as f:
    f.write(sys.stdin.buffer.read())
sys.stdout.buffer.write(b.getvalue())`
	text := words(30_000)
	for _, args := range [][]string{{"python3", "-c", python, "6"}, {"python3", "-c", python, "3"}, {"zip", "-q9", "-", "-"}, {"gzip", "-9"}} {
		t.Run(args[0], func(t *testing.T) {
			if _, err := exec.LookPath(args[0]); err != nil {
				t.Skip(err)
			}
			program := exec.CommandContext(t.Context(), args[0], args[1:]...)
			program.Stdin = bytes.NewReader(text)
			blob, err := program.Output()
			if err != nil {
				t.Fatal(err)
			}
			if !bytes.Contains(expandAndCollapse(t, plainExpanded, blob), text) {
				t.Error("the entry was not opened")
			}
		})
	}
}

// TestLongEntry has entries that are accepted before their end is known.
func TestLongEntry(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	text := words(1_500_000)
	for name, compress := range map[string]compressor{"whole": goLevel(1), "abandoned": unknownAfter(1_000_000)} {
		expanded := expandAndCollapse(t, plainExpanded, zipOf(t, compress, text))
		if !bytes.Contains(expanded, text[:10_000]) || bytes.Contains(expanded, text[len(text)-10_000:]) != (name == "whole") {
			t.Errorf("%s: the wrong parts of the entry were opened", name)
		}
	}
}

// TestIncompressibleStart has streams whose first 128 KiB many recipes reproduce. They are opened to
// their end if they have their encoder's default level.
func TestIncompressibleStart(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	data := slices.Concat(random(300_000), words(100_000))
	for name, blob := range map[string][]byte{
		"Go's zip":  zipOf(t, goLevel(5), data),
		"Go's gzip": member126(t, 6, data),
		"klauspost": zipOf(t, klauspostLevel(5), data),
		"zlib":      compressWithZlib(t, data),
	} {
		t.Run(name, func(t *testing.T) {
			if blob == nil {
				t.Skip("no python3")
			}
			const closeRecord = marker + "\x03"
			if !bytes.Contains(expandAndCollapse(t, plainExpanded, blob), []byte(closeRecord)) {
				t.Error("the stream was not opened to its end")
			}
		})
	}
}

// compressWithZlib returns a stream from zlib itself, or nil if Python is not installed.
func compressWithZlib(t *testing.T, data []byte) []byte {
	if _, err := exec.LookPath("python3"); err != nil {
		return nil
	}
	program := exec.CommandContext(t.Context(), "python3", "-c", "import sys, zlib; sys.stdout.buffer.write(zlib.compress(sys.stdin.buffer.read()))")
	program.Stdin = bytes.NewReader(data)
	stream, err := program.Output()
	if err != nil {
		t.Fatal(err)
	}
	return stream
}

func TestDataWithoutStreamsIsUnchanged(t *testing.T) {
	blob := slices.Concat(random(300_000), words(100_000))
	if !bytes.Equal(expandAndCollapse(t, plainExpanded, blob), blob) {
		t.Error("the expanded stream differs from the blob")
	}
}

func TestBombsStayCompressed(t *testing.T) {
	zeros := zipOf(t, goLevel(1), make([]byte, 8<<20))
	for name, blob := range map[string][]byte{"flat": zeros, "nested": zipOf(t, goLevel(6), bytes.Repeat(zeros, 10))} {
		if got, most := len(expandAndCollapse(t, plainExpanded, blob)), 5<<20+17*len(blob); got > most {
			t.Errorf("%s: %d bytes expanded to %d", name, len(blob), got)
		}
	}
}

// randomArchive returns a nest of archives, with markers, false signatures and damage.
func randomArchive(t testing.TB, r *rand.Rand, text []byte, depth int) (b []byte) {
	compressors := []compressor{nil, goLevel(1), goLevel(6), goLevel(flate.HuffmanOnly), klauspostLevel(1), unknownAfter(1 + r.IntN(3000))}
	for range 1 + r.IntN(3) {
		switch kind := r.IntN(8); {
		case kind < 3 && depth < 4:
			b = append(b, zipOf(t, compressors[r.IntN(len(compressors))], randomArchive(t, r, text, depth+1))...)
		case kind == 3:
			b = append(b, marker[:1+r.IntN(len(marker))]...)
		case kind == 4:
			b = append(b, []string{"PK\x03\x04", "PK\x05\x06", "\x1f\x8b\x08", "\x78\x9c"}[r.IntN(4)]...)
		default:
			b = append(b, text[r.IntN(len(text)):]...)
		}
	}
	if r.IntN(8) == 0 {
		b[r.IntN(len(b))] ^= 1 << r.IntN(8)
	}
	if r.IntN(8) == 0 {
		b = b[:1+r.IntN(len(b))]
	}
	return b
}

func TestRandomArchivesComeBack(t *testing.T) {
	text := words(4000)
	for seed := range uint64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			expandAndCollapse(t, plainExpanded, randomArchive(t, rand.New(rand.NewPCG(seed, 0)), text, 0))
		})
	}
}

// TestExpandedStreamIsFrozen guards the delta format: both nodes expand the base, so another
// expansion needs another format name.
func TestExpandedStreamIsFrozen(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	text := words(100_000)
	jar := zipOf(t, goLevel(5), text, []byte(marker), text[:3000])
	blob := member126(t, 6, archive(t, slices.Concat(zipOf(t, goLevel(6), jar), zipOf(t, klauspostLevel(5), text), zipOf(t, unknownAfter(10), text))))
	r := recode.ExpandedText(bytes.NewReader(blob), recode.ExpandAll, nil)
	defer r.Close()
	base, err := io.ReadAll(r)
	if got := fmt.Sprintf("%.8x", sha256.Sum256(base)); got != "d9ac4ed300e75d3a" || err != nil {
		t.Errorf("digest %s, %v", got, err)
	}
	if !bytes.Equal(base, expandAndCollapse(t, recode.Recipe{Family: recode.Go126, Level: 6, Expand: recode.ExpandAll}, blob)) {
		t.Error("a layer is expanded differently as a base and as a target")
	}
}

func FuzzExpand(f *testing.F) {
	text := words(300)
	f.Add(zipOf(f, goLevel(6), text, zipOf(f, goLevel(1), text)))
	f.Add(slices.Concat([]byte(marker), member126(f, 6, text)))
	f.Add([]byte("\x78\x9c\x4b\x4c\x24\x00\x00\xc8\x30\x0c\x21 zlib"))
	f.Fuzz(func(t *testing.T, blob []byte) { expandAndCollapse(t, plainExpanded, blob) })
}

// FuzzCollapse gives the receiver an expanded stream that no sender has made.
func FuzzCollapse(f *testing.F) {
	for _, compress := range []compressor{goLevel(6), klauspostLevel(5)} {
		f.Add(expandAndCollapse(f, plainExpanded, zipOf(f, compress, words(300), zipOf(f, compress, words(300)))))
	}
	f.Fuzz(func(_ *testing.T, expanded []byte) {
		w := plainExpanded.NewWriter(io.Discard, bytes.NewReader(nil))
		_, _ = w.Write(expanded)
		_ = w.Close()
	})
}

func TestCollapserRejectsBadRecords(t *testing.T) {
	const open = marker + "\x01\x00"
	for name, expanded := range map[string]string{
		"too deep":            open + open + open + open,
		"unknown recipe":      marker + "\x01\xff",
		"unknown record":      marker + "\x09",
		"close without open":  marker + "\x03",
		"data without layout": open + "some data",
		"layout without end":  open + string(bytes.Repeat(append([]byte(marker+"\x02\x00\xff\xff"), make([]byte, 0xffff)...), 10)),
	} {
		if _, err := plainExpanded.NewWriter(io.Discard, bytes.NewReader(nil)).Write([]byte(expanded)); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}
