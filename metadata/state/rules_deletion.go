package state

import (
	"errors"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// MaxDeletedAtOnce is the most tags and manifests that one entry deletes, and separately the most
// tags that it requires to be kept. It affects the result of applying an entry, so changing it requires
// a new feature level.
const MaxDeletedAtOnce = 10_000

// repoDeletion is a validated wire.RepoDeletion.
type repoDeletion struct {
	*wire.RepoDeletion
	tags      map[string]bool
	images    map[rawDigest]*imageTagDeletion // the deleted tags, by their manifest
	manifests []rawDigest
	isDeleted map[rawDigest]bool // the set of manifests
}

// imageTagDeletion is the part of a deletion that removes tags from one manifest.
type imageTagDeletion struct {
	tags      map[string]*wire.TagState
	keepsTags bool // the manifest has further tags; set by scanTags
}

// applyDeletion deletes tags and manifests: all of them, or none if a condition no longer holds.
func (t *tx) applyDeletion(op *wire.Deletion) (decision, error) {
	repos, v := parseDeletion(op)
	if v != accepted {
		return decision{verdict: v}, nil
	}
	if same, err := areSettingsUnchanged(t.batch, op.Settings); !same || err != nil {
		return decision{verdict: revisionMismatch}, err
	}
	historyStart, err := readHistoryStart(t.batch)
	if err != nil {
		return decision{}, err
	}
	for _, r := range repos {
		if holds, err := r.preconditionsHold(t.batch, historyStart); !holds || err != nil {
			return decision{verdict: tagsMismatch}, err
		}
	}
	for _, r := range repos {
		if err := t.deleteTagsAndManifests(r); err != nil {
			return decision{}, err
		}
	}
	return decision{}, nil
}

// parseDeletion validates op without reading the state.
func parseDeletion(op *wire.Deletion) (repos []repoDeletion, v verdict) {
	seen := map[string]bool{}
	deleted := 0
	kept := 0
	for _, one := range op.Repos {
		deleted = deleted + len(one.Tags) + len(one.Manifests)
		kept += len(one.Kept)
		if !isValidName(one.Repo, maxRepoLen) {
			return nil, badName
		}
		if seen[one.Repo] || max(deleted, kept) > MaxDeletedAtOnce {
			return nil, badRequest
		}
		seen[one.Repo] = true
		r, v := parseRepoDeletion(one)
		if v != accepted {
			return nil, v
		}
		repos = append(repos, r)
	}
	if deleted == 0 {
		return nil, badRequest
	}
	return repos, accepted
}

func parseRepoDeletion(op *wire.RepoDeletion) (r repoDeletion, v verdict) {
	r = repoDeletion{RepoDeletion: op, tags: map[string]bool{}, images: map[rawDigest]*imageTagDeletion{}, isDeleted: map[rawDigest]bool{}}
	for _, tag := range op.Tags {
		if !isValidName(tag.Tag, maxTagLen) || r.tags[tag.Tag] {
			return r, badTag
		}
		r.tags[tag.Tag] = true
	}
	for _, tag := range op.Kept {
		if !isValidName(tag.Tag, maxTagLen) || r.tags[tag.Tag] {
			return r, badTag
		}
	}
	for _, tag := range op.Tags {
		d, ok := parseDigest(tag.Digest)
		if !ok {
			return r, badDigest
		}
		if r.images[d] == nil {
			r.images[d] = &imageTagDeletion{tags: map[string]*wire.TagState{}}
		}
		r.images[d].tags[tag.Tag] = tag
	}
	for _, tag := range op.Kept {
		if _, ok := parseDigest(tag.Digest); !ok {
			return r, badDigest
		}
	}
	for _, text := range op.Manifests {
		d, ok := parseDigest(text)
		if !ok || r.isDeleted[d] {
			return r, badDigest
		}
		r.manifests = append(r.manifests, d)
		r.isDeleted[d] = true
	}
	return r, accepted
}

// preconditionsHold reports whether the tags are unchanged since the deletion was proposed, and the manifests
// to delete are otherwise unused.
func (r repoDeletion) preconditionsHold(db pebble.Reader, historyStart int64) (holds bool, err error) {
	it, err := db.NewIter(nil)
	if err != nil {
		return false, err
	}
	if holds, err = r.areTagsUnchanged(db, it, historyStart); holds && err == nil {
		holds, err = r.areManifestsUnreferenced(db, it)
	}
	return holds, errors.Join(err, it.Close())
}

// areTagsUnchanged reports whether the deleted and the kept tags are as the proposer read them.
func (r repoDeletion) areTagsUnchanged(db pebble.Reader, it *pebble.Iterator, historyStart int64) (bool, error) {
	for _, tag := range r.Kept {
		d, _ := parseDigest(tag.Digest)
		if exists, err := get(db, repoKey(r.Repo, kindManifestTag, string(d), tag.Tag), nil); !exists || err != nil {
			return false, err
		}
	}
	for _, d := range slices.Sorted(maps.Keys(r.images)) { // pebble seeks forward much faster than backward
		if isUnchanged, err := r.images[d].scanTags(it, r.Repo, d, historyStart); !isUnchanged || err != nil {
			return false, err
		}
	}
	return true, nil
}

// scanTags reads the tags of manifest d once, and sets keepsTags. It reports whether each tag to delete has
// the expected time, and no tag of d was set after an ImageSet.
func (image *imageTagDeletion) scanTags(it *pebble.Iterator, repo string, d rawDigest, historyStart int64) (isUnchanged bool, err error) {
	matched := 0
	latest := int64(0)
	err = rescanPrefix(it, repoKey(repo, kindManifestTag, string(d)), func(name, stamp []byte) (bool, error) {
		at, err := decodeStampTime(stamp, historyStart)
		latest = max(latest, at)
		if tag := image.tags[string(name)]; tag == nil {
			image.keepsTags = true
		} else if tag.Set == at {
			matched++
		}
		return true, err
	})
	for _, tag := range image.tags {
		if tag.ImageSet != 0 && latest > tag.ImageSet {
			return false, err
		}
	}
	return matched == len(image.tags), err
}

// decodeStampTime returns the time of an encoded tagStamp, or historyStart for a tag without one.
func decodeStampTime(stamp []byte, historyStart int64) (int64, error) {
	if len(stamp) == 0 {
		return historyStart, nil
	}
	return decodeTime(stamp)
}

// areManifestsUnreferenced reports whether every manifest to delete exists, and the deletion also covers all
// its tags and parent indexes.
func (r repoDeletion) areManifestsUnreferenced(db pebble.Reader, it *pebble.Iterator) (bool, error) {
	for _, d := range r.manifests {
		isUnused, err := get(db, repoKey(r.Repo, kindManifest, string(d)), nil)
		if isUnused && err == nil {
			err = rescanPrefix(it, repoKey(r.Repo, kindManifestTag, string(d)), func(tag, _ []byte) (bool, error) {
				isUnused = r.tags[string(tag)]
				return isUnused, nil
			})
		}
		if isUnused && err == nil {
			err = rescanPrefix(it, referenceKey(d, r.Repo, ""), func(parent, _ []byte) (bool, error) {
				isUnused = r.isDeleted[rawDigest(parent)]
				return isUnused, nil
			})
		}
		if !isUnused || err != nil {
			return false, err
		}
	}
	return true, nil
}

// deleteTagsAndManifests carries out a deletion whose preconditions have been checked. A tag of a deleted
// manifest gets no history record of its own; the manifest's record lists it.
func (t *tx) deleteTagsAndManifests(r repoDeletion) error {
	for _, tag := range r.Tags {
		d, _ := parseDigest(tag.Digest)
		if r.isDeleted[d] {
			continue
		}
		if err := t.recordTagRemoved(r.Repo, tag.Tag, d); err != nil {
			return err
		}
		if err := t.deleteKeys(repoKey(r.Repo, kindTag, tag.Tag), repoKey(r.Repo, kindManifestTag, string(d), tag.Tag)); err != nil {
			return err
		}
	}
	for _, d := range slices.Sorted(maps.Keys(r.images)) {
		if r.isDeleted[d] || r.images[d].keepsTags {
			continue
		}
		if err := t.batch.Set(untaggedKey(r.Repo, d), encodeTime(t.progress.now), nil); err != nil {
			return err
		}
	}
	for _, d := range r.manifests {
		old, _, err := getManifestInfo(t.batch, r.Repo, d)
		if err == nil {
			err = t.recordManifestDeleted(r.Repo, d, false)
		}
		if err == nil {
			err = t.deleteManifest(r.Repo, d, old, t.progress.now)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// SettingsMark identifies a state of all settings. Every write raises Revision, and every deletion
// lowers Count.
type SettingsMark struct {
	Count    uint64
	Revision uint64 // the highest
}

func computeSettingsMark(r pebble.Reader) (mark SettingsMark, err error) {
	err = scanPrefix(r, []byte{keySetting}, func(_, v []byte) (bool, error) {
		s, err := decodeSetting(v)
		mark.Count, mark.Revision = mark.Count+1, max(mark.Revision, s.revision)
		return true, err
	})
	return mark, err
}

// areSettingsUnchanged reports whether the number of settings and their highest revision still equal want. A
// nil want always matches.
func areSettingsUnchanged(r pebble.Reader, want *wire.SettingsMark) (bool, error) {
	if want == nil {
		return true, nil
	}
	mark, err := computeSettingsMark(r)
	return mark == SettingsMark{want.Count, want.Revision}, err
}
