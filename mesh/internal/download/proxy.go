package download

import (
	"context"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// openProxied streams d from its sources to one client without storing a copy, so that a full disk
// fails pushes but not pulls. If the content is wrong, a client that reads sequentially gets an
// error instead of the last bytes. Clients that seek must verify the content themselves.
func (svc *Service) openProxied(ctx context.Context, d digest.Digest, read oci.Read) (io.ReadSeekCloser, int64, error) {
	f, size, err := svc.newDownload(d, purpose{kind: forProxy, read: read}).openProxyReader(ctx)
	if err == nil {
		svc.self.Stats.Update(func(s *peers.Stats) { s.PassedThrough++ })
	}
	return f, size, err
}

// openProxyReader starts the download, and returns a reader of its bytes instead of storing them.
func (dl *download) openProxyReader(ctx context.Context) (io.ReadSeekCloser, int64, error) {
	svc, d := dl.svc, dl.digest
	var ranges oci.RangeSet
	if dl.read.Partial != nil {
		ranges = dl.read.Partial.Ranges
		dl.requestEnd = 1 // a probe, for the size
	}
	body, size, err := dl.Next(ctx, 0)
	if err != nil {
		return nil, 0, err
	}
	open := func(off int64, moved bool) (io.ReadCloser, error) {
		if moved || off == dl.requestEnd { // the previous sources did not fail, so they may be asked again
			clear(dl.tried)
		}
		dl.requestEnd = 0
		if ranges.RunAt(off) > 0 {
			dl.requestEnd = off + ranges.RunAt(off)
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
	return &proxyReader{
		open: open, verify: check, sum: d.Algorithm().Hash(), body: body, size: size, idleTimeout: svc.self.Timeouts.Stall,
	}, size, nil
}

// proxyReader reads a blob that is stored on other nodes. Like a file, it has one reader at a time,
// but Close may be called during a Read: net/http leaves a reading goroutine behind after a
// multi-range response.
type proxyReader struct {
	open        func(off int64, moved bool) (io.ReadCloser, error)
	verify      func(hash.Hash) error // checks the hash of the whole blob
	sum         hash.Hash             // hash of the bytes read from the start without a gap
	hashedBytes int64                 // number of bytes in sum
	bodyOffset  int64                 // offset of the next byte of body
	off         int64                 // offset of the next Read
	size        int64
	idleTimeout time.Duration

	mu     sync.Mutex
	body   io.ReadCloser // nil if no source is open at bodyOffset
	closed bool
}

// Read implements io.Reader. Like a download, it replaces a source that fails or stalls.
func (r *proxyReader) Read(p []byte) (int, error) {
	p = p[:max(0, min(int64(len(p)), r.size-r.off))]
	for r.off < r.size && len(p) > 0 {
		body, err := r.currentBody()
		if err != nil {
			return 0, err
		}
		silent := time.AfterFunc(r.idleTimeout, func() { _ = body.Close() })
		n, _ := body.Read(p)
		silent.Stop()
		if n > 0 {
			if err := r.hashAndAdvance(p[:n]); err != nil {
				return 0, err
			}
			return n, nil
		}
		_ = r.replaceBody(nil)
	}
	if r.off < r.size {
		return 0, nil
	}
	if r.size == 0 {
		if err := r.verify(r.sum); err != nil {
			return 0, err
		}
	}
	return 0, io.EOF
}

// currentBody returns a body positioned at the offset of the next Read, and opens one if necessary.
func (r *proxyReader) currentBody() (io.ReadCloser, error) {
	moved := r.bodyOffset != r.off
	if moved {
		_ = r.replaceBody(nil)
	}
	r.mu.Lock()
	body, closed := r.body, r.closed
	r.mu.Unlock()
	switch {
	case closed:
		return nil, fs.ErrClosed
	case body != nil:
		return body, nil
	}
	body, err := r.open(r.off, moved)
	if err != nil {
		return nil, fmt.Errorf("fetch blob: %w", peers.AsOCIError(err))
	}
	r.bodyOffset = r.off
	return body, r.replaceBody(body)
}

// replaceBody closes the current body and installs body, which may be nil. If the reader is closed,
// it closes the new body too.
func (r *proxyReader) replaceBody(body io.ReadCloser) (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.body != nil {
		err = r.body.Close()
	}
	r.body = body
	if body != nil && r.closed {
		r.body = nil
		_ = body.Close()
		return fs.ErrClosed
	}
	return err
}

// hashAndAdvance moves the offsets past p, which was just read, and verifies the digest when a
// sequential read reaches the end.
func (r *proxyReader) hashAndAdvance(p []byte) error {
	if r.off == r.hashedBytes {
		_, _ = r.sum.Write(p) // hash.Hash never returns an error
		r.hashedBytes += int64(len(p))
		if r.hashedBytes == r.size {
			if err := r.verify(r.sum); err != nil {
				return err
			}
		}
	}
	r.bodyOffset += int64(len(p))
	r.off = r.bodyOffset
	return nil
}

// Seek implements io.Seeker. The next Read opens a source at the new offset.
func (r *proxyReader) Seek(offset int64, whence int) (int64, error) {
	switch whence {
	case io.SeekCurrent:
		offset += r.off
	case io.SeekEnd:
		offset += r.size
	}
	if offset < 0 {
		return 0, fmt.Errorf("seek blob: %w", fs.ErrInvalid)
	}
	r.off = offset
	return offset, nil
}

// Close implements io.Closer. It unblocks a pending Read.
func (r *proxyReader) Close() error {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	return r.replaceBody(nil)
}
