package state

import (
	"bytes"
	"slices"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// applyAddReferences adds blob references to stored manifests. The added references protect blobs from expiry
// like any other.
func (t *tx) applyAddReferences(op *wire.Amend) (decision, error) {
	all := make([]amendment, len(op.Manifests))
	for i, m := range op.Manifests {
		if !isValidName(m.Repo, maxRepoLen) {
			return decision{verdict: badName}, nil
		}
		d, ok := parseDigest(m.Digest)
		all[i].repoDigest = repoDigest{m.Repo, d}
		for j := 0; j < len(m.Blobs) && ok; j++ {
			var blob rawDigest
			blob, ok = parseDigest(m.Blobs[j])
			all[i].blobs = append(all[i].blobs, blob)
		}
		if !ok {
			return decision{verdict: badDigest}, nil
		}
	}
	for _, a := range all {
		if err := t.addReferences(a); err != nil {
			return decision{}, err
		}
	}
	if op.Complete {
		return decision{}, t.batch.Set([]byte{keyComplete}, nil, nil)
	}
	return decision{}, nil
}

// amendment lists additional blobs that a stored manifest references.
type amendment struct {
	repoDigest
	blobs []rawDigest
}

// addReferences merges a's blobs into the manifest record and the reference index. It ignores a
// manifest that has been deleted.
func (t *tx) addReferences(a amendment) error {
	key := repoKey(a.repo, kindManifest, string(a.digest))
	var m manifestRecord
	var n manifestRefs
	there, err := get(t.batch, key, func(v []byte) (err error) {
		if m, err = decodeManifest(bytes.Clone(v)); err == nil {
			n, err = decodeManifestRefs(m.refs)
		}
		return err
	})
	if !there || err != nil {
		return err
	}
	n.refs = append(n.refs, a.blobs...)
	slices.Sort(n.refs)
	n.refs = slices.Compact(n.refs)
	m.refs = n.encode()
	if err := t.batch.Set(key, m.encode(), nil); err != nil {
		return err
	}
	for _, blob := range a.blobs {
		if err := t.batch.Set(referenceKey(blob, a.repo, a.digest), nil, nil); err != nil {
			return err
		}
	}
	return nil
}
