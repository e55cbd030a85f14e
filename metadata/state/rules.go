package state

import (
	"crypto/ed25519"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Each operation has one rule, a method named apply*. A rule validates and reads first, and writes
// only after it has accepted the command.

// applyLink links a blob into a repository, or refreshes the last use of an existing link.
func (t *tx) applyLink(op *wire.Link) (decision, error) {
	if !isValidName(op.Repo, maxRepoLen) || (op.Mount && op.From != "" && !isValidName(op.From, maxRepoLen)) {
		return decision{verdict: badName}, nil
	}
	d, ok := parseDigest(op.Digest)
	if !ok {
		return decision{verdict: badDigest}, nil
	}
	if op.Size < 0 {
		return decision{verdict: badSize}, nil
	}
	if late, err := t.missedDeadline(op.NamedBy); late || err != nil {
		return decision{verdict: deadlineMissed}, err
	}
	from := ""
	if op.Mount {
		from = op.From
	}
	size, known, err := t.knownBlobSize(d, op.Repo, from)
	if err != nil {
		return decision{}, err
	}
	if op.Mount {
		// A lost blob cannot be mounted; the client then uploads it.
		lost, err := isLost(t.batch, d)
		if err != nil {
			return decision{}, err
		}
		if !known || lost {
			return decision{verdict: blobUnknown}, nil
		}
	}
	if !known {
		size = op.Size
	}
	kind, err := t.resultingLinkKind(op, d)
	if err != nil {
		return decision{}, err
	}
	if err := t.setLink(op.Repo, d, linkRecord{size: size, lastUsed: t.progress.now, kind: kind}); err != nil {
		return decision{}, err
	}
	if !op.Mount { // the blob has just been uploaded
		if err := t.clearLost(d); err != nil {
			return decision{}, err
		}
	}
	return decision{size: size}, t.batch.Set(linkIndexKey(d, op.Repo), nil, nil)
}

// knownBlobSize returns the size recorded for d by an existing link. A digest has one size, so the
// first link in any repository fixes it. If from is set, only a link in that repository counts.
func (t *tx) knownBlobSize(d rawDigest, repo, from string) (size int64, known bool, err error) {
	if from != "" {
		repo = from
	}
	l, known, err := t.getLink(repo, d)
	if known || err != nil || from != "" {
		return l.size, known, err
	}
	prefix := linkIndexKey(d, "")
	err = scanPrefix(t.batch, prefix, func(other, _ []byte) (bool, error) {
		repo = string(other)
		known = true
		return false, nil
	})
	if err != nil || !known {
		return 0, false, err
	}
	l, known, err = t.getLink(repo, d)
	return l.size, known, err
}

func (t *tx) getLink(repo string, d rawDigest) (l linkRecord, ok bool, err error) {
	ok, err = get(t.batch, repoKey(repo, kindLink, string(d)), func(v []byte) (err error) {
		l, err = decodeLink(v)
		return err
	})
	return l, ok, err
}

func (t *tx) setLink(repo string, d rawDigest, l linkRecord) error {
	if t.level < LevelZones { // a restored backup may have kinds, which an older member drops here
		l.kind = LinkUnclassified
	}
	return t.batch.Set(repoKey(repo, kindLink, string(d)), l.encode(), nil)
}

// applyUnlink removes a blob from one repository, even if manifests there reference the blob, because the
// client asked for it. With op.UnlessPermanent, a permanent link is kept.
func (t *tx) applyUnlink(op *wire.Unlink) (decision, error) {
	d, ok := parseDigest(op.Digest)
	if !ok {
		return decision{verdict: badDigest}, nil
	}
	if !isValidName(op.Repo, maxRepoLen) {
		return decision{verdict: badName}, nil
	}
	l, ok, err := t.getLink(op.Repo, d)
	if err != nil {
		return decision{}, err
	}
	if !ok {
		return decision{verdict: blobUnknown}, nil
	}
	if op.UnlessPermanent && l.kind == LinkPermanent && t.level >= LevelZones {
		return decision{}, nil
	}
	if op.Undoable && t.level >= LevelLifecycle {
		if err := t.recordBlobDeleted(op.Repo, d, l); err != nil {
			return decision{}, err
		}
	}
	return decision{}, t.deleteLink(op.Repo, d)
}

func (t *tx) deleteLink(repo string, d rawDigest) error {
	if err := t.deleteKeys(repoKey(repo, kindLink, string(d)), linkIndexKey(d, repo)); err != nil {
		return err
	}
	return t.releaseBlob(d)
}

func (t *tx) deleteKeys(keys ...[]byte) error {
	for _, k := range keys {
		if err := t.batch.Delete(k, nil); err != nil {
			return err
		}
	}
	return nil
}

// applyMember adds, updates or removes a member. With op.Cluster set, it also creates the mesh.
func (t *tx) applyMember(op *wire.Member) (decision, error) {
	if !isValidName(op.Id, maxIDLen) || (op.Name == "" && !op.Removed) || (op.Removed && op.Cluster != nil) {
		return decision{verdict: badRequest}, nil
	}
	// Level 0 is reserved for a mesh without members. See State.Level.
	if !op.Removed && (op.Level == 0 || len(op.Key) != ed25519.PublicKeySize) {
		return decision{verdict: badRequest}, nil
	}
	if !op.Removed && op.Level < t.level {
		return decision{verdict: levelTooLow}, nil
	}
	was, v, err := t.checkMemberConflicts(op)
	if v != accepted || err != nil {
		return decision{verdict: v}, err
	}
	if c := op.Cluster; c != nil {
		if t.cluster.ID != "" {
			return decision{verdict: alreadyFounded}, nil
		}
		if c.Id == "" || c.Replicas < 1 {
			return decision{verdict: badRequest}, nil
		}
		t.cluster = Cluster{ID: c.Id, Epoch: Epoch(c.Epoch), Replicas: int(c.Replicas), AllowSparse: c.AllowSparse}
		if err := t.batch.Set([]byte{keyCluster}, encodeCluster(t.cluster), nil); err != nil {
			return decision{}, err
		}
		if op.Level >= LevelRecall {
			if err := t.batch.Set(hasStacksKey(), appendBool(nil, true), nil); err != nil {
				return decision{}, err
			}
		}
		if op.Level >= LevelOptional { // a new mesh has no manifests from earlier levels
			if err := t.batch.Set([]byte{keyComplete}, nil, nil); err != nil {
				return decision{}, err
			}
		}
	}
	if op.Removed {
		if v, err := t.checkRemovable(op.Id); v != accepted || err != nil {
			return decision{verdict: v}, err
		}
	}
	t.membersChanged = true
	m := memberRecord{removed: op.Removed}
	if !op.Removed {
		m.Member = Member{
			Name: op.Name, Key: op.Key, Zone: op.Zone,
			Weight: op.Weight, Level: op.Level, Address: op.Address,
			Out: was.Out, Draining: was.Draining, NoVote: was.NoVote, Domain: was.Domain,
		}
	}
	return decision{}, t.batch.Set(memberKey(op.Id), m.encode(), nil)
}

// checkMemberConflicts checks op against the stored members: an ID is bound to one key forever, and
// a name to one member at a time. It returns the member's current record, if any.
func (t *tx) checkMemberConflicts(op *wire.Member) (was Member, v verdict, err error) {
	err = scanPrefix(t.batch, []byte{keyMember}, func(id, value []byte) (bool, error) {
		m, err := decodeMember(string(id), value)
		switch {
		case err != nil || op.Removed:
		case m.ID == op.Id && m.removed:
			v = idRemoved
		case m.ID == op.Id && !m.Key.Equal(ed25519.PublicKey(op.Key)):
			v = keyMismatch
		case m.ID != op.Id && m.Name == op.Name: // tombstones have no name, so they never conflict
			v = nameTaken
		case m.ID == op.Id:
			was = m.Member
		}
		return v == accepted, err
	})
	return was, v, err
}
