package state

import (
	"slices"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// These limits bound the writes of one promotion. They affect the result of applying an entry, so
// changing them requires a new feature level.
const (
	MaxPromotedManifests = 1000
	MaxPromotedBytes     = 8 << 20 // total size of the manifests
)

// applyPromote atomically copies manifests to another repository, links their blobs there, and sets their
// tags. It checks everything first, and then executes ordinary mount and push commands, which cannot be
// rejected after those checks.
func (t *tx) applyPromote(op *wire.Promote) (decision, error) {
	if !isValidName(op.From, maxRepoLen) || !isValidName(op.To, maxRepoLen) {
		return decision{verdict: badName}, nil
	}
	if len(op.Manifests) == 0 || len(op.Manifests) > MaxPromotedManifests {
		return decision{verdict: badRequest}, nil
	}
	copies, outcome, err := t.buildPromotionPushes(op)
	if err == nil && outcome.verdict == accepted {
		outcome, err = t.checkPromotedBlobs(op)
	}
	if err != nil || outcome.verdict != accepted {
		return outcome, err
	}
	for _, m := range copies {
		if err := t.mountReferences(op, m); err != nil {
			return decision{}, err
		}
		if _, err := t.execute(&wire.Command{Op: &wire.Command_Manifest{Manifest: m}}); err != nil {
			return decision{}, err
		}
	}
	return decision{}, nil
}

// buildPromotionPushes checks the manifests and tags of op, and returns the push commands that store them in
// the target repository.
func (t *tx) buildPromotionPushes(op *wire.Promote) (copies []*wire.Manifest, _ decision, _ error) {
	var size int64
	seenTags := map[string]bool{}
	for _, promoted := range op.Manifests {
		d, ok := parseDigest(promoted.Digest)
		if !ok {
			return nil, decision{verdict: badDigest}, nil
		}
		m, err := t.readManifestAsPush(op.From, d)
		if m == nil || err != nil {
			return nil, decision{verdict: manifestUnknown}, err
		}
		size += m.Size
		if size > MaxPromotedBytes {
			return nil, decision{verdict: entryTooLarge}, nil
		}
		if lost, err := isLost(t.batch, d); err != nil || (lost && m.Body == nil) {
			return nil, decision{verdict: blobsMissing, missing: []rawDigest{d}}, err
		}
		m.Repo = op.To
		for _, tag := range promoted.Tags {
			if seenTags[tag.Name] {
				return nil, decision{verdict: badRequest}, nil
			}
			if outcome, err := t.checkPromotedTag(op.To, tag, d); err != nil || outcome.verdict != accepted {
				return nil, outcome, err
			}
			seenTags[tag.Name] = true
			m.Tags = append(m.Tags, tag.Name)
		}
		copies = append(copies, m)
	}
	return copies, decision{}, nil
}

// readManifestAsPush returns a push command that recreates manifest d of repo, or nil if there is no such
// manifest.
func (t *tx) readManifestAsPush(repo string, d rawDigest) (op *wire.Manifest, err error) {
	_, err = get(t.batch, repoKey(repo, kindManifest, string(d)), func(v []byte) (err error) {
		op, err = decodeAsPush(d, v)
		return err
	})
	if op == nil || op.Subject == "" || err != nil {
		return op, err
	}
	subject, _ := parseDigest(op.Subject)
	_, err = get(t.batch, repoKey(repo, kindReferrer, string(subject), string(d)), func(v []byte) error { return addReferrerFields(op, v) })
	return op, err
}

// decodeAsPush returns the push command for the encoded manifestRecord of d. All references go into Children,
// because the record does not say which are required.
func decodeAsPush(d rawDigest, record []byte) (*wire.Manifest, error) {
	m, err := decodeManifest(record)
	if err != nil {
		return nil, err
	}
	op := &wire.Manifest{Digest: string(formatDigest([]byte(d))), MediaType: m.mediaType, Size: m.size}
	if m.inline {
		op.Body = append([]byte{}, m.body...)
	}
	n, err := decodeManifestRefs(m.refs)
	for _, ref := range n.refs {
		op.Children = append(op.Children, string(formatDigest([]byte(ref))))
	}
	op.Subject = string(formatDigest([]byte(n.subject)))
	return op, err
}

// addReferrerFields copies into op what an encoded referrerRecord has beyond the manifest's record.
func addReferrerFields(op *wire.Manifest, record []byte) error {
	r, err := decodeReferrer(record)
	op.ArtifactType = r.artifactType
	op.Annotations = r.annotations
	return err
}

// checkPromotedTag decides whether tag may point to d in repo.
func (t *tx) checkPromotedTag(repo string, tag *wire.PromotedTag, d rawDigest) (decision, error) {
	if !isValidName(tag.Name, maxTagLen) {
		return decision{verdict: badTag}, nil
	}
	old, has, err := t.getTag(repo, tag.Name)
	switch {
	case err != nil || !has || old == d:
		return decision{}, err
	case tag.Immutable:
		return decision{verdict: tagImmutable, tag: tag.Name}, nil
	case tag.Replaces != nil && *tag.Replaces != string(formatDigest([]byte(old))):
		return decision{verdict: tagsMismatch}, nil
	}
	return decision{}, nil
}

// checkPromotedBlobs rejects op if a required blob is lost, or linked in neither repository.
func (t *tx) checkPromotedBlobs(op *wire.Promote) (decision, error) {
	var missing []rawDigest
	for _, blob := range op.Blobs {
		d, ok := parseDigest(blob)
		if !ok {
			return decision{verdict: badDigest}, nil
		}
		source, err := t.findMountSource(op, d)
		if err != nil {
			return decision{}, err
		}
		if source == "" && len(missing) < maxMissingBlobs && !slices.Contains(missing, d) {
			missing = append(missing, d)
		}
	}
	if len(missing) > 0 {
		return decision{verdict: blobsMissing, missing: missing}, nil
	}
	return decision{}, nil
}

// findMountSource returns op.From or op.To, whichever first links blob d. It returns "" if neither does or
// the blob is lost.
func (t *tx) findMountSource(op *wire.Promote, d rawDigest) (string, error) {
	if lost, err := isLost(t.batch, d); lost || err != nil {
		return "", err
	}
	for _, repo := range []string{op.From, op.To} {
		if _, isLinked, err := t.getLink(repo, d); isLinked || err != nil {
			return repo, err
		}
	}
	return "", nil
}

// mountReferences mounts into op.To each blob of m that is linked in op.From or op.To and is not lost.
func (t *tx) mountReferences(op *wire.Promote, m *wire.Manifest) error {
	for _, ref := range m.Children {
		d, _ := parseDigest(ref)
		source, err := t.findMountSource(op, d)
		if err == nil && source != "" {
			link := &wire.Link{Repo: op.To, Digest: ref, Mount: true, From: source}
			_, err = t.execute(&wire.Command{Op: &wire.Command_Link{Link: link}})
		}
		if err != nil {
			return err
		}
	}
	return nil
}
