package state

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// TagMove is an image that a tag has named.
type TagMove struct {
	Digest digest.Digest
	// Step orders the moves with the same Time, and is equal for those of one transaction. It is a number of the history,
	// because log indexes restart in a restored mesh. Step and Time are zero for a move from before the history.
	Step        uint64
	Time        time.Time
	IsCreation  bool          // the tag did not exist before
	IsBatch     bool          // the transaction was a batch of tags, or a rollback
	IsTakenBack bool          // the tag has since returned to an earlier image
	Recalled    digest.Digest // the manifest whose block caused this move, if any
}

// TagMoves returns the latest moves of a tag, oldest first. The last has its current image. It returns none if the tag
// does not exist, or is not known to have had another image. It reads only the stored stack, so it is cheap enough for a pull.
func (v *TagView) TagMoves(repo, tag string) ([]TagMove, error) {
	stack, err := getTagStack(v.snapshot, repo, tag)
	if err != nil {
		return nil, err
	}
	return v.listMoves(repo, tag, stack)
}

// MovedTags returns TagMoves for each tag of repo that has any. In a state without stacks, it reads the whole history.
func (v *TagView) MovedTags(repo string) (map[string][]TagMove, error) {
	if err := v.replayUnlessStored(); err != nil {
		return nil, err
	}
	byTag := map[string][]TagMove{}
	add := func(tag string, stack tagStack) error {
		moves, err := v.listMoves(repo, tag, stack)
		if moves != nil {
			byTag[tag] = moves
		}
		return err
	}
	if v.replayed == nil {
		return byTag, scanPrefix(v.snapshot, tagStackKey(repo, ""), func(tag, value []byte) (bool, error) {
			stack, err := decodeTagStack(value)
			if err != nil {
				return false, err
			}
			return true, add(string(tag), stack)
		})
	}
	for name, stack := range v.replayed.stacks {
		if name.repo != repo {
			continue
		}
		if err := add(name.tag, stack); err != nil {
			return nil, err
		}
	}
	return byTag, nil
}

// replayedHistory is the result of replayHistory. A TagView points to it, and so stays comparable.
type replayedHistory struct{ stacks map[repoTag]tagStack }

// replayUnlessStored fills v.replayed if the state has no stacks yet.
func (v *TagView) replayUnlessStored() error {
	isStored, err := get(v.snapshot, []byte{keyHasStacks}, nil)
	if isStored || err != nil || v.replayed != nil {
		return err
	}
	stacks, err := replayHistory(v.snapshot)
	if err == nil {
		v.replayed = &replayedHistory{stacks}
	}
	return err
}

func (v *TagView) listMoves(repo, tag string, stack tagStack) (moves []TagMove, err error) {
	if len(stack) < 2 {
		return nil, nil
	}
	isCurrent := false
	_, err = get(v.snapshot, repoKey(repo, kindTag, tag), func(d []byte) error {
		isCurrent = stack.endsWith(rawDigest(d))
		return nil
	})
	if !isCurrent || err != nil {
		return nil, err
	}
	for _, e := range stack {
		moves = append(moves, TagMove{
			Digest: formatDigest([]byte(e.digest)), Step: e.step, Time: fromLogTime(e.at), Recalled: formatDigest([]byte(e.recalled)),
			IsCreation: e.isCreation, IsBatch: e.isBatch, IsTakenBack: e.isTakenBack,
		})
	}
	return moves, nil
}
