package mesh

import (
	"context"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// openProxied serves d from its sources to one client without a copy here: a
// full disk refuses pushes, not pulls. A client that reads it from start to end does
// not get the last piece of wrong bytes; others have to check for themselves.
func (b *Blobs) openProxied(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	dl := b.newDownload(d, true)
	dl.storesCopy = false
	body, size, err := dl.Next(ctx, 0)
	if err != nil {
		return nil, 0, err
	}
	b.stats.update(func(s *Stats) { s.PassedThrough++ })
	open := func(off int64, moved bool) (io.ReadCloser, error) {
		if moved { // that was no fault of the sources
			clear(dl.tried)
		}
		body, _, err := dl.Next(ctx, off)
		return body, err
	}
	check := func(sum hash.Hash) error {
		if digest.NewDigest(d.Algorithm(), sum) == d {
			return nil
		}
		dl.Lied()
		return oci.ErrUnavailable.Because("the content could not be verified").Wrap(oci.ErrDigestInvalid)
	}
	return &proxyReader{open: open, verify: check, sum: d.Algorithm().Hash(), body: body, size: size, idleTimeout: b.timeouts.Stall}, size, nil
}

// proxyReader reads a blob that lies elsewhere. Like a file, it belongs to one
// reader at a time, and may be closed while that one reads: net/http leaves a
// reader behind that it has read several ranges with.
type proxyReader struct {
	open        func(off int64, moved bool) (io.ReadCloser, error)
	verify      func(hash.Hash) error // of the whole
	sum         hash.Hash             // of the bytes read so far without a gap
	hashedBytes int64                 // how many these are
	bodyOffset  int64                 // where body is
	off         int64                 // where the next Read starts
	size        int64
	idleTimeout time.Duration

	mu     sync.Mutex
	body   io.ReadCloser // nil where there is none that goes on at at
	closed bool
}

// Read replaces a source that fails or falls silent, as a download does.
func (t *proxyReader) Read(p []byte) (int, error) {
	p = p[:max(0, min(int64(len(p)), t.size-t.off))]
	for t.off < t.size && len(p) > 0 {
		body, err := t.currentBody()
		if err != nil {
			return 0, err
		}
		silent := time.AfterFunc(t.idleTimeout, func() { _ = body.Close() })
		n, _ := body.Read(p)
		silent.Stop()
		if n > 0 {
			if err := t.hashAndAdvance(p[:n]); err != nil {
				return 0, err
			}
			return n, nil
		}
		_ = t.replaceBody(nil)
	}
	if t.off < t.size {
		return 0, nil
	}
	if t.size == 0 {
		if err := t.verify(t.sum); err != nil {
			return 0, err
		}
	}
	return 0, io.EOF
}

// currentBody returns the body that goes on where the next Read starts.
func (t *proxyReader) currentBody() (io.ReadCloser, error) {
	moved := t.bodyOffset != t.off
	if moved {
		_ = t.replaceBody(nil)
	}
	t.mu.Lock()
	body, closed := t.body, t.closed
	t.mu.Unlock()
	switch {
	case closed:
		return nil, fs.ErrClosed
	case body != nil:
		return body, nil
	}
	body, err := t.open(t.off, moved)
	if err != nil {
		return nil, fmt.Errorf("fetch blob: %w", asOCIError(err))
	}
	t.bodyOffset = t.off
	return body, t.replaceBody(body)
}

// replaceBody has body, which may be nil, take the place of the one there is. Once t
// is closed there is none.
func (t *proxyReader) replaceBody(body io.ReadCloser) (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.body != nil {
		err = t.body.Close()
	}
	if t.body = body; body != nil && t.closed {
		t.body = nil
		_ = body.Close()
		return fs.ErrClosed
	}
	return err
}

// hashAndAdvance moves on behind p.
func (t *proxyReader) hashAndAdvance(p []byte) error {
	if t.off == t.hashedBytes {
		_, _ = t.sum.Write(p) // a hash never errs
		t.hashedBytes += int64(len(p))
		if t.hashedBytes == t.size {
			if err := t.verify(t.sum); err != nil {
				return err
			}
		}
	}
	t.bodyOffset += int64(len(p))
	t.off = t.bodyOffset
	return nil
}

// Seek implements io.Seeker; the next Read goes there.
func (t *proxyReader) Seek(offset int64, whence int) (int64, error) {
	switch whence {
	case io.SeekCurrent:
		offset += t.off
	case io.SeekEnd:
		offset += t.size
	}
	if offset < 0 {
		return 0, fmt.Errorf("seek blob: %w", fs.ErrInvalid)
	}
	t.off = offset
	return offset, nil
}

// Close implements io.Closer. It frees a Read that waits for bytes.
func (t *proxyReader) Close() error {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	return t.replaceBody(nil)
}
