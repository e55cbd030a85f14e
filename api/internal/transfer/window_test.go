package transfer

import (
	"bytes"
	"crypto/rand"
	"slices"
	"testing"
)

func TestWindowRepeatsItsLastBytesAndNoMore(t *testing.T) {
	const keep = 2*chunkSize + 1
	stream := make([]byte, 12*chunkSize)
	rand.Read(stream)
	for _, step := range []int{9_999, chunkSize, 3*chunkSize + 1} {
		var w Window
		var end int64
		for p := range slices.Chunk(stream, step) {
			from := max(end-keep, 0)
			w.Append(p, keep)
			end += int64(len(p))
			if !w.Reaches(from) || w.Reaches(from-2*chunkSize) || w.Reaches(end+1) {
				t.Fatalf("in steps of %d, the window has %d to %d, want about %d to %d", step, w.start, w.end, from, end)
			}

			var repeated []byte
			for offset := from; offset < end; offset = from + int64(len(repeated)) {
				repeated = append(repeated, w.BytesAt(offset)...)
			}
			if !bytes.Equal(repeated, stream[from:end]) {
				t.Fatalf("in steps of %d, the bytes from %d to %d differ", step, from, end)
			}
		}
	}
}
