package recall

import (
	"cmp"
	"maps"
	"slices"
	"sort"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// History has steps in order, each of which sets slots to images. A slot is a moving tag, a repository under --newest, or
// a whole list.
type History struct {
	moves   map[Tag][]metadata.TagMove // their steps count the transactions of all slots
	numbers []uint64                   // for each step, the TagMove.Step that the mesh has stored
}

// NewHistory returns the history of slots, each with at least one move, oldest first. It takes ownership of moves.
func NewHistory(moves map[Tag][]metadata.TagMove) *History {
	h := &History{moves: moves}
	h.renumberSteps()
	return h
}

// renumberSteps makes the steps of all moves comparable. A repository that was restored from the backup of another mesh has
// the steps of that mesh, so the log time decides first.
func (h *History) renumberSteps() {
	var all []*metadata.TagMove
	for _, moves := range h.moves {
		for i := range moves {
			all = append(all, &moves[i])
		}
	}
	compare := func(a, b *metadata.TagMove) int { return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Step, b.Step)) }
	slices.SortFunc(all, compare)
	var previous metadata.TagMove
	h.numbers = []uint64{0}
	for _, move := range all {
		if compare(move, &previous) != 0 {
			h.numbers = append(h.numbers, move.Step)
		}
		previous = *move
		move.Step = uint64(len(h.numbers) - 1)
	}
}

// ListMoves returns the moves of a tag, as metadata.TagView.TagMoves does.
func (h *History) ListMoves(tag Tag) []metadata.TagMove { return h.moves[tag] }

// GetCurrent returns the image of a tag that has moves.
func (h *History) GetCurrent(tag Tag) digest.Digest { return h.moves[tag][len(h.moves[tag])-1].Digest }

// findMoveAt returns the index of the last move of a tag up to step, or -1.
func (h *History) findMoveAt(tag Tag, step uint64) int {
	moves := h.moves[tag]
	return sort.Search(len(moves), func(i int) bool { return moves[i].Step > step }) - 1
}

func (h *History) isUnchangedSince(tag Tag, step uint64) bool {
	i := h.findMoveAt(tag, step)
	return i >= 0 && h.moves[tag][i].Digest == h.GetCurrent(tag)
}

// isTakenBack reports whether no plan may return a tag from the image current to that of move. The listing, rollbacks,
// recalls and retention all ask it, so that they agree on which releases stand.
func isTakenBack(move metadata.TagMove, current digest.Digest) bool {
	return move.IsTakenBack && move.Digest != current
}

// transaction is one log entry that moved tags of a group.
type transaction struct {
	step       uint64
	time       time.Time
	tags       []Tag
	isBatch    bool
	createsTag bool
}

// listTransactions returns the transactions that moved members, oldest first.
func (h *History) listTransactions(members []Tag) (all []transaction) {
	byStep := map[uint64]transaction{}
	for _, tag := range members {
		for i, move := range h.moves[tag] {
			tags := append(byStep[move.Step].tags, tag)
			spansRepositories := tags[0].Repo != tag.Repo // the history of older versions does not mark batches
			byStep[move.Step] = transaction{
				step: move.Step, time: move.Time, tags: tags,
				isBatch: move.IsBatch || spansRepositories, createsTag: (i == 0 && move.IsCreation) || byStep[move.Step].createsTag,
			}
		}
	}
	for _, step := range slices.Sorted(maps.Keys(byStep)) {
		all = append(all, byStep[step])
	}
	return all
}
