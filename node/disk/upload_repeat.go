package disk

import (
	"bytes"
	"context"
	"io"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// chunkRange is the place of a request's body in an upload. A length of -1 is unknown.
type chunkRange struct{ off, length int64 }

// locateLastChunk returns the place of a body that finishes up, and whose request names the offset off. A body
// without an offset is appended, unless it is as long as the one that broke: the rest of that would be shorter.
func (up *upload) locateLastChunk(off, length int64) chunkRange {
	switch {
	case off >= 0:
		return chunkRange{off, length}
	case length > 0 && length == up.lastChunk.length && up.lastChunk.off >= up.acknowledged:
		return up.lastChunk
	}
	return chunkRange{up.size.Load(), length}
}

// writeBody adds r, which may be nil and begins at off, to up. It returns the offset at which r ended. A client
// may repeat a request that broke, so r may begin with bytes that the file has.
func (s *Store) writeBody(ctx context.Context, up *upload, w *hashingWriter, off int64, r io.Reader) (end int64, err error) {
	if r != nil && off >= 0 && off < w.size {
		if end, err = s.skipRepeatedBytes(w, off, r); err != nil || end < w.size {
			return end, err
		}
	}
	err = s.appendBody(ctx, up, w, r)
	return w.size, err
}

// skipRepeatedBytes reads r, which begins at off, until it or w's file ends, and returns the offset reached. The
// bytes must equal those in the file, which have been hashed and may have been sent to other nodes.
func (s *Store) skipRepeatedBytes(w *hashingWriter, off int64, r io.Reader) (int64, error) {
	buf, release := s.buffers.getSmall()
	defer release()
	sent, stored := buf[:len(buf)/2], buf[len(buf)/2:]
	for off < w.size {
		n, readErr := r.Read(sent[:min(int64(len(sent)), w.size-off)])
		if _, err := w.file.ReadAt(stored[:n], off); err != nil {
			return 0, asDiskError(err)
		}
		if !bytes.Equal(sent[:n], stored[:n]) {
			return 0, oci.ErrUploadOutOfOrder.Because("the chunk differs from the bytes that the upload has at its offset")
		}
		off += int64(n)
		if readErr == io.EOF {
			break
		}
		if readErr != nil {
			return 0, convertBodyReadError(&bodyError{readErr})
		}
	}
	return off, nil
}
