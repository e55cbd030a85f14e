package oci

import (
	"iter"
	"slices"
	"sort"
)

// ByteRange is the bytes of a blob from Start up to, but not including, End.
type ByteRange struct{ Start, End int64 }

// Len returns the number of bytes in r.
func (r ByteRange) Len() int64 { return max(0, r.End-r.Start) }

// RangeSet is a set of bytes, as sorted ranges that neither overlap nor touch. The zero value is empty.
type RangeSet []ByteRange

// Add adds the bytes of r to the set.
func (s *RangeSet) Add(r ByteRange) {
	if r.Len() == 0 {
		return
	}
	first := s.search(r.Start - 1)
	last := first
	for ; last < len(*s) && (*s)[last].Start <= r.End; last++ {
		r = ByteRange{min(r.Start, (*s)[last].Start), max(r.End, (*s)[last].End)}
	}
	*s = slices.Replace(*s, first, last, r)
}

// search returns the index of the first range that ends after off.
func (s RangeSet) search(off int64) int {
	return sort.Search(len(s), func(i int) bool { return s[i].End > off })
}

// RunAt returns how many consecutive bytes from off are in the set.
func (s RangeSet) RunAt(off int64) int64 {
	if i := s.search(off); i < len(s) && s[i].Start <= off {
		return s[i].End - off
	}
	return 0
}

// FirstGap returns the first run of bytes in within that the set lacks. Its length is 0 if there is none.
func (s RangeSet) FirstGap(within ByteRange) ByteRange {
	within.Start += s.RunAt(within.Start)
	if i := s.search(within.Start); i < len(s) {
		within.End = min(within.End, s[i].Start)
	}
	return within
}

// Gaps yields each run of bytes in within that the set lacks, in order.
func (s RangeSet) Gaps(within ByteRange) iter.Seq[ByteRange] {
	return func(yield func(ByteRange) bool) {
		for gap := s.FirstGap(within); gap.Len() > 0 && yield(gap); {
			gap = s.FirstGap(ByteRange{gap.End, within.End})
		}
	}
}

// Len returns the number of bytes in the set.
func (s RangeSet) Len() (n int64) {
	for _, r := range s {
		n += r.Len()
	}
	return n
}

// PartialRead announces that a request will read only some bytes of a blob, so that a node that lacks the
// blob can fetch these first. It is a hint: the request may still read any other byte.
type PartialRead struct {
	Size   int64    // of the whole blob, according to the metadata
	Ranges RangeSet // empty if the reader is at another node
}
