package state

import (
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Level 2 adds two indexes: untagged manifests with their age, and manifests whose body is a blob. A
// level 1 member does not write them, so no member does while one remains; this keeps all replicas
// byte-identical. The entry that upgrades the last member builds the indexes. They stay complete,
// because no member of a lower level can join afterwards.

// updateFeatureLevel recomputes the mesh's level after a membership change, and writes the records
// that a newly reached level requires.
func (t *tx) updateFeatureLevel() error {
	r, err := loadRoster(t.batch)
	if err != nil {
		return err
	}
	was := t.level
	t.level = r.minLevel()
	if was < LevelHistory && t.level >= LevelHistory {
		if err := t.batch.Set([]byte{keyHistoryStart}, encodeTime(t.progress.now), nil); err != nil {
			return err
		}
	}
	if was < LevelLifecycle && t.level >= LevelLifecycle {
		if err := t.restartPulls(); err != nil {
			return err
		}
	}
	if was >= LevelHealing || t.level < LevelHealing {
		return nil
	}
	return walkRepos(t.batch, nil, string(kindManifest), func(e repoEntry) (bool, error) {
		m, err := decodeManifest(e.value)
		if err != nil {
			return false, err
		}
		if !m.inline {
			if err := t.indexBodyBlob(e.repo, e.digest, m.size); err != nil {
				return false, err
			}
		}
		return true, t.indexIfUntagged(e.repo, e.digest)
	})
}

// indexManifest updates the body-blob and untagged indexes for a pushed manifest. Pushing an untagged
// manifest again resets its age, because a running push is about to reference it.
func (t *tx) indexManifest(op *wire.Manifest, d rawDigest, m manifestRecord, known bool) error {
	if t.level < LevelHealing {
		return nil
	}
	switch {
	case !m.inline:
		if err := t.indexBodyBlob(op.Repo, d, m.size); err != nil {
			return err
		}
	case known: // an earlier push may have stored the body as a blob
		if err := t.unindexBodyBlob(op.Repo, d); err != nil {
			return err
		}
	}
	switch {
	case len(op.Tags) == 0:
		return t.indexIfUntagged(op.Repo, d)
	case known:
		return t.deleteKeys(untaggedKey(op.Repo, d))
	}
	return nil
}

// indexIfUntagged adds a manifest to the untagged index at the current log time, unless it has a
// tag.
func (t *tx) indexIfUntagged(repo string, d rawDigest) error {
	if t.level < LevelHealing {
		return nil
	}
	tagged, err := hasKeyWithPrefix(t.batch, repoKey(repo, kindManifestTag, string(d)))
	if tagged || err != nil {
		return err
	}
	return t.batch.Set(untaggedKey(repo, d), encodeTime(t.progress.now), nil)
}

// advanceUntaggedSince moves an untagged manifest's timestamp forward to since. It never moves it
// back.
func (t *tx) advanceUntaggedSince(repo string, d rawDigest, since int64) error {
	was, untagged, err := untaggedSince(t.batch, repo, d)
	if !untagged || err != nil || was >= since {
		return err
	}
	return t.batch.Set(untaggedKey(repo, d), encodeTime(since), nil)
}

// unindexManifest removes a deleted manifest from the indexes that exist from feature level
// LevelHealing on.
func (t *tx) unindexManifest(repo string, d rawDigest, old manifestInfo) error {
	if t.level < LevelHealing {
		return nil
	}
	if !old.inline {
		if err := t.unindexBodyBlob(repo, d); err != nil {
			return err
		}
	}
	return t.deleteKeys(untaggedKey(repo, d))
}

// indexBodyBlob records that the body of manifest d is stored as a blob, which some member must
// hold.
func (t *tx) indexBodyBlob(repo string, d rawDigest, size int64) error {
	return t.batch.Set(bodyBlobKey(d, repo), linkRecord{size: size, lastUsed: t.progress.now}.encode(), nil)
}

func (t *tx) unindexBodyBlob(repo string, d rawDigest) error {
	if err := t.deleteKeys(bodyBlobKey(d, repo)); err != nil {
		return err
	}
	return t.releaseBlob(d)
}
