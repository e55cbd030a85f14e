package newest

import (
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Shortlist takes tags in any order, and holds only those that Keep may return for some count up to n. It spares a
// large repository the memory for all its tags, and their sorting.
type Shortlist[T any] struct {
	n       int
	compare func(a, b T) int // the caller's ranking, in which no two tags are equal
	nameOf  func(T) string

	first            []T // sorted, and at most n
	highest, release highestNumber[T]
}

// highestNumber holds all tags with the highest version number so far. Their suffixes and ranks decide among them.
type highestNumber[T any] struct {
	number string
	tags   []T
}

func (h *highestNumber[T]) add(number string, tag T) {
	order := oci.CompareTags(number, h.number)
	if order > 0 {
		h.number = number
		h.tags = h.tags[:0]
	}
	if order >= 0 {
		h.tags = append(h.tags, tag)
	}
}

// NewShortlist returns an empty Shortlist.
func NewShortlist[T any](n int, compare func(a, b T) int, nameOf func(T) string) Shortlist[T] {
	return Shortlist[T]{n: n, compare: compare, nameOf: nameOf}
}

// Add considers a tag.
func (s *Shortlist[T]) Add(tag T) {
	if len(s.first) < s.n || s.compare(tag, s.first[s.n-1]) < 0 {
		i, _ := slices.BinarySearchFunc(s.first, tag, s.compare)
		s.first = slices.Insert(s.first, i, tag)
		s.first = s.first[:min(len(s.first), s.n)]
	}

	name := s.nameOf(tag)
	if !strings.Contains(name, ".") { // spares most other tags the regular expression
		return
	}

	if parts := versionGrammar.FindStringSubmatch(name); parts != nil {
		s.highest.add(parts[1], tag)
		if parts[2] == "" {
			s.release.add(parts[1], tag)
		}
	}
}

// List returns the held tags in the order of the ranking.
func (s *Shortlist[T]) List() []T {
	all := slices.Concat(s.first, s.highest.tags, s.release.tags)
	slices.SortFunc(all, s.compare)
	return slices.CompactFunc(all, func(a, b T) bool { return s.compare(a, b) == 0 })
}
