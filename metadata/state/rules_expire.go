package state

import (
	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// applyExpire deletes expired links and untagged manifests. It checks each again, because it may
// have been used since the proposer selected it.
func (t *tx) applyExpire(op *wire.Expire) (decision, error) {
	links, v := parseRepoDigests(op.Links)
	if v != accepted {
		return decision{verdict: v}, nil
	}
	manifests, v := parseRepoDigests(op.Manifests)
	if v != accepted {
		return decision{verdict: v}, nil
	}
	if same, err := areSettingsUnchanged(t.batch, op.Settings); !same || err != nil {
		return decision{verdict: revisionMismatch}, err
	}
	var expired int64
	for _, l := range links {
		deleted, err := t.expireLink(l.repo, l.digest, op.LinksBefore)
		if err != nil {
			return decision{}, err
		}
		if deleted {
			expired++
		}
	}
	for i, m := range manifests {
		var tags []string
		if op.Settings != nil {
			tags = op.Manifests[i].AttachmentTags
		}
		deleted, err := t.expireManifest(m.repo, m.digest, op.UntaggedBefore, tags)
		if err != nil {
			return decision{}, err
		}
		if deleted {
			expired++
		}
	}
	return decision{size: expired}, t.invalidateDeadlinesUpTo(op.Fence)
}

// repoDigest identifies a link or manifest by repository and digest.
type repoDigest struct {
	repo   string
	digest rawDigest
}

func parseRepoDigests(all []*wire.Name) ([]repoDigest, verdict) {
	names := make([]repoDigest, len(all))
	for i, n := range all {
		d, ok := parseDigest(n.Digest)
		if !ok {
			return nil, badDigest
		}
		if !isValidName(n.Repo, maxRepoLen) {
			return nil, badName
		}
		names[i] = repoDigest{n.Repo, d}
	}
	return names, accepted
}

// expireLink deletes a link if it has expired, and reports whether it did.
func (t *tx) expireLink(repo string, d rawDigest, before int64) (bool, error) {
	l, ok, err := t.getLink(repo, d)
	if !ok || err != nil {
		return false, err
	}
	idle, err := isLinkExpired(t.batch, repo, d, l, before)
	if !idle || err != nil {
		return false, err
	}
	return true, t.deleteLink(repo, d)
}

// isLinkExpired reports whether a link was last used before the cutoff and no manifest of its
// repository references it.
func isLinkExpired(r pebble.Reader, repo string, d rawDigest, l linkRecord, before int64) (bool, error) {
	if l.lastUsed >= before {
		return false, nil
	}
	named, err := hasKeyWithPrefix(r, referenceKey(d, repo, ""))
	return !named, err
}

// expireManifest deletes an untagged manifest if it has expired, together with any of attachmentTags that
// exist. It reports whether it deleted the manifest.
func (t *tx) expireManifest(repo string, d rawDigest, before int64, attachmentTags []string) (bool, error) {
	since, ok, err := untaggedSince(t.batch, repo, d)
	if !ok || err != nil {
		return false, err
	}
	m, idle, err := isManifestExpired(t.batch, repo, d, since, before)
	if !idle || err != nil {
		return false, err
	}
	for _, tag := range attachmentTags {
		if err := t.expireAttachmentTag(repo, tag, since); err != nil {
			return false, err
		}
	}
	if t.level >= LevelLifecycle {
		if err := t.recordManifestDeleted(repo, d, false); err != nil {
			return false, err
		}
	}
	return true, t.deleteManifest(repo, d, m, since)
}

// expireAttachmentTag removes an attachment tag of an expired image, if the tag exists. If the attachment has
// no other tag, it counts as untagged since the same time as the image, so that it does not wait for a second
// retention period.
func (t *tx) expireAttachmentTag(repo, tag string, since int64) error {
	d, ok, err := t.getTag(repo, tag)
	if !ok || err != nil {
		return err
	}
	if err := t.deleteTagWithHistory(repo, tag, d); err != nil {
		return err
	}
	t.linkEvents = append(t.linkEvents, linkEvent{repo: repo})
	if _, isUntagged, err := untaggedSince(t.batch, repo, d); !isUntagged || err != nil {
		return err
	}
	return t.batch.Set(untaggedKey(repo, d), encodeTime(since), nil)
}

// isManifestExpired reports whether a manifest, untagged since the given log time, may be deleted. That
// requires a positive cutoff with since < before. A manifest is kept if it has a tag or a parent index, or if
// its subject exists, as for a signature.
func isManifestExpired(r pebble.Reader, repo string, d rawDigest, since, before int64) (m manifestInfo, idle bool, err error) {
	if before <= 0 || since >= before {
		return m, false, nil
	}
	// The untagged index implies this, but check again: a tag must never lose its manifest.
	tagged, err := hasKeyWithPrefix(r, repoKey(repo, kindManifestTag, string(d)))
	if tagged || err != nil {
		return m, false, err
	}
	parent, err := hasParent(r, repo, d)
	if parent || err != nil {
		return m, false, err
	}
	m, ok, err := getManifestInfo(r, repo, d)
	if !ok || err != nil || m.subject == "" {
		return m, ok, err
	}
	refers, err := get(r, repoKey(repo, kindManifest, string(m.subject)), nil)
	return m, !refers, err
}

// hasParent reports whether another manifest of repo references d.
func hasParent(r pebble.Reader, repo string, d rawDigest) (other bool, err error) {
	err = scanPrefix(r, referenceKey(d, repo, ""), func(manifest, _ []byte) (bool, error) {
		other = string(manifest) != string(d)
		return !other, nil
	})
	return other, err
}

// retentionCheck decides whether retention still keeps a manifest. It follows parents and subjects
// recursively, because a manifest kept only by an untagged index expires with that index.
type retentionCheck struct {
	r      pebble.Reader
	repo   string
	cutoff int64 // log time; manifests that had a tag at or after it are retained
	budget int   // number of manifests that may still be visited
}

// maxRetentionChecks limits the manifests that a retentionCheck visits. At the limit the manifest
// counts as retained, because a pull of a tagged image must not fail.
const maxRetentionChecks = 100

// isStale reports whether the existing manifest d has been untagged since before the cutoff, and has
// no retained parent or subject.
func (f *retentionCheck) isStale(d rawDigest) (bool, error) {
	since, untagged, err := untaggedSince(f.r, f.repo, d)
	if !untagged || since >= f.cutoff || err != nil {
		return false, err
	}
	stale := true
	err = scanPrefix(f.r, referenceKey(d, f.repo, ""), func(manifest, _ []byte) (bool, error) {
		if other := rawDigest(manifest); other != d {
			kept, err := f.isRetained(other)
			stale = !kept
			return stale, err
		}
		return true, nil
	})
	if err != nil || !stale {
		return false, err
	}
	m, ok, err := getManifestInfo(f.r, f.repo, d)
	if !ok || err != nil || m.subject == "" {
		return ok, err
	}
	kept, err := f.isRetained(m.subject)
	return !kept, err
}

// isRetained reports whether manifest d exists and is not stale. Once the read budget is spent, it returns
// true without checking.
func (f *retentionCheck) isRetained(d rawDigest) (bool, error) {
	if f.budget == 0 {
		return true, nil
	}
	f.budget--
	there, err := get(f.r, repoKey(f.repo, kindManifest, string(d)), nil)
	if !there || err != nil {
		return false, err
	}
	stale, err := f.isStale(d)
	return !stale, err
}

func untaggedKey(repo string, d rawDigest) []byte { return repoKey(repo, kindUntagged, string(d)) }

// untaggedSince returns the log time since which a manifest has had no tag. ok is false if it is not
// in the untagged index.
func untaggedSince(r pebble.Reader, repo string, d rawDigest) (since int64, ok bool, err error) {
	ok, err = get(r, untaggedKey(repo, d), func(v []byte) (err error) {
		since, err = decodeTime(v)
		return err
	})
	return since, ok, err
}
