package disk

import (
	"context"
	"io/fs"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// The file of a download is sparse: ranges may be written ahead of the Sender's body. Each byte is written
// once, by whoever brings it first, and the hash reads such bytes from the file. So the digest covers exactly
// what is stored, and what any reader has seen.

// SparseCopy is the file of a running download. It is valid from the first Read of the Sender's first body,
// and is safe for concurrent use. Package mesh declares an identical interface, so that neither package imports
// the other.
type SparseCopy = interface {
	// WriteAt stores those bytes of p that the file lacks. The download is complete only once the Sender's
	// bodies have passed over them, for which a body may use ReadPresent.
	WriteAt(ctx context.Context, p []byte, off int64) error
	// ReadPresent reads unverified bytes at off, up to the next gap. It does not block.
	ReadPresent(p []byte, off int64) (int, error)
	// Present returns a copy of the set of bytes that the file has.
	Present() oci.RangeSet
	// Done returns a channel that is closed when the download has ended.
	Done() <-chan struct{}
}

// SparseCopy returns the file of the running download of d.
func (s *Store) SparseCopy(d digest.Digest) (SparseCopy, error) {
	f := s.fills.lookup(d)
	if f == nil {
		return nil, errNoRunningFill
	}
	return sparseCopy{s, f}, nil
}

type sparseCopy struct {
	store *Store
	fill  *fill
}

func (c sparseCopy) Done() <-chan struct{} { return c.fill.done }
func (c sparseCopy) Present() oci.RangeSet { return c.fill.copyPresent() }

func (c sparseCopy) ReadPresent(p []byte, off int64) (int, error) {
	f := c.fill
	f.mu.Lock()
	n := min(int64(len(p)), f.present.RunAt(off))
	file := f.file
	f.mu.Unlock()
	if n == 0 {
		return 0, nil
	}
	got, err := file.ReadAt(p[:n], off)
	return got, noEOF(err)
}

func (c sparseCopy) WriteAt(ctx context.Context, p []byte, off int64) error {
	s, f := c.store, c.fill
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	if f.writer == nil {
		return fs.ErrClosed
	}
	within := oci.ByteRange{Start: off, End: off + int64(len(p))}
	if off < 0 || within.End > f.size {
		return fs.ErrInvalid
	}
	if err := s.makeSparse(f); err != nil {
		return err
	}
	for gap := f.firstGap(within); gap.Len() > 0; gap = f.firstGap(within) {
		w := &hashingWriter{file: f.file, fill: f, size: gap.Start, writebackOffset: gap.Start}
		if err := s.writeChunk(ctx, w, p[gap.Start-off:gap.End-off]); err != nil {
			return err
		}
		f.mu.Lock()
		f.markPresentLocked(gap)
		f.mu.Unlock()
	}
	return s.checkpointSparse(f)
}

// appendToFill writes p, the next bytes of the Sender's body, and adds them to the hash. Where the file has
// bytes already, they replace those in p.
func (s *Store) appendToFill(ctx context.Context, f *fill, p []byte) error {
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	w := f.writer
	if !f.isSparse {
		return s.writeChunk(ctx, w, p)
	}
	for len(p) > 0 {
		var err error
		start := w.size
		if gap := f.firstGap(oci.ByteRange{Start: start, End: start + int64(len(p))}); gap.Start == start {
			err = s.writeChunk(ctx, w, p[:gap.Len()])
		} else {
			err = w.hashStored(p[:min(int64(len(p)), gap.Start-start)])
		}
		if err != nil {
			return err
		}
		p = p[w.size-start:]
	}
	return s.checkpointSparse(f)
}

// hashStored advances w over bytes that its file has already, using buf to read them.
func (w *hashingWriter) hashStored(buf []byte) error {
	if _, err := w.file.ReadAt(buf, w.size); err != nil {
		return asDiskError(noEOF(err))
	}
	w.startHash(buf)
	w.advance(len(buf))
	return nil
}

// makeSparse prepares the file of f for its first gap. From then on, a partial file needs a range table to
// be resumed. The caller holds f.writeMu.
func (s *Store) makeSparse(f *fill) error {
	if f.isSparse {
		return nil
	}
	if err := s.saveRangeTable(f); err != nil {
		return asDiskError(err)
	}
	f.isSparse, f.checkpoints, f.writer.checkpoints = true, f.writer.checkpoints, checkpointSchedule{}
	return nil
}

// checkpointSparse saves the range table in the background if that is due. The caller holds f.writeMu.
func (s *Store) checkpointSparse(f *fill) error {
	if !f.checkpoints.isDue(time.Now(), f.presentBytes.Load()) {
		return nil
	}
	return f.writer.startBackgroundSync(func() error { return s.saveRangeTable(f) })
}

// setWriter allows writes of ranges beside those of w. After a call with nil, none is running or will start.
func (f *fill) setWriter(w *hashingWriter) {
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	f.writer = w
}

// markPresentLocked adds written bytes to f.present, and wakes the readers. The caller holds f.mu.
func (f *fill) markPresentLocked(r oci.ByteRange) {
	for gap := range f.present.Gaps(r) {
		if f.presentBytes.Add(gap.Len()) == f.size {
			f.withheldByte = gap.End - 1
		}
	}
	f.present.Add(r)
	f.changed.Broadcast()
}

func (f *fill) firstGap(within oci.ByteRange) oci.ByteRange {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.present.FirstGap(within)
}

func (f *fill) copyPresent() oci.RangeSet {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.present)
}
