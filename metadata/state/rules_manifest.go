package state

import (
	"bytes"
	"crypto/sha256"
	"io"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// applyManifest stores a manifest with its references and tags.
func (t *tx) applyManifest(op *wire.Manifest) (decision, error) {
	d, n, v := parseManifestOp(op)
	if v != accepted {
		return decision{verdict: v}, nil
	}
	if late, err := t.missedDeadline(op.NamedBy); late || err != nil {
		return decision{verdict: deadlineMissed}, err
	}
	tag, err := t.findImmutableConflict(op, d)
	if err != nil {
		return decision{}, err
	}
	if tag != "" {
		return decision{verdict: tagImmutable, tag: tag}, nil
	}
	if moved, err := t.hasTagMoved(op); moved || err != nil {
		return decision{verdict: tagsMismatch}, err
	}
	missing, provisional, err := t.checkManifestLinks(op)
	if err != nil {
		return decision{}, err
	}
	if len(missing) > 0 {
		return decision{verdict: blobsMissing, missing: missing}, nil
	}
	if err := t.makeLinksPermanent(op.Repo, provisional); err != nil {
		return decision{}, err
	}
	m := manifestRecord{
		size: op.Size, mediaType: op.MediaType,
		refs: n.encode(), inline: op.Body != nil, body: op.Body,
	}
	old, known, err := t.mergeExistingManifest(op.Repo, d, &m)
	if err != nil {
		return decision{}, err
	}
	t.newManifests.record(repoDigest{op.Repo, d}, m.size, known)
	if err := t.indexReferences(op, d, n); err != nil {
		return decision{}, err
	}
	if err := t.unindexReferences(op.Repo, d, old, n, t.progress.now); err != nil {
		return decision{}, err
	}
	if err := t.batch.Set(repoKey(op.Repo, kindManifest, string(d)), m.encode(), nil); err != nil {
		return decision{}, err
	}
	for _, tag := range op.Tags {
		if err := t.setTag(op.Repo, tag, stackEntry{digest: d}, t.stampOfCopy(op.TagsSet)); err != nil {
			return decision{}, err
		}
	}
	if op.Body == nil { // the body was just uploaded as a blob, even if an earlier inline body is kept
		if err := t.clearLost(d); err != nil {
			return decision{}, err
		}
	}
	return decision{}, t.indexManifest(op, d, m, known)
}

// parseManifestOp validates op without reading the state, and returns its digest and references.
func parseManifestOp(op *wire.Manifest) (d rawDigest, n manifestRefs, v verdict) {
	if !isValidName(op.Repo, maxRepoLen) {
		return d, n, badName
	}
	for _, tag := range slices.Concat(op.Tags, op.ImmutableTags) {
		if !isValidName(tag, maxTagLen) {
			return d, n, badTag
		}
	}
	if op.Size < 0 {
		return d, n, badSize
	}
	d, ok := parseDigest(op.Digest)
	if op.Subject != "" && ok {
		n.subject, ok = parseDigest(op.Subject)
	}
	for _, list := range [][]string{op.Blobs, op.Children} {
		for i := 0; i < len(list) && ok; i++ {
			var ref rawDigest
			ref, ok = parseDigest(list[i])
			n.refs = append(n.refs, ref)
		}
	}
	if !ok {
		return d, n, badDigest
	}
	slices.Sort(n.refs)
	n.refs = slices.Compact(n.refs)
	return d, n, accepted
}

// findImmutableConflict returns the first immutable tag of op that already points to a manifest
// other than d, or "".
func (t *tx) findImmutableConflict(op *wire.Manifest, d rawDigest) (string, error) {
	for _, tag := range op.ImmutableTags {
		old, has, err := t.getTag(op.Repo, tag)
		if err != nil {
			return "", err
		}
		if has && old != d {
			return tag, nil
		}
	}
	return "", nil
}

// hasTagMoved reports whether op is conditional, and one of its tags no longer points to the
// manifest that op expects.
func (t *tx) hasTagMoved(op *wire.Manifest) (bool, error) {
	if op.MovesFrom == "" {
		return false, nil
	}
	expected, _ := parseDigest(op.MovesFrom)
	for _, tag := range op.Tags {
		if current, has, err := t.getTag(op.Repo, tag); err != nil || !has || current != expected {
			return true, err
		}
	}
	return false, nil
}

// mergeExistingManifest handles a repeated push: if d is already stored with an inline body, m keeps
// that body. It returns the references of the stored manifest, which may differ because the same
// bytes can be pushed with another media type.
func (t *tx) mergeExistingManifest(repo string, d rawDigest, m *manifestRecord) (old manifestRefs, known bool, err error) {
	known, err = get(t.batch, repoKey(repo, kindManifest, string(d)), func(v []byte) error {
		prev, err := decodeManifest(v)
		if err != nil {
			return err
		}
		if !m.inline && prev.inline {
			m.inline = true
			m.body = slices.Clone(prev.body)
		}
		old, err = decodeManifestRefs(prev.refs)
		return err
	})
	return old, known, err
}

// indexReferences writes the index entries of manifest d: for its own digest, its blobs and
// children, and its subject.
func (t *tx) indexReferences(op *wire.Manifest, d rawDigest, n manifestRefs) error {
	if n.subject != "" {
		r := referrerRecord{
			artifactType: op.ArtifactType, mediaType: op.MediaType,
			size: op.Size, annotations: op.Annotations,
		}
		key := repoKey(op.Repo, kindReferrer, string(n.subject), string(d))
		if err := t.batch.Set(key, r.encode(), nil); err != nil {
			return err
		}
	}
	if err := t.batch.Set(referenceKey(d, op.Repo, d), nil, nil); err != nil {
		return err
	}
	for _, ref := range n.refs {
		if err := t.batch.Set(referenceKey(ref, op.Repo, d), nil, nil); err != nil {
			return err
		}
	}
	return nil
}

// unindexReferences removes the index entries for references that are in old but not in n; n is empty when
// manifest d is deleted. It also restarts the expiry clock of what d no longer references. A blob link that
// no other manifest of the repository uses counts as last used now. An untagged child counts as untagged no
// earlier than retainedUntil, the log time until which d retained it.
func (t *tx) unindexReferences(repo string, d rawDigest, old, n manifestRefs, retainedUntil int64) error {
	if old.subject != "" && old.subject != n.subject {
		if err := t.deleteKeys(repoKey(repo, kindReferrer, string(old.subject), string(d))); err != nil {
			return err
		}
	}
	for _, ref := range old.refs {
		if _, still := slices.BinarySearch(n.refs, ref); still || ref == d {
			continue
		}
		if err := t.deleteKeys(referenceKey(ref, repo, d)); err != nil {
			return err
		}
		t.releasedBlobs = append(t.releasedBlobs, ref)
		if err := t.advanceUntaggedSince(repo, ref, retainedUntil); err != nil {
			return err
		}
		l, linked, err := t.getLink(repo, ref)
		if err != nil {
			return err
		}
		if !linked {
			continue
		}
		used, err := hasKeyAfter(t.batch, referenceKey(ref, repo, ""), string(d))
		if !used && err == nil {
			used, err = hasKeyWithPrefix(t.batch, referenceKey(ref, repo, ""))
		}
		if err != nil {
			return err
		}
		if used {
			continue
		}
		l.lastUsed = t.progress.now
		if err := t.setLink(repo, ref, l); err != nil {
			return err
		}
	}
	return nil
}

// setTag points tag at the manifest of move, and records the change. copied is the stamp of a tag that is a copy of an
// earlier one, and zero for any other.
func (t *tx) setTag(repo, tag string, move stackEntry, copied tagStamp) error {
	d := move.digest
	old, had, err := t.getTag(repo, tag)
	if err != nil {
		return err
	}
	if err := t.writeTagStamp(repo, tag, d, copied); err != nil || old == d { // the history has only moves
		return err
	}
	if err := t.pushTagStack(repo, tag, old, move); err != nil {
		return err
	}
	if had {
		if err := t.deleteTag(repo, tag, old); err != nil {
			return err
		}
	}
	if err := t.batch.Set(repoKey(repo, kindTag, tag), []byte(d), nil); err != nil {
		return err
	}
	return t.recordChange(changeRecord{kind: TagSet, isCopy: copied.at != 0, repo: repo, current: d, previous: old, tags: []string{tag}})
}

func (t *tx) getTag(repo, tag string) (d rawDigest, ok bool, err error) {
	ok, err = get(t.batch, repoKey(repo, kindTag, tag), func(v []byte) error {
		d = rawDigest(v)
		return nil
	})
	return d, ok, err
}

// applyUntag deletes a tag but not its manifest.
func (t *tx) applyUntag(op *wire.Untag) (decision, error) {
	if !isValidName(op.Repo, maxRepoLen) {
		return decision{verdict: badName}, nil
	}
	if !isValidName(op.Tag, maxTagLen) {
		return decision{verdict: badTag}, nil
	}
	d, ok, err := t.getTag(op.Repo, op.Tag)
	if err != nil {
		return decision{}, err
	}
	if !ok {
		return decision{verdict: manifestUnknown}, nil
	}
	return decision{}, t.deleteTagWithHistory(op.Repo, op.Tag, d)
}

// deleteTagWithHistory removes tag from manifest d, and records the removal in the history.
func (t *tx) deleteTagWithHistory(repo, tag string, d rawDigest) error {
	if err := t.recordTagRemoved(repo, tag, d); err != nil {
		return err
	}
	return t.deleteTag(repo, tag, d)
}

// deleteTag removes tag from manifest d, and indexes d as untagged if that was its last tag.
func (t *tx) deleteTag(repo, tag string, d rawDigest) error {
	if err := t.deleteKeys(repoKey(repo, kindTag, tag), repoKey(repo, kindManifestTag, string(d), tag)); err != nil {
		return err
	}
	return t.indexIfUntagged(repo, d)
}

// applyDeleteManifest deletes a manifest and all its tags from a repository.
func (t *tx) applyDeleteManifest(op *wire.Unmanifest) (decision, error) {
	if !isValidName(op.Repo, maxRepoLen) {
		return decision{verdict: badName}, nil
	}
	d, ok := parseDigest(op.Digest)
	if !ok {
		return decision{verdict: badDigest}, nil
	}
	old, ok, err := getManifestInfo(t.batch, op.Repo, d)
	if err != nil {
		return decision{}, err
	}
	if !ok {
		return decision{verdict: manifestUnknown}, nil
	}
	if op.Tags != nil {
		tags, err := listManifestTags(t.batch, op.Repo, d)
		if err != nil || !bytes.Equal(op.Tags, SumTags(tags)) {
			return decision{verdict: tagsMismatch}, err
		}
	}
	if err := t.recordManifestDeleted(op.Repo, d, op.Final); err != nil {
		return decision{}, err
	}
	if err := t.deleteManifest(op.Repo, d, old, t.progress.now); err != nil || !op.Final {
		return decision{}, err
	}
	return decision{}, t.trimForgottenTags(op.Repo) // it may have had the last tag, and no Forget follows
}

// listManifestTags returns the tags that point to manifest d, in byte order.
func listManifestTags(r pebble.Reader, repo string, d rawDigest) (tags []string, err error) {
	err = scanPrefix(r, repoKey(repo, kindManifestTag, string(d)), func(tag, _ []byte) (bool, error) {
		tags = append(tags, string(tag))
		return true, nil
	})
	return tags, err
}

// SumTags returns a fixed-size hash of tags, which must be in byte order.
func SumTags(tags []string) []byte {
	h := sha256.New()
	for _, tag := range tags {
		io.WriteString(h, tag)
		h.Write([]byte{0})
	}
	return h.Sum(nil)
}

// manifestInfo is the part of a stored manifest that the rules need.
type manifestInfo struct {
	manifestRefs
	inline bool
}

func getManifestInfo(r pebble.Reader, repo string, d rawDigest) (s manifestInfo, ok bool, err error) {
	ok, err = get(r, repoKey(repo, kindManifest, string(d)), func(v []byte) error {
		m, err := decodeManifest(v)
		if err == nil {
			s.inline = m.inline
			s.manifestRefs, err = decodeManifestRefs(m.refs)
		}
		return err
	})
	return s, ok, err
}

// deleteManifest deletes a manifest with its tags and index entries. Its untagged children start to age no
// earlier than the log time retainedUntil.
func (t *tx) deleteManifest(repo string, d rawDigest, old manifestInfo, retainedUntil int64) error {
	tags, err := listManifestTags(t.batch, repo, d)
	if err != nil {
		return err
	}
	gone := [][]byte{repoKey(repo, kindManifest, string(d)), referenceKey(d, repo, d)}
	if t.level >= LevelLifecycle {
		gone = append(gone, useKey(repo, d))
	}
	for _, tag := range tags {
		gone = append(gone, repoKey(repo, kindTag, tag), repoKey(repo, kindManifestTag, string(d), tag))
	}
	if err := t.deleteKeys(gone...); err != nil {
		return err
	}
	t.releasedBlobs = append(t.releasedBlobs, d)
	for _, tag := range tags {
		if err := t.pruneTagStack(repo, tag); err != nil {
			return err
		}
	}
	if err := t.unindexManifest(repo, d, old); err != nil {
		return err
	}
	return t.unindexReferences(repo, d, old.manifestRefs, manifestRefs{}, retainedUntil)
}
