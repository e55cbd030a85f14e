package recode_test

import (
	"bytes"
	"compress/gzip"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"slices"
	"testing"

	kgzip "github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/klauspost/pgzip"

	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// TestLayerWithIncompressibleStart: all encoders fit a layer that starts with a jar or a model, until its text begins.
func TestLayerWithIncompressibleStart(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	text := slices.Concat(random(1200<<10), words(1200<<10))
	compress := func(open func(io.Writer) (closer, error)) []byte {
		var b bytes.Buffer
		z, err := open(&b)
		if err != nil {
			t.Fatal(err)
		}
		write(t, z, text)
		return b.Bytes()
	}
	blobs := map[string][]byte{"go1.26/6": member126(t, 6, text), "go1.26/4": member126(t, 4, text)}
	for _, level := range []int{5, 6} {
		blobs[fmt.Sprint("klauspost/", level)] = compress(func(w io.Writer) (closer, error) { return kgzip.NewWriterLevel(w, level) })
		blobs[fmt.Sprintf("klauspost/%d/1048576", level)] = compress(func(w io.Writer) (closer, error) { return pgzip.NewWriterLevel(w, level) })
	}
	for _, level := range []zstd.EncoderLevel{zstd.SpeedFastest, zstd.SpeedBetterCompression} {
		blobs["zstd "+level.String()] = compress(func(w io.Writer) (closer, error) { return zstd.NewWriter(w, zstd.WithEncoderLevel(level)) })
	}
	if program, err := exec.LookPath("gzip"); err == nil {
		cmd := exec.Command(program, "-c", "-5")
		cmd.Stdin = bytes.NewReader(text)
		if blobs["gzip -5"], err = cmd.Output(); err != nil {
			t.Fatal(err)
		}
	}
	for name, blob := range blobs {
		t.Run(name, func(t *testing.T) {
			r, err := recode.RecogniseExpanded(bytes.NewReader(blob), int64(len(blob)), recode.ExpandNone)
			if err != nil {
				t.Fatal(err)
			}
			if made := inPieces(t, r, blob); !bytes.Equal(made, blob) {
				t.Fatalf("%s: %d bytes became %d others", r, len(blob), len(made))
			}
		})
	}
}

// limitedBlob fails reads beyond a limit.
type limitedBlob struct {
	blob  []byte
	limit int64
}

var errBeyondLimit = errors.New("read beyond the limit")

func (b limitedBlob) ReadAt(p []byte, off int64) (int, error) {
	if off+int64(len(p)) > b.limit {
		return 0, errBeyondLimit
	}
	return bytes.NewReader(b.blob).ReadAt(p, off)
}

// TestSampleOfText: about a MiB identifies the encoder of an ordinary layer, and a failed read is no unknown encoder.
func TestSampleOfText(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	text := words(8 << 20)
	var zipped bytes.Buffer
	write(t, kgzip.NewWriter(&zipped), text)
	for name, blob := range map[string][]byte{"gzip": zipped.Bytes(), "zstd": zstdOf(t, text)} {
		size := int64(len(blob))
		if size < 2<<20 {
			t.Fatalf("%s: the layer of %d bytes is too small for this test", name, size)
		}
		if _, err := recode.RecogniseExpanded(limitedBlob{blob, 3 << 19}, size, recode.ExpandNone); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		_, err := recode.RecogniseExpanded(limitedBlob{blob, 300 << 10}, size, recode.ExpandNone)
		if !errors.Is(err, errBeyondLimit) || errors.Is(err, recode.ErrUnknown) {
			t.Errorf("%s, with a failing disk: %v", name, err)
		}
	}
}

// TestRecipeThatComesFurthest: if no recipe fits the whole sample, the delta can still save the start of the layer.
func TestRecipeThatComesFurthest(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	blob := slices.Concat(member126(t, 4, slices.Concat(words(200_000), random(1<<20))), member126(t, 9, words(200_000)))
	r, err := recode.RecogniseExpanded(bytes.NewReader(blob), int64(len(blob)), recode.ExpandNone)
	if want := (recode.Recipe{Family: recode.Go126, Level: 4}); r != want || err != nil {
		t.Errorf("recognised %s, %v; want %s", r, err, want)
	}
}

// Go 1.27 and the linked klauspost encoder treat a short last window differently.
func TestShortLastWindows(t *testing.T) {
	t.Parallel()
	encoders := map[string]func(io.Writer) io.WriteCloser{
		"this Go": func(w io.Writer) io.WriteCloser { return gzip.NewWriter(w) },
		"klauspost": func(w io.Writer) io.WriteCloser {
			z, _ := kgzip.NewWriterLevel(w, 6) // the level is valid
			return z
		},
	}
	random := rand.NewChaCha8([32]byte{})
	for name, newEncoder := range encoders {
		for tail := 0; tail <= 160; tail += 4 {
			raw := make([]byte, (2*65535+tail)/2)
			_, _ = random.Read(raw) // never fails
			var blob, data, layout, rebuilt bytes.Buffer
			z := newEncoder(&blob)
			_, err := io.WriteString(z, hex.EncodeToString(raw))
			if err := errors.Join(err, z.Close()); err != nil {
				t.Fatal(err)
			}
			r, err := recode.RecogniseExpanded(bytes.NewReader(blob.Bytes()), int64(blob.Len()), recode.ExpandNone)
			if err != nil {
				t.Errorf("%s, %d bytes: %v", name, tail, err)
				continue
			}
			splitErr := r.Split(bytes.NewReader(blob.Bytes()), &data, &layout)
			w := r.NewWriter(&rebuilt, &layout)
			_, err = w.Write(data.Bytes())
			if err := errors.Join(splitErr, err, w.Close()); err != nil || !bytes.Equal(rebuilt.Bytes(), blob.Bytes()) {
				t.Errorf("%s, %d bytes: %s makes another blob: %v", name, tail, r, err)
			}
		}
	}
}
