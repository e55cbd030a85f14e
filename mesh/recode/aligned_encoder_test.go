package recode_test

import (
	"bytes"
	"encoding/base64"
	"errors"
	"testing"

	"github.com/klauspost/compress/gzip"

	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// TestRebuildIgnoresWriteSizes rebuilds a layer from two writes, which meet near the end of the encoder's
// window. The layer has a match there that an early shift of the window would put out of reach.
func TestRebuildIgnoresWriteSizes(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	const windowEnd, matchAt, distance = 64 << 10, 64<<10 - 262, 32_700
	data := base64.StdEncoding.AppendEncode(nil, random(60_000))
	copy(data[matchAt:matchAt+100], data[matchAt-distance:])
	blobs := map[recode.Recipe][]byte{{Family: recode.Go126, Level: 6}: member126(t, 6, data)}
	for _, level := range []int{5, 7, 8, 9} {
		var blob bytes.Buffer
		w, err := gzip.NewWriterLevel(&blob, level)
		if err != nil {
			t.Fatal(err)
		}
		write(t, w, data)
		blobs[recode.Recipe{Family: recode.Klauspost, Level: level}] = blob.Bytes()
	}
	for recipe, blob := range blobs {
		var layout bytes.Buffer
		if err := recipe.Split(bytes.NewReader(blob), new(bytes.Buffer), &layout); err != nil {
			t.Fatal(err)
		}
		for cut := windowEnd - 8; cut <= windowEnd; cut++ {
			var rebuilt bytes.Buffer
			w := recipe.NewWriter(&rebuilt, bytes.NewReader(layout.Bytes()))
			_, firstErr := w.Write(data[:cut])
			_, secondErr := w.Write(data[cut:])
			if err := errors.Join(firstErr, secondErr, w.Close()); err != nil || !bytes.Equal(rebuilt.Bytes(), blob) {
				t.Errorf("%s, first write of %d bytes: the layer differs, error %v", recipe, cut, err)
			}
		}
	}
}
