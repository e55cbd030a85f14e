package deltas

import (
	"bytes"
	"io"
	"math/rand/v2"
	"testing"
)

func TestLargeSpoolJoinsItsFiles(t *testing.T) {
	t.Parallel()
	const size = (spoolPartsPerFile+2)*spoolPartSize + 12345
	s := newSpool(memoryScratch)
	defer s.close()
	if _, err := io.CopyN(spoolWriter{t.Context(), s}, rand.NewChaCha8([32]byte{}), size); err != nil {
		t.Fatal(err)
	}
	if files := len(s.joined) + len(s.parts); files != 3 {
		t.Errorf("the spool has %d files, want a joined one and two parts", files)
	}

	written, content := rand.NewChaCha8([32]byte{}), &spoolReader{spool: s}
	got, want := make([]byte, 99_999), make([]byte, 99_999)
	for content.offset < size {
		n, err := content.Read(got)
		_, _ = written.Read(want[:n])
		if err != nil || !bytes.Equal(got[:n], want[:n]) {
			t.Fatalf("the bytes before %d differ from those that were written: %v", content.offset, err)
		}
	}
}

func TestHugeDeltaKeepsNoOtherOut(t *testing.T) {
	cache := newDeltaCache()
	huge := newCachedDelta(deltaKey{blob: "huge"}, 4*maxDeltaCacheBytes, memoryScratch)
	huge.spool.size = 2 * maxDeltaCacheBytes
	cache.entries[huge.deltaKey] = huge

	if !cache.hasRoomFor(Request{}, MinBlobSize) {
		t.Error("a running delta of 2 GiB leaves no room, want only the disk to limit it")
	}
}
