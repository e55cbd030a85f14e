package recode_test

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"

	flate126 "github.com/moby/buildkit/util/compression/go126flate"

	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// inPieces sends a blob as text and layout, in pieces as large as a delta's frames, and
// returns what the other side makes of them.
func inPieces(t testing.TB, r recode.Recipe, blob []byte) []byte {
	t.Helper()
	var made, layout bytes.Buffer
	w := r.NewWriter(&made, &layout)
	if err := r.Split(bytes.NewReader(blob), w, &layout); err != nil {
		t.Fatal("split: ", err)
	}
	if err := w.Close(); err != nil {
		t.Fatal("close: ", err)
	}
	return made.Bytes()
}

// goes checks that a blob is recognised, and comes back.
func goes(t testing.TB, want recode.Recipe, blob []byte) {
	t.Helper()
	r, err := recode.RecogniseExpanded(bytes.NewReader(blob), int64(len(blob)), recode.ExpandNone)
	if err != nil {
		t.Fatal(err)
	}
	if r != want {
		t.Fatalf("recognised %s, want %s", r, want)
	}
	if made := inPieces(t, r, blob); !bytes.Equal(made, blob) {
		t.Fatalf("%s: %d bytes became %d others", r, len(blob), len(made))
	}
}

func member126(t testing.TB, level int, text []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	b.Write([]byte{0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff})
	z, err := flate126.NewWriter(&b, level)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := z.Write(text); err != nil {
		t.Fatal(err)
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	return append(b.Bytes(), trailer(text)...)
}

func TestGo126(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	for _, level := range []int{1, 6, 9} {
		for name, text := range texts(level) {
			t.Run(name, func(t *testing.T) {
				blob := member126(t, level, text)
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
	goes(t, recode.Recipe{Family: recode.Go126, Level: 6}, member126(t, 6, words(3<<20)))
}

// TestMembers has what gzip allows around a text: every part of a header, several
// members, and bytes after them.
func TestMembers(t *testing.T) {
	text := words(100_000)
	one := member126(t, 6, text)
	full := slices.Concat([]byte{0x1f, 0x8b, 8, 2 + 4 + 8 + 16, 1, 2, 3, 4, 2, 3}, []byte{3, 0, 'a', 'b', 'c'}, []byte("name\x00comment\x00"), []byte{9, 9}, one[10:])
	r := recode.Recipe{Family: recode.Go126, Level: 6}
	for name, blob := range map[string][]byte{
		"full header":    full,
		"three members":  slices.Concat(one, full, one),
		"trailing bytes": slices.Concat(one, make([]byte, 200_000), []byte("end")),
	} {
		t.Run(name, func(t *testing.T) { goes(t, r, blob) })
	}
}

func TestPlain(t *testing.T) {
	goes(t, recode.Recipe{Family: recode.Plain}, archive(t, words(50_000)))
	goes(t, recode.Recipe{Family: recode.Plain}, make([]byte, 1024))
}

func TestUnknown(t *testing.T) {
	halfHeader := []byte{0x1f, 0x8b, 8}
	r, err := recode.RecogniseExpanded(bytes.NewReader(halfHeader), int64(len(halfHeader)), recode.ExpandNone)
	if !errors.Is(err, recode.ErrUnknown) {
		t.Errorf("half a header gives %v, %v; want ErrUnknown", r, err)
	}
}

func TestUncompressedBlobsArePlain(t *testing.T) {
	for name, blob := range map[string][]byte{"nothing": nil, "text": words(1000), "random": random(1000)} {
		r, err := recode.RecogniseExpanded(bytes.NewReader(blob), int64(len(blob)), recode.ExpandNone)
		if err != nil || r.Family != recode.Plain {
			t.Errorf("%s gives %v, %v; want a plain recipe", name, r, err)
		}
	}
}

func TestRecipeIsAWord(t *testing.T) {
	for _, r := range []recode.Recipe{{Family: recode.Plain}, {Family: recode.Go126, Level: 6}} {
		if got, err := recode.ParseRecipe(r.String()); got != r || err != nil {
			t.Errorf("%v became %v, %v", r, got, err)
		}
	}
	for _, s := range []string{"", "go1.26", "go1.26/0", "go1.26/6/0", "go1.26/06", "go1.26/6/x", "zstd/3", "plain/1"} {
		if r, err := recode.ParseRecipe(s); !errors.Is(err, recode.ErrUnknown) {
			t.Errorf("%q: %v, %v", s, r, err)
		}
	}
}

// TestText reads layers that no encoder here needs to have made.
func TestText(t *testing.T) {
	text := archive(t, words(300_000))
	for name, blob := range map[string][]byte{
		"tar": text, "gzip": member126(t, 4, text), "zstd": zstdOf(t, text),
		"two members": append(member126(t, 4, text[:1000]), member126(t, 4, text[1000:])...),
		"padded":      append(member126(t, 4, text), make([]byte, 5000)...),
	} {
		r, err := recode.Text(bytes.NewReader(blob))
		if err != nil {
			t.Fatal(name, err)
		}
		got, err := io.ReadAll(r)
		if err != nil || !bytes.Equal(got, text) {
			t.Errorf("%s: %d bytes, %v", name, len(got), err)
		}
		if err := r.Close(); err != nil {
			t.Error(name, err)
		}
	}
}
