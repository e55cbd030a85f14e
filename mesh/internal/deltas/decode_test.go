package deltas

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/recode"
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

func TestHugeBlobHasLargePiecesThatGrowAsTheyArrive(t *testing.T) {
	v := pieceVerifier{size: 1 << 36}
	if _, err := v.Write(make([]byte, minPieceSize)); err != nil || cap(v.piece) >= pieceSize(v.size) {
		t.Errorf("the start of a huge blob reserves %d bytes, %v; want less than a piece, and no checksum yet", cap(v.piece), err)
	}

	v.ready = make([]byte, minPieceSize+maxUnreadBytes+1)
	v.checksums = strings.NewReader("")
	if err := v.verifyPiece(); errors.Is(err, errMalformedDelta) {
		t.Errorf("less than one of its pieces is unread: %v; want no refusal", err)
	}
}

// plainCompressor passes its bytes on unchanged, and then fails as it is told.
type plainCompressor struct {
	blob               io.Writer
	writeErr, closeErr error
}

func (c plainCompressor) Close() error { return c.closeErr }

func (c plainCompressor) Write(p []byte) (int, error) {
	n, err := c.blob.Write(p)
	return n, cmp.Or(err, c.writeErr)
}

func TestDecoderEndsWellOnlyWithTheWholeBlob(t *testing.T) {
	const badArchive = "\xf9\xc1\x9b\xe7\x09"
	for _, row := range []struct {
		name           string
		blob, data     string // data is what the delta yields
		isCut          bool   // the delta lacks its end
		expansion      recode.Expansion
		compressor     plainCompressor
		want           error // nil for any failure
		wantRecipeFail bool
	}{
		{name: "the blob", blob: "x", data: "x", want: io.EOF},
		{name: "the blob, and then a break", blob: "x", data: "x", isCut: true, want: io.EOF},
		{name: "a break before its end", blob: "xy", data: "x", isCut: true, want: io.ErrUnexpectedEOF},
		{name: "too few bytes", blob: "xy", data: "x", want: errPieceChecksum, wantRecipeFail: true},
		{name: "other bytes", blob: "x", data: "y", want: errPieceChecksum, wantRecipeFail: true},
		{name: "a failed write", blob: "x", data: "x", compressor: plainCompressor{writeErr: io.ErrShortWrite}, want: io.ErrShortWrite, wantRecipeFail: true},
		{name: "a failed end", blob: "xy", data: "x", compressor: plainCompressor{closeErr: io.ErrShortWrite}, want: io.ErrShortWrite, wantRecipeFail: true},
		{name: "a bad archive", blob: "x", data: badArchive, expansion: recode.ExpandFast, wantRecipeFail: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var frames bytes.Buffer
			w := newIndex(nil).NewWriter(&frames)
			_, err := io.WriteString(w, row.data)
			if err := errors.Join(err, w.Close()); err != nil {
				t.Fatal(err)
			}
			if row.isCut {
				frames.Truncate(frames.Len() - 1)
			}
			records := slices.Concat(newRecord(recDelta, frames.String()), newRecord(recEnd, ""))
			sum := sha256.Sum256([]byte(row.blob))

			d := deltaDecoder{turn: cores.NewScheduler().Enqueue(cores.Task{Step: cores.Rebuild}), buf: make([]byte, 100)}
			defer d.turn.End()
			d.pieceVerifier = pieceVerifier{size: int64(len(row.blob)), checksums: bytes.NewReader(sum[:])}
			row.compressor.blob = &d.pieceVerifier
			d.compressor = row.compressor
			d.uncompressed = &decodePipeline{records: newRecordReader(bytes.NewReader(records)), hasRecordReady: func() bool { return true }}
			d.uncompressed.start(d.turn, new(delta.Reader), bytesScratch{Reader: bytes.NewReader(nil)}, deltaPlan{recipe: recode.Recipe{Expand: row.expansion}})
			defer d.uncompressed.close()

			for err == nil {
				err = d.decodeChunk(t.Context())
			}
			if (row.want != nil && !errors.Is(err, row.want)) || d.hasCompressorFailed != row.wantRecipeFail {
				t.Errorf("%s: %v, and the recipe is at fault: %t; want %v and %t", row.name, err, d.hasCompressorFailed, row.want, row.wantRecipeFail)
			}
		})
	}
}
