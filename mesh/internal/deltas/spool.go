package deltas

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"
	"time"
)

// Scratch is a private temporary file, which disappears when the process ends.
type Scratch = interface {
	io.ReaderAt
	io.Closer
	Size() int64
	// Map maps the content into memory until Close. Accessing a page that cannot be read causes a
	// fault, see debug.SetPanicOnFault.
	Map() ([]byte, error)
}

// NewScratch writes the content of r to a new Scratch. It fails if the content exceeds most bytes,
// or if the disk is full.
type NewScratch func(ctx context.Context, r io.Reader, most int64) (Scratch, error)

const (
	// spoolPartSize is how many bytes a spool buffers in memory before it writes them to a file.
	spoolPartSize = 1 << 20
	// spoolPartsPerFile is how many parts a spool joins into one file, so that a large delta needs few descriptors.
	spoolPartsPerFile = 64
	// spoolMaxInMemory is how many bytes of a complete spool may stay in memory. It is small because
	// a node has many spools.
	spoolMaxInMemory = 16 << 10
)

// spool is an append-only buffer that is backed by temporary files. One goroutine writes it while
// others read it, each at its own pace.
type spool struct {
	scratch NewScratch

	mu     sync.Mutex
	grown  chan struct{} // closed and replaced when the spool grows or ends
	joined []Scratch     // each has spoolPartsPerFile parts; they come before parts
	parts  []Scratch     // each has spoolPartSize bytes; after flushToDisk the last may be shorter
	tail   []byte
	file   io.ReaderAt // replaces parts and tail after replaceContent
	size   int64
	ended  bool
	err    error // the first write error, which fails all later writes
}

func newSpool(scratch NewScratch) *spool {
	return &spool{scratch: scratch, grown: make(chan struct{})}
}

// write appends p atomically: readers see all of it or none.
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
		if err := s.writePart(ctx, tail); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.size += int64(len(p))
	s.wakeReaders()
	return nil
}

// writePart moves the full memory buffer to a file. The last of spoolPartsPerFile takes the others with it.
func (s *spool) writePart(ctx context.Context, tail []byte) error {
	var contents []io.Reader
	s.mu.Lock()
	isJoining := len(s.parts) == spoolPartsPerFile-1
	if isJoining {
		for _, part := range s.parts {
			contents = append(contents, io.NewSectionReader(part, 0, spoolPartSize))
		}
	}
	s.mu.Unlock()
	contents = append(contents, bytes.NewReader(tail))
	file, err := s.scratch(ctx, io.MultiReader(contents...), int64(len(contents))*spoolPartSize)

	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		s.err = err
		return err
	}
	s.tail = s.tail[:0]
	if isJoining {
		closeScratchFiles(s.parts)
		s.parts = nil
		s.joined = append(s.joined, file)
	} else {
		s.parts = append(s.parts, file)
	}
	return nil
}

func closeScratchFiles(files []Scratch) {
	for _, file := range files {
		_ = file.Close()
	}
}

// appendToTail appends p to the memory buffer. Once the buffer outgrows spoolMaxInMemory, it is
// allocated at full size, because gradual growth would double the memory use. The caller holds s.mu.
func (s *spool) appendToTail(p []byte) {
	if n := len(s.tail) + len(p); n > cap(s.tail) && n > spoolMaxInMemory {
		s.tail = append(make([]byte, 0, spoolPartSize), s.tail...)
	}
	s.tail = append(s.tail, p...)
}

// flushToDisk moves the memory buffer to a file, unless it is small. No write may follow.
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
	s.parts = append(s.parts, part)
	s.tail = nil
	return nil
}

// markEnded tells readers that no more bytes will be written.
func (s *spool) markEnded() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	s.wakeReaders()
}

// wakeReaders wakes all blocked readers. The caller holds s.mu.
func (s *spool) wakeReaders() {
	close(s.grown)
	s.grown = make(chan struct{})
}

// length returns the number of bytes written.
func (s *spool) length() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.size
}

// ownLength returns the bytes that the spool holds in memory and in temporary files.
func (s *spool) ownLength() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.file != nil {
		return 0
	}
	return s.size
}

// neededBytes returns the disk space of the spool's files, and of one that could not be written. s may be nil.
func (s *spool) neededBytes() int64 {
	if s == nil {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	parts := len(s.joined)*spoolPartsPerFile + len(s.parts)
	switch {
	case s.err == nil:
	case len(s.parts) == spoolPartsPerFile-1:
		parts += spoolPartsPerFile
	default:
		parts++
	}
	return int64(parts) * spoolPartSize
}

// hasFailed reports whether a write has failed, and so will all others.
func (s *spool) hasFailed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err != nil
}

var errNoDataYet = errors.New("there is nothing yet")

// readAt reads the bytes available at off, and waits if there are none yet. It returns errNoDataYet
// after timeout, and io.EOF at the end of a complete spool.
func (s *spool) readAt(ctx context.Context, p []byte, off int64, timeout time.Duration) (int, error) {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for {
		s.mu.Lock()
		size := s.size
		over := s.ended
		grown := s.grown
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

// copyAt copies written bytes at off into p, stopping at the end of a part. The caller holds s.mu.
func (s *spool) copyAt(p []byte, off int64) (int, error) {
	if s.file != nil {
		return s.file.ReadAt(p, off)
	}
	const joinedSize = spoolPartsPerFile * spoolPartSize
	if i := int(off / joinedSize); i < len(s.joined) {
		return readWithinFile(s.joined[i], p, off%joinedSize)
	}
	if i := int(off % joinedSize / spoolPartSize); i < len(s.parts) {
		return readWithinFile(s.parts[i], p, off%spoolPartSize)
	}
	return copy(p, s.tail[off%spoolPartSize:]), nil
}

// readWithinFile reads at off, and no further than the end of file.
func readWithinFile(file Scratch, p []byte, off int64) (int, error) {
	n, err := file.ReadAt(p[:min(int64(len(p)), file.Size()-off)], off)
	if n > 0 {
		err = nil
	}
	return n, err
}

// spoolReader reads a spool that is no longer written, from offset on.
type spoolReader struct {
	spool  *spool
	offset int64
}

func (r *spoolReader) Read(p []byte) (int, error) {
	r.spool.mu.Lock()
	defer r.spool.mu.Unlock()
	if r.offset >= r.spool.size {
		return 0, io.EOF
	}
	n, err := r.spool.copyAt(p[:min(int64(len(p)), r.spool.size-r.offset)], r.offset)
	r.offset += int64(n)
	return n, err
}

// close deletes the spool's files, and ends it for all readers.
func (s *spool) close() { s.replaceContent(io.NewSectionReader(nil, 0, 0)) }

// replaceContent deletes the spool's files, and lets it end with the given content.
func (s *spool) replaceContent(content *io.SectionReader) {
	s.mu.Lock()
	defer s.mu.Unlock()
	closeScratchFiles(s.joined)
	closeScratchFiles(s.parts)
	s.joined = nil
	s.parts = nil
	s.tail = nil
	s.file = content
	s.size = content.Size()
	s.ended = true
	s.wakeReaders()
}
