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

// stackEntry is the stored form of a TagMove. One without a digest is a gap: the moves until the next entry are not known.
type stackEntry struct {
	digest, recalled                 rawDigest
	step                             uint64
	at                               int64 // log time
	isCreation, isBatch, isTakenBack bool
}

func (e stackEntry) isBefore(other stackEntry) bool {
	return cmp.Or(cmp.Compare(e.at, other.at), cmp.Compare(e.step, other.step)) < 0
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

func getStackTop(r pebble.Reader, repo, tag string) (s tagStack, err error) {
	_, err = get(r, tagStackKey(repo, tag), func(v []byte) (err error) {
		s, err = decodeTagStack(v)
		return err
	})
	return s, err
}

func (s tagStack) endsWith(d rawDigest) bool { return len(s) > 0 && s[len(s)-1].digest == d }

// push returns the stack after its tag has moved from the image old, which is "" if the tag did not exist. A deleted tag
// continues its stack. If it returns with another image, the deleted one counts as taken back.
func (s tagStack) push(old rawDigest, next stackEntry) tagStack {
	isReturn := slices.ContainsFunc(s, func(e stackEntry) bool { return e.digest == next.digest })
	switch {
	case old == "" && s.endsWith(next.digest):
		return s
	case old == "":
		next.isCreation = !isReturn
		for i := range s {
			s[i].isTakenBack = s[i].isTakenBack || s.endsWith(s[i].digest)
		}
	case !s.endsWith(old):
		s = tagStack{{digest: old}}
	}
	s = append(s, next)
	if isReturn {
		s.markTakenBack()
	}
	return s
}

// markTakenBack pops, for each move back to an image on the stack, those above it. They are marked and not removed,
// because they still tell what the tag named while other tags moved.
func (s tagStack) markTakenBack() {
	var standing []int            // indexes of the entries that are not taken back
	height := map[rawDigest]int{} // the length of standing after the last entry with each of its images
	for i, e := range s {
		if n, isReturn := height[e.digest]; isReturn {
			for _, popped := range standing[n:] {
				s[popped].isTakenBack = true
				delete(height, s[popped].digest)
			}
			standing = standing[:n]
		}
		if e.digest != "" && !e.isTakenBack {
			standing = append(standing, i)
			height[e.digest] = len(standing)
		}
	}
}

// join returns the entries of s that precede newer, and then newer. It may overwrite s.
func (s tagStack) join(newer tagStack) tagStack {
	for len(s) > 0 && len(newer) > 0 && !s[len(s)-1].isBefore(newer[0]) {
		s = s[:len(s)-1]
	}
	return append(s, newer...)
}

// pushTagStack records that the current entry moves a tag. Call it before the tag and the history change.
func (t *tx) pushTagStack(repo, tag string, old rawDigest, next stackEntry) error {
	if t.level < LevelRecall {
		return nil
	}
	if err := t.ensureTagStacks(); err != nil {
		return err
	}
	top, err := getStackTop(t.batch, repo, tag)
	if err != nil {
		return err
	}
	next.step = t.firstChange
	next.at = t.progress.now
	return t.putTagStack(repo, tag, top.push(old, next))
}

// isValidTagStack reports whether a part of a stack from outside the state has only valid digests, in the order of their
// moves, and ends with a gap.
func isValidTagStack(encoded []byte) bool {
	stack, err := decodeTagStack(encoded)
	isValidOrEmpty := func(d rawDigest) bool { return d == "" || formatDigest([]byte(d)) != "" }
	for i, e := range stack {
		isInOrder := i == 0 || stack[i-1].isBefore(e)
		if !isValidOrEmpty(e.digest) || !isValidOrEmpty(e.recalled) || !isInOrder || e.at < 0 {
			return false
		}
	}
	return err == nil && len(stack) <= maxStackTop+1 && stack.endsWith("")
}

// prependTagStack adds the moves from a backup that are older than all that the tag knows. Repeating it changes nothing.
func (t *tx) prependTagStack(target *wire.TagTarget) error {
	top, err := getStackTop(t.batch, target.Repo, target.Tag)
	if err != nil || len(top) == 0 {
		return err
	}
	own, err := addStackPages(t.batch, target.Repo, target.Tag, top)
	older, _ := decodeTagStack(target.Stack) // checkTagTarget has checked it
	if err != nil || !older[0].isBefore(own[0]) {
		return err
	}
	own[0].isCreation = false
	whole := older.join(own)
	whole.markTakenBack()
	if err := t.trimStackPages(target.Repo, target.Tag, 0); err != nil {
		return err
	}
	return t.putTagStack(target.Repo, target.Tag, whole)
}

// pruneTagStack deletes the stack of a tag that neither exists nor can be undeleted.
func (t *tx) pruneTagStack(repo, tag string) error {
	if t.level < LevelRecall {
		return nil
	}
	if exists, err := existsOrIsDeleted(t.batch, repo, kindTag, tag); exists || err != nil {
		return err
	}
	return errors.Join(t.deleteKeys(tagStackKey(repo, tag)), t.trimStackPages(repo, tag, 0))
}

// existsOrIsDeleted reports whether a tag or manifest exists, or can be undeleted.
func existsOrIsDeleted(r pebble.Reader, repo string, kind byte, name string) (bool, error) {
	if exists, err := get(r, repoKey(repo, kind, name), nil); exists || err != nil {
		return exists, err
	}
	return get(r, deletedKey(repo, kind, name), nil)
}

// ensureTagStacks builds the stacks from the history, once after an upgrade or the restore of an older backup. It must run
// before a tag moves or the history is trimmed.
func (t *tx) ensureTagStacks() error {
	if t.level < LevelRecall {
		return nil
	}
	if isBuilt, err := get(t.batch, hasStacksKey(), nil); isBuilt || err != nil {
		return err
	}
	stacks, err := replayHistory(t.batch)
	if err != nil {
		return err
	}
	for name, stack := range stacks {
		err := t.putTagStack(name.repo, name.tag, stack)
		if err := errors.Join(err, t.pruneTagStack(name.repo, name.tag)); err != nil {
			return err
		}
	}
	return t.batch.Set(hasStacksKey(), nil, nil)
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
		shed := max(0, len(stack)-maxStackTop) // a push reads all entries that it gets
		stacks[name] = append(stack[:shed], stack[shed:].push(c.previous, last)...)
		return true, nil
	})
	for _, stack := range stacks {
		stack.markTakenBack()
	}
	return stacks, err
}
