//go:build linux && amd64

package promises

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	day  = 24 * time.Hour
	week = 7 * day
	// keepDeleted is the setting of that name. It is longer than most leaps, so that undeleting spans some.
	keepDeleted = 10 * day
	// keepDeletedTags is the time for which a deleted tag can return, if its image exists.
	keepDeletedTags = 30 * day
)

// reason is why a tag or an image must stay, or "" if it may go.
type reason string

const (
	reasonTag       reason = "tag"
	reasonImmutable reason = "immutable"
	reasonZonePin   reason = "pin of a zone"
	reasonSitePin   reason = "pin of a site"
	reasonServed    reason = "served at a site"
	reasonPrevious  reason = "previous image of a pinned tag"
	reasonPulled    reason = "pulled lately"
	reasonRunning   reason = "running"
	reasonNewest    reason = "among the newest"
	reasonRecent    reason = "recent"
	reasonLastImage reason = "last image"
	reasonRestored  reason = "just restored"
)

// runningName is the tag that the pod of a machine names.
var runningName = name{"witness/app", "running"}

// witnessedReasons must each have kept something in every history.
var witnessedReasons = []reason{
	reasonTag, reasonImmutable, reasonZonePin, reasonSitePin, reasonServed, reasonPulled, reasonRunning, reasonRecent, reasonLastImage,
	reasonPrevious,
}

// bound selects one of the two questions that the ledger answers. Between them, flotilla is free.
type bound bool

const (
	// surely counts only what flotilla must know. What has a reason then must stay.
	surely bound = true
	// possibly counts all that flotilla may take for a reason. What has none then must go.
	possibly bound = false
)

// isWithin reports whether a period that began at since lasts at now. The earlier end leaves time for a check. The
// later one allows for pulls being recorded by the day, and for the half day of grace of untagged images.
func (b bound) isWithin(now, since time.Time, period time.Duration) bool {
	if b == surely {
		return now.Before(since.Add(period - 30*time.Minute))
	}
	return now.Before(since.Add(period + 2*day))
}

// signature is an attachment with its cosign tag, which is empty for a referrer.
type signature struct {
	image
	tag string
}

// imageEntry is the ledger's record of an image. Each image is in one repository.
type imageEntry struct {
	image
	label, repo string
	signatures  []signature
	formerTags  []name // all that have named it

	untagged  time.Time // the image has had a tag, or was stored, at this time or later
	pulled    time.Time
	maybeUsed time.Time // the latest event that flotilla may count as a pull
	isServed  bool      // the shop got it at its last visit
	isRunning bool      // a machine reports it before every leap
	maybeAt   time.Time // the last time at which it was seen with a tag

	lastServed time.Time // of the last visit with isServed

	// isReleased is set once the image has had no reason, or was removed. A later reason may come too late.
	isReleased bool
	undoUntil  time.Time // if it has been deleted, that can be undone at least until then

	isStored   bool          // the last listing had the image itself
	loose      digest.Digest // the first of its manifests that the last listing had without an owner
	looseSince time.Time     // when loose was first seen
	isGone     bool          // the last listing had none of its manifests
}

// listManifests returns the image, its platforms and its signatures.
func (e imageEntry) listManifests() []image {
	all := append([]image{e.image}, e.children...)
	for _, s := range e.signatures {
		all = append(all, s.image)
	}
	return all
}

// tagEntry is the ledger's record of a tag other than a signature's.
type tagEntry struct {
	image      string // label
	previous   string // label of the image to which a recall would return it, or "" if that is not certain
	set        time.Time
	isReleased bool // see imageEntry

	removed     time.Time // for ledger.removed
	isWithImage bool      // it was removed with its image
}

// rules are the retention rules of a history. Tags that begin with v are always kept.
type rules struct {
	newest       int           // for the tags pr-*; with 0 they have no rule of their own
	newestFor    time.Duration // may be 0
	keepFor      time.Duration // for all other tags
	untagged     time.Duration // in the teams' repositories; with 0 keepUntagged applies
	ignoresPulls bool          // in the teams' repositories, except for the rule with newest
	keepUntagged time.Duration
}

// ledger is the oracle of promises 3 and 4. It follows the manual, and must use no code of flotilla.
type ledger struct {
	releaseLog

	rules     rules
	immutable map[name]bool
	zonePins  map[name]bool // without a tag, a pin holds the whole repository
	sitePins  map[name]bool
	lastVisit time.Time // of the shop

	images  map[string]imageEntry // by label
	tags    map[name]tagEntry
	removed map[name]tagEntry // by an operator, and not set since

	tagDeleted map[name]time.Time // when each tag was last seen to go
}

func newLedger() ledger {
	return ledger{
		releaseLog: newReleaseLog(),

		immutable: map[name]bool{}, zonePins: map[name]bool{}, sitePins: map[name]bool{},
		images: map[string]imageEntry{}, tags: map[name]tagEntry{}, removed: map[name]tagEntry{}, tagDeleted: map[name]time.Time{},
	}
}

func (l ledger) clone() ledger {
	l.releaseLog = l.cloneReleases()
	l.immutable, l.zonePins, l.sitePins = maps.Clone(l.immutable), maps.Clone(l.zonePins), maps.Clone(l.sitePins)
	l.images, l.tags, l.removed = maps.Clone(l.images), maps.Clone(l.tags), maps.Clone(l.removed)
	l.tagDeleted = maps.Clone(l.tagDeleted)
	return l
}

func sortNames[T any](m map[name]T) []name {
	return slices.SortedFunc(maps.Keys(m), func(a, b name) int { return cmp.Or(cmp.Compare(a.repo, b.repo), cmp.Compare(a.tag, b.tag)) })
}

func (l *ledger) listImages() []imageEntry {
	return slices.SortedFunc(maps.Values(l.images), func(a, b imageEntry) int { return cmp.Compare(a.label, b.label) })
}

func (l *ledger) updateImage(label string, change func(*imageEntry)) {
	e := l.images[label]
	change(&e)
	l.images[label] = e
}

func isTeamRepo(repo string) bool { return strings.HasPrefix(repo, "team/") }

func (l *ledger) hasNewestRule(n name) bool {
	return l.rules.newest > 0 && isTeamRepo(n.repo) && strings.HasPrefix(n.tag, "pr-")
}

func (e imageEntry) lastUse(b bound) time.Time {
	if b == possibly && e.maybeUsed.After(e.pulled) {
		return e.maybeUsed
	}
	return e.pulled
}

// findTagReason returns why the tag must stay. The reasons that end by themselves come first, so that any other one
// is named only if the tag depends on it.
func (l *ledger) findTagReason(n name, now time.Time, b bound) reason {
	t := l.tags[n]
	keepFor, afterPull, countsPulls := l.rules.keepFor, l.rules.keepFor, !l.rules.ignoresPulls || !isTeamRepo(n.repo)
	if l.hasNewestRule(n) {
		keepFor, afterPull, countsPulls = l.rules.newestFor, max(l.rules.newestFor, week), true
	}
	switch {
	case strings.HasPrefix(n.tag, "v"):
		return reasonTag
	case keepFor > 0 && b.isWithin(now, t.set, keepFor):
		return reasonRecent
	case countsPulls && b.isWithin(now, l.images[t.image].lastUse(b), afterPull):
		return reasonPulled
	case l.hasNewestRule(n) && l.countNewerImages(n, b) < l.rules.newest:
		return reasonNewest
	case l.immutable[n]:
		return reasonImmutable
	case l.zonePins[n] || l.zonePins[name{repo: n.repo}]:
		return reasonZonePin
	case l.sitePins[n]:
		return reasonSitePin
	case n == runningName:
		return reasonRunning
	case !slices.ContainsFunc(sortNames(l.tags), func(other name) bool { return other.repo == n.repo && other != n }):
		return reasonLastImage
	}
	return ""
}

// countNewerImages counts the images of the rule with newest that were tagged later than the image of n.
func (l *ledger) countNewerImages(n name, b bound) (newer int) {
	own, latest := l.tags[n].image, map[string]time.Time{}
	for other, t := range l.tags {
		mayBeGone := b == surely && t.isReleased && t.image == own
		if other.repo == n.repo && l.hasNewestRule(other) && !mayBeGone && t.set.After(latest[t.image]) {
			latest[t.image] = t.set
		}
	}
	for _, set := range latest {
		if set.After(latest[own]) {
			newer++
		}
	}
	return newer
}

// findImageReason returns why the image must stay, with its platforms and signatures.
func (l *ledger) findImageReason(e imageEntry, now time.Time, b bound) reason {
	for _, t := range l.tags {
		if t.image == e.label && (b == possibly || !t.isReleased) {
			return reasonTag
		}
	}
	keep, since, countsPulls := l.rules.keepUntagged, e.untagged, true
	if isTeamRepo(e.repo) {
		keep, countsPulls = cmp.Or(l.rules.untagged, keep), !l.rules.ignoresPulls
	}
	if b == possibly {
		since = e.looseSince
	}
	switch {
	case b.isWithin(now, since, keep):
		return reasonRecent
	case countsPulls && b.isWithin(now, e.lastUse(b), keep):
		return reasonPulled
	case l.zonePins[name{repo: e.repo}]:
		return reasonZonePin
	case e.isRunning:
		return reasonRunning
	case e.isServed || (b == possibly && l.mayBeServed(e)):
		return reasonServed
	case l.isPrevious(e, now, b):
		return reasonPrevious
	}
	return ""
}

// mayBeServed reports whether a centre that has forgotten the shop's list must assume that the image is on it.
func (l *ledger) mayBeServed(e imageEntry) bool {
	return e.maybeAt.After(l.lastVisit.Add(-2*day)) && slices.ContainsFunc(sortNames(l.sitePins), func(pin name) bool { return pin.repo == e.repo })
}

// release gives up the claim to all that has no reason at now.
func (l *ledger) release(now time.Time) {
	for hasChanged := true; hasChanged; { // a released tag may lower the rank of another
		hasChanged = false
		for n, t := range l.tags {
			if !t.isReleased && l.findTagReason(n, now, surely) == "" {
				l.noteUntagging(n, now)
				t.isReleased, hasChanged = true, true
				l.tags[n] = t
			}
		}
	}
	for label, e := range l.images {
		if !e.isReleased && l.findImageReason(e, now, surely) == "" {
			e.isReleased, e.undoUntil = true, now.Add(keepDeleted)
			l.images[label] = e
		}
	}
}

// noteUntagging notes that the image of n loses this tag, at now or later.
func (l *ledger) noteUntagging(n name, now time.Time) {
	if t, exists := l.tags[n]; exists && !t.isReleased {
		l.updateImage(t.image, func(e *imageEntry) { e.untagged = now })
	}
}

func (l *ledger) noteTag(n name, label string, now time.Time) {
	l.noteUntagging(n, now)
	l.tags[n] = tagEntry{image: label, set: now, previous: l.findPrevious(n, label)}
	l.updateImage(label, func(e *imageEntry) { e.formerTags = append(slices.Clip(e.formerTags), n) })
	delete(l.removed, n)
}

func (l *ledger) removeTag(n name, now time.Time, isWithImage bool) {
	l.noteUntagging(n, now)
	t := l.tags[n]
	delete(l.tags, n)
	l.tagDeleted[n] = now
	if !t.isReleased {
		t.removed, t.isWithImage = now, isWithImage
		l.removed[n] = t
	}
}
