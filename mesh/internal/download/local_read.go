package download

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"sync"
	"syscall"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// openFunc opens a blob, and returns its size.
type openFunc func(context.Context, digest.Digest, oci.Read) (io.ReadSeekCloser, int64, error)

// openLocalOrRemote opens the local copy of d. If there is none, or it cannot be opened, it calls fetch. If the disk
// has failed and fetch fails too, or if a read of the local copy fails, the bytes come from stream, which must not
// need the disk.
func (svc *Service) openLocalOrRemote(
	ctx context.Context, d digest.Digest, read oci.Read, fetch, stream openFunc,
) (io.ReadSeekCloser, int64, error) {
	f, size, localErr := svc.openLocal(ctx, d, read)
	switch {
	case localErr == nil:
		return &failoverReader{source: f, size: size, reopen: func() (io.ReadSeekCloser, int64, error) { return stream(ctx, d, read) }}, size, nil
	case errors.Is(localErr, oci.ErrBlobUnknown):
		return fetch(ctx, d, read)
	case errors.Is(localErr, oci.ErrDigestInvalid):
		return nil, 0, localErr
	}
	for _, open := range []openFunc{fetch, stream} {
		if f, size, err := open(ctx, d, read); err == nil {
			return f, size, nil
		}
	}
	return nil, 0, localErr // that the others lack the blob proves no miss
}

// openLocal opens this node's complete copy of d. The store marks it as used, unless the read is passive.
func (svc *Service) openLocal(ctx context.Context, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error) {
	if read.IsPassive {
		return svc.local.Peek(d)
	}
	return svc.local.Open(ctx, d)
}

// failoverReader reads a local copy, and continues from another node where that fails or ends early. It has one
// reader at a time, but Close may be called during a Read.
type failoverReader struct {
	size   int64
	reopen func() (io.ReadSeekCloser, int64, error) // nil after its only call

	mu       sync.Mutex // only the reader changes source, so it reads that without mu
	source   io.ReadSeekCloser
	isClosed bool
}

// Read implements io.Reader.
func (r *failoverReader) Read(p []byte) (int, error) {
	n, err := r.source.Read(p)
	if err == nil || r.reopen == nil || errors.Is(err, fs.ErrClosed) {
		return n, err
	}
	off, seekErr := r.source.Seek(0, io.SeekCurrent) // sendfile moves the offset too
	if seekErr != nil || off >= r.size || !r.switchSource(off) {
		return n, err
	}
	if n > 0 {
		return n, nil
	}
	return r.source.Read(p)
}

// switchSource replaces the local copy by a remote one at off, and reports whether it could.
func (r *failoverReader) switchSource(off int64) bool {
	remote, size, err := r.reopen()
	r.reopen = nil
	if err != nil {
		return false
	}
	_, err = remote.Seek(off, io.SeekStart)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil || size != r.size || r.isClosed {
		_ = remote.Close()
		return false
	}
	_ = r.source.Close()
	r.source = remote
	return true
}

// Seek implements io.Seeker.
func (r *failoverReader) Seek(offset int64, whence int) (int64, error) {
	return r.source.Seek(offset, whence)
}

// SyscallConn implements syscall.Conn, which lets package net use sendfile for the local copy.
func (r *failoverReader) SyscallConn() (syscall.RawConn, error) {
	if file, ok := r.source.(syscall.Conn); ok {
		return file.SyscallConn()
	}
	return nil, errors.ErrUnsupported
}

// Close implements io.Closer.
func (r *failoverReader) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.isClosed = true
	return r.source.Close()
}
