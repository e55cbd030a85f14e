package delta

import (
	"bytes"
	"maps"
	"slices"
)

const (
	// maxSamples bounds a Sample. It starts with one position in 1<<minSampleBits, and halves that
	// rate whenever it is full.
	maxSamples    = 32 << 10
	minSampleBits = 6
	// sampleWindow is the number of bytes on which a rolling hash depends.
	sampleWindow = 32

	// A page of zeros counts as pageSize/zeroDiscount bytes of work.
	pageSize     = 4 << 10
	zeroDiscount = 32

	// A base is divided into blocks that are large enough for samplesPerBlock samples.
	samplesPerBlock = 64
	minBlockSize    = 64 << 10

	maxCount = 127
	// minRepeatedSamples is how many samples of a block ListRepeated needs. Fewer are often common phrases.
	minRepeatedSamples = 4
)

// Work returns the effort of processing p, in bytes of ordinary data. Pages of zeros, which fill an
// empty disk image, are cheap at every step of a delta.
func Work(p []byte) (n int64) {
	for page := range slices.Chunk(p, pageSize) {
		if isZero(page) {
			n += int64(len(page)+zeroDiscount-1) / zeroDiscount
		} else {
			n += int64(len(page))
		}
	}
	return n
}

func isZero(page []byte) bool { return page[0] == 0 && bytes.Count(page, []byte{0}) == len(page) }

// rollingHash finds the sampled positions of a stream. They depend only on the preceding
// sampleWindow bytes, so the same positions are sampled after data has moved.
type rollingHash struct {
	gear  *[256]uint64
	hash  uint64
	last  uint64 // last sampled hash, so that a run of one byte is sampled once
	size  int64  // bytes written
	zeros int64  // bytes written in pages of zeros
}

// scan feeds p to the rolling hash, and samples about one position in 1<<bits. It calls visit with the hash
// and the stream offset of each sampled position.
func (r *rollingHash) scan(p []byte, bits int, visit func(hash uint64, at int64)) {
	gear := r.gear
	hash := r.hash
	limit := uint64(1) << (64 - bits)
	for page := range slices.Chunk(p, pageSize) {
		length := int64(len(page))
		if isZero(page) {
			page = page[:min(len(page), sampleWindow)] // further zeros do not change the hash
			r.zeros += length
		}
		for i, c := range page {
			hash = hash<<(64/sampleWindow) + gear[c]
			if hash < limit && hash != r.last {
				r.last = hash
				visit(hash, r.size+int64(i))
			}
		}
		r.size += length
	}
	r.hash = hash
}

// Sample is an even sample of a whole target, in about 2 MiB of memory. It finds the bases, and the
// parts of them, that have content in common with the target, at a fraction of the cost of a delta.
// Write the target to it, then each possible base to a Probe, and then call Select.
type Sample struct {
	rollingHash
	bits    int              // one position in 1<<bits is sampled
	numbers map[uint64]int32 // by hash: how often it occurs, and once the first Probe has started, its number
	counts  []uint8          // by number: how often it occurs, up to maxCount
	isFound []bool           // by number: some Probe has the sample
	found   int
	probes  []*Probe
}

// NewSample returns the sample of an empty target.
func NewSample() *Sample {
	gear := new([256]uint64)
	for i := range gear {
		x := uint64(i+1) * 0x9e3779b97f4a7c15
		x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
		x = (x ^ x>>27) * 0x94d049bb133111eb
		gear[i] = x ^ x>>31
	}
	return &Sample{rollingHash: rollingHash{gear: gear}, bits: minSampleBits, numbers: map[uint64]int32{}}
}

// Write adds the next bytes of the target. It must not be called after NewProbe.
func (s *Sample) Write(p []byte) (int, error) {
	s.scan(p, s.bits, func(hash uint64, _ int64) {
		if hash>>(64-s.bits) == 0 { // s.bits may have grown during the scan
			s.numbers[hash] = min(s.numbers[hash]+1, maxCount)
		}
		for len(s.numbers) > maxSamples {
			s.bits++
			maps.DeleteFunc(s.numbers, func(hash uint64, _ int32) bool { return hash>>(64-s.bits) != 0 })
		}
	})
	return len(p), nil
}

// Missing returns the share of the target, from 0 to 1, that no Probe has found.
func (s *Sample) Missing() float64 { return 1 - float64(s.found)/float64(max(len(s.numbers), 1)) }

func (s *Sample) blockSize() int64 { return max(minBlockSize, int64(samplesPerBlock)<<s.bits) }

// Probe searches one base for the samples of a target.
type Probe struct {
	rollingHash
	sample     *Sample
	firstBlock []uint32 // by sample number: 1 + the first block that has it, or 0
	counts     []uint8  // by sample number, as in Sample
}

// NewProbe returns a writer for the next base, or for its beginning.
func (s *Sample) NewProbe() *Probe {
	if s.probes == nil {
		for n, hash := range slices.Sorted(maps.Keys(s.numbers)) { // a ProbeState relies on this order
			s.counts = append(s.counts, uint8(s.numbers[hash]))
			s.numbers[hash] = int32(n)
		}
		s.isFound = make([]bool, len(s.numbers))
	}
	p := &Probe{rollingHash: rollingHash{gear: s.gear}, sample: s, firstBlock: make([]uint32, len(s.numbers))}
	p.counts = make([]uint8, len(s.numbers))
	s.probes = append(s.probes, p)
	return p
}

// Write searches the next bytes of the base.
func (p *Probe) Write(b []byte) (int, error) {
	s := p.sample
	p.scan(b, s.bits, func(hash uint64, at int64) {
		n, ok := s.numbers[hash]
		if !ok {
			return
		}
		p.counts[n] = min(p.counts[n]+1, maxCount)
		if p.firstBlock[n] == 0 {
			p.recordMatch(int(n), uint32(at/s.blockSize())+1)
		}
	})
	return len(b), nil
}

// recordMatch sets p.firstBlock for the sample with the number n.
func (p *Probe) recordMatch(n int, firstBlock uint32) {
	p.firstBlock[n] = firstBlock
	if s := p.sample; !s.isFound[n] {
		s.isFound[n] = true
		s.found++
	}
}

// ListRepeated returns the parts of a base whose content the target has at least twice as often, in ascending order. probe is
// as in an Excerpt.
func (s *Sample) ListRepeated(probe int) (ranges []Range) {
	p := s.probes[probe]
	samplesByBlock := map[int64]int{}
	for n, block := range p.firstBlock {
		if block != 0 && s.counts[n] >= 2*p.counts[n] {
			samplesByBlock[int64(block)-1]++
		}
	}
	for _, block := range slices.Sorted(maps.Keys(samplesByBlock)) {
		if samplesByBlock[block] >= minRepeatedSamples {
			ranges = append(ranges, Range{block * s.blockSize(), min((block+1)*s.blockSize(), p.size)})
		}
	}
	return ranges
}
