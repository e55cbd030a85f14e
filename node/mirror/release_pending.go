package mirror

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// A link does not record who made it, and synced images keep their links after their sync is
// removed. So the mesh cannot simply unlink whatever no pin covers. Instead it stores a pending
// release for the links that pins make, before it makes them: a restart or an outage then only
// delays the release. Earlier versions read no key with this prefix.
const (
	releasePrefix = "release/" // followed by a hash; the value is a PendingRelease in JSON

	// maxPendingReleases leaves most of the mesh's 10,000 settings to other uses.
	maxPendingReleases = 2000
)

// ErrReleaseNotDue means that a pending release must wait for its tag to finish moving.
var ErrReleaseNotDue = errors.New("the tag has not finished moving")

// PendingRelease names images whose blobs must be unlinked, unless something else requires them.
//
// Without Digest, Repo and Tag are the patterns of a pin, and the release is due when no zone has
// that pin. With Digest, it names one image of the repository Repo. Tag is then optional: the
// release waits while that tag is moving to or from the image.
type PendingRelease struct {
	Repo   string        `json:"repo"`
	Tag    string        `json:"tag,omitempty"`
	Digest digest.Digest `json:"digest,omitempty"`
}

func (m *Mirror) releaseTable() settings.Table[PendingRelease] {
	return settings.Table[PendingRelease]{Prefix: releasePrefix, Noun: "pending releases", Max: maxPendingReleases, Log: m.Log}
}

func (p PendingRelease) rowID() string {
	sum := sha256.Sum256([]byte(p.Repo + "\x00" + p.Tag + "\x00" + p.Digest.String()))
	return hex.EncodeToString(sum[:16])
}

// selects reports whether the release names the manifest d, which has these tags.
func (p PendingRelease) selects(d digest.Digest, tags []string) bool {
	if p.Digest != "" {
		return d == p.Digest
	}
	return p.Tag == "" || slices.ContainsFunc(tags, func(tag string) bool { return oci.MatchTag(p.Tag, tag) })
}

// PendingReleases returns the stored releases and their revisions, as this replica knows them.
func (m *Mirror) PendingReleases() (map[PendingRelease]uint64, error) {
	rows, err := m.releaseTable().Rows(m.settings)
	pending := map[PendingRelease]uint64{}
	for _, row := range rows {
		if row.ID == row.Value.rowID() { // otherwise a later version wrote it, with more fields
			pending[row.Value] = row.Revision
		}
	}
	return pending, err
}

func (m *Mirror) hasPendingRelease(p PendingRelease) bool {
	pending, _ := m.PendingReleases() // after an error, the caller stores it again
	return pending[p] != 0
}

// RecordRelease stores a pending release. Storing one again changes its revision, so that a
// FinishRelease that is already running does not delete it. Beyond the limit it only logs: links
// that stay too long are better than a pin or a pull that fails.
func (m *Mirror) RecordRelease(ctx context.Context, p PendingRelease) error {
	_, err := settings.Update(ctx, m.settings, "", func(plan *settings.Plan) error {
		err := m.releaseTable().Put(plan, p.rowID(), p)
		if errors.Is(err, oci.ErrDenied) {
			m.Log.Warn("too many pinned images wait to be released; this one keeps its copies until it is deleted", "repository", p.Repo, "tag", p.Tag, "digest", p.Digest)
			return nil
		}
		return err
	})
	return err
}

// recordTagRelease stores a pending release for an image that a tag is about to leave or reach,
// if only pins by tag hold it. A pin on the whole repository also covers the untagged image, and
// the images of a sync stay.
func (m *Mirror) recordTagRelease(ctx context.Context, tag reference, d digest.Digest) error {
	isPinned, err := m.isOrWasPinned(tag)
	if err != nil || !isPinned {
		return err
	}
	if isRepoPinned, err := m.Pinned(tag.repo, nil); err != nil || isRepoPinned {
		return err
	}
	syncs, err := m.syncsOfRepo(tag.repo)
	if err != nil || slices.ContainsFunc(syncs, func(s *syncPlan) bool { return s.copiesTag(tag.name) }) {
		return err
	}
	return m.RecordRelease(ctx, PendingRelease{Repo: tag.repo, Tag: tag.name, Digest: d})
}

// isOrWasPinned reports whether a pin covers the tag, or a removed pin whose release is still
// pending. That release finds its images by their tags, so it would miss one that the tag has left.
func (m *Mirror) isOrWasPinned(tag reference) (bool, error) {
	if isPinned, err := m.Pinned(tag.repo, []string{tag.name}); err != nil || isPinned {
		return isPinned, err
	}
	pending, err := m.PendingReleases()
	for p := range pending {
		repos, bad := oci.ParsePattern(p.Repo)
		if bad == nil && repos.Match(oci.Components(tag.repo)) && p.selects("", []string{tag.name}) {
			return true, nil
		}
	}
	return false, err
}

// recordReleaseIfUnpinned records a pending release for an image that was just copied, if its tag is
// no longer pinned. The release that followed the pin's removal may have missed blobs that the copy
// linked later.
func (m *Mirror) recordReleaseIfUnpinned(ctx context.Context, copied pendingMove) error {
	if err := m.Catalog.Sync(ctx); err != nil {
		return err
	}
	if isPinned, err := m.Pinned(copied.tag.repo, []string{copied.tag.name}); err != nil || isPinned {
		return err
	}
	return m.RecordRelease(ctx, PendingRelease{Repo: copied.tag.repo, Digest: copied.to})
}

// FinishRelease unlinks the blobs that p names and nothing else requires, and then deletes p. It
// does nothing if p is not stored. Only one call may run in the mesh at a time: two could each
// keep a shared layer for the other's image.
func (m *Mirror) FinishRelease(ctx context.Context, p PendingRelease) error {
	if err := m.Catalog.Sync(ctx); err != nil {
		return err
	}
	pending, err := m.PendingReleases()
	revision, isStored := pending[p]
	if err != nil || !isStored {
		return err
	}
	if p.Digest != "" && p.Tag != "" {
		if err := m.checkTagSettled(ctx, p); err != nil {
			return err
		}
	}
	if repos, err := oci.ParsePattern(p.Repo); err == nil {
		if err := m.releaseMatching(ctx, repos, p, m.Pinned); err != nil {
			return err
		}
	}
	_, err = m.settings.Change(ctx, "", settings.Change{Key: releasePrefix + p.rowID(), If: &revision})
	return err
}

// checkTagSettled returns ErrReleaseNotDue while the tag of p is moving to or from its image: the
// mesh and the upstream then disagree. The lookup also restarts a copy that a restart of the
// coordinator has interrupted.
func (m *Mirror) checkTagSettled(ctx context.Context, p PendingRelease) error {
	u, name, err := m.upstreamFor(p.Repo)
	if err != nil || !u.IsOnline() {
		return nil // the tag cannot move
	}
	tag := reference{p.Repo, p.Tag}
	if current, err := m.storedTagDigest(ctx, tag); err != nil || current == "" {
		return err // a lookup would bring back a deleted tag
	}
	f, err := m.askCoordinator(ctx, u, lookupRequest{Repo: p.Repo, Name: name, Reference: p.Tag, Cause: CauseKeep})
	if isManifestUnknown(err) {
		return nil
	}
	if err != nil {
		return err
	}
	current, err := m.storedTagDigest(ctx, tag)
	if err == nil && current != f.Digest && (p.Digest == current || p.Digest == f.Digest) {
		return ErrReleaseNotDue
	}
	return err
}
