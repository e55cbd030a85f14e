package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Scratch is an unlinked temporary file, for data that is too large to keep in memory. Package mesh
// declares an identical interface, so that neither package imports the other.
type Scratch = interface {
	io.ReaderAt
	// Close frees the disk space and invalidates the slice that Map returned.
	io.Closer
	Size() int64
	// Map maps the whole file into memory, read-only. A disk error during an access causes a memory
	// fault, which debug.SetPanicOnFault turns into a panic.
	Map() ([]byte, error)
}

// Scratch copies r to a private temporary file that does not outlive the process. The limits of
// all other writes apply, and it must leave room for the running downloads. Cached blobs give way to it only
// within scratchShareDivisor. It returns ErrSizeInvalid if r has more than limit bytes.
//
// If ctx stems from a Sender's Next, any download may take the file's space unless it is mapped.
// ReadAt and Map then return ErrDiskFull.
func (s *Store) Scratch(ctx context.Context, r io.Reader, limit int64) (Scratch, error) {
	f, err := s.writeScratchFile(ctx, r, limit)
	if err != nil {
		return nil, fmt.Errorf("write scratch file: %w", err)
	}
	return f, nil
}

// optionalScratchDivisor gives the share of Room that one optional scratch file may take.
const optionalScratchDivisor = 256

// OptionalScratch is Scratch for bytes that its caller can do without. It returns ErrDiskFull unless there is ample room,
// so that such files never fill a disk, or evict a cached blob.
func (s *Store) OptionalScratch(ctx context.Context, r io.Reader, limit int64) (Scratch, error) {
	room, err := s.Room()
	if err != nil {
		return nil, err
	}
	if limit > room/optionalScratchDivisor {
		return nil, oci.ErrDiskFull
	}
	return s.Scratch(ctx, r, limit)
}

func (s *Store) writeScratchFile(ctx context.Context, r io.Reader, limit int64) (*scratchFile, error) {
	s.makeRoomForScratch(ctx, smallBufferSize)
	if err := s.checkWritable(-1); err != nil {
		return nil, err
	}
	f, err := s.createTemp("scratch-")
	if err != nil {
		return nil, err
	}
	// On systems that cannot unlink an open file, the next Open removes it.
	_ = os.Remove(f.Name())
	scratch := &scratchFile{file: f, budget: &s.budget}
	if owner, ok := ctx.Value(fillContextKey{}).(*fill); ok {
		owner.addScratch(scratch)
	}
	w := &hashingWriter{file: f, isScratch: true, onWrite: scratch.setSize}
	err = s.copyToFile(ctx, w, io.LimitReader(r, limit+1))
	if err == nil && w.size > limit {
		err = oci.ErrSizeInvalid.Because("there are more than %d bytes", limit)
	}
	if scratch.isRevoked.Load() {
		err = errRevoked
	}
	if err != nil {
		_ = scratch.Close()
		return nil, err
	}
	return scratch, nil
}

type scratchFile struct {
	file      *os.File
	budget    *spaceBudget
	isClosed  atomic.Bool
	isRevoked atomic.Bool

	mu       sync.Mutex
	size     int64 // constant once Scratch has returned
	released int64 // bytes that were taken off the usage
	mapped   []byte
}

func (f *scratchFile) Size() int64 { return f.size }

func (f *scratchFile) setSize(size int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.size = size
}

// ReadAt implements io.ReaderAt.
func (f *scratchFile) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.file.ReadAt(p, off)
	if err != nil && f.isRevoked.Load() {
		return n, errRevoked
	}
	return n, err
}

func (f *scratchFile) revocableBytes() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mapped != nil {
		return 0
	}
	return f.size - f.released
}

// revoke frees the space, unless the file is mapped: the next access would then be a memory fault.
func (f *scratchFile) revoke() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mapped == nil {
		f.isRevoked.Store(true)
		_ = f.closeFileLocked()
	}
}

// closeFileLocked closes the file unless it is closed, and takes it off the usage. The caller holds f.mu.
func (f *scratchFile) closeFileLocked() (err error) {
	if !f.isClosed.Swap(true) {
		err = f.file.Close()
	}
	f.budget.releaseScratch(f.size - f.released)
	f.released = f.size
	return err
}

func (f *scratchFile) Map() ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isRevoked.Load() {
		return nil, errRevoked
	}
	if f.mapped == nil && f.size > 0 {
		var err error
		if f.mapped, err = mapFile(f.file, f.size); err != nil {
			return nil, fmt.Errorf("map scratch file: %w", err)
		}
	}
	return f.mapped, nil
}

func (f *scratchFile) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	var err error
	if f.mapped != nil {
		err = unmapFile(f.mapped)
		f.mapped = nil
	}
	return errors.Join(err, f.closeFileLocked())
}
