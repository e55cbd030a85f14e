package delta

import "testing"

// Pack makes a frame of any columns, for readers that are to refuse it.
func Pack(t testing.TB, columns [numColumns][]byte) []byte {
	f := frame(columns)
	var d writer
	if err := d.encodeFrame(&f); err != nil {
		t.Fatal(err)
	}
	return d.buf
}
