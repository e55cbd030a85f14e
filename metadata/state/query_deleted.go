package state

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// DeletedManifest is a manifest whose deletion can be undone.
type DeletedManifest struct {
	Digest     digest.Digest
	Deleted    time.Time
	Subject    digest.Digest   // the manifest that it refers to, or ""
	References []digest.Digest // its blobs and children
}

// DeletedTag is a tag that can be put back, as it was before its deletion.
type DeletedTag struct {
	TagDetails
	Deleted time.Time
}

// DeletedBlobs returns when clients deleted those blobs of repo that can be brought back, and have not been
// pushed again.
func (v *TagView) DeletedBlobs(repo string) (map[digest.Digest]time.Time, error) {
	all := map[digest.Digest]time.Time{}
	return all, scanPrefix(v.snapshot, deletedKey(repo, kindLink, ""), func(d, value []byte) (bool, error) {
		if isLinked, err := get(v.snapshot, repoKey(repo, kindLink, string(d)), nil); isLinked || err != nil {
			return true, err
		}
		record, err := decodeDeletedBlob(value)
		all[formatDigest(d)] = fromLogTime(record.deleted)
		return true, err
	})
}

// DeletedManifests returns the deleted manifests of repo that have not been pushed again, sorted by digest.
func (v *TagView) DeletedManifests(repo string) (all []DeletedManifest, err error) {
	err = scanPrefix(v.snapshot, deletedKey(repo, kindManifest, ""), func(d, value []byte) (bool, error) {
		if exists, err := get(v.snapshot, repoKey(repo, kindManifest, string(d)), nil); exists || err != nil {
			return true, err
		}
		record, err := decodeDeletedManifest(value)
		m, manifestErr := decodeManifest(record.manifest)
		refs, refsErr := decodeManifestRefs(m.refs)
		one := DeletedManifest{Digest: formatDigest(d), Deleted: fromLogTime(record.deleted), Subject: formatDigest([]byte(refs.subject))}
		for _, ref := range refs.refs {
			one.References = append(one.References, formatDigest([]byte(ref)))
		}
		all = append(all, one)
		return true, cmp.Or(err, manifestErr, refsErr)
	})
	return all, err
}

// DeletedBody returns a deleted manifest with its body, or ErrManifestUnknown.
func (v *TagView) DeletedBody(repo string, d digest.Digest) (Manifest, error) {
	id, _ := parseDigest(string(d))
	record, ok, err := getDeletedManifest(v.snapshot, repo, id)
	if !ok || err != nil {
		return Manifest{}, cmp.Or(err, error(oci.ErrManifestUnknown))
	}
	return decodeWithBody(d, record.manifest)
}

// StoredBody returns a stored manifest, with its body unless that is a blob, or ErrManifestUnknown.
func (v *TagView) StoredBody(repo string, d digest.Digest) (stored Manifest, _ error) {
	id, _ := parseDigest(string(d))
	ok, err := get(v.snapshot, repoKey(repo, kindManifest, string(id)), func(record []byte) (err error) {
		stored, err = decodeWithBody(d, slices.Clone(record))
		return err
	})
	if !ok && err == nil {
		err = oci.ErrManifestUnknown
	}
	return stored, err
}

func decodeWithBody(d digest.Digest, record []byte) (Manifest, error) {
	m, err := decodeManifest(record)
	stored := Manifest{Digest: d, MediaType: m.mediaType, Size: m.size}
	if m.inline {
		stored.Body = m.body
	}
	return stored, err
}

// IsDeleted reports whether the manifest d is absent from repo, and its deletion can be undone.
func (v *TagView) IsDeleted(repo string, d digest.Digest) (bool, error) {
	id, ok := parseDigest(string(d))
	if exists, err := v.HasManifest(repo, d); !ok || exists || err != nil {
		return false, err
	}
	return get(v.snapshot, deletedKey(repo, kindManifest, string(id)), nil)
}

// DeletedTags returns the deleted tags of repo that have not been set again, sorted by name. Their manifests
// may be stored, deleted or forgotten.
func (v *TagView) DeletedTags(repo string) (all []DeletedTag, err error) {
	return v.listDeletedTags(repo, deletedKey(repo, kindTag, ""))
}

// FormerTags is DeletedTags, followed by up to 1,000 tags that can no longer be put back. Those have no author.
func (v *TagView) FormerTags(repo string) ([]DeletedTag, error) {
	all, deletedErr := v.DeletedTags(repo)
	forgotten, err := v.listDeletedTags(repo, forgottenTagKey(repo, ""))
	isListed := map[string]bool{}
	for _, tag := range all {
		isListed[tag.Name] = true
	}
	forgotten = slices.DeleteFunc(forgotten, func(tag DeletedTag) bool { return isListed[tag.Name] })
	return append(all, forgotten...), cmp.Or(deletedErr, err)
}

// listDeletedTags returns the deletedTag records under prefix, without the tags that have been set again.
func (v *TagView) listDeletedTags(repo string, prefix []byte) (all []DeletedTag, err error) {
	err = scanPrefix(v.snapshot, prefix, func(name, value []byte) (bool, error) {
		if isSet, err := get(v.snapshot, repoKey(repo, kindTag, string(name)), nil); isSet || err != nil {
			return true, err
		}
		record, err := decodeDeletedTag(value)
		details := TagDetails{Name: string(name), Digest: formatDigest([]byte(record.digest)), Set: fromLogTime(record.stamp.at), By: record.stamp.by}
		all = append(all, DeletedTag{details, fromLogTime(record.deleted)})
		return true, err
	})
	return all, err
}

// DeletedTagTime returns when a tag was set that was deleted from the manifest d, and has not been set since.
// Otherwise it returns the zero time.
func (v *TagView) DeletedTagTime(repo, tag string, d digest.Digest) (time.Time, error) {
	record, ok, err := getDeletedTag(v.snapshot, repo, tag)
	if !ok || err != nil || formatDigest([]byte(record.digest)) != d {
		return time.Time{}, err
	}
	if isSet, err := get(v.snapshot, repoKey(repo, kindTag, tag), nil); isSet || err != nil {
		return time.Time{}, err
	}
	return fromLogTime(record.stamp.at), nil
}

// FindForgettable returns the operations that forget up to n names, of content and of tags that were deleted
// before the given log times. It starts at the key from, and next is nil at the end.
func (s *State) FindForgettable(from []byte, contentBefore, tagsBefore int64, n int) (ops []*wire.Forget, next []byte, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, nil, err
	}
	defer s.mu.RUnlock()
	it, err := newPrefixIter(db, []byte{keyDeleted})
	if err != nil {
		return nil, nil, err
	}
	content, tags := &wire.Forget{Before: contentBefore}, &wire.Forget{Before: tagsBefore}
	for ok := it.SeekGE(from); ok && err == nil; ok = it.Next() {
		if len(content.Names)+len(tags.Names) == n {
			next = bytes.Clone(it.Key())
			break
		}
		repo, rest, _ := bytes.Cut(it.Key()[1:], []byte{0})
		var value []byte
		var deleted int64
		if value, err = it.ValueAndErr(); err == nil {
			deleted, err = decodeTime(value)
		}
		switch {
		case len(rest) == 0:
			err = ErrRecord
		case err != nil:
		case rest[0] == kindTag && deleted < tagsBefore:
			tags.Names = append(tags.Names, &wire.DeletedName{Repo: string(repo), Tag: string(rest[1:])})
		case rest[0] == kindLink && deleted < contentBefore:
			content.Names = append(content.Names, &wire.DeletedName{Repo: string(repo), Blob: string(formatDigest(rest[1:]))})
		case rest[0] == kindManifest && deleted < contentBefore:
			content.Names = append(content.Names, &wire.DeletedName{Repo: string(repo), Digest: string(formatDigest(rest[1:]))})
		}
	}
	ops = slices.DeleteFunc([]*wire.Forget{content, tags}, func(op *wire.Forget) bool { return len(op.Names) == 0 })
	return ops, next, errors.Join(err, it.Close())
}

// SumDeleted returns the size of the blobs that deletions keep without a link in their repository, and
// the time of the latest deletion that can be undone, or the zero time.
func (v *TagView) SumDeleted() (size int64, latest time.Time, err error) {
	isCounted := map[rawDigest]bool{}
	err = scanPrefix(v.snapshot, []byte{keyDeleted}, func(key, value []byte) (bool, error) {
		repo, rest, _ := bytes.Cut(key, []byte{0})
		if len(rest) == 0 || rest[0] == kindTag {
			return true, nil
		}
		if isPushedAgain, err := get(v.snapshot, repoKey(string(repo), rest[0], string(rest[1:])), nil); isPushedAgain || err != nil {
			return true, err
		}
		deleted, blobs, err := decodeHeldBlobs(rest[0], rawDigest(rest[1:]), value)
		if err != nil {
			return false, err
		}
		if at := fromLogTime(deleted); at.After(latest) {
			latest = at
		}
		for _, b := range blobs {
			if isLinked, err := get(v.snapshot, repoKey(string(repo), kindLink, string(b.digest)), nil); err != nil {
				return false, err
			} else if !isLinked && !isCounted[b.digest] {
				size += b.size
				isCounted[b.digest] = true
			}
		}
		return true, nil
	})
	return size, latest, err
}

// decodeHeldBlobs returns the time and the blobs in the record of the deleted manifest or blob d.
func decodeHeldBlobs(kind byte, d rawDigest, value []byte) (deleted int64, _ []heldBlob, _ error) {
	if kind == kindLink {
		record, err := decodeDeletedBlob(value)
		return record.deleted, []heldBlob{{d, record.size}}, err
	}
	record, err := decodeDeletedManifest(value)
	return record.deleted, record.blobs, err
}
