package recode_test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/flotilla-registry/flotilla/mesh/recode"
)

var defaultZstd = recode.Recipe{Family: recode.KlauspostZstd, Level: 2, Cut: 8 << 20, Expand: recode.ExpandAll}

// zstdStream compresses parts as one frame, and ends a block after each part but the last.
func zstdStream(t testing.TB, option zstd.EOption, parts ...[]byte) []byte {
	t.Helper()
	var b bytes.Buffer
	z, err := zstd.NewWriter(&b, option)
	if err != nil {
		t.Fatal(err)
	}
	for _, part := range parts[:len(parts)-1] {
		if _, err := z.Write(part); err != nil || z.Flush() != nil {
			t.Fatal(err)
		}
	}
	write(t, z, parts[len(parts)-1])
	return b.Bytes()
}

func TestZstdComesBack(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	text := slices.Concat(words(300_000), random(150_000), make([]byte, 300_000), words(1000))
	usual := zstd.WithEncoderLevel(zstd.SpeedDefault)
	for name, row := range map[string]struct {
		blob  []byte
		level int
	}{
		"default":        {zstdStream(t, usual, text), 2},
		"as skopeo does": {zstdStream(t, usual, text[:8], text[8:]), 2},
		"whole blocks":   {zstdStream(t, usual, text[:256<<10]), 2},
		"fastest":        {zstdStream(t, zstd.WithEncoderLevel(zstd.SpeedFastest), text), 1},
		"better":         {zstdStream(t, zstd.WithEncoderLevel(zstd.SpeedBetterCompression), text), 3},
		// Versions of the encoder differ in this way: the same sequences have other codes.
		"other codes":              {zstdStream(t, zstd.WithNoEntropyCompression(true), text), 2},
		"frames":                   {slices.Concat(zstdStream(t, usual, text), zstdOf(t, text[:5000]), []byte("\x50\x2a\x4d\x18\x02\x00\x00\x00abtrailing")), 2},
		"frames without checksums": {bytes.Repeat(zstdStream(t, zstd.WithEncoderCRC(false), text[:150_000]), 2), 2},
		"one block of another encoder": {
			slices.Concat(zstdStream(t, usual, text), zstdStream(t, zstd.WithEncoderLevel(zstd.SpeedFastest), text[:3000])), 2,
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, err := recode.RecogniseExpanded(bytes.NewReader(row.blob), int64(len(row.blob)), recode.ExpandAll)
			if err != nil || r.Family != recode.KlauspostZstd || r.Level != row.level {
				t.Fatal(r, err)
			}
			if parsed, err := recode.ParseRecipe(r.String()); parsed != r || err != nil {
				t.Errorf("%s became %s, %v", r, parsed, err)
			}
			if made := inPieces(t, r, row.blob); !bytes.Equal(made, row.blob) {
				t.Fatalf("%d bytes became %d others", len(row.blob), len(made))
			}
		})
	}
}

// TestZstdSequencesAreFrozen rebuilds a layer that skopeo 1.9 made with klauspost/compress 1.15.12. If
// its layout changes, the linked version finds other sequences, and recode.KlauspostZstd needs a new
// name.
func TestZstdSequencesAreFrozen(t *testing.T) {
	blob, err := os.ReadFile("testdata/skopeo-1.9.tar.zst")
	if err != nil {
		t.Fatal(err)
	}
	var layout bytes.Buffer
	err = defaultZstd.Split(bytes.NewReader(blob), io.Discard, &layout)
	if got := fmt.Sprintf("%.8x", sha256.Sum256(layout.Bytes())); err != nil || got != "c66786bc468c9b2d" || layout.Len() > len(blob)/20 {
		t.Errorf("a layout of %d bytes with the digest %s: %v", layout.Len(), got, err)
	}
	expandAndCollapse(t, defaultZstd, blob)
}

func TestOtherZstdEncoders(t *testing.T) {
	text := words(400_000)
	for name, blob := range map[string][]byte{
		"other sequences": zstdStream(t, zstd.WithEncoderLevel(zstd.SpeedBestCompression), text[:20_000]),
		"large window":    zstdStream(t, zstd.WithWindowSize(32<<20), text),
		"dictionary":      zstdStream(t, zstd.WithEncoderDictRaw(7, text[:1000]), text[:5000]),
	} {
		if r, err := recode.RecogniseExpanded(bytes.NewReader(blob), int64(len(blob)), recode.ExpandAll); !errors.Is(err, recode.ErrUnknown) {
			t.Errorf("%s: %s, %v", name, r, err)
		}
	}
	// The layout must not grow without bounds where only the start has the known encoder.
	late := slices.Concat(zstdOf(t, text[:1000]), bytes.Repeat(zstdStream(t, zstd.WithEncoderLevel(zstd.SpeedFastest), text), 5))
	if err := defaultZstd.Split(bytes.NewReader(late), io.Discard, io.Discard); !errors.Is(err, recode.ErrUnknown) {
		t.Errorf("another encoder after the first frame: %v", err)
	}
}

type spilledPart struct {
	*bytes.Reader
	open *int
}

func (p spilledPart) Close() error { *p.open--; return nil }

// TestZstdBaseWithLargeWindow has matches that reach beyond the part of the window in memory.
func TestZstdBaseWithLargeWindow(t *testing.T) {
	far := random(200_000)
	text := slices.Concat(make([]byte, 4<<20-100_000), far, make([]byte, 13<<20), far)
	blob := zstdStream(t, zstd.WithWindowSize(32<<20), text)
	if len(blob) > 300_000 {
		t.Fatal("the encoder did not find the distant match")
	}
	open, spilled := 0, 0
	r, err := recode.TextOfAnyWindow(bytes.NewReader(blob), func(data []byte) (recode.SpillFile, error) {
		open, spilled = open+1, spilled+1
		return spilledPart{bytes.NewReader(bytes.Clone(data)), &open}, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	got, err := io.ReadAll(r)
	if err := errors.Join(err, r.Close()); err != nil || !bytes.Equal(got, text) || spilled == 0 || open != 0 {
		t.Errorf("%d of %d bytes, %d of %d files still open: %v", len(got), len(text), open, spilled, err)
	}

	errFull := errors.New("the disk is full")
	r = recode.ExpandedText(bytes.NewReader(blob), recode.ExpandAll, func([]byte) (recode.SpillFile, error) { return nil, errFull })
	defer r.Close()
	if _, err := io.Copy(io.Discard, r); !errors.Is(err, errFull) {
		t.Errorf("with a full disk: %v", err)
	}
	if r, err = recode.Text(bytes.NewReader(blob)); err == nil {
		defer r.Close()
		_, err = io.Copy(io.Discard, r)
	}
	if !recode.IsUnreadable(err) {
		t.Errorf("Text: %v", err)
	}
}

// TestZstdProgramAsBase covers the parts of the format that only the reference encoder writes.
func TestZstdProgramAsBase(t *testing.T) {
	if testing.Short() {
		t.Skip("runs other programs")
	}
	if _, err := exec.LookPath("zstd"); err != nil {
		t.Skip(err)
	}
	text := slices.Concat(words(200_000), make([]byte, 300_000), random(1000), words(50_000))
	for _, flag := range []string{"-1", "-19", "--long=31"} {
		program := exec.CommandContext(t.Context(), "zstd", "-q", flag)
		program.Stdin = bytes.NewReader(text)
		blob, err := program.Output()
		if err != nil {
			t.Fatal(err)
		}
		r := recode.ExpandedText(bytes.NewReader(blob), recode.ExpandAll, func([]byte) (recode.SpillFile, error) { return nil, io.ErrShortWrite })
		if got, err := io.ReadAll(r); errors.Join(err, r.Close()) != nil || !bytes.Equal(got, text) {
			t.Errorf("%s: %d of %d bytes, %v", flag, len(got), len(text), err)
		}
	}
}

// FuzzZstdSplit checks that whatever Split accepts comes back.
func FuzzZstdSplit(f *testing.F) {
	text := words(3000)
	f.Add(zstdOf(f, text))
	f.Add(zstdStream(f, zstd.WithWindowSize(128<<10), text[:8], text, make([]byte, 100), text[:200]))
	r := recode.Recipe{Family: recode.KlauspostZstd, Level: 1, Cut: 128 << 10}
	f.Fuzz(func(t *testing.T, blob []byte) {
		if r.Split(bytes.NewReader(blob), io.Discard, io.Discard) == nil && !bytes.Equal(inPieces(t, r, blob), blob) {
			t.Error("the blob did not come back")
		}
	})
}

// FuzzZstdWriter gives the receiver a layout that no sender has made.
func FuzzZstdWriter(f *testing.F) {
	r := recode.Recipe{Family: recode.KlauspostZstd, Level: 2, Cut: 128 << 10}
	var data, layout bytes.Buffer
	if err := r.Split(bytes.NewReader(zstdStream(f, zstd.WithWindowSize(r.Cut), words(3000), words(200))), &data, &layout); err != nil {
		f.Fatal(err)
	}
	f.Add(data.Bytes(), layout.Bytes())
	f.Fuzz(func(_ *testing.T, data, layout []byte) {
		w := r.NewWriter(io.Discard, bytes.NewReader(layout))
		_, _ = w.Write(data)
		_ = w.Close()
	})
}
