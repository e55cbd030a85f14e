package state

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// TagMove is an image that a tag has named.
type TagMove struct {
	Digest digest.Digest // empty if the images until the next move are not known
	// Step orders the moves with the same Time, and is equal for those of one transaction. It is a number of the history,
	// because log indexes restart in a restored mesh. Step and Time are zero for a move from before the history.
	Step        uint64
	Time        time.Time
	IsCreation  bool          // the tag did not exist, or had been deleted
	IsBatch     bool          // the transaction was a batch of tags, or a rollback
	IsTakenBack bool          // the tag has since returned to an earlier image
	Recalled    digest.Digest // the manifest whose block caused this move, if any
}

// RecentTagMoves returns about the last 50 to 100 moves of a tag, oldest first. The last has its current image. It returns none
// if the tag does not exist, or has no stack. It is cheap enough for a pull.
func (v *TagView) RecentTagMoves(repo, tag string) ([]TagMove, error) {
	top, err := getStackTop(v.snapshot, repo, tag)
	if err != nil {
		return nil, err
	}
	return v.listMoves(repo, tag, top)
}

// TagMoves is RecentTagMoves with all earlier moves that are stored.
func (v *TagView) TagMoves(repo, tag string) ([]TagMove, error) {
	top, err := getStackTop(v.snapshot, repo, tag)
	if err != nil {
		return nil, err
	}
	stack, err := addStackPages(v.snapshot, repo, tag, top)
	if err != nil {
		return nil, err
	}
	return v.listMoves(repo, tag, stack)
}

// MovedTags returns TagMoves for each tag of repo that has moved. In a state without stacks, it reads the whole history.
func (v *TagView) MovedTags(repo string) (map[string][]TagMove, error) {
	byTag := map[string][]TagMove{}
	return byTag, v.visitStacks(repo, func(tag string, stack tagStack) error {
		moves, err := v.listMoves(repo, tag, stack)
		if moves != nil {
			byTag[tag] = moves
		}
		return err
	})
}

// MovedOrDeletedTags is MovedTags with the tags that can be undeleted.
func (v *TagView) MovedOrDeletedTags(repo string) (map[string][]TagMove, error) {
	byTag := map[string][]TagMove{}
	return byTag, v.visitStacks(repo, func(tag string, stack tagStack) error {
		exists, err := existsOrIsDeleted(v.snapshot, repo, kindTag, tag)
		if exists {
			byTag[tag] = stack.toMoves()
		}
		return err
	})
}

// PredatesRecalls reports whether the content comes from a mesh that was founded below LevelRecall.
func (v *TagView) PredatesRecalls() (bool, error) {
	isOlder := true
	_, err := get(v.snapshot, hasStacksKey(), func(value []byte) error {
		isOlder = len(value) == 0
		return nil
	})
	return isOlder, err
}

// visitStacks calls visit for each whole stack of repo that has more than one entry.
func (v *TagView) visitStacks(repo string, visit func(tag string, stack tagStack) error) error {
	if err := v.replayUnlessStored(); err != nil {
		return err
	}
	if v.replayed == nil {
		return v.visitStoredStacks(repo, visit)
	}
	for name, stack := range v.replayed.stacks {
		if name.repo != repo || len(stack) < 2 {
			continue
		}
		if err := visit(name.tag, stack); err != nil {
			return err
		}
	}
	return nil
}

func (v *TagView) visitStoredStacks(repo string, visit func(tag string, stack tagStack) error) error {
	return scanPrefix(v.snapshot, tagStackKey(repo, ""), func(rest, value []byte) (bool, error) {
		tag, isPage := cutStackPage(rest)
		if isPage {
			return true, nil
		}
		top, err := decodeTagStack(value)
		if err != nil || len(top) < 2 {
			return err == nil, err
		}
		stack, err := addStackPages(v.snapshot, repo, tag, top)
		if err != nil {
			return false, err
		}
		return true, visit(tag, stack)
	})
}

// replayedHistory is the result of replayHistory. A TagView points to it, and so stays comparable.
type replayedHistory struct{ stacks map[repoTag]tagStack }

// replayUnlessStored fills v.replayed if the state has no stacks yet.
func (v *TagView) replayUnlessStored() error {
	isStored, err := get(v.snapshot, hasStacksKey(), nil)
	if isStored || err != nil || v.replayed != nil {
		return err
	}
	stacks, err := replayHistory(v.snapshot)
	if err == nil {
		v.replayed = &replayedHistory{stacks}
	}
	return err
}

func (v *TagView) listMoves(repo, tag string, stack tagStack) (_ []TagMove, err error) {
	isCurrent := false
	_, err = get(v.snapshot, repoKey(repo, kindTag, tag), func(d []byte) error {
		isCurrent = stack.endsWith(rawDigest(d))
		return nil
	})
	if !isCurrent || err != nil {
		return nil, err
	}
	return stack.toMoves(), nil
}

func (s tagStack) toMoves() []TagMove {
	moves := make([]TagMove, 0, len(s))
	for _, e := range s {
		moves = append(moves, TagMove{
			Digest: formatDigest([]byte(e.digest)), Step: e.step, Time: fromLogTime(e.at), Recalled: formatDigest([]byte(e.recalled)),
			IsCreation: e.isCreation, IsBatch: e.isBatch, IsTakenBack: e.isTakenBack,
		})
	}
	return moves
}
