package delta

import (
	"io"
	"testing"
)

// Pack makes a frame of any columns, for readers that are to refuse it.
func Pack(t testing.TB, columns [numColumns][]byte) []byte {
	f := frame(columns)
	var d writer
	if err := d.encodeFrame(&f); err != nil {
		t.Fatal(err)
	}
	return d.buf
}

func NewIndex(base []byte) *Index {
	x := new(Index)
	x.Reset(base)
	return x
}

func NewReader(base io.ReaderAt, size int64, frames io.Reader) *Reader {
	r := new(Reader)
	r.Reset(base, size, frames)
	return r
}
