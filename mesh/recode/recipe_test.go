package recode

import (
	"errors"
	"io"
	"strings"
	"testing"
)

func TestRecipeOfAnotherNodeStaysWithinBounds(t *testing.T) {
	for _, row := range []struct{ accepted, refused string }{
		{accepted: "plain plain+expand plain+expand-fast gzip-tokens", refused: "plain+more gzip-tokens+expand"},
		{accepted: "go1.26/1 go1.26/9 gzip/1 gzip/9", refused: "go1.26/0 go1.26/10 gzip/6/32768"},
		{accepted: "zlib/1 zlib/9 klauspost/5/32768 zlib/6/67108864", refused: "zlib/0 zlib/10 klauspost/5/32767 zlib/6/67108865 zlib/6/-1"},
		{
			accepted: "klauspost-zstd1.15/1/131072 klauspost-zstd1.15/3/16777216",
			refused: "klauspost-zstd1.15/0/131072 klauspost-zstd1.15/4/131072 klauspost-zstd1.15/1 " +
				"klauspost-zstd1.15/1/65536 klauspost-zstd1.15/1/33554432 klauspost-zstd1.15/1/131073",
		},
	} {
		for word := range strings.FieldsSeq(row.accepted) {
			if r, err := ParseRecipe(word); err != nil || r.String() != word {
				t.Errorf("parsing %q: %v, %v; want that recipe", word, r, err)
			}
		}
		for word := range strings.FieldsSeq(row.refused) {
			if r, err := ParseRecipe(word); !errors.Is(err, ErrUnknown) {
				t.Errorf("parsing %q: %v, %v; want %v", word, r, err, ErrUnknown)
			}
		}
	}

	for _, r := range []Recipe{{Family: Plain, Level: 1}, {Family: Plain, Cut: 1}} {
		if err := r.NewWriter(io.Discard, strings.NewReader("")).Close(); !errors.Is(err, ErrUnknown) {
			t.Errorf("rebuilding with %#v: %v; want %v", r, err, ErrUnknown)
		}
	}
}
