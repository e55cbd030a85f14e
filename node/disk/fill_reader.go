package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// errDigestMismatch fails a download whose content does not match the requested digest.
var errDigestMismatch = errors.New("the sources sent other bytes")

// digestMismatchError wraps errDigestMismatch for d. The client is not at fault, so errors.As finds
// ErrUnavailable first; errors.Is also matches ErrDigestInvalid.
func digestMismatchError(d digest.Digest) error {
	return oci.ErrUnavailable.Because("the content could not be verified").Wrap(fmt.Errorf("%w: %s: %w", errDigestMismatch, d, oci.ErrDigestInvalid))
}

// fill is one download in progress, shared by its writer (runFill) and its readers. They all use one
// file descriptor, which is closed with the last reference.
type fill struct {
	digest digest.Digest
	cancel context.CancelFunc
	ready  chan struct{} // closed when file and size are set, or on failure; for an empty blob, only at the end
	done   chan struct{} // closed when the download has ended
	stats  *counters

	writeMu     lock.Mutex         // held during each write, and guards the next three fields; taken before mu
	writer      *hashingWriter     // writes the Sender's bodies; nil while the file accepts no writes
	isSparse    bool               // the file may have gaps
	checkpoints checkpointSchedule // replaces the writer's schedule once isSparse is set

	mu      sync.Mutex
	changed sync.Cond // signalled when bytes are written or verified, the download ends, or a reader closes

	present      oci.RangeSet // the bytes that are in the file
	presentBytes atomic.Int64 // their number
	// withheldByte is the offset of the byte that arrived last of all, or -1 while any is missing. Readers of
	// ranges get it only after verification, so no set of responses adds up to a wrong blob.
	withheldByte int64

	file      *os.File        // nil until ready is closed
	size      int64           // size of the whole blob
	resumable bool            // a partial file is kept on failure; set before the file
	resumed   *resumedPartial // nil unless the download continues a partial file; used only by runFill
	received  int64           // bytes received; any that are buffered get written once there is a reader
	readable  int64           // bytes that sequential readers may read; excludes the last holdbackSize until verified
	ended     bool
	err       error // why the download failed; set together with ended
	readers   int   // number of open readers
	refs      int   // counts open readers, runFill and callers of ref

	isStarved atomic.Bool // a write has met a limit of the Store; the file system has not refused it

	scratchFiles    []*scratchFile // those that the Sender has written; it closes them
	journal         *sideFile      // nil until the Sender asks for it
	isJournalClosed bool           // the download is ending, and opens no journal
	hasLyingSource  bool           // the sources of this download alone sent wrong bytes; used only by runFill
}

func newFill(d digest.Digest, cancel context.CancelFunc, stats *counters) *fill {
	f := &fill{digest: d, cancel: cancel, ready: make(chan struct{}), done: make(chan struct{}), stats: stats, refs: 1, withheldByte: -1}
	f.changed.L = &f.mu
	return f
}

func (f *fill) setFile(file *os.File, size int64) {
	f.mu.Lock()
	f.file = file
	f.size = size
	f.mu.Unlock()
	if size > 0 { // readers of an empty blob wait here for verification, as there are no bytes to hold back
		close(f.ready)
	}
}

// hasFile reports whether the file and the size are set.
func (f *fill) hasFile() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.file != nil
}

// setReceived records the number of bytes received, and reports whether the download has a reader.
func (f *fill) setReceived(received int64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.received = received
	return f.readers > 0
}

// publishWritten makes the written bytes readable, except for the last holdbackSize of the blob.
func (f *fill) publishWritten(written int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.readable = max(f.readable, min(written, f.size-holdbackSize))
	f.markPresentLocked(oci.ByteRange{End: written})
}

// publishAll makes the whole blob readable. The digest must have been verified.
func (f *fill) publishAll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.readable = f.size
	f.changed.Broadcast()
}

// finish records the result of the download, wakes its readers and drops the writer's reference.
func (f *fill) finish(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ended = true
	f.err = err
	if f.size == 0 {
		close(f.ready)
	}
	if err == nil {
		f.readable = f.size
	}
	f.unrefLocked()
	close(f.done)
	f.changed.Broadcast()
}

// ref keeps the file open for a caller that has no reader yet, until it calls unref.
func (f *fill) ref() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.refs++
}

func (f *fill) unref() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.unrefLocked()
}

// unrefLocked drops one reference, and closes the file with the last. The caller holds f.mu.
func (f *fill) unrefLocked() {
	f.refs--
	if f.refs == 0 && f.file != nil {
		_ = f.file.Close()
	}
}

// result returns the blob's size and the download's error so far. It is valid after ready is closed.
func (f *fill) result() (int64, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.size, f.err
}

// newReader returns a reader at offset 0. The fill must still have a reference.
func (f *fill) newReader() *fillReader {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.refs++
	f.readers++
	f.stats.update(func(s *Stats) { s.Followers++ })
	return &fillReader{fill: f}
}

// Follow returns a reader for d if a running download has received more than ahead bytes, or if the
// stored blob is larger than ahead. A negative ahead accepts a download that has no bytes yet:
// Follow then waits until the size is known or ctx ends.
func (s *Store) Follow(ctx context.Context, d digest.Digest, ahead int64) (io.ReadSeekCloser, int64, bool) {
	s.fills.mu.Lock()
	f := s.fills.byDigest[d]
	var r *fillReader
	if f != nil {
		r = f.newReader()
	}
	s.fills.mu.Unlock()
	if r == nil {
		file, size, err := s.openBlob(d)
		if err != nil {
			return nil, 0, false
		}
		if size <= ahead {
			_ = file.Close()
			return nil, 0, false
		}
		return s.newBlobReader(d, file), size, true
	}
	if ahead < 0 {
		select {
		case <-f.ready:
		case <-ctx.Done():
		}
	}
	f.mu.Lock()
	size := f.size
	usable := f.err == nil && f.received > ahead
	f.mu.Unlock()
	if !usable || ctx.Err() != nil {
		_ = r.Close()
		return nil, 0, false
	}
	return r, size, true
}

// fillReader reads a download while it grows. Only one goroutine may call Read and Seek. Any
// goroutine may call Close, which unblocks a Read.
type fillReader struct {
	fill        *fill
	off         int64
	readsRanges bool
	closed      bool // guarded by fill.mu
}

// Read blocks until a byte is readable at the current offset. It returns io.EOF only after the blob
// has been verified and stored.
func (r *fillReader) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	n, err := r.waitReadable(int64(len(p)))
	if err != nil {
		return 0, err
	}
	got, err := r.fill.file.ReadAt(p[:n], r.off)
	r.off += int64(got)
	if got > 0 {
		return got, nil
	}
	// These bytes were written, so a failed read must not look like the end of the blob.
	return 0, oci.ErrUnavailable.Wrap(fmt.Errorf("read growing copy: %w", noEOF(err)))
}

// noEOF converts io.EOF into io.ErrUnexpectedEOF. It does not wrap err, so that errors.Is cannot
// mistake the result for the end of a blob.
func noEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: %v", io.ErrUnexpectedEOF, err)
	}
	return err
}

// waitReadable blocks until data is readable at the current offset, and returns how many bytes are,
// from 1 to n.
func (r *fillReader) waitReadable(n int64) (int64, error) {
	f := r.fill
	f.mu.Lock()
	defer f.mu.Unlock()
	for {
		switch readable := r.countReadableLocked(); {
		case r.closed:
			return 0, fs.ErrClosed
		case readable > 0 && !errors.Is(f.err, oci.ErrDigestInvalid):
			return min(n, readable), nil
		case f.err != nil:
			return 0, oci.ErrUnavailable.Because("the download was cut off").Wrap(f.err)
		case f.ended:
			return 0, io.EOF
		}
		f.changed.Wait()
	}
}

// countReadableLocked returns how many bytes r may read now. The caller holds fill.mu.
func (r *fillReader) countReadableLocked() int64 {
	f := r.fill
	switch {
	case !r.readsRanges || f.readable == f.size:
		return f.readable - r.off
	case r.off <= f.withheldByte:
		return f.withheldByte - r.off
	}
	return f.present.RunAt(r.off)
}

// IsGrowing reports whether the Store has opened f on a running download.
func (*Store) IsGrowing(f io.Reader) bool {
	_, isGrowing := f.(*fillReader)
	return isGrowing
}

// AllowRanges lets a reader of a running download return bytes that lie beyond a gap, or at the end of the
// unverified blob. Only the goroutine that reads f may call it.
func (*Store) AllowRanges(f io.Reader) {
	if growing, isGrowing := f.(*fillReader); isGrowing {
		growing.readsRanges = true
	}
}

// Seek implements io.Seeker. It never blocks.
func (r *fillReader) Seek(offset int64, whence int) (int64, error) {
	switch whence {
	case io.SeekStart:
	case io.SeekCurrent:
		offset += r.off
	case io.SeekEnd:
		offset += r.fill.size // size is set before a caller gets the reader
	default:
		return 0, fs.ErrInvalid
	}
	if offset < 0 {
		return 0, fs.ErrInvalid
	}
	r.off = offset
	return offset, nil
}

// Close releases the reader. The download continues.
func (r *fillReader) Close() error {
	f := r.fill
	f.mu.Lock()
	defer f.mu.Unlock()
	if r.closed {
		return fs.ErrClosed
	}
	r.closed = true
	f.readers--
	f.stats.update(func(s *Stats) { s.Followers-- })
	f.unrefLocked()
	f.changed.Broadcast()
	return nil
}
