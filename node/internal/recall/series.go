package recall

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"sort"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// Release is the set of images that the slots of a Series named after one transaction.
type Release struct {
	// ID is derived from the transaction, so it stands for the same images whatever follows.
	ID     string
	Time   time.Time // of the transaction; zero if that is older than the history
	Number uint64    // of its first change in the history, or 0
	Index  int       // in Series.Releases
	// Rank is the number of releases on the line that led to it. A return to a release has the rank of that release.
	Rank        int
	Pushes      int           // its transactions, if it has several
	IsGuessed   bool          // it ends between two pushes, where only findEnds tells it from the next
	IsTakenBack bool          // a slot has since returned from its image to an earlier one
	ReturnsTo   string        // the ID of the earlier release whose images it has brought back
	Recalled    digest.Digest // the manifest whose block caused it

	step uint64
}

// Series has the releases of some slots.
type Series struct {
	Slots    []Tag     // sorted
	Releases []Release // oldest first; the last is the current one

	history      *History
	transactions []transaction
	line         []int       // the indexes of the releases that lead to the last one, without the detours that a return has ended
	returns      map[int]int // from the index of a release to that of the one which it has brought back
}

// ListReleases returns the releases of all slots of h.
func (h *History) ListReleases() *Series {
	s := &Series{Slots: slices.SortedFunc(maps.Keys(h.moves), compareTags), history: h, returns: map[int]int{}}
	s.transactions = h.listTransactions(s.Slots)
	ends := findEnds(s.transactions)
	isKnown := map[Move]bool{} // the images that each slot has had, in To
	first := 0
	for i, t := range s.transactions {
		isLast := i == len(s.transactions)-1
		if _, isEnd := slices.BinarySearch(ends, t.step); !isEnd && !isLast {
			continue
		}
		r := s.describeTransaction(i)
		r.Index = len(s.Releases)
		if i > first {
			r.Pushes = i + 1 - first
		}
		var moved []Tag
		mayReturn := true
		for _, part := range s.transactions[first : i+1] {
			moved = append(moved, part.tags...)
		}
		for _, tag := range moved {
			d, _ := s.FindImage(r, tag)
			mayReturn = mayReturn && isKnown[Move{Tag: tag, To: d}]
			isKnown[Move{Tag: tag, To: d}] = true
		}
		if mayReturn {
			r.ReturnsTo = s.recordReturn(r, moved)
		}
		r.Rank = len(s.line)
		s.line = append(s.line, r.Index)
		s.Releases = append(s.Releases, r)
		first = i + 1
	}
	if s.hasMovingTags() {
		for i, r := range s.Releases {
			s.Releases[i].IsTakenBack = len(s.ListTakenBack(r, s.GetCurrent())) > 0
		}
	}
	return s
}

// hasMovingTags is false for a list and under --newest. Their slots have no marks, and no rollback moves them.
func (s *Series) hasMovingTags() bool { return len(s.Slots) > 0 && s.Slots[0].Name != "" }

// ListVersions returns the releases of a list, given the time and a hash of the lines of each version, oldest first. Their
// order stays, whatever the clocks said.
func ListVersions(times []time.Time, hashes []digest.Digest) *Series {
	var moves []metadata.TagMove
	for i, hash := range hashes {
		moves = append(moves, metadata.TagMove{Digest: hash, Step: uint64(i), Time: times[i], IsCreation: i == 0})
	}
	h := &History{moves: map[Tag][]metadata.TagMove{{}: moves}, numbers: make([]uint64, len(moves))}
	return h.ListReleases()
}

func (s *Series) describeTransaction(i int) Release {
	t := s.transactions[i]
	r := Release{Time: t.time, Number: s.history.numbers[t.step], step: t.step}
	sum := sha256.Sum256(fmt.Append(nil, t.time.Unix(), t.time.Nanosecond(), r.Number)) // numbers repeat in restored repositories
	r.ID = hex.EncodeToString(sum[:IDLength/2])
	r.IsGuessed = len(s.Slots) > 1 && i < len(s.transactions)-1 && !isEndRecorded(s.transactions, i)
	r.Recalled = s.history.moves[t.tags[0]][s.history.findMoveAt(t.tags[0], t.step)].Recalled
	return r
}

// IDLength is the number of hexadecimal digits of Release.ID.
const IDLength = 10

// recordReturn looks for a release on the line to whose images r has returned the moved slots. If there is one, it returns its ID,
// and that release and the later ones leave the line. Slots that are newer than it have nothing to return to.
func (s *Series) recordReturn(r Release, moved []Tag) (id string) {
	for rank, index := range slices.Backward(s.line) {
		earlier := s.Releases[index]
		differs := func(tag Tag) bool {
			then, existed := s.FindImage(earlier, tag)
			now, _ := s.FindImage(r, tag)
			return then != now && (existed || slices.Contains(moved, tag))
		}
		if slices.ContainsFunc(moved, differs) || slices.ContainsFunc(s.Slots, differs) {
			continue
		}
		for _, later := range s.line[rank+1:] {
			for isReturn := !s.hasMovingTags(); isReturn; later, isReturn = s.returns[later] {
				s.Releases[later].IsTakenBack = true
			}
		}
		s.returns[r.Index] = index
		s.line = s.line[:rank]
		return earlier.ID
	}
	return ""
}

// GetCurrent returns the last release. The series must have a slot.
func (s *Series) GetCurrent() Release { return s.Releases[len(s.Releases)-1] }

// ListTakenBack returns those of the moves from the images of from to those of r that bring back what was taken back.
func (s *Series) ListTakenBack(r, from Release) (moves []Move) {
	for _, slot := range s.Slots {
		i := s.FindMove(r, slot)
		current, _ := s.FindImage(from, slot)
		if i >= 0 && isTakenBack(s.history.moves[slot][i], current) {
			moves = append(moves, Move{Tag: slot, From: current, To: s.history.moves[slot][i].Digest})
		}
	}
	return moves
}

// ListPrevious returns the releases to which a rollback from a release may lead, newest first. A release that a later one
// has brought back is there only as the later one.
func (s *Series) ListPrevious(from Release) (previous []Release) {
	isSeen := map[int]bool{s.findOrigin(from): true}
	for _, r := range slices.Backward(s.Releases[:from.Index]) {
		if len(s.ListTakenBack(r, from)) > 0 || s.hasSameImages(r, from) {
			continue
		}
		if origin := s.findOrigin(r); !isSeen[origin] {
			isSeen[origin] = true
			previous = append(previous, r)
		}
	}
	return previous
}

// ListPassed returns the releases between target and the current one that a plan passes without trying them, newest first:
// those that were taken back, and those that target itself has left as a return.
func (s *Series) ListPassed(target Release) (passed []Release) {
	current := s.GetCurrent()
	oldest := s.findOrigin(target)
	for i := s.findOrigin(current) - 1; i > oldest; i-- {
		r := s.Releases[i]
		isRepeated := r.ReturnsTo != "" || s.hasSameImages(r, current) || s.hasSameImages(r, target)
		if !isRepeated && (r.IsTakenBack || i < target.Index) {
			passed = append(passed, r)
		}
	}
	return passed
}

// findOrigin returns the index of the release that r has brought back through any number of returns, or else that of r.
func (s *Series) findOrigin(r Release) int {
	index := r.Index
	for {
		earlier, isReturn := s.returns[index]
		if !isReturn {
			return index
		}
		index = earlier
	}
}

func (s *Series) hasSameImages(a, b Release) bool {
	return !slices.ContainsFunc(s.Slots, func(slot Tag) bool {
		first, _ := s.FindImage(a, slot)
		second, _ := s.FindImage(b, slot)
		return first != second
	})
}

// FindImage returns the image of a slot in r, which is empty if it is not recorded, and whether the slot existed.
func (s *Series) FindImage(r Release, slot Tag) (d digest.Digest, existed bool) {
	i := s.FindMove(r, slot)
	if i < 0 {
		return "", !s.history.moves[slot][0].IsCreation
	}
	return s.history.moves[slot][i].Digest, true
}

// FindMove returns the index of the move that gave a slot its image in r, or -1.
func (s *Series) FindMove(r Release, slot Tag) int { return s.history.findMoveAt(slot, r.step) }

// ListMovesTo returns the moves from the current images to those of r, and the slots that r lacks. To is empty for an image
// that is not recorded.
func (s *Series) ListMovesTo(r Release) (moves []Move, newer []Tag) {
	for _, slot := range s.Slots {
		current := s.history.GetCurrent(slot)
		if d, existed := s.FindImage(r, slot); !existed {
			newer = append(newer, slot)
		} else if d != current {
			moves = append(moves, Move{Tag: slot, From: current, To: d})
		}
	}
	return moves, newer
}

// FindID returns the release with an ID. That may be a state between two pushes which was a release until more followed.
func (s *Series) FindID(id string) (Release, bool) {
	if i := slices.IndexFunc(s.Releases, func(r Release) bool { return r.ID == id }); i >= 0 {
		return s.Releases[i], true
	}
	return s.findTransaction(func(r Release) bool { return r.ID == id })
}

// FindImages returns the newest release, or else state between two pushes, in which the slots named these images. The slots
// that it lacks may name any, because a recall leaves newer tags in place.
func (s *Series) FindImages(images map[Tag]digest.Digest) (Release, bool) {
	matches := func(r Release) bool {
		hasSlot := false
		for slot, wanted := range images {
			d, existed := s.FindImage(r, slot)
			if existed && d != wanted {
				return false
			}
			hasSlot = hasSlot || existed
		}
		return hasSlot
	}
	for _, r := range slices.Backward(s.Releases) {
		if matches(r) {
			return r, true
		}
	}
	return s.findTransaction(matches)
}

// findTransaction returns the newest state that matches, with the place of the release that it is a part of.
func (s *Series) findTransaction(matches func(Release) bool) (Release, bool) {
	for i := range slices.Backward(s.transactions) {
		r := s.describeTransaction(i)
		if matches(r) {
			r.Index = sort.Search(len(s.Releases), func(i int) bool { return s.Releases[i].step >= r.step })
			r.Rank = s.Releases[r.Index].Rank
			return r, true
		}
	}
	return Release{}, false
}

// CountPushesSince returns how many of the transactions after r lie within a release, so that only findEnds says that the
// images after them were none.
func (s *Series) CountPushesSince(r Release) (n int) {
	for _, later := range s.Releases[r.Index+1:] {
		n += max(later.Pushes-1, 0)
	}
	return n
}
