package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"github.com/flotilla-registry/flotilla/api/oci"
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
// all other writes apply, but nothing is evicted to make the file fit. It returns ErrSizeInvalid if r
// has more than limit bytes.
func (s *Store) Scratch(ctx context.Context, r io.Reader, limit int64) (Scratch, error) {
	f, err := s.writeScratchFile(ctx, r, limit)
	if err != nil {
		return nil, fmt.Errorf("write scratch file: %w", err)
	}
	return f, nil
}

func (s *Store) writeScratchFile(ctx context.Context, r io.Reader, limit int64) (*scratchFile, error) {
	if err := s.checkWritable(-1); err != nil {
		return nil, err
	}
	f, err := s.createTemp("scratch-")
	if err != nil {
		return nil, err
	}
	// On systems that cannot unlink an open file, the next Open removes it.
	_ = os.Remove(f.Name())
	w := &hashingWriter{file: f, isScratch: true}
	err = s.copyToFile(ctx, w, io.LimitReader(r, limit+1))
	if err == nil && w.size > limit {
		err = oci.ErrSizeInvalid.Because("there are more than %d bytes", limit)
	}
	if err != nil {
		_ = f.Close()
		s.budget.releaseScratch(w.size)
		return nil, err
	}
	return &scratchFile{File: f, size: w.size, release: sync.OnceFunc(func() { s.budget.releaseScratch(w.size) })}, nil
}

type scratchFile struct {
	*os.File
	size    int64
	release func() // takes the file off the usage

	mu     sync.Mutex
	mapped []byte
}

func (f *scratchFile) Size() int64 { return f.size }

func (f *scratchFile) Map() ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mapped == nil && f.size > 0 {
		var err error
		if f.mapped, err = mapFile(f.File, f.size); err != nil {
			return nil, fmt.Errorf("map scratch file: %w", err)
		}
	}
	return f.mapped, nil
}

func (f *scratchFile) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	defer f.release()
	var err error
	if f.mapped != nil {
		err = unmapFile(f.mapped)
		f.mapped = nil
	}
	return errors.Join(err, f.File.Close())
}
