package recode

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"
)

// digests are of what each encoder makes of one text. Other nodes count on these bytes:
// where one changes, a module or the toolchain has changed its encoder, and that version
// cannot be used as it is.
var digests = map[string]string{
	"go1.26/1":           "17c01db7389bb1fb",
	"go1.26/2":           "a784fd79c9ffd024",
	"go1.26/3":           "aeb456ef9d730e40",
	"go1.26/4":           "a74bd6f9195fbb3a",
	"go1.26/5":           "0019e8752c1ddfd0",
	"go1.26/6":           "a376f15d48c41452",
	"go1.26/7":           "af4bcb05e20258a9",
	"go1.26/8":           "918006c789f91388",
	"go1.26/9":           "7a2a3bc5e256636e",
	"klauspost/1":        "383a63b461e7a493",
	"klauspost/2":        "4832a5d9e7fd0188",
	"klauspost/3":        "a699fedb032ec7b4",
	"klauspost/4":        "f6b0d137bd96cfa4",
	"klauspost/5":        "4c1c148a3ddc9a85",
	"klauspost/5/131072": "70f5370248e00019",
	"klauspost/6":        "980fd8fa6972a231",
	"klauspost/7":        "864de3c4bf0862f3",
	"klauspost/8":        "c828aabef414ed5c",
	"klauspost/9":        "81250e20c2dd106d",
	"zlib/1":             "6197db4ad5b16700",
	"zlib/2":             "55140e19828023a2",
	"zlib/3":             "757d1b3c2a4e7841",
	"zlib/4":             "f9dfba864b8d0a7b",
	"zlib/5":             "60f862c61ef25c42",
	"zlib/6":             "2eaa70af33e8ba1f",
	"zlib/7":             "386118ded5eaa146",
	"zlib/8":             "18d3ba0d2a1e1db1",
	"zlib/9":             "1c0cc79f4fa2036e",
}

// TestDigests makes layers with the plainest layout, one block with the codes that
// deflate has fixed, so that the copies which an encoder finds decide alone.
func TestDigests(t *testing.T) {
	text := fixedText(300_000)
	recipes := []Recipe{{Family: Klauspost, Level: 5, Cut: 128 << 10}}
	for level := 1; level <= 9; level++ {
		recipes = append(recipes, Recipe{Family: Go126, Level: level}, Recipe{Family: Klauspost, Level: level}, Recipe{Family: Zlib, Level: level})
	}
	for _, r := range recipes {
		var layout bytes.Buffer
		l := layoutWriter{w: &layout}
		l.writeRecord(opHeader, 0, nil)
		for left := len(text); left > 0; left -= min(left, maxRecordSize) {
			l.writeRecord(opData, min(left, maxRecordSize), nil)
		}
		if r.Family != Go126 {
			l.writeRecord(opBlock, 1, []byte{1 | kindFixed<<1})
		}
		l.writeRecord(opEnd, 0, nil)
		hash := sha256.New()
		w := r.NewWriter(hash, &layout)
		if _, err := w.Write(text); err != nil {
			t.Fatal(r, err)
		}
		if err := w.Close(); err != nil {
			t.Fatal(r, err)
		}
		if got := fmt.Sprintf("%x", hash.Sum(nil)[:8]); got != digests[r.String()] {
			t.Errorf("%q: %q,", r, got)
		}
	}
}

// fixedText is the same each time, and has what makes encoders think: copies near and
// far, short and long, and runs.
func fixedText(n int) []byte {
	r := rand.New(rand.NewPCG(3, 4))
	out := make([]byte, 0, n+1000)
	for len(out) < n {
		from := max(0, len(out)-r.IntN(40_000))
		switch r.IntN(8) {
		case 0:
			out = append(out, make([]byte, r.IntN(400))...)
		case 1, 2, 3, 4:
			out = append(out, out[from:min(len(out), from+r.IntN(30))]...)
		default:
			for range r.IntN(10) {
				out = append(out, byte('a'+r.IntN(26)))
			}
		}
	}
	return out[:n]
}

// TestInflaterInPieces feeds a stream byte by byte, and at once.
func TestInflaterInPieces(t *testing.T) {
	var blob bytes.Buffer
	k, err := newKlauspostTokenizer(Recipe{Family: Klauspost, Level: 6}, func([]token) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	k.encoder.Reset(&blob)
	text := append(fixedText(100_000), make([]byte, 1000)...)
	if _, err := k.encoder.Write(text); err != nil {
		t.Fatal(err)
	}
	if err := k.encoder.Close(); err != nil {
		t.Fatal(err)
	}
	var want []token
	for _, piece := range []int{blob.Len(), 1, 7, 1000} {
		var got []token
		var f deflateParser
		f.reset()
		at, fed := 0, 0
		for step, err := 0, error(nil); step != gotEnd; {
			if step, err = f.next(); err != nil {
				t.Fatal(piece, err)
			}
			switch step {
			case gotTokens:
				got = append(got, f.tokens...)
			case needMore:
				if fed == blob.Len() && f.isLastInput {
					t.Fatal(piece, io.ErrUnexpectedEOF)
				}
				at += f.releaseInput()
				fed = min(blob.Len(), fed+piece)
				f.feed(blob.Bytes()[at:fed], fed == blob.Len())
			}
		}
		if want == nil {
			want = got
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("pieces of %d give other tokens", piece)
		}
	}
}
