package state

import (
	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// A blob is lost when no member holds its bytes. Its links and manifests remain, but reads ignore
// them until a client pushes the blob again or a member finds a copy.

// applyLost marks a blob as lost, or clears the mark. Marking is rejected if the blob was used after
// the search for it began, if the bucket has it, or if no link or manifest needs it.
func (t *tx) applyLost(op *wire.Lost) (decision, error) {
	d, ok := parseDigest(op.Digest)
	if !ok {
		return decision{verdict: badDigest}, nil
	}
	if op.Found {
		return decision{}, t.clearLost(d)
	}
	_, isSaved, err := getBucketMark(t.batch, d)
	if err != nil {
		return decision{}, err
	}
	used, wanted, err := t.blobLastUsed(d)
	switch {
	case err != nil:
		return decision{}, err
	case !wanted:
		return decision{verdict: blobUnknown}, nil
	case used >= op.Since, isSaved:
		return decision{verdict: usedSince}, nil
	}
	already, err := isLost(t.batch, d)
	if already || err != nil {
		return decision{}, err
	}
	return decision{}, t.batch.Set(lostKey(d), encodeTime(t.progress.now), nil)
}

// blobLastUsed returns the latest log time at which d was linked, or pushed as a manifest body.
// wanted reports whether any such use exists, in which case some member must hold the blob.
func (t *tx) blobLastUsed(d rawDigest) (used int64, wanted bool, err error) {
	err = scanPrefix(t.batch, linkIndexKey(d, ""), func(repo, _ []byte) (bool, error) {
		l, ok, err := t.getLink(string(repo), d)
		used = max(used, l.lastUsed)
		wanted = wanted || ok
		return true, err
	})
	if err != nil {
		return 0, false, err
	}
	err = scanPrefix(t.batch, bodyBlobKey(d, ""), func(_, v []byte) (bool, error) {
		l, err := decodeLink(v)
		used = max(used, l.lastUsed)
		wanted = true
		return true, err
	})
	return used, wanted, err
}

func isLost(r pebble.Reader, d rawDigest) (bool, error) { return get(r, lostKey(d), nil) }

// clearLost removes the lost mark from a blob that is available again.
func (t *tx) clearLost(d rawDigest) error {
	lost, err := isLost(t.batch, d)
	if !lost || err != nil {
		return err
	}
	return t.deleteKeys(lostKey(d))
}

// releaseBlob keeps the marks of d from outliving its last use. Call it after deleting a link or a manifest body.
func (t *tx) releaseBlob(d rawDigest) error {
	t.releasedBlobs = append(t.releasedBlobs, d)

	isMarked, err := isLost(t.batch, d)
	if !isMarked {
		return err
	}
	isWanted, err := t.isWanted(d)
	if isWanted || err != nil {
		return err
	}
	return t.deleteKeys(lostKey(d))
}

func (t *tx) isWanted(d rawDigest) (bool, error) {
	isLinked, err := hasKeyWithPrefix(t.batch, linkIndexKey(d, ""))
	if isLinked || err != nil {
		return isLinked, err
	}
	return hasKeyWithPrefix(t.batch, bodyBlobKey(d, ""))
}
