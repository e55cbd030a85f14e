package mesh

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"
	"time"
)

// Scratch is a file that nobody else sees, and that goes with the process.
type Scratch = interface {
	io.ReaderAt
	io.Closer
	Size() int64
	// Map returns the content as memory, until Close. Where a page cannot be read, the
	// goroutine that looks at it panics, see debug.SetPanicOnFault.
	Map() ([]byte, error)
}

// NewScratch writes what r holds to a Scratch. It fails where that is more than most
// bytes, and where the disk is full.
type NewScratch func(ctx context.Context, r io.Reader, most int64) (Scratch, error)

const (
	// spoolPartSize is how much of a spool is in memory before it goes to a file.
	spoolPartSize = 1 << 20
	// spoolMaxInMemory is how much may stay there when it is complete: a node has many.
	spoolMaxInMemory = 16 << 10
)

// spool is a sequence of bytes that one goroutine writes while others read it, from the
// beginning and at their own pace.
type spool struct {
	scratch NewScratch

	mu    sync.Mutex
	grown chan struct{} // closed when there is more, or the end
	parts []Scratch     // of spoolPart bytes each
	tail  []byte
	size  int64
	ended bool
	err   error // of a write, after which there is no other
}

func newSpool(scratch NewScratch) *spool {
	return &spool{scratch: scratch, grown: make(chan struct{})}
}

// write appends p. Readers see all of it or nothing.
func (s *spool) write(ctx context.Context, p []byte) error {
	for rest := p; len(rest) > 0; {
		s.mu.Lock()
		if s.err != nil {
			defer s.mu.Unlock()
			return s.err
		}
		n := min(len(rest), spoolPartSize-len(s.tail))
		s.appendToTail(rest[:n])
		tail := s.tail
		s.mu.Unlock()
		rest = rest[n:]
		if len(tail) < spoolPartSize {
			break
		}
		part, err := s.scratch(ctx, bytes.NewReader(tail), spoolPartSize)
		s.mu.Lock()
		if s.err = err; err != nil {
			defer s.mu.Unlock()
			return err
		}
		s.parts, s.tail = append(s.parts, part), s.tail[:0]
		s.mu.Unlock()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.size += int64(len(p))
	s.wakeReaders()
	return nil
}

// appendToTail appends p to what is in memory; s.mu is held. That takes its full size at once when it is
// no longer small: growing in steps, it would be there twice.
func (s *spool) appendToTail(p []byte) {
	if n := len(s.tail) + len(p); n > cap(s.tail) && n > spoolMaxInMemory {
		s.tail = append(make([]byte, 0, spoolPartSize), s.tail...)
	}
	s.tail = append(s.tail, p...)
}

// flushToDisk has all of a complete spool in files, unless it is small. Nothing is written after it.
func (s *spool) flushToDisk(ctx context.Context) error {
	s.mu.Lock()
	tail := s.tail
	s.mu.Unlock()
	if len(tail) <= spoolMaxInMemory {
		return nil
	}
	part, err := s.scratch(ctx, bytes.NewReader(tail), spoolPartSize)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.parts, s.tail = append(s.parts, part), nil
	return nil
}

// markEnded tells the readers that there is no more.
func (s *spool) markEnded() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	s.wakeReaders()
}

// wakeReaders has all readers look again; s.mu is held.
func (s *spool) wakeReaders() {
	close(s.grown)
	s.grown = make(chan struct{})
}

// length returns how many bytes there are.
func (s *spool) length() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.size
}

var errNoDataYet = errors.New("there is nothing yet")

// readAt reads what there is behind off. It waits for some until ctx ends or the time is
// over, which is errNothingYet; io.EOF is the end.
func (s *spool) readAt(ctx context.Context, p []byte, off int64, timeout time.Duration) (int, error) {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for {
		s.mu.Lock()
		size, over, grown := s.size, s.ended, s.grown
		if off < size {
			n, err := s.copyAt(p[:min(int64(len(p)), size-off)], off)
			s.mu.Unlock()
			return n, err
		}
		s.mu.Unlock()
		if over {
			return 0, io.EOF
		}
		select {
		case <-grown:
		case <-timer.C:
			return 0, errNoDataYet
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	}
}

// snapshotReader reads what there is now.
func (s *spool) snapshotReader() io.Reader {
	return io.NewSectionReader(spoolReaderAt{s}, 0, s.length())
}

type spoolReaderAt struct{ *spool }

// ReadAt implements io.ReaderAt, for bytes that are there.
func (s spoolReaderAt) ReadAt(p []byte, off int64) (n int, err error) {
	for n < len(p) && err == nil {
		var more int
		more, err = s.readAt(context.Background(), p[n:], off+int64(n), 0)
		n += more
	}
	return n, err
}

// copyAt copies bytes that are there, of one part; s.mu is held.
func (s *spool) copyAt(p []byte, off int64) (int, error) {
	i, at := int(off/spoolPartSize), off%spoolPartSize
	if i >= len(s.parts) {
		return copy(p, s.tail[at:]), nil
	}
	n, err := s.parts[i].ReadAt(p[:min(int64(len(p)), spoolPartSize-at)], at)
	if n > 0 {
		err = nil
	}
	return n, err
}

// close gives the files back.
func (s *spool) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, part := range s.parts {
		_ = part.Close()
	}
	s.parts, s.tail, s.size, s.ended = nil, nil, 0, true
	s.wakeReaders()
}
