package deltas

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// deltaDecoder turns the records of a delta into verified pieces of its blob. Its owner sets records and hasRecordReady,
// calls readHead, gets a turn, calls open and decodeChunk, and finally release.
type deltaDecoder struct {
	records        *recordReader
	hasRecordReady func() bool // see decodePipeline
	turn           *cores.Turn
	recipe         recode.Recipe
	joined         joinedBase
	base           Scratch // the content of joined
	frames         *delta.Reader
	uncompressed   *decodePipeline
	compressor     io.WriteCloser // compresses the uncompressed stream into the pieceVerifier
	buf            []byte
	// hasCompressorFailed means that the delta yielded data, which the recipe did not turn into the blob.
	hasCompressorFailed bool
	pieceVerifier
}

// readHead reads the recipe, and which parts of the layers in from form the base.
func (d *deltaDecoder) readHead(format deltaFormat, from []Base) error {
	word, err := d.records.readRecipe()
	if err != nil {
		return err
	}
	if d.recipe, err = recode.ParseRecipe(word); err != nil {
		return noDeltaError{ResultUnknownEncoder, err}
	}
	d.joined, err = d.records.readBases(format, from)
	return err
}

// open decompresses the base, and prepares to rebuild a blob of the given size from offset off. d.turn
// must have started. observer is passed to decompressBases.
func (d *deltaDecoder) open(ctx context.Context, s *Service, format deltaFormat, size, off int64, observer io.Writer) (err error) {
	ctx = withWorkObserver(ctx, workObserver{turn: d.turn})
	if d.base, err = s.decompressBases(ctx, d.turn, d.joined, format.forRecipe(d.recipe), size, observer); err != nil {
		return err
	}
	d.pieceVerifier = pieceVerifier{size: size, skip: off, checksums: d.records.streamOf(recChecksums)}
	d.buf = make([]byte, 32<<10)
	outer := d.recipe
	outer.Expand = recode.ExpandNone // the pipeline closes the archives
	d.compressor = outer.NewWriter(&d.pieceVerifier, d.records.streamOf(recLayout))
	d.frames = s.rebuilds.readers.Get().(*delta.Reader)
	d.uncompressed = &decodePipeline{records: d.records, hasRecordReady: d.hasRecordReady}
	d.uncompressed.start(d.turn, d.frames, d.base, deltaPlan{d.recipe, d.joined})
	return nil
}

// decodeChunk decodes and compresses the next chunk of the blob. It returns io.EOF when the blob is complete.
func (d *deltaDecoder) decodeChunk(ctx context.Context) error {
	d.turn.Yield(ctx)
	n, err := d.uncompressed.Read(d.buf)
	if n > 0 {
		if _, err := d.compressor.Write(d.buf[:n]); err != nil {
			d.hasCompressorFailed = true
			return err
		}
		if d.verified == d.size {
			err = io.EOF // the store will not read past the last byte, so finish now
		}
	}
	if err != io.EOF {
		_, d.hasCompressorFailed = errors.AsType[archiveError](err)
		return err
	}
	err = d.compressor.Close()
	if err == nil && d.verified != d.size {
		err = fmt.Errorf("%w: it ends at %d of %d bytes", errPieceChecksum, d.verified, d.size)
	}
	d.hasCompressorFailed = err != nil
	return cmp.Or(err, io.EOF)
}

// mayNeedTokens reports whether decodeChunk has failed in a way that a delta in deltaFormatTokens avoids.
func (d *deltaDecoder) mayNeedTokens() bool {
	return d.hasCompressorFailed && hasTokenFallback(d.recipe)
}

// release frees the frame reader, the base file and the turn. Verified bytes stay readable.
func (d *deltaDecoder) release(pool *rebuildPool) {
	if d.uncompressed != nil {
		d.uncompressed.close()
		d.frames.Reset(nil, 0, nil)
		pool.readers.Put(d.frames)
		d.frames = nil
		d.uncompressed = nil
	}
	if d.base != nil {
		_ = d.base.Close()
		d.base = nil
	}
	if d.turn != nil {
		d.turn.End()
	}
}

// pieceVerifier buffers the compressor's output, and releases each piece to the reader once its
// checksum matches.
type pieceVerifier struct {
	checksums io.Reader
	size      int64 // size of the whole blob
	skip      int64 // bytes still to discard before the reader's offset
	verified  int64 // bytes whose checksum has matched
	piece     []byte
	ready     []byte // verified bytes for the reader
	consumed  int    // bytes of ready that the reader has taken
}

var errPieceChecksum = errors.New("a piece of the blob was not made as it should be")

// Write implements io.Writer for the compressed bytes of the blob.
func (v *pieceVerifier) Write(p []byte) (int, error) {
	fullPiece := pieceSize(v.size)
	for rest := p; len(rest) > 0; {
		left := min(int64(fullPiece), v.size-v.verified) - int64(len(v.piece))
		if left <= 0 {
			return 0, fmt.Errorf("%w: it is longer than %d bytes", errPieceChecksum, v.size)
		}
		n := min(int64(len(rest)), left)
		if v.piece == nil { // allocate once: gradual growth would multiply the memory use
			most := min(left, 16*minPieceSize) // capped, because the blob's size comes from the sender and may be wrong
			v.piece = make([]byte, 0, most)
			v.ready = make([]byte, 0, most)
		}
		v.piece = append(v.piece, rest[:n]...)
		rest = rest[n:]
		if n == left {
			if err := v.verifyPiece(); err != nil {
				return 0, err
			}
		}
	}
	return len(p), nil
}

// verifyPiece compares the complete piece with its checksum, and appends it to ready.
func (v *pieceVerifier) verifyPiece() error {
	if len(v.ready) > pieceSize(v.size)+maxUnreadBytes {
		return fmt.Errorf("%w: it yields over %d bytes at once", errMalformedDelta, maxUnreadBytes)
	}
	var checksum [checksumLen]byte
	if _, err := io.ReadFull(v.checksums, checksum[:]); err != nil {
		return unexpectedIfEOF(err)
	}
	if sum := sha256.Sum256(v.piece); [checksumLen]byte(sum[:]) != checksum {
		return fmt.Errorf("%w: the one at %d", errPieceChecksum, v.verified)
	}
	v.verified += int64(len(v.piece))
	known := min(v.skip, int64(len(v.piece)))
	v.skip -= known
	v.ready = append(v.ready, v.piece[known:]...)
	v.piece = v.piece[:0]
	return nil
}

// takeVerified moves verified bytes to p, and returns their number.
func (v *pieceVerifier) takeVerified(p []byte) int {
	n := copy(p, v.ready[v.consumed:])
	v.consumed += n
	if v.consumed == len(v.ready) {
		v.ready = v.ready[:0]
		v.consumed = 0
	}
	return n
}
