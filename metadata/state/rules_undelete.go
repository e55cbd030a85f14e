package state

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// From level 8 on, a deleted manifest, tag or blob leaves a record outside its repository. No read of the registry
// sees these records. A record keeps its blobs wanted, so they outlast their links until the leader
// proposes to forget it.

// deletedTag is the last deletion of a tag.
type deletedTag struct {
	deleted int64 // log time
	digest  rawDigest
	stamp   tagStamp // as it was before the deletion
}

func (d deletedTag) encode() []byte {
	return append(appendString(encodeTime(d.deleted), d.digest), d.stamp.encode()...)
}

func decodeDeletedTag(b []byte) (d deletedTag, err error) {
	f := recordReader{b: b}
	d.deleted, d.digest = f.readInt(), rawDigest(f.readBytes())
	d.stamp, err = decodeTagStamp(f.b)
	return d, errors.Join(f.err(), err)
}

// deletedBlob is the last deletion of a blob by a client.
type deletedBlob struct {
	deleted int64 // log time
	size    int64
}

func (d deletedBlob) encode() []byte {
	return binary.AppendUvarint(encodeTime(d.deleted), uint64(d.size))
}

func decodeDeletedBlob(b []byte) (deletedBlob, error) {
	f := recordReader{b: b}
	d := deletedBlob{deleted: f.readInt(), size: f.readInt()}
	return d, f.err()
}

// heldBlob is a blob that the record of a deletion keeps.
type heldBlob struct {
	digest rawDigest
	size   int64
}

// deletedManifest is all that is needed to store a deleted manifest again.
type deletedManifest struct {
	deleted  int64  // log time
	pulled   int64  // see useRecord
	manifest []byte // an encoded manifestRecord
	referrer []byte // an encoded referrerRecord, if the manifest has a subject
	blobs    []heldBlob
}

func (m deletedManifest) encode() []byte {
	b := binary.AppendUvarint(encodeTime(m.deleted), uint64(m.pulled))
	b = appendString(appendString(b, m.manifest), m.referrer)
	for _, blob := range m.blobs {
		b = binary.AppendUvarint(appendString(b, blob.digest), uint64(blob.size))
	}
	return b
}

// decodeDeletedManifest decodes a record. The result does not alias b.
func decodeDeletedManifest(b []byte) (deletedManifest, error) {
	f := recordReader{b: slices.Clone(b)}
	m := deletedManifest{deleted: f.readInt(), pulled: f.readInt(), manifest: f.readBytes(), referrer: f.readBytes()}
	for len(f.b) > 0 {
		m.blobs = append(m.blobs, heldBlob{rawDigest(f.readBytes()), f.readInt()})
	}
	return m, f.err()
}

func getDeletedManifest(r pebble.Reader, repo string, d rawDigest) (m deletedManifest, ok bool, err error) {
	ok, err = get(r, deletedKey(repo, kindManifest, string(d)), func(v []byte) (err error) {
		m, err = decodeDeletedManifest(v)
		return err
	})
	return m, ok, err
}

func getDeletedTag(r pebble.Reader, repo, tag string) (d deletedTag, ok bool, err error) {
	ok, err = get(r, deletedKey(repo, kindTag, tag), func(v []byte) (err error) {
		d, err = decodeDeletedTag(v)
		return err
	})
	return d, ok, err
}

func getDeletedBlob(r pebble.Reader, repo string, d rawDigest) (b deletedBlob, ok bool, err error) {
	ok, err = get(r, deletedKey(repo, kindLink, string(d)), func(v []byte) (err error) {
		b, err = decodeDeletedBlob(v)
		return err
	})
	return b, ok, err
}

// keepDeletedBlob writes the record of a blob that the current entry is about to unlink. A provisional link gets
// none, because its blob is a cache. Nor does a lost blob, which would go on counting as lost.
func (t *tx) keepDeletedBlob(repo string, d rawDigest, link linkRecord) error {
	if lost, err := isLost(t.batch, d); err != nil {
		return err
	} else if lost || link.kind == LinkProvisional {
		return t.forgetBlob(repo, d) // of an earlier deletion
	}
	return errors.Join(
		t.batch.Set(heldBlobKey(d, repo, ""), linkRecord{size: link.size, lastUsed: t.progress.now}.encode(), nil),
		t.batch.Set(deletedKey(repo, kindLink, string(d)), deletedBlob{deleted: t.progress.now, size: link.size}.encode(), nil),
	)
}

// keepDeletedTag writes the record of a tag of d that the current entry is about to delete.
func (t *tx) keepDeletedTag(repo, tag string, d rawDigest) error {
	if t.level < LevelLifecycle {
		return nil
	}
	record := deletedTag{deleted: t.progress.now, digest: d}
	_, err := get(t.batch, repoKey(repo, kindManifestTag, string(d), tag), func(stamp []byte) (err error) {
		if len(stamp) == 0 {
			record.stamp.at, err = readHistoryStart(t.batch)
		} else {
			record.stamp, err = decodeTagStamp(stamp)
		}
		return err
	})
	if err != nil {
		return err
	}
	return t.batch.Set(deletedKey(repo, kindTag, tag), record.encode(), nil)
}

// keepDeletedManifest writes the records of a manifest, and of its tags, that the current entry is about to
// delete. Provisional links are left out, because their blobs are a cache.
func (t *tx) keepDeletedManifest(repo string, d rawDigest, tags []string) error {
	if t.level < LevelLifecycle {
		return nil
	}
	use, err := getUse(t.batch, repo, d)
	if err != nil {
		return err
	}
	record := deletedManifest{deleted: t.progress.now, pulled: use.pulled}
	var refs manifestRefs
	if _, err := get(t.batch, repoKey(repo, kindManifest, string(d)), func(v []byte) error {
		m, err := decodeManifest(v)
		if err != nil {
			return err
		}
		record.manifest = slices.Clone(v)
		if !m.inline {
			record.blobs = append(record.blobs, heldBlob{d, m.size})
		}
		refs, err = decodeManifestRefs(m.refs)
		return err
	}); err != nil {
		return err
	}
	if refs.subject != "" {
		if _, err := get(t.batch, repoKey(repo, kindReferrer, string(refs.subject), string(d)), func(v []byte) error {
			record.referrer = slices.Clone(v)
			return nil
		}); err != nil {
			return err
		}
	}
	for _, ref := range refs.refs {
		if link, isLinked, err := t.getLink(repo, ref); err != nil {
			return err
		} else if isLinked && link.kind != LinkProvisional && ref != d {
			record.blobs = append(record.blobs, heldBlob{ref, link.size})
		}
	}
	for _, tag := range tags {
		if err := t.keepDeletedTag(repo, tag, d); err != nil {
			return err
		}
	}
	return t.writeDeletedManifest(repo, d, record)
}

// writeDeletedManifest stores a record and its index entries, in place of those of an earlier deletion.
func (t *tx) writeDeletedManifest(repo string, d rawDigest, record deletedManifest) error {
	earlier, exists, err := getDeletedManifest(t.batch, repo, d)
	if err == nil && exists {
		err = t.forgetManifest(repo, d, earlier)
	}
	if err != nil {
		return err
	}
	for _, b := range record.blobs {
		if err := t.batch.Set(heldBlobKey(b.digest, repo, d), linkRecord{size: b.size, lastUsed: t.progress.now}.encode(), nil); err != nil {
			return err
		}
	}
	return t.batch.Set(deletedKey(repo, kindManifest, string(d)), record.encode(), nil)
}

// forgetManifest deletes the record of a deleted manifest, and releases its blobs.
func (t *tx) forgetManifest(repo string, d rawDigest, record deletedManifest) error {
	for _, b := range record.blobs {
		if err := t.releaseHeldBlob(b.digest, repo, d); err != nil {
			return err
		}
	}
	return t.deleteKeys(deletedKey(repo, kindManifest, string(d)))
}

// forgetBlob deletes the record of a deleted blob, and releases the blob.
func (t *tx) forgetBlob(repo string, d rawDigest) error {
	return errors.Join(t.releaseHeldBlob(d, repo, ""), t.deleteKeys(deletedKey(repo, kindLink, string(d))))
}

func (t *tx) releaseHeldBlob(d rawDigest, repo string, manifest rawDigest) error {
	t.changedBlobs = append(t.changedBlobs, formatDigest([]byte(d)))
	return errors.Join(t.deleteKeys(heldBlobKey(d, repo, manifest)), t.releaseBlob(d))
}

// applyForget deletes the records of deletions that happened before op.Before.
func (t *tx) applyForget(op *wire.Forget) (decision, error) {
	if len(op.Names) > MaxDeletedAtOnce {
		return decision{verdict: badRequest}, nil
	}
	var withTags []string
	for _, name := range op.Names {
		if err := t.forgetName(name, op.Before); err != nil {
			return decision{}, err
		}
		if name.Tag != "" {
			withTags = append(withTags, name.Repo)
		}
	}
	for _, repo := range slices.Compact(withTags) { // FindForgettable lists the names by repository
		if err := t.trimForgottenTags(repo); err != nil {
			return decision{}, err
		}
	}
	return decision{}, nil
}

func (t *tx) forgetName(name *wire.DeletedName, before int64) error {
	if d, isBlob := parseDigest(name.Blob); isBlob {
		if record, ok, err := getDeletedBlob(t.batch, name.Repo, d); !ok || err != nil || record.deleted >= before {
			return err
		}
		return t.forgetBlob(name.Repo, d)
	}
	d, isManifest := parseDigest(name.Digest)
	if !isManifest {
		record, ok, err := getDeletedTag(t.batch, name.Repo, name.Tag)
		if !ok || err != nil || record.deleted >= before {
			return err
		}
		if err := t.recordForgottenTag(name.Repo, name.Tag, record); err != nil {
			return err
		}
		return errors.Join(t.deleteKeys(deletedKey(name.Repo, kindTag, name.Tag)), t.pruneTagStack(name.Repo, name.Tag))
	}
	record, ok, err := getDeletedManifest(t.batch, name.Repo, d)
	if !ok || err != nil || record.deleted >= before {
		return err
	}
	return t.forgetManifest(name.Repo, d, record)
}

// undeletion is a wire.Undelete whose records have been read and checked.
type undeletion struct {
	digests   []rawDigest
	manifests map[rawDigest]deletedManifest
	tags      []deletedTag // in the order of the operation's tags
	blobs     []heldBlob
}

// applyUndelete stores deleted manifests again, links the blobs, and sets deleted tags with their old times.
func (t *tx) applyUndelete(op *wire.Undelete) (decision, error) {
	u, outcome, err := t.checkUndelete(op)
	if err != nil || outcome.verdict != accepted {
		return outcome, err
	}
	for _, d := range u.digests {
		if err := t.relinkBlobs(op.Repo, d, u.manifests[d].blobs); err != nil {
			return decision{}, err
		}
	}
	if err := t.relinkBlobs(op.Repo, "", u.blobs); op.OnlyLinks || err != nil {
		return decision{}, err
	}
	for _, b := range u.blobs {
		if err := t.forgetBlob(op.Repo, b.digest); err != nil {
			return decision{}, err
		}
	}
	for _, d := range u.digests {
		if err := t.restoreManifest(op.Repo, d, u.manifests[d]); err != nil {
			return decision{}, err
		}
	}
	for i, tag := range u.tags {
		name := op.Tags[i].Tag
		err := t.setTag(op.Repo, name, stackEntry{digest: tag.digest}, tag.stamp)
		err = errors.Join(err, t.deleteKeys(untaggedKey(op.Repo, tag.digest), deletedKey(op.Repo, kindTag, name)))
		if err != nil {
			return decision{}, err
		}
		t.storedManifests = append(t.storedManifests, manifestEvent{op.Repo, op.Tags[i].Digest})
	}
	return decision{}, nil
}

// checkUndelete reads the records of op, and decides whether it may be applied. It writes nothing.
func (t *tx) checkUndelete(op *wire.Undelete) (u undeletion, _ decision, _ error) {
	if !isValidName(op.Repo, maxRepoLen) {
		return u, decision{verdict: badName}, nil
	}
	if n := len(op.Manifests) + len(op.Tags) + len(op.Blobs); n == 0 || n > MaxDeletedAtOnce {
		return u, decision{verdict: badRequest}, nil
	}
	u.manifests = map[rawDigest]deletedManifest{}
	for _, text := range op.Manifests {
		d, ok := parseDigest(text)
		if _, isRepeated := u.manifests[d]; !ok || isRepeated {
			return u, decision{verdict: badDigest}, nil
		}
		record, ok, err := getDeletedManifest(t.batch, op.Repo, d)
		if !ok || err != nil {
			return u, decision{verdict: manifestUnknown}, err
		}
		for _, b := range record.blobs {
			if lost, err := isLost(t.batch, b.digest); lost || err != nil {
				return u, decision{verdict: blobsMissing, missing: []rawDigest{b.digest}}, err
			}
		}
		u.digests = append(u.digests, d)
		u.manifests[d] = record
	}
	for _, tag := range op.Tags {
		record, ok, err := getDeletedTag(t.batch, op.Repo, tag.Tag)
		if err != nil {
			return u, decision{}, err
		}
		_, isSet, err := t.getTag(op.Repo, tag.Tag)
		if d, _ := parseDigest(tag.Digest); !ok || isSet || d != record.digest || err != nil {
			return u, decision{verdict: tagsMismatch}, err
		}
		if _, returns := u.manifests[record.digest]; !returns {
			if exists, err := get(t.batch, repoKey(op.Repo, kindManifest, string(record.digest)), nil); !exists || err != nil {
				return u, decision{verdict: manifestUnknown}, err
			}
		}
		u.tags = append(u.tags, record)
	}
	blobs, outcome, err := t.checkDeletedBlobs(op)
	u.blobs = blobs
	return u, outcome, err
}

func (t *tx) checkDeletedBlobs(op *wire.Undelete) (blobs []heldBlob, _ decision, _ error) {
	for _, text := range op.Blobs {
		d, _ := parseDigest(text) // an invalid digest has no record
		record, ok, err := getDeletedBlob(t.batch, op.Repo, d)
		if !ok || err != nil {
			return nil, decision{verdict: blobUnknown}, err
		}
		if lost, err := isLost(t.batch, d); lost || err != nil {
			return nil, decision{verdict: blobsMissing, missing: []rawDigest{d}}, err
		}
		blobs = append(blobs, heldBlob{d, record.size})
	}
	return blobs, decision{}, nil
}

// relinkBlobs links the blobs, except the body of the deleted manifest d, which may be empty.
func (t *tx) relinkBlobs(repo string, d rawDigest, blobs []heldBlob) error {
	for _, b := range blobs {
		if b.digest == d {
			continue
		}
		link := &wire.Link{Repo: repo, Digest: string(formatDigest([]byte(b.digest))), Size: b.size}
		if _, err := t.execute(&wire.Command{Op: &wire.Command_Link{Link: link}}); err != nil {
			return err
		}
	}
	return nil
}

// restoreManifest stores a deleted manifest as a push by digest would, and deletes its record.
func (t *tx) restoreManifest(repo string, d rawDigest, record deletedManifest) error {
	push, err := decodeAsPush(d, record.manifest)
	if err == nil && push.Subject != "" {
		err = addReferrerFields(push, record.referrer)
	}
	if err != nil {
		return err
	}
	push.Repo = repo
	if _, err := t.execute(&wire.Command{Op: &wire.Command_Manifest{Manifest: push}}); err != nil {
		return err
	}
	return errors.Join(t.advanceUse(repo, d, useRecord{pulled: record.pulled, copied: t.progress.now}), t.forgetManifest(repo, d, record))
}
