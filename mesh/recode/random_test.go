package recode_test

import (
	"bytes"
	"compress/gzip"
	"io"
	"testing"

	kgzip "github.com/klauspost/compress/gzip"
	"github.com/klauspost/pgzip"
	flate126 "github.com/moby/buildkit/util/compression/go126flate"
	"pgregory.net/rapid"

	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// TestAnyText has any encoder make a layer of any text, in one member or several, and
// wants the same bytes back.
func TestAnyText(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	all := append(words(1<<20), random(1<<18)...)
	rapid.Check(t, func(t *rapid.T) {
		var text []byte
		for range rapid.IntRange(0, 12).Draw(t, "pieces") {
			from := rapid.IntRange(0, len(all)).Draw(t, "from")
			piece := all[from:min(len(all), from+rapid.SampledFrom([]int{1, 3, 300, 20_000, 70_000}).Draw(t, "length"))]
			text = append(text, bytes.Repeat(piece, rapid.SampledFrom([]int{1, 1, 1, 2, 5}).Draw(t, "times"))...)
		}
		level := rapid.IntRange(1, 9).Draw(t, "level")
		r := recode.Recipe{Level: level, Family: rapid.SampledFrom([]recode.Family{recode.Go126, recode.Klauspost}).Draw(t, "family")}
		if r.Family == recode.Klauspost && rapid.Bool().Draw(t, "cut") {
			r.Cut = rapid.IntRange(32<<10, 200<<10).Draw(t, "at")
		}
		var blob []byte
		for range rapid.IntRange(1, 3).Draw(t, "members") {
			// Programs write a tar archive in pieces of their own.
			piece := rapid.SampledFrom([]int{1 << 30, 32 << 10, 4096, 512, 100}).Draw(t, "piece")
			blob = append(blob, memberOf(t, r, text, piece)...)
		}
		blob = append(blob, rapid.SliceOf(rapid.Byte()).Draw(t, "after")...)
		if bytes.HasSuffix(blob, []byte{0x1f, 0x8b, 8}) {
			return // another member, as it seems
		}
		var made, layout bytes.Buffer
		w := r.NewWriter(&made, &layout)
		if err := r.Split(bytes.NewReader(blob), w, &layout); err != nil {
			t.Fatal(err)
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(made.Bytes(), blob) {
			t.Fatalf("%s: %d bytes became %d others", r, len(blob), made.Len())
		}
	})
}

func memberOf(t *rapid.T, r recode.Recipe, text []byte, piece int) []byte {
	var b bytes.Buffer
	var w io.WriteCloser
	var err error
	switch {
	case r.Family == recode.Go126:
		b.Write([]byte{0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff})
		w, err = flate126.NewWriter(&b, r.Level)
	case r.Cut == 0:
		w, err = kgzip.NewWriterLevel(&b, r.Level)
	default:
		z, e := pgzip.NewWriterLevel(&b, r.Level)
		if e == nil {
			e = z.SetConcurrency(r.Cut, 2)
		}
		w, err = z, e
	}
	for left := text; err == nil && len(left) > 0; left = left[min(piece, len(left)):] {
		_, err = w.Write(left[:min(piece, len(left))])
	}
	if err == nil {
		err = w.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	if r.Family == recode.Go126 {
		b.Write(trailer(text))
	}
	return b.Bytes()
}

// FuzzSplit gives any bytes as a layer. Where compress/gzip reads them, the text must be
// the same.
func FuzzSplit(f *testing.F) {
	f.Add(member126(f, 6, words(3000)))
	f.Add(member126(f, 1, append(random(300), make([]byte, 3000)...)))
	var b bytes.Buffer
	write(f, kgzip.NewWriter(&b), words(2000))
	f.Add(b.Bytes())
	f.Fuzz(func(t *testing.T, blob []byte) {
		var want bytes.Buffer
		z, err := gzip.NewReader(bytes.NewReader(blob))
		if err == nil {
			z.Multistream(false)
			_, err = io.Copy(&want, z)
		}
		for _, r := range []recode.Recipe{{Family: recode.Go126, Level: 6}, {Family: recode.Zlib, Level: 6}} {
			var text, layout bytes.Buffer
			splitErr := r.Split(bytes.NewReader(blob), &text, &layout)
			if err == nil && !bytes.HasPrefix(text.Bytes(), want.Bytes()) {
				t.Fatalf("%s: %d bytes of text, compress/gzip has %d: %v", r, text.Len(), want.Len(), splitErr)
			}
			if splitErr != nil {
				continue
			}
			w := r.NewWriter(io.Discard, &layout)
			if _, err := w.Write(text.Bytes()); err == nil {
				_ = w.Close() // another encoder's layer is an error here, or another layer
			}
		}
	})
}

// FuzzWriter gives any bytes as a layout. They can make a layer that is wrong, but not one
// that is longer than its parts: the codes of a block take up to 300 bytes, and 3 in the layout.
func FuzzWriter(f *testing.F) {
	for _, r := range []recode.Recipe{{Family: recode.Go126, Level: 6}, {Family: recode.Klauspost, Level: 1}, {Family: recode.Klauspost, Level: 1, Cut: 40_000}, {Family: recode.Zlib, Level: 6}} {
		var b, text, layout bytes.Buffer
		write(f, kgzip.NewWriter(&b), append(words(30_000), random(3000)...))
		if err := r.Split(bytes.NewReader(append(b.Bytes(), 1, 2, 3)), &text, &layout); err != nil {
			f.Fatal(err)
		}
		f.Add(r.String(), text.Bytes(), layout.Bytes())
	}
	f.Fuzz(func(t *testing.T, recipe string, text, layout []byte) {
		r, err := recode.ParseRecipe(recipe)
		if err != nil {
			return
		}
		var made bytes.Buffer
		w := r.NewWriter(&made, bytes.NewReader(layout))
		if _, err := w.Write(text); err == nil {
			_ = w.Close()
		}
		if most := 2*len(text) + 100*len(layout) + 64; made.Len() > most {
			t.Fatalf("%d bytes of text and %d of layout became %d", len(text), len(layout), made.Len())
		}
	})
}
