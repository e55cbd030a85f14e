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
	// Rank is the number of standing releases before it. A return to a release has the rank of that release.
	Rank        int
	Pushes      int           // its transactions, if it has several
	IsGuessed   bool          // it ends between two pushes, where only findEnds tells it from the next
	IsTakenBack bool          // the slots have since returned to an earlier release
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
	standing     []int       // the indexes of the releases that were neither taken back nor brought back, oldest first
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
			r.ReturnsTo = s.takeBack(r, moved)
		}
		r.Rank = len(s.standing)
		s.standing = append(s.standing, r.Index)
		s.Releases = append(s.Releases, r)
		first = i + 1
	}
	return s
}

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

// takeBack looks for a standing release to whose images r has returned the moved slots. If there is one, it returns its ID,
// and that release and the later ones stand no longer. Slots that are newer than it have nothing to return to.
func (s *Series) takeBack(r Release, moved []Tag) (id string) {
	for rank, index := range slices.Backward(s.standing) {
		earlier := s.Releases[index]
		differs := func(tag Tag) bool {
			then, existed := s.FindImage(earlier, tag)
			now, _ := s.FindImage(r, tag)
			return then != now && (existed || slices.Contains(moved, tag))
		}
		if slices.ContainsFunc(moved, differs) || slices.ContainsFunc(s.Slots, differs) {
			continue
		}
		for _, later := range s.standing[rank+1:] {
			for isReturn := true; isReturn; later, isReturn = s.returns[later] {
				s.Releases[later].IsTakenBack = true
			}
		}
		s.returns[r.Index] = index
		s.standing = s.standing[:rank]
		return earlier.ID
	}
	return ""
}

// GetCurrent returns the last release. The series must have a slot.
func (s *Series) GetCurrent() Release { return s.Releases[len(s.Releases)-1] }

// ListPrevious returns the releases to which rollbacks in a row lead, newest first.
func (s *Series) ListPrevious() (previous []Release) {
	for _, index := range slices.Backward(s.standing[:len(s.standing)-1]) {
		previous = append(previous, s.Releases[index])
	}
	return previous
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
