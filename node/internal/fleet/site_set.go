package fleet

import (
	"math/bits"
	"slices"
)

// SiteSet is a sparse bit set of indexes into ImageUses.Sites. The zero value is empty.
type SiteSet struct{ words []siteWord } // sorted by first

// siteWord has a bit for each of 64 consecutive sites.
type siteWord struct {
	first int
	bits  uint64
}

func newSiteWord(site int) siteWord { return siteWord{site &^ 63, 1 << (site & 63)} }

// findWord returns where the word with this first site is or belongs. It tries the position hint before it searches.
func (s SiteSet) findWord(first, hint int) (position int, exists bool) {
	if hint >= 0 && hint < len(s.words) && s.words[hint].first == first {
		return hint, true
	}
	return slices.BinarySearchFunc(s.words, first, func(w siteWord, first int) int { return w.first - first })
}

func (s *SiteSet) addWord(w siteWord, hint int) (position int) {
	position, exists := s.findWord(w.first, hint)
	if exists {
		s.words[position].bits |= w.bits
	} else {
		s.words = slices.Insert(s.words, position, w)
	}
	return position
}

func (s *SiteSet) add(site int) { s.addWord(newSiteWord(site), len(s.words)-1) }

func (s SiteSet) has(site int) bool {
	w := newSiteWord(site)
	position, exists := s.findWord(w.first, 0)
	return exists && s.words[position].bits&w.bits != 0
}

func (s *SiteSet) addAll(other SiteSet) {
	position := -1
	for _, w := range other.words {
		position = s.addWord(w, position+1)
	}
}

// Unite returns the sites of all sets, and changes none. The result may share its memory with one of them.
func Unite(sets ...SiteSet) (union SiteSet) {
	isShared := true
	for _, s := range sets {
		switch {
		case len(s.words) == 0:
		case len(union.words) == 0:
			union = s
		default:
			if isShared {
				union.words = slices.Clone(union.words)
				isShared = false
			}
			union.addAll(s)
		}
	}
	return union
}

// Without returns the sites of s that other lacks, and changes neither.
func (s SiteSet) Without(other SiteSet) SiteSet {
	if len(other.words) == 0 {
		return s
	}
	var rest SiteSet
	for i, w := range s.words {
		if position, exists := other.findWord(w.first, i); exists {
			w.bits &^= other.words[position].bits
		}
		if w.bits != 0 {
			rest.words = append(rest.words, w)
		}
	}
	return rest
}

// Count returns the number of sites.
func (s SiteSet) Count() (n int) {
	for _, w := range s.words {
		n += bits.OnesCount64(w.bits)
	}
	return n
}

// All yields the sites in ascending order.
func (s SiteSet) All(yield func(site int) bool) {
	for _, w := range s.words {
		for rest := w.bits; rest != 0; rest &= rest - 1 {
			if !yield(w.first + bits.TrailingZeros64(rest)) {
				return
			}
		}
	}
}
