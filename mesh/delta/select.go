package delta

import (
	"cmp"
	"maps"
	"slices"
)

const (
	// minSharedPercent is the share of the target that the selected bases must have together.
	minSharedPercent = 3
	// A further base must have 1/minGainDivisor of what is still missing, and its blocks with that
	// content may be at most maxDilution times as large. Otherwise it costs disk space and weakens
	// the index for chance matches, as an even older version of the same program would.
	minGainDivisor = 100
	maxDilution    = 8
	// The gaps that are filled in a trimmed base may total 1/gapShareDivisor of the target's size without its zeros.
	gapShareDivisor = 4
	// zeroPrefixSize is the number of zeros that precede the base of a target with many zeros.
	zeroPrefixSize = 256 << 10

	// MaxRanges limits the ranges of a Selection.
	MaxRanges = 4096
)

// Range is the bytes of a stream from Start up to, but not including, End.
type Range struct{ Start, End int64 }

// Excerpt is the part of one base that a delta uses.
type Excerpt struct {
	Probe  int     // the number of probes that were started before that of this base
	Ranges []Range // ascending, and without overlaps
}

// Selection describes the base of a delta: a run of zeros, followed by excerpts. The index finds the
// first occurrence of zeros, so the run lets long copies produce the empty parts of a disk image.
type Selection struct {
	Zeros    int64
	Excerpts []Excerpt // most useful first; empty if a delta would save next to nothing
}

// blockGain is the number of samples that one block of a selected base contributes.
type blockGain struct {
	excerpt int
	block   int64
	samples int
}

// Select chooses the probed bases that together have most of the target. Of equally good ones, it
// takes the first. If they are much larger than the target, or larger than maxSize, it takes only the
// blocks that resemble the target. The result depends only on the bytes that were written.
func (s *Sample) Select(maxSize int64) (sel Selection) {
	isCovered := make([]bool, len(s.isFound))
	isTried := make([]bool, len(s.probes))
	missing := len(isCovered)
	total := int64(0)
	var blocks []blockGain
	for {
		i, gain := s.bestProbe(isCovered, isTried)
		if gain == 0 || gain*minGainDivisor < missing {
			break
		}
		isTried[i] = true
		p := s.probes[i]
		gains := p.gainsByBlock(isCovered)
		if len(sel.Excerpts) > 0 && int64(len(gains))*s.blockSize() > maxDilution*int64(gain)<<s.bits {
			continue
		}
		for _, block := range slices.Sorted(maps.Keys(gains)) {
			blocks = append(blocks, blockGain{len(sel.Excerpts), block, gains[block]})
		}
		for n, block := range p.firstBlock {
			isCovered[n] = isCovered[n] || block != 0
		}
		sel.Excerpts = append(sel.Excerpts, Excerpt{i, []Range{{0, p.size}}})
		missing -= gain
		total += p.size
	}
	if (len(isCovered)-missing)*100 < len(isCovered)*minSharedPercent {
		return Selection{}
	}
	if s.zeros > s.size/4 {
		sel.Zeros = min(zeroPrefixSize, maxSize/2)
	}
	if total > min(maxSize-sel.Zeros, 2*s.size+FrameSize) {
		sel.Excerpts = s.trimExcerpts(sel.Excerpts, blocks, maxSize-sel.Zeros)
	}
	return sel
}

// bestProbe returns the index of the untried probe that matches the most uncovered samples, and the number of
// those samples.
func (s *Sample) bestProbe(isCovered, isTried []bool) (best, bestGain int) {
	for i, p := range s.probes {
		if isTried[i] {
			continue
		}
		gain := 0
		for n, block := range p.firstBlock {
			if block != 0 && !isCovered[n] {
				gain++
			}
		}
		if gain > bestGain {
			best, bestGain = i, gain
		}
	}
	return best, bestGain
}

// gainsByBlock counts, for each block of the base, the samples that are not covered yet.
func (p *Probe) gainsByBlock(isCovered []bool) map[int64]int {
	gains := map[int64]int{}
	for n, block := range p.firstBlock {
		if block != 0 && !isCovered[n] {
			gains[int64(block)-1]++
		}
	}
	return gains
}

// trimExcerpts reduces excerpts that cover whole bases to at most maxSize bytes in total. It keeps the blocks
// with the most samples, and the neighbours of each such block, because a matching file may extend into them.
func (s *Sample) trimExcerpts(whole []Excerpt, blocks []blockGain, maxSize int64) (trimmed []Excerpt) {
	slices.SortStableFunc(blocks, func(a, b blockGain) int { return cmp.Compare(b.samples, a.samples) })
	size := s.blockSize()
	kept := make([]map[int64]bool, len(whole))
	for i := range kept {
		kept[i] = map[int64]bool{}
	}
	room := min(maxSize/size, MaxRanges)
	for _, b := range blocks {
		for _, block := range []int64{b.block, b.block - 1, b.block + 1} {
			if room > 0 && block >= 0 && block*size < whole[b.excerpt].Ranges[0].End && !kept[b.excerpt][block] {
				kept[b.excerpt][block] = true
				room--
			}
		}
	}
	fillGaps(kept, min(room, (s.size-s.zeros)/gapShareDivisor/size))
	for i, e := range whole {
		var ranges []Range
		for _, block := range slices.Sorted(maps.Keys(kept[i])) {
			r := Range{block * size, min((block+1)*size, e.Ranges[0].End)}
			if n := len(ranges); n > 0 && ranges[n-1].End == r.Start {
				ranges[n-1].End = r.End
			} else {
				ranges = append(ranges, r)
			}
		}
		if len(ranges) > 0 {
			trimmed = append(trimmed, Excerpt{e.Probe, ranges})
		}
	}
	return trimmed
}

// fillGaps adds up to room blocks to kept, which has the blocks of each excerpt. It closes the shortest gaps
// first. Such a gap is often a program's table of addresses: no sample matches it, because every entry has
// changed, but it is still the best base for the new table.
func fillGaps(kept []map[int64]bool, room int64) {
	type gap struct {
		excerpt       int
		first, length int64
	}
	var gaps []gap
	for excerpt := range kept {
		blocks := slices.Sorted(maps.Keys(kept[excerpt]))
		for i := 1; i < len(blocks); i++ {
			if first := blocks[i-1] + 1; first < blocks[i] {
				gaps = append(gaps, gap{excerpt, first, blocks[i] - first})
			}
		}
	}
	slices.SortStableFunc(gaps, func(a, b gap) int { return cmp.Compare(a.length, b.length) })
	for _, g := range gaps {
		room -= g.length
		if room < 0 {
			return
		}
		for n := range g.length {
			kept[g.excerpt][g.first+n] = true
		}
	}
}
