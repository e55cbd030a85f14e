package disk

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"sync/atomic"
	"syscall"

	"github.com/opencontainers/go-digest"
	"golang.org/x/time/rate"
)

// blobReader reads a stored blob. A read error queues the blob for verification, so that a damaged
// copy is replaced for later readers.
type blobReader struct {
	store        *Store
	digest       digest.Digest
	file         *os.File
	usedSendfile atomic.Bool // SyscallConn was called, so read errors may have bypassed Read
	isVerified   atomic.Bool
}

// newBlobReader returns a reader that owns f, the open file of d.
func (s *Store) newBlobReader(d digest.Digest, f *os.File) *blobReader {
	return &blobReader{store: s, digest: d, file: f}
}

// Read implements io.Reader.
func (b *blobReader) Read(p []byte) (int, error) {
	n, err := b.store.sys.wrapReader(b.file).Read(p)
	if err != nil && err != io.EOF && !errors.Is(err, fs.ErrClosed) {
		b.store.queueForVerification(b.digest)
	}
	return n, err
}

// Seek implements io.Seeker.
func (b *blobReader) Seek(offset int64, whence int) (int64, error) {
	return b.file.Seek(offset, whence)
}

// SyscallConn implements syscall.Conn, which lets package net use sendfile.
func (b *blobReader) SyscallConn() (syscall.RawConn, error) {
	b.usedSendfile.Store(true)
	return b.file.SyscallConn()
}

// MarkVerified records that the recipient of what f has read found the digest to be right. Such a read is no
// reason to verify the blob again. f must come from Open.
func (*Store) MarkVerified(f io.Reader) {
	if stored, isStored := f.(*blobReader); isStored {
		stored.isVerified.Store(true)
	}
}

// Close implements io.Closer. After a sendfile it reads one more byte, to tell a bad sector from the
// end of the file or a client that disconnected.
func (b *blobReader) Close() error {
	if b.store.cfg.VerifyRereads && !b.isVerified.Load() && b.isAtEnd() {
		b.store.reads.add(b.digest)
	}
	if b.usedSendfile.Load() {
		_, _ = b.Read(make([]byte, 1))
	}
	return b.file.Close()
}

// isAtEnd reports whether the blob was read to its end, by Read or by sendfile.
func (b *blobReader) isAtEnd() bool {
	off, err := b.file.Seek(0, io.SeekCurrent)
	if err != nil || off == 0 {
		return false
	}
	info, err := b.file.Stat()
	return err == nil && off >= info.Size()
}

// queueForVerification queues d for verification. If the queue is full, d is not queued; the next failing
// read of d tries again.
func (s *Store) queueForVerification(d digest.Digest) {
	select {
	case s.suspects <- d:
	default:
	}
}

// verifySuspects verifies the blobs that had read errors, one at a time, and reports those that cannot be
// opened, until ctx ends.
func (s *Store) verifySuspects(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case d := <-s.newlyUnopenable:
			cause, _ := s.unopenable.Load(d)
			s.log.Error("a stored blob cannot be opened", "digest", d, "error", cause)
			if s.cfg.Bad != nil {
				s.cfg.Bad(d)
			}
		case d := <-s.suspects:
			if err := s.verifySuspect(ctx, d); err != nil && ctx.Err() == nil {
				s.log.Error("a blob that could not be read cannot be checked", "digest", d, "error", err)
			}
		}
	}
}

// verifySuspect checks the content of d as a scrub does. If d is unreadable, it is quarantined only after
// another blob has been read successfully, so that a disk that fails as a whole is not emptied.
func (s *Store) verifySuspect(ctx context.Context, d digest.Digest) error {
	c := s.newScrubber(rate.Inf)
	if err := c.scrubBlob(ctx, d); err != nil {
		return err
	}
	for other, err := range s.listDigests("") {
		if err != nil {
			return err
		}
		if len(c.unreadable) == 0 {
			return nil
		}
		if other == d {
			continue
		}
		if err := c.scrubBlob(ctx, other); err != nil {
			return err
		}
	}
	return c.recheckUnreadable(ctx)
}
