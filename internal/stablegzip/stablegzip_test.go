package stablegzip_test

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"fmt"
	"io"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/stablegzip"
)

func TestOutputIsThatOfGo126(t *testing.T) {
	const want = "6f08b959bd5571a1" // of package gzip in Go 1.26.8
	var text, compressed bytes.Buffer
	for i := range 5000 {
		fmt.Fprintf(&text, "team/service-%d sha256:%x\n", i/10, sha256.Sum256(fmt.Append(nil, i)))
	}
	w := stablegzip.NewWriter(&compressed)
	if _, err := w.Write(text.Bytes()); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprintf("%.8x", sha256.Sum256(compressed.Bytes())); got != want {
		t.Errorf("the output has the hash %s, want %s", got, want)
	}
	r, err := gzip.NewReader(&compressed)
	if err != nil {
		t.Fatal(err)
	}
	if read, err := io.ReadAll(r); err != nil || !bytes.Equal(read, text.Bytes()) {
		t.Errorf("read %d of %d bytes, %v", len(read), text.Len(), err)
	}
}
