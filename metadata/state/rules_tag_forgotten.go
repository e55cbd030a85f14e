package state

import (
	"cmp"
	"slices"
)

// A recall under --newest must know that a release has lost a version, however long ago. From level 9, a deleted tag that can
// no longer be put back therefore leaves its name, digest and times, for as long as its repository has tags.

// maxForgottenTags limits these records in each repository, to about 100 KB. It affects the result of applying an entry, so
// changing it requires a new feature level.
const maxForgottenTags = 1000

// recordForgottenTag keeps the record of a deleted tag without its author. Call trimForgottenTags afterwards.
func (t *tx) recordForgottenTag(repo, tag string, record deletedTag) error {
	if t.level < LevelRecall {
		return nil
	}
	record.stamp.by = ""
	return t.batch.Set(forgottenTagKey(repo, tag), record.encode(), nil)
}

// trimForgottenTags keeps the records of the tags that were set last, or none if the repository has no tag.
func (t *tx) trimForgottenTags(repo string) error {
	if t.level < LevelRecall {
		return nil
	}
	limit := 0
	err := scanPrefix(t.batch, repoKey(repo, kindTag, ""), func(_, _ []byte) (bool, error) {
		limit = maxForgottenTags
		return false, nil
	})
	if err != nil {
		return err
	}
	type forgottenTag struct {
		name string
		set  int64
	}
	var all []forgottenTag
	err = scanPrefix(t.batch, forgottenTagKey(repo, ""), func(name, value []byte) (bool, error) {
		record, err := decodeDeletedTag(value)
		all = append(all, forgottenTag{string(name), record.stamp.at})
		return err == nil, err
	})
	if err != nil || len(all) <= limit {
		return err
	}
	slices.SortStableFunc(all, func(a, b forgottenTag) int { return cmp.Compare(b.set, a.set) })
	var keys [][]byte
	for _, old := range all[limit:] {
		keys = append(keys, forgottenTagKey(repo, old.name))
	}
	return t.deleteKeys(keys...)
}
