package recall

import (
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Guess says how far a plan rests on findEnds. It changes no plan.
type Guess struct {
	// IsMade is false if the log has recorded that the release of the plan was the last one without the bad images.
	IsMade bool
	// MayBeBad has the images of that release which may belong to the next one, each with the tag's image before.
	MayBeBad []Move
	// MayBeGood has the images that the plan takes back although they may have been a release of their own. To keeps them.
	MayBeGood []Move
}

// GuessWarning is the warning about a release that is a guess.
const GuessWarning = "the earlier release is a guess from the times of pushes; one flotilla tag command with all images records a release"

// Describe returns a warning with the commands that correct the guess, or "" if none was made.
func (g Guess) Describe() string {
	if !g.IsMade {
		return ""
	}
	text := GuessWarning
	if len(g.MayBeBad) > 0 {
		text += fmt.Sprintf("; %s may belong to the bad release, and to roll back further, run %s", nameTags(g.MayBeBad), formatCommands(g.MayBeBad))
	}
	if len(g.MayBeGood) > 0 {
		text += fmt.Sprintf("; %s may have had a good release in between, and to keep that, run %s", nameTags(g.MayBeGood), formatCommands(g.MayBeGood))
	}
	return text
}

func nameTags(moves []Move) string {
	var names []string
	for _, move := range moves {
		names = append(names, move.Tag.String())
	}
	return strings.Join(names, ", ")
}

// formatCommands returns one flotilla tag command for each tag name among moves.
func formatCommands(moves []Move) string {
	imagesByTag := map[string][]string{}
	for _, move := range moves {
		imagesByTag[move.Name] = append(imagesByTag[move.Name], move.Repo+"@"+admin.ShortDigest(move.To))
	}
	var commands []string
	for _, tag := range slices.Sorted(maps.Keys(imagesByTag)) {
		commands = append(commands, "flotilla tag "+strings.Join(imagesByTag[tag], " ")+" "+tag)
	}
	return strings.Join(commands, " && ")
}

// findGuess returns the Guess of a plan that returns to the images after step, because leaving must leave their current ones.
func (h *History) findGuess(earlier releases, step uint64, leaving, following []Tag) (guess Guess) {
	all := earlier.transactions
	last := sort.Search(len(all), func(i int) bool { return all[i].step > step }) - 1
	if last < 0 || last == len(all)-1 {
		return guess
	}
	if !isEndRecorded(all, last) {
		guess.IsMade = true
		guess.MayBeBad = h.listLatePushes(earlier, last)
	}
	members := slices.Concat(leaving, following)
	for i := len(all) - 2; i > last; i-- {
		passed := all[i].step
		_, isEnd := slices.BinarySearch(earlier.ends, passed)
		if isEnd || slices.ContainsFunc(leaving, func(tag Tag) bool { return h.isUnchangedSince(tag, passed) }) {
			continue
		}
		if moves := h.listMovesBetween(members, step, passed); len(moves) > 0 {
			guess.IsMade = true
			guess.MayBeGood = moves
			break
		}
	}
	return guess
}

// listLatePushes returns the pushes up to the transaction last that could as well begin the next release, because they are
// close to it and move other tags.
func (h *History) listLatePushes(earlier releases, last int) (moves []Move) {
	all := earlier.transactions
	isEnd := func(i int) bool {
		_, isFound := slices.BinarySearch(earlier.ends, all[i].step)
		return isFound
	}
	var moved []Tag
	for i := last + 1; i < len(all) && (i == last+1 || !isEnd(i-1)); i++ {
		moved = append(moved, all[i].tags...)
	}
	for i := last; i > 0 && (i == last || !isEnd(i)); i-- {
		tag := all[i].tags[0]
		at := h.findMoveAt(tag, all[i].step)
		if at < 1 || h.moves[tag][at-1].Digest == "" || slices.Contains(moved, tag) || all[i+1].time.Sub(all[i].time) > ReleaseTimeout {
			break
		}
		moves = append(moves, Move{Tag: tag, From: h.moves[tag][at].Digest, To: h.moves[tag][at-1].Digest})
	}
	slices.SortFunc(moves, compareMoves)
	return moves
}

// listMovesBetween returns the moves from the images after one step to those after a later one, or none if a tag was taken
// back from one of these.
func (h *History) listMovesBetween(members []Tag, from, to uint64) (moves []Move) {
	for _, tag := range members {
		i := h.findMoveAt(tag, from)
		j := h.findMoveAt(tag, to)
		if i < 0 || h.moves[tag][i].Digest == h.moves[tag][j].Digest {
			continue
		}
		if h.moves[tag][j].IsTakenBack || h.moves[tag][j].Digest == "" {
			return nil
		}
		moves = append(moves, Move{Tag: tag, From: h.moves[tag][i].Digest, To: h.moves[tag][j].Digest})
	}
	slices.SortFunc(moves, compareMoves)
	return moves
}

func compareMoves(a, b Move) int { return compareTags(a.Tag, b.Tag) }
