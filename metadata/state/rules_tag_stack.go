package state

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// From level 9, each tag has a stack of the images that it has named. Unlike the history, a stack does not expire, and
// the changes of other tags do not displace it.

// maxStackDepth limits a stack to the current image and 100 earlier ones, or about 5 KB. It affects the result of
// applying an entry, so changing it requires a new feature level.
const maxStackDepth = 101

// stackEntry is the stored form of a TagMove.
type stackEntry struct {
	digest, recalled                 rawDigest
	step                             uint64
	at                               int64 // log time
	isCreation, isBatch, isTakenBack bool
}

// tagStack holds the images of a tag, oldest first. The last is the current one.
type tagStack []stackEntry

type repoTag struct{ repo, tag string }

func (s tagStack) encode() (b []byte) {
	for _, e := range s {
		b = appendString(b, e.digest)
		b = appendString(b, e.recalled)
		b = binary.AppendUvarint(b, e.step)
		b = binary.AppendUvarint(b, uint64(e.at))
		b = appendBool(b, e.isCreation)
		b = appendBool(b, e.isBatch)
		b = appendBool(b, e.isTakenBack)
	}
	return b
}

func decodeTagStack(b []byte) (s tagStack, _ error) {
	f := recordReader{b: b}
	for len(f.b) > 0 {
		s = append(s, stackEntry{
			digest: rawDigest(f.readBytes()), recalled: rawDigest(f.readBytes()), step: f.readUint(), at: f.readInt(),
			isCreation: f.readBool(), isBatch: f.readBool(), isTakenBack: f.readBool(),
		})
	}
	return s, f.err()
}

func getTagStack(r pebble.Reader, repo, tag string) (s tagStack, err error) {
	_, err = get(r, tagStackKey(repo, tag), func(v []byte) (err error) {
		s, err = decodeTagStack(v)
		return err
	})
	return s, err
}

func (s tagStack) endsWith(d rawDigest) bool { return len(s) > 0 && s[len(s)-1].digest == d }

// push returns the stack after its tag has moved from the image old, which is "" if the tag did not exist. A deleted tag
// keeps its stack only if it returns with the same image.
//
// A move back to an image on the stack pops those above it. They are marked and not removed, because they still tell
// what the tag named while other tags moved.
func (s tagStack) push(old rawDigest, next stackEntry) tagStack {
	switch {
	case old == "" && s.endsWith(next.digest):
		return s
	case old == "":
		next.isCreation = true
		return tagStack{next}
	case !s.endsWith(old):
		s = tagStack{{digest: old}}
	}
	if target := slices.IndexFunc(s, func(e stackEntry) bool { return e.digest == next.digest && !e.isTakenBack }); target >= 0 {
		for i := target + 1; i < len(s); i++ {
			s[i].isTakenBack = s[i].digest != next.digest
		}
	}
	s = append(s, next)
	return s[max(0, len(s)-maxStackDepth):]
}

// pushTagStack records that the current entry moves a tag. Call it before the tag and the history change. isCopy is
// set for a restored tag, which continues the stack of the deleted one if that has its image.
func (t *tx) pushTagStack(repo, tag string, old rawDigest, next stackEntry, isCopy bool) error {
	if t.level < LevelRecall {
		return nil
	}
	if err := t.ensureTagStacks(); err != nil {
		return err
	}
	stack, err := getTagStack(t.batch, repo, tag)
	if err != nil {
		return err
	}
	isOnStack := slices.ContainsFunc(stack, func(e stackEntry) bool { return e.digest == next.digest })
	if old == "" && isCopy && isOnStack && !stack.endsWith(next.digest) {
		old = stack[len(stack)-1].digest
	}
	next.step = t.firstChange
	next.at = t.progress.now
	return t.batch.Set(tagStackKey(repo, tag), stack.push(old, next).encode(), nil)
}

// isValidTagStack reports whether a stack from outside the state has only valid digests, in the order of their moves.
func isValidTagStack(encoded []byte) bool {
	stack, err := decodeTagStack(encoded)
	for i, e := range stack {
		hasValidDigests := formatDigest([]byte(e.digest)) != "" && (e.recalled == "" || formatDigest([]byte(e.recalled)) != "")
		isInOrder := i == 0 || cmp.Or(cmp.Compare(stack[i-1].at, e.at), cmp.Compare(stack[i-1].step, e.step)) < 0
		if !hasValidDigests || !isInOrder || e.at < 0 {
			return false
		}
	}
	return err == nil && len(stack) <= maxStackDepth
}

// prependTagStack adds the moves of a backup's stack that are older than the tag's creation. Repeating it changes nothing.
func (t *tx) prependTagStack(target *wire.TagTarget) error {
	own, err := getTagStack(t.batch, target.Repo, target.Tag)
	if err != nil || len(own) == 0 || !own[0].isCreation {
		return err
	}
	merged, _ := decodeTagStack(target.Stack) // checkTagTarget has checked it
	merged = slices.DeleteFunc(merged, func(e stackEntry) bool { return e.at >= own[0].at })
	if len(merged) == 0 {
		return nil
	}
	for _, e := range own {
		if !merged.endsWith(e.digest) {
			e.isCreation = false
			merged = merged.push(merged[len(merged)-1].digest, e)
		}
	}
	return t.batch.Set(tagStackKey(target.Repo, target.Tag), merged.encode(), nil)
}

// pruneTagStack deletes the stack of a tag that neither exists nor can be undeleted.
func (t *tx) pruneTagStack(repo, tag string) error {
	if t.level < LevelRecall {
		return nil
	}
	for _, key := range [][]byte{repoKey(repo, kindTag, tag), deletedKey(repo, kindTag, tag)} {
		if exists, err := get(t.batch, key, nil); exists || err != nil {
			return err
		}
	}
	return t.deleteKeys(tagStackKey(repo, tag))
}

// ensureTagStacks builds the stacks from the history, once after an upgrade or the restore of an older backup. It must run
// before a tag moves or the history is trimmed.
func (t *tx) ensureTagStacks() error {
	if t.level < LevelRecall {
		return nil
	}
	if isBuilt, err := get(t.batch, []byte{keyHasStacks}, nil); isBuilt || err != nil {
		return err
	}
	stacks, err := replayHistory(t.batch)
	if err != nil {
		return err
	}
	for name, stack := range stacks {
		err := t.batch.Set(tagStackKey(name.repo, name.tag), stack.encode(), nil)
		if err := errors.Join(err, t.pruneTagStack(name.repo, name.tag)); err != nil {
			return err
		}
	}
	return t.batch.Set([]byte{keyHasStacks}, nil, nil)
}

// replayHistory returns the stacks as far as the history tells them. It does not record transactions, so adjacent moves
// of different tags at the same log time count as one.
func replayHistory(r pebble.Reader) (map[repoTag]tagStack, error) {
	stacks := map[repoTag]tagStack{}
	var last stackEntry
	err := scanPrefix(r, []byte{keyChange}, func(rest, v []byte) (bool, error) {
		number, numberErr := parseChangeNumber(rest)
		c, err := decodeChange(v)
		if err := errors.Join(numberErr, err); err != nil || c.kind != TagSet || len(c.tags) != 1 {
			return err == nil, err
		}
		name := repoTag{c.repo, c.tags[0]}
		stack := stacks[name]
		isRepeated := len(stack) > 0 && stack[len(stack)-1].step == last.step
		if c.at != last.at || isRepeated {
			last = stackEntry{step: number, at: c.at}
		}
		last.digest = c.current
		stacks[name] = stack.push(c.previous, last)
		return true, nil
	})
	return stacks, err
}
