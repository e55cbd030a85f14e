package deltas

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"slices"
	"testing"
)

func TestOnlyVerifiedPiecesAreReleased(t *testing.T) {
	blob := append(make([]byte, minPieceSize), "end"...)
	first, last := sha256.Sum256(blob[:minPieceSize]), sha256.Sum256(blob[minPieceSize:])
	checksums := slices.Concat(first[:checksumLen], last[:checksumLen])
	for _, row := range []struct {
		name      string
		end       string // what is rebuilt after the first piece
		checksums []byte
		skip      int64
		want      []byte
		wantErr   error
	}{
		{name: "the blob", end: "end", checksums: checksums, want: blob},
		{name: "its last bytes", end: "end", checksums: checksums, skip: minPieceSize + 1, want: []byte("nd")},
		{name: "an incomplete piece", end: "en", checksums: checksums, want: blob[:minPieceSize]},
		{name: "a wrong piece", end: "enD", checksums: checksums, want: blob[:minPieceSize], wantErr: errPieceChecksum},
		{name: "a byte too many", end: "end!", checksums: checksums, want: blob, wantErr: errPieceChecksum},
		{name: "a missing checksum", end: "end", checksums: checksums[:checksumLen], want: blob[:minPieceSize], wantErr: io.ErrUnexpectedEOF},
	} {
		v := pieceVerifier{size: int64(len(blob)), skip: row.skip, checksums: bytes.NewReader(row.checksums)}
		_, err := v.Write(slices.Concat(blob[:minPieceSize], []byte(row.end)))
		if !bytes.Equal(v.ready, row.want) || !errors.Is(err, row.wantErr) {
			t.Errorf("%s: %d bytes are released, %v; want %d, %v", row.name, len(v.ready), err, len(row.want), row.wantErr)
		}
	}
}

func TestClaimedSizeReservesLittleMemory(t *testing.T) {
	v := pieceVerifier{size: 1 << 36}
	if _, err := v.Write([]byte{0}); err != nil || cap(v.piece) >= pieceSize(v.size) {
		t.Errorf("the first byte of a huge blob reserves %d bytes, %v; want less than a piece", cap(v.piece), err)
	}
}
