package edge

import (
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// ledger is the stored record of what site lists have brought into this mesh. An image is entered
// before its first byte is copied, so that pruning finds it after any interruption.
type ledger struct {
	Scopes  map[string]*scope    `json:"scopes"`
	Tags    map[string]*ownedTag `json:"tags"`              // by REPO:TAG
	Dropped []droppedImage       `json:"dropped,omitempty"` // oldest first
	// Deleted has the images of Tags and Dropped that a person has deleted at the centre. Each goes once no tag names it.
	Deleted []imageRef `json:"deleted,omitempty"`
	// Broken has the earlier images that have lost a blob, so that a rollback to them needs the link.
	Broken []imageRef `json:"broken,omitempty"`
}

// scope is a series of lists that replace each other; see ApplyOptions.Scope.
type scope struct {
	List sitelist.List `json:"list"` // the newest
	// IsPolled is set if List did not come with its manifests, as it does in a bundle.
	IsPolled bool `json:"isPolled,omitempty"`
	// followedCentre describes the newest list that was allowed to move tags.
	followedCentre
	Lineage sitelist.Lineage `json:"lineage,omitempty"` // of that list
	directiveState
	// Replaced holds the centres that were followed before, oldest first.
	Replaced []followedCentre `json:"replaced,omitempty"`
	// Baseline counts the tags of each repository in the newest list that was allowed to remove tags.
	Baseline map[string]int `json:"baseline,omitempty"`
	Hold     hold           `json:"hold,omitempty"`
	Complete string         `json:"complete,omitempty"` // hash of the last list that was applied in full
	// RecalledGroups has the keys of the groups that switch despite holdCentre; see releaseRecalledGroups.
	RecalledGroups []string `json:"recalledGroups,omitempty"`
	// Losses counts the calls of Applier.OnLoss. A pass that began before the last one proves nothing.
	Losses int `json:"losses,omitempty"`
	// Withdrawals counts the tags and images that were marked as withdrawn. They need a pass, although the hash may be the same.
	Withdrawals    int    `json:"withdrawals,omitempty"`
	DeletedThrough uint64 `json:"deletedThrough,omitempty"` // see sitelist.Report.DeletedThrough
	// Base holds the images of the last list with ApplyOptions.IsBase.
	Base []imageRef `json:"base,omitempty"`
}

// followedCentre is the last list of a centre that a scope has followed.
type followedCentre struct {
	Centre string          `json:"centre"`
	Index  uint64          `json:"index"`
	Resume sitelist.Resume `json:"resume,omitzero"`
}

// ownedTag is a tag that a list names, or that an earlier list has set.
type ownedTag struct {
	Scope    string        `json:"scope,omitempty"`
	Group    string        `json:"group,omitempty"`  // in the last list that named the tag
	Wanted   digest.Digest `json:"wanted,omitempty"` // the listed image, until it is Current
	Current  version       `json:"current,omitzero"`
	Previous version       `json:"previous,omitzero"` // kept for a rollback, and as a delta base
	// Ready is the wanted image, if that has been complete here.
	Ready version `json:"ready,omitzero"`
	// Skipped is the blocked image that the unset tag has in the release which the site serves.
	Skipped digest.Digest `json:"skipped,omitempty"`
	// IsFallback is set if the last list that named the tag had it only because of a block.
	IsFallback bool `json:"fallback,omitempty"`
	// IsHeld keeps the tag out of the tag list until the pause ends; see markHeldTags.
	IsHeld bool `json:"held,omitempty"`
	// Followed is the last recall around this tag that the site has completed, or will not need; see recordSupersededTags.
	Followed recallID `json:"followed,omitzero"`
	// GraceBegan is when a pass first kept the unlisted tag only for its grace period.
	GraceBegan  time.Time `json:"graceBegan,omitzero"`
	IsWithdrawn bool      `json:"withdrawn,omitempty"` // see sitelist.Grace.Withdrawn
	// WaitingSince is when the tag began to wait for an unmetered link, by the centre's clock; see findWaitStarts.
	WaitingSince time.Time `json:"waitingSince,omitzero"`
	// KeptFor is why the last pass kept the unlisted tag beyond its grace period.
	KeptFor deletion.Reason `json:"keptFor,omitempty"`
}

// followsList reports whether only a list may move or remove the tag, which may be nil. A tag that stays for one of the
// site's own pins or syncs follows its upstream again, as they require.
func (t *ownedTag) followsList() bool {
	return t != nil && t.KeptFor != deletion.Pinned && t.KeptFor != deletion.Synced
}

// hasHad reports whether the image d has been complete here, with what was attached to it then.
func (t *ownedTag) hasHad(d digest.Digest) bool {
	return d == t.Current.Digest || d == t.Previous.Digest || d == t.Ready.Digest
}

// version is an image that a tag has named.
type version struct {
	Digest digest.Digest `json:"digest"`
	// Copied is describeParts of the entry for which the image was complete, or "" if that is not known.
	Copied string `json:"copied,omitempty"`
	copyCounts
}

// copyCounts describes an image just after it was copied, so that a later pass can tell a loss from what the
// source never had.
type copyCounts struct {
	Manifests    int `json:"manifests,omitempty"`    // see countCompleteManifests
	AbsentLayers int `json:"absentLayers,omitempty"` // non-distributable layers that the source lacked
}

// wasCompleteFor reports whether v is the image of a list entry, and had all the parts that the entry asks for.
func (v version) wasCompleteFor(image sitelist.Image) bool {
	return v.Digest == image.Digest && v.Copied == describeParts(image)
}

// droppedImage is neither the current nor the previous image of its tag. Running pods may still pull it
// by digest.
type droppedImage struct {
	imageRef
	Since     time.Time `json:"since"`
	WasServed bool      `json:"served,omitempty"`
	WasStaged bool      `json:"staged,omitempty"` // it was complete, but its tag had not switched to it
}

// imageRef is a manifest in a repository.
type imageRef struct {
	Repo   string        `json:"repo"`
	Digest digest.Digest `json:"digest"`
}

// describeParts returns a text that changes if other parts of an entry's image must be copied.
func describeParts(image sitelist.Image) string {
	return image.Referrers + "/" + strings.Join(image.Platforms, ",")
}

func parseName(key string) sitelist.Name {
	repo, tag, _ := strings.Cut(key, ":")
	return sitelist.Name{Repo: repo, Tag: tag}
}

// isAttachment reports whether a tag that names target attaches it to another manifest.
func isAttachment(name sitelist.Name, target digest.Digest) bool {
	return oci.SubjectOfTag(name.Tag, target) != ""
}

// copyKey is equal for entries that need the same content, whatever their tags.
type copyKey struct {
	imageRef
	parts string // see describeParts
}

func newCopyKey(image sitelist.Image) copyKey {
	return copyKey{imageRef{image.Repo, image.Digest}, describeParts(image)}
}

// listCopied returns the counts with which each current, previous or ready image was complete. If tags
// disagree, the one with the fewest manifests wins, because the centre may no longer have the other manifests.
func (l *ledger) listCopied() map[copyKey]copyCounts {
	copied := map[copyKey]copyCounts{}
	for name, t := range l.Tags {
		for _, v := range []version{t.Current, t.Previous, t.Ready} {
			key := copyKey{imageRef{parseName(name).Repo, v.Digest}, v.Copied}
			if n, isKnown := copied[key]; v.Copied != "" && (!isKnown || v.Manifests < n.Manifests) {
				copied[key] = v.copyCounts
			}
		}
	}
	return copied
}

// hasSetTag reports whether a list has set the tag.
func (l *ledger) hasSetTag(name sitelist.Name) bool {
	t := l.Tags[name.String()]
	return t != nil && t.Current.Digest != ""
}

// wouldMove reports whether an entry replaces an image that a list has set.
func (l *ledger) wouldMove(image sitelist.Image) bool {
	t := l.Tags[image.Name().String()]
	return t != nil && t.Current.Digest != "" && t.Current.Digest != image.Digest
}

// setWanted records image as the wanted target of its tag, and drops the image that the tag was waiting for
// before.
func (l *ledger) setWanted(scopeName string, image sitelist.Image, now time.Time) {
	key := image.Name().String()
	if l.Tags[key] == nil {
		l.Tags[key] = &ownedTag{}
	}
	t := l.Tags[key]
	t.GraceBegan = time.Time{}
	t.IsWithdrawn = false
	t.KeptFor = ""
	if t.Wanted != image.Digest {
		l.dropWantedImage(image.Repo, t, now)
		t.Ready = version{}
		if !t.hasHad(image.Digest) && l.wasDroppedAfterServing(imageRef{image.Repo, image.Digest}) {
			t.Ready.Digest = image.Digest
		}
	}
	if !image.IsBlocked() && image.Digest == t.Followed.Blocked { // the block was lifted, or the tag is listed again
		t.Followed = recallID{}
	}
	t.Scope = scopeName
	t.Group = image.Group
	t.IsFallback = image.FallbackTime != 0
	t.Wanted = image.Digest
	if t.Current.Digest == image.Digest {
		t.Wanted = ""
	}
}

func (l *ledger) wasDroppedAfterServing(image imageRef) bool {
	return slices.ContainsFunc(l.Dropped, func(dropped droppedImage) bool { return dropped.WasServed && dropped.imageRef == image })
}

// recordCopy records how far a pass has come with an entry that it has copied, and whose tag names served.
func (l *ledger) recordCopy(e *entry, served digest.Digest, now time.Time) {
	copied := version{Digest: e.Digest}
	if e.deferredBy == nil {
		copied.Copied = describeParts(e.Image)
		copied.copyCounts = e.counts
	}

	t := l.Tags[e.Name().String()]
	if t == nil {
		return
	}
	t.WaitingSince = time.Time{}
	switch {
	case served == e.Digest && (e.isDone || e.deferredBy != nil):
		t.Skipped = ""
		l.setCurrent(e.Name(), copied, now)
	case t.Wanted == e.Digest:
		t.Ready = copied
	}
}

// setCurrent records that a tag names v now.
func (l *ledger) setCurrent(name sitelist.Name, v version, now time.Time) {
	t := l.Tags[name.String()]
	if t == nil {
		return
	}
	switch {
	case t.Current.Digest == v.Digest || t.Current.Digest == "":
	case isAttachment(name, t.Current.Digest):
		l.dropImage(name.Repo, t.Current.Digest, now)
	case l.servesBlockedImage(name): // no rollback can return to it
		l.dropServedImage(name.Repo, t.Current.Digest, now)
		if t.Previous.Digest == v.Digest {
			t.Previous = version{}
		}
	default:
		if t.Previous.Digest != v.Digest {
			l.dropServedImage(name.Repo, t.Previous.Digest, now)
		}
		t.Previous = t.Current
	}
	t.Current = v
	if t.Wanted == v.Digest {
		t.Wanted = ""
		t.Ready = version{}
	}
}

// forgetTag drops a tag with all its images.
func (l *ledger) forgetTag(name sitelist.Name, now time.Time) {
	if t := l.Tags[name.String()]; t != nil {
		l.dropWantedImage(name.Repo, t, now)
		l.dropServedImage(name.Repo, t.Previous.Digest, now)
		l.dropServedImage(name.Repo, t.Current.Digest, now)
		delete(l.Tags, name.String())
	}
}

func (l *ledger) dropImage(repo string, d digest.Digest, now time.Time) {
	if d != "" {
		l.Dropped = append(l.Dropped, droppedImage{imageRef: imageRef{repo, d}, Since: now.UTC().Truncate(time.Second)})
	}
}

func (l *ledger) dropWantedImage(repo string, t *ownedTag, now time.Time) {
	l.dropImage(repo, t.Wanted, now)
	if t.Wanted != "" {
		l.Dropped[len(l.Dropped)-1].WasStaged = t.Ready.Digest == t.Wanted
	}
}

func (l *ledger) dropServedImage(repo string, d digest.Digest, now time.Time) {
	l.dropImage(repo, d, now)
	if d != "" {
		l.Dropped[len(l.Dropped)-1].WasServed = true
	}
}

// listRequired returns the set of the current and wanted images of all tags, and their previous images if
// withPrevious is set. It omits the current images of attachment tags, which are deleted with their subjects.
func (l *ledger) listRequired(withPrevious bool) map[imageRef]bool {
	required := map[imageRef]bool{}
	for key, t := range l.Tags {
		name := parseName(key)
		required[imageRef{name.Repo, t.Wanted}] = true
		if !isAttachment(name, t.Current.Digest) {
			required[imageRef{name.Repo, t.Current.Digest}] = true
		}
		if withPrevious {
			required[imageRef{name.Repo, t.Previous.Digest}] = true
		}
	}
	return required
}

// compactDropped keeps the latest entry of each dropped image, and none for an image that is required again.
func (l *ledger) compactDropped() {
	seen := l.listRequired(true)
	slices.Reverse(l.Dropped)
	l.Dropped = slices.DeleteFunc(l.Dropped, func(image droppedImage) bool {
		isSeen := seen[image.imageRef]
		seen[image.imageRef] = true
		return isSeen
	})
	slices.Reverse(l.Dropped)
	l.Deleted = slices.DeleteFunc(l.Deleted, func(image imageRef) bool { return !seen[image] })
	l.Broken = slices.DeleteFunc(l.Broken, func(image imageRef) bool { return !seen[image] })
}
