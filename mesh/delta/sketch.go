package delta

import (
	"io"
	"slices"
)

const (
	// sketchInputSize is the number of leading bytes from which a sketch is made.
	sketchInputSize = 2 << 20
	// A sketch samples one position in 1<<sketchBits. The choice depends on the content, so the same
	// positions are sampled after data has moved.
	sketchBits = 9
	// maxSketchLen caps a sketch at four times its expected length.
	maxSketchLen = 4 * sketchInputSize >> sketchBits
)

// Sketch is a sorted sample of rolling hashes from the start of an uncompressed stream. Comparing
// sketches finds the most similar base at a fraction of the cost of a delta.
type Sketch []uint64

// NewSketch computes a sketch from the first 2 MiB of stream.
func NewSketch(stream io.Reader) (Sketch, error) {
	var s sketcher
	_, err := io.Copy(&s, io.LimitReader(stream, sketchInputSize))
	slices.Sort(s.samples)
	return slices.Compact(s.samples), err
}

// Share returns the percentage of s's hashes that also occur in base.
func (s Sketch) Share(base Sketch) int {
	n := 0
	for _, h := range s {
		if _, found := slices.BinarySearch(base, h); found {
			n++
		}
	}
	return 100 * n / max(len(s), 1)
}

type sketcher struct {
	hash    uint64 // rolling hash of the last 32 bytes
	last    uint64 // last sampled hash, so that a run of one byte is sampled once
	samples Sketch
}

func (s *sketcher) Write(p []byte) (int, error) {
	for _, c := range p {
		mixed := (uint64(c) + 1) * 0x9e3779b97f4a7c15
		s.hash = s.hash<<2 + (mixed ^ mixed>>29)
		if s.hash>>(64-sketchBits) == 0 && s.hash != s.last && len(s.samples) < maxSketchLen {
			s.samples, s.last = append(s.samples, s.hash), s.hash
		}
	}
	return len(p), nil
}
