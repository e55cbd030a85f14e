package state

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// Level 6 adds tag stamps, which record when and by whom each tag was set, and the history, a list
// of changes. Tags set below level 6 have no stamp. They count as set when the mesh reached level 6,
// or when their backup was restored, so that no age-based rule overestimates their age.
//
// The history is for people and for programs that follow changes. Below level 8 it omits expired manifests.

const (
	// The newest minHistory records are always kept. Older ones are kept for historyTTL, up to
	// maxHistory in total. A full history takes about 6 MB, or 130 MB if every name has the maximum
	// length and no deleted manifest had more than maxTagsPerChange tags.
	minHistory = 5_000
	maxHistory = 50_000
	historyTTL = int64(30 * 24 * time.Hour)

	// After every historyTrimBatch changes, up to twice that many old records are dropped. The
	// history may therefore exceed maxHistory by historyTrimBatch.
	historyTrimBatch = 64

	// maxTagsPerChange limits the tags that History lists for a deleted manifest, and below level 7
	// those in its record. From level 7 on, the record has up to maxRecordedTags, because webhooks
	// send an event for each.
	maxTagsPerChange = 16
	maxRecordedTags  = 1024
)

// stampOfCopy returns the stamp of a tag that an entry sets with an earlier time. It is zero if set is, and
// below level 8.
func (t *tx) stampOfCopy(set int64) tagStamp {
	if set <= 0 || t.level < LevelLifecycle {
		return tagStamp{}
	}
	return tagStamp{at: min(set, t.progress.now), by: t.actor}
}

// writeTagStamp records that the current entry has set a tag on d, or has copied one with that stamp.
func (t *tx) writeTagStamp(repo, tag string, d rawDigest, copied tagStamp) error {
	key := repoKey(repo, kindManifestTag, string(d), tag)
	switch {
	case t.level < LevelHistory:
		return t.batch.Set(key, nil, nil)
	case copied.at == 0:
		return t.batch.Set(key, tagStamp{at: t.progress.now, by: t.actor}.encode(), nil)
	}
	return errors.Join(t.batch.Set(key, copied.encode(), nil), t.recordCopy(repo, d))
}

// recordChange appends a change made by the current entry to the history.
func (t *tx) recordChange(c changeRecord) error {
	if t.level < LevelHistory {
		return nil
	}
	c.tagStamp = tagStamp{at: t.progress.now, by: t.actor}
	t.lastChange++
	if err := t.batch.Set(changeKey(t.lastChange), c.encode(), nil); err != nil {
		return err
	}
	if t.lastChange%historyTrimBatch != 0 {
		return nil
	}
	if err := t.ensureTagStacks(); err != nil {
		return err
	}
	return t.trimHistory()
}

// recordTagRemoved appends the removal of a tag from d to the history, and keeps what is needed to undo it.
// Call it before deleting the tag.
func (t *tx) recordTagRemoved(repo, tag string, d rawDigest) error {
	if err := t.keepDeletedTag(repo, tag, d); err != nil {
		return err
	}
	return t.recordChange(changeRecord{kind: TagRemoved, repo: repo, previous: d, tags: []string{tag}})
}

// recordManifestDeleted appends the deletion of a manifest to the history, and unless isFinal keeps what is
// needed to undo it. Call it before deleting the manifest, while its tags still exist.
func (t *tx) recordManifestDeleted(repo string, d rawDigest, isFinal bool) error {
	if t.level < LevelHistory {
		return nil
	}
	tags, err := listManifestTags(t.batch, repo, d)
	if err != nil {
		return err
	}
	if !isFinal {
		if err := t.keepDeletedManifest(repo, d, tags); err != nil {
			return err
		}
	}
	limit := maxTagsPerChange
	if t.level >= LevelZones {
		limit = maxRecordedTags
	}
	return t.recordChange(changeRecord{
		kind: ManifestDeleted, repo: repo, previous: d, tagCount: len(tags), tags: tags[:min(len(tags), limit)],
	})
}

// recordBlobDeleted appends the deletion of a blob to the history, and keeps what is needed to undo it.
func (t *tx) recordBlobDeleted(repo string, d rawDigest, link linkRecord) error {
	if err := t.keepDeletedBlob(repo, d, link); err != nil {
		return err
	}
	return t.recordChange(changeRecord{kind: BlobDeleted, repo: repo, previous: d})
}

// trimHistory deletes the oldest records that exceed the history's limits. Record numbers have no
// gaps, so a number tells how many records follow it.
func (t *tx) trimHistory() error {
	// Without the lower bound, each trim of a large deletion would step over the records of the earlier ones.
	it, err := t.batch.NewIter(&pebble.IterOptions{LowerBound: changeKey(t.trimmedBefore), UpperBound: prefixEnd([]byte{keyChange})})
	if err != nil {
		return err
	}
	var first, end uint64
	err = visitKeys(it, []byte{keyChange}, func(rest, v []byte) (bool, error) {
		number, err := parseChangeNumber(rest)
		if err != nil {
			return false, err
		}
		if first == 0 {
			first, end = number, number
		}
		f := recordReader{b: v}
		at := f.readInt()
		left := t.lastChange - number + 1
		if left <= minHistory || (left <= maxHistory && at >= t.progress.now-historyTTL) || end-first == 2*historyTrimBatch {
			return false, f.err()
		}
		end = number + 1
		return true, f.err()
	})
	if err = errors.Join(err, it.Close()); err != nil || end == first {
		return err
	}
	t.trimmedBefore = end
	return t.batch.DeleteRange(changeKey(first), changeKey(end), nil)
}

func parseChangeNumber(rest []byte) (uint64, error) {
	if len(rest) != 8 {
		return 0, ErrRecord
	}
	return binary.BigEndian.Uint64(rest), nil
}

// loadLastChange returns the number of the newest history record, or 0 if there is none.
func loadLastChange(r pebble.Reader) (newest uint64, err error) {
	it, err := newPrefixIter(r, []byte{keyChange})
	if err != nil {
		return 0, err
	}
	if it.Last() {
		newest, err = parseChangeNumber(it.Key()[1:])
	}
	return newest, errors.Join(err, it.Close())
}
