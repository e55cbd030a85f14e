package state

import (
	"slices"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// LinkKind says whether the mesh may remove a link on its own while a manifest references the blob.
// Kinds are recorded from LevelZones on. Below it every member ignores the fields of commands that
// concern them, so those are always safe to propose.
type LinkKind uint8

// The kinds of links. The values are stored.
const (
	// LinkUnclassified is the kind of a link that was made below LevelZones, by a push, a sync or a pin.
	LinkUnclassified LinkKind = iota
	// LinkProvisional is the kind of a link that lasts only while a pin or a moving tag requires it.
	LinkProvisional
	// LinkPermanent is the kind of a link that a push or a sync has made or used. It never changes.
	LinkPermanent
)

// resultingLinkKind returns the kind that the link has once op is applied. A provisional op keeps the kind of
// an existing link.
func (t *tx) resultingLinkKind(op *wire.Link, d rawDigest) (LinkKind, error) {
	if !op.Provisional {
		return LinkPermanent, nil
	}
	old, exists, err := t.getLink(op.Repo, d)
	if exists {
		return old.kind, err
	}
	return LinkProvisional, err
}

// checkManifestLinks returns in missing up to maxMissingBlobs required blobs of op that are lost or not
// linked in its repository. provisional lists the required blobs whose links are provisional. The children of
// an index are not required.
func (t *tx) checkManifestLinks(op *wire.Manifest) (missing, provisional []rawDigest, err error) {
	blobs := op.Blobs
	if t.level >= LevelZones && len(op.Keep) > 0 {
		blobs = slices.Concat(op.Blobs, op.Keep)
	}
	for i, b := range blobs {
		d, ok := parseDigest(b)
		if !ok { // in Keep, which members below the level do not validate either
			continue
		}
		l, isUsable, err := t.getLink(op.Repo, d)
		if err != nil {
			return nil, nil, err
		}
		if l.kind == LinkProvisional && t.level >= LevelZones {
			provisional = append(provisional, d)
		}
		if t.cluster.AllowSparse && i < len(op.Blobs) {
			continue
		}
		if isUsable {
			lost, err := isLost(t.batch, d)
			if err != nil {
				return nil, nil, err
			}
			isUsable = !lost
		}
		if !isUsable && len(missing) < maxMissingBlobs && !slices.Contains(missing, d) {
			missing = append(missing, d)
		}
	}
	return missing, provisional, nil
}

// makeLinksPermanent marks the existing links of blobs in repo as permanent.
func (t *tx) makeLinksPermanent(repo string, blobs []rawDigest) error {
	for _, d := range blobs {
		l, _, err := t.getLink(repo, d)
		if err != nil {
			return err
		}
		l.kind = LinkPermanent
		if err := t.setLink(repo, d, l); err != nil {
			return err
		}
	}
	return nil
}
