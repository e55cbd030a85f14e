package api

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"sync"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A blob that comes as a delta has no first byte until its sender has all of it, and both ends have read the bases. Clients
// wait far longer for a body than for headers: containerd 2.3 gives those 30 s. So the headers leave first.

// openForResponse opens a blob. If its delta is slow to begin, it returns content whose first Read waits for that.
func (s *server) openForResponse(ctx context.Context, blob oci.Descriptor, read oci.Read, open openForFunc) (io.ReadSeekCloser, error) {
	first := read
	first.WantsPendingNotice = true
	content, err := s.openBlob(ctx, blob, first, open)
	if !errors.Is(err, oci.ErrDeltaPending) {
		return content, err
	}
	return &pendingBlob{position: io.NewSectionReader(nil, 0, blob.Size), open: func() (io.ReadSeekCloser, error) {
		return s.openBlob(ctx, blob, read, open)
	}}, nil
}

// pendingBlob is a blob of known size that its first Read opens. Close may be called during a Read, as happens after a
// response with several ranges.
type pendingBlob struct {
	open     func() (io.ReadSeekCloser, error)
	position io.Seeker // content, once that is open

	mu       sync.Mutex // only the reader changes content, so it reads that without mu
	content  io.ReadSeekCloser
	isClosed bool
}

// Read implements io.Reader.
func (b *pendingBlob) Read(p []byte) (int, error) {
	if b.content == nil {
		if err := b.openAtPosition(); err != nil {
			return 0, err
		}
	}
	return b.content.Read(p)
}

func (b *pendingBlob) openAtPosition() error {
	off, err := b.position.Seek(0, io.SeekCurrent)
	if err != nil {
		return err
	}
	content, err := b.open()
	if err != nil {
		return err
	}
	_, err = content.Seek(off, io.SeekStart)
	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil || b.isClosed {
		_ = content.Close()
		return cmp.Or(err, fs.ErrClosed)
	}
	b.content = content
	b.position = content
	return nil
}

// Seek implements io.Seeker.
func (b *pendingBlob) Seek(offset int64, whence int) (int64, error) {
	return b.position.Seek(offset, whence)
}

// Close implements io.Closer.
func (b *pendingBlob) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isClosed = true
	if b.content == nil {
		return nil
	}
	return b.content.Close()
}

// headerFlusher sends the headers of a successful response at once. net/http would hold them back until the first bytes.
type headerFlusher struct{ http.ResponseWriter }

// WriteHeader implements http.ResponseWriter.
func (w headerFlusher) WriteHeader(status int) {
	w.ResponseWriter.WriteHeader(status)
	if status == http.StatusOK || status == http.StatusPartialContent {
		_ = http.NewResponseController(w.ResponseWriter).Flush() // the first Write reports a client that has gone
	}
}

// ReadFrom keeps the buffers of the underlying writer in use.
func (w headerFlusher) ReadFrom(src io.Reader) (int64, error) { return io.Copy(w.ResponseWriter, src) }
