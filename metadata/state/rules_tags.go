package state

import "github.com/flotilla-registry/flotilla/metadata/wire"

// MaxTagsAtOnce is the most tags that one entry sets. It affects the result of applying an entry, so
// changing it requires a new feature level.
const MaxTagsAtOnce = 256

// applyTags points tags at stored manifests: all of them, or none if one is rejected.
func (t *tx) applyTags(op *wire.Tags) (decision, error) {
	if len(op.Targets) == 0 || len(op.Targets) > MaxTagsAtOnce {
		return decision{verdict: badRequest}, nil
	}
	seen := map[[2]string]bool{}
	for _, target := range op.Targets {
		name := [2]string{target.Repo, target.Tag}
		if seen[name] {
			return decision{verdict: badRequest}, nil
		}
		seen[name] = true
		if outcome, err := t.checkTagTarget(target); err != nil || outcome.verdict != accepted {
			return outcome, err
		}
	}
	for _, target := range op.Targets {
		if len(target.Stack) > 0 {
			if err := t.prependTagStack(target); err != nil {
				return decision{}, err
			}
			continue
		}
		d, _ := parseDigest(target.Digest)
		if target.Set != 0 {
			if err := t.backdateTag(target, d); err != nil {
				return decision{}, err
			}
			continue
		}
		move := stackEntry{digest: d, isBatch: len(op.Targets) > 1 || target.MovesFrom != ""}
		if recalled, ok := parseDigest(target.Recalled); ok {
			move.recalled = recalled
		}
		if err := t.setTag(target.Repo, target.Tag, move, tagStamp{}); err != nil {
			return decision{}, err
		}
		if err := t.deleteKeys(untaggedKey(target.Repo, d)); err != nil {
			return decision{}, err
		}
		t.storedManifests = append(t.storedManifests, manifestEvent{target.Repo, target.Digest})
	}
	return decision{}, nil
}

// backdateTag gives a tag the earlier time of target, if the tag names d.
func (t *tx) backdateTag(target *wire.TagTarget, d rawDigest) error {
	current, _, err := t.getTag(target.Repo, target.Tag)
	if err != nil || current != d {
		return err
	}
	t.storedManifests = append(t.storedManifests, manifestEvent{target.Repo, target.Digest}) // pins select by time
	return t.writeTagStamp(target.Repo, target.Tag, d, t.stampOfCopy(target.Set))
}

// checkTagTarget decides whether one tag may be set. It writes nothing.
func (t *tx) checkTagTarget(target *wire.TagTarget) (decision, error) {
	d, isDigest := parseDigest(target.Digest)
	switch {
	case !isValidName(target.Repo, maxRepoLen):
		return decision{verdict: badName}, nil
	case !isValidName(target.Tag, maxTagLen):
		return decision{verdict: badTag}, nil
	case len(target.Stack) > 0 && !isValidTagStack(target.Stack):
		return decision{verdict: badRequest}, nil
	case len(target.Stack) > 0:
		return decision{}, nil
	case !isDigest:
		return decision{verdict: badDigest}, nil
	case target.Set != 0:
		return decision{}, nil
	}
	if exists, err := get(t.batch, repoKey(target.Repo, kindManifest, string(d)), nil); err != nil || !exists {
		return decision{verdict: manifestUnknown}, err
	}
	old, has, err := t.getTag(target.Repo, target.Tag)
	if target.MovesFrom != "" && target.MovesFrom != string(formatDigest([]byte(old))) {
		return decision{verdict: tagsMismatch}, err
	}
	if target.Immutable && has && old != d {
		return decision{verdict: tagImmutable, tag: target.Tag}, err
	}
	return decision{}, err
}
