package transfer

import (
	"context"
	"io"
	"net"
	"slices"
)

// segmentSize is the size of the files of a spill, in bytes. It is a multiple of chunkSize, and below minResponseMemory.
const segmentSize = 4 << 20

// Scratch is a temporary file that Close deletes.
type Scratch interface {
	io.ReaderAt
	io.Closer
}

// NewScratch copies r, which has size bytes, to a Scratch.
type NewScratch func(ctx context.Context, r io.Reader, size int64) (Scratch, error)

// spill keeps those of the last responseWindowSize bytes of a response that its Window has no memory for. The zero value is
// empty. It is not safe for concurrent use.
type spill struct {
	segments []Scratch // without gaps
	end      int64     // offset in the response
}

func (s *spill) start() int64 { return s.end - int64(len(s.segments))*segmentSize }

// save must precede w.Append with the same keep. It copies the bytes that w may then forget.
func (s *spill) save(ctx context.Context, newScratch NewScratch, w *Window, keep int64) {
	for len(s.segments) > 0 && s.start()+segmentSize <= w.end-responseWindowSize {
		s.dropOldest(1)
	}
	if keep >= responseWindowSize {
		return
	}

	// The Window has moved on alone while it had the memory for all bytes.
	if s.end < w.start {
		s.clear()
		s.end = w.start
	}

	for s.end < w.end-keep {
		var content net.Buffers
		for offset := s.end; offset < s.end+segmentSize; offset += chunkSize {
			content = append(content, w.BytesAt(offset))
		}

		// A full disk must not end a backup. The response then resumes only at the bytes that follow.
		if segment, err := newScratch(ctx, &content, segmentSize); err != nil {
			s.clear()
		} else {
			s.segments = append(s.segments, segment)
		}
		s.end += segmentSize
	}
}

// reachesWindowFrom reports whether the spill has the bytes from offset up to those of w.
func (s *spill) reachesWindowFrom(offset int64, w *Window) bool {
	return s.start() <= offset && offset < w.start && w.start <= s.end
}

// openAt returns some bytes from an offset that the spill has.
func (s *spill) openAt(offset int64) io.Reader {
	position := offset - s.start()
	skipped := position % segmentSize
	return io.NewSectionReader(s.segments[position/segmentSize], skipped, segmentSize-skipped)
}

func (s *spill) clear() { s.dropOldest(len(s.segments)) }

func (s *spill) dropOldest(n int) {
	for _, segment := range s.segments[:n] {
		_ = segment.Close() // nothing needs its bytes
	}
	s.segments = slices.Delete(s.segments, 0, n)
}
