package edge

import (
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const (
	// maxScopes limits the series of lists in one mesh.
	maxScopes = 64
	// maxReplacedCentres limits the earlier centres that a scope remembers.
	// If one of them answers again, its list is probably outdated, and the site holds.
	maxReplacedCentres = 16
)

// hold is what a list may not do until an administrator releases it.
type hold string

const (
	// holdCentre lets a list of another centre only add tags. A restored centre names old images.
	holdCentre hold = "centre"
	// holdRemoval lets a list that drops most tags remove none. A wrong pin would empty every site.
	holdRemoval hold = "removal"
)

// describe returns the cause of the hold as a message for the user, or "" if there is no hold.
func (h hold) describe() string {
	switch h {
	case holdCentre:
		return "a safety check found that the centre was restored, recovered or replaced, so tags are added, but not moved or removed"
	case holdRemoval:
		return "a safety check stopped a change that would remove more than half of the tags"
	}
	return ""
}

// tagReader returns the digest that a tag names in the mesh, or "".
type tagReader func(sitelist.Name) (digest.Digest, error)

// acceptList stores list as the newest of its scope, and decides whether a hold restricts its changes. If a
// newer list is known, it changes nothing and returns true.
func (l *ledger) acceptList(list sitelist.List, opts ApplyOptions, readTag tagReader, now time.Time) (isOlder bool, err error) {
	s := l.Scopes[opts.Scope]
	if s == nil {
		if len(l.Scopes) >= maxScopes {
			l.forgetOldestScope()
		}
		s = &scope{followedCentre: followedCentre{Centre: list.Centre}}
		l.Scopes[opts.Scope] = s
	}
	list = s.markIfDiverged(list, opts)
	if !opts.AllowOlder && list.Centre == s.List.Centre && list.Hash == s.List.Hash {
		if list.Index < s.List.Index { // the hash omits the link rules, and these are the earlier ones
			list.Waits = s.List.Waits
			list.Settings = s.List.Settings
		}
		list.Index = max(list.Index, s.List.Index) // a bundle is not outdated by a later poll of the same list
	}
	if !opts.AllowOlder && ((list.Centre == s.List.Centre && list.Index < s.List.Index) || (list.Centre == s.Centre && list.Index < s.Index)) {
		return true, nil
	}
	if err := l.recordSwitchedTags(readTag, now); err != nil {
		return false, err
	}
	l.releaseOtherSendersTags(opts.Scope, list)
	s.List, s.Hold, s.IsPolled = list, l.decideHold(s, list, opts), !opts.Offline
	s.RecalledGroups = nil
	if s.Hold != holdCentre && (opts.AllowOlder || !s.isFromReplacedCentre(list, opts)) {
		s.followCentre(list)
	}
	if s.Hold == "" {
		s.Baseline = countTags(list)
	}
	if opts.IsBase && s.Hold != holdCentre {
		s.Base = nil
		for _, image := range list.Images {
			s.Base = append(s.Base, imageRef{image.Repo, image.Digest})
		}
	}
	l.takeTagsFromOtherSenders(opts)
	l.noteWithdrawals(opts.Scope)
	l.noteDeletedImages(s)
	allowed, _ := l.splitAllowedAndHeld(opts)
	for _, image := range allowed {
		l.setWanted(opts.Scope, image, now)
	}
	return false, nil
}

// followCentre makes the list's centre the one whose later lists may move tags.
func (s *scope) followCentre(list sitelist.List) {
	if list.Centre != s.Centre {
		s.Replaced = slices.DeleteFunc(append(s.Replaced, s.followedCentre), func(c followedCentre) bool { return c.Centre == list.Centre })
		s.Replaced = s.Replaced[max(0, len(s.Replaced)-maxReplacedCentres):]
	}
	s.followedCentre = followedCentre{list.Centre, list.Index, list.Settings.Resume}
	s.Lineage = list.Lineage
}

// isFromReplacedCentre reports whether list comes from a centre that the scope no longer follows, and that no
// administrator has resumed since. Such a centre may still run, and its bundles may still be in transit.
func (s *scope) isFromReplacedCentre(list sitelist.List, opts ApplyOptions) bool {
	return slices.ContainsFunc(s.Replaced, func(c followedCentre) bool {
		isResumedAgain := !opts.Offline && list.IsCentreResumed() && !list.Settings.IsPaused() && list.Settings.Resume != c.Resume && list.Index > c.Index
		return c.Centre == list.Centre && !isResumedAgain
	})
}

// forgetOldestScope removes the oldest scope to make room for a new one, since a bundle for each version tag
// starts a new scope. The tags of the removed scope stay, as if a client had pushed them. The site's own
// scope is never removed.
func (l *ledger) forgetOldestScope() {
	oldest := ""
	for _, name := range slices.Sorted(maps.Keys(l.Scopes)) {
		if oldest == "" || l.Scopes[name].Index < l.Scopes[oldest].Index {
			oldest = name
		}
	}
	delete(l.Scopes, oldest)
	maps.DeleteFunc(l.Tags, func(_ string, t *ownedTag) bool { return t.Scope == oldest })
}

// recordSwitchedTags updates the ledger for tags that already point to their wanted image, but whose switch
// was not recorded because of a crash.
func (l *ledger) recordSwitchedTags(readTag tagReader, now time.Time) error {
	for key, t := range l.Tags {
		if t.Wanted == "" {
			continue
		}
		d, err := readTag(parseName(key))
		if err != nil {
			return err
		}
		if d == t.Wanted {
			l.setCurrent(parseName(key), version{Digest: d}, now)
		}
	}
	return nil
}

// decideHold returns the hold that applies to list as the next list of scope s, or "" if none applies.
func (l *ledger) decideHold(s *scope, list sitelist.List, opts ApplyOptions) hold {
	// An old bundle, or a centre that has since been replaced, may carry the release of an earlier hold.
	isResumed := list.IsCentreResumed() && !opts.Offline && !s.isFromReplacedCentre(list, opts)
	switch {
	case opts.AllowOlder:
		return ""
	case isDiverged(list):
		return holdCentre
	case list.Centre != s.Centre && !isResumed && !continues(list, s.Centre, s.Lineage) && l.wouldChangeTags(opts.Scope, list):
		return holdCentre
	case !isResumed && l.wouldMoveTagOfOtherCentre(list, opts):
		return holdCentre
	case dropsMostTags(s.Baseline, countTags(list)) && !list.IsContentResumed():
		return holdRemoval
	}
	return ""
}

// wouldChangeTags reports whether list moves or removes a tag that lists of the scope have set or named.
func (l *ledger) wouldChangeTags(scopeName string, list sitelist.List) bool {
	for key, t := range l.Tags {
		name := parseName(key)
		if _, isListed := list.Find(name); !isListed && t.Scope == scopeName && t.GraceBegan.IsZero() && !isAttachment(name, t.Current.Digest) {
			return true
		}
	}
	return slices.ContainsFunc(list.Images, l.wouldMove)
}

// wouldMoveTagOfOtherCentre reports whether list moves a tag that another scope received from a different
// centre. The list indexes of two centres cannot be compared to tell which image is newer.
func (l *ledger) wouldMoveTagOfOtherCentre(list sitelist.List, opts ApplyOptions) bool {
	return slices.ContainsFunc(list.Images, func(image sitelist.Image) bool {
		t := l.Tags[image.Name().String()]
		if !l.wouldMove(image) || t.Scope == opts.Scope {
			return false
		}
		other := l.Scopes[t.Scope]
		return !sharesLog(list, other.Centre, other.Lineage) && !l.isOutrankedByCentre(other, list, opts)
	})
}

// countTags returns the number of tags in each repository, without attachment tags.
func countTags(list sitelist.List) map[string]int {
	counts := map[string]int{}
	for _, image := range list.Images {
		if !isAttachment(image.Name(), image.Digest) {
			counts[image.Repo]++
		}
	}
	return counts
}

// dropsMostTags reports whether more than half of the tags are removed without a replacement in their
// repository. Replaced tags do not count, because a pin of the newest version replaces all its tags with each
// release.
func dropsMostTags(before, after map[string]int) bool {
	total, dropped := 0, 0
	for repo, n := range before {
		total += n
		dropped += max(0, n-after[repo])
	}
	return 2*dropped > total
}

// splitAllowedAndHeld splits the scope's list into the entries that may be applied and the entries whose
// group is blocked by a hold. It omits tags for which a newer list of another scope names a different image.
func (l *ledger) splitAllowedAndHeld(opts ApplyOptions) (allowed, held []sitelist.Image) {
	s := l.Scopes[opts.Scope]
	entries := slices.DeleteFunc(slices.Clone(s.List.Images), func(image sitelist.Image) bool {
		return !opts.AllowOlder && l.isSupersededByOtherScope(opts.Scope, image)
	})
	if s.Hold != holdCentre {
		return entries, nil
	}
	heldGroups := map[string]bool{}
	for _, image := range entries {
		if l.wouldMove(image) && !slices.Contains(s.RecalledGroups, groupKey(image)) {
			heldGroups[groupKey(image)] = true
		}
	}
	for _, image := range entries {
		if heldGroups[groupKey(image)] {
			held = append(held, image)
		} else {
			allowed = append(allowed, image)
		}
	}
	return allowed, held
}

// isSupersededByOtherScope reports whether a later list of the same centre, in any other scope, assigns a
// different image to the entry's tag. Checking only the scope that owns the tag is not enough, because an
// earlier list with the same image takes over ownership.
func (l *ledger) isSupersededByOtherScope(scopeName string, image sitelist.Image) bool {
	own := l.Scopes[scopeName].List
	for _, other := range l.Scopes {
		if !sharesLog(own, other.List.Centre, other.List.Lineage) || other.List.Index <= own.Index {
			continue
		}
		if entry, isListed := other.List.Find(image.Name()); isListed && entry.Digest != image.Digest {
			return true
		}
	}
	return false
}

// isOverridden reports whether isSupersededByOtherScope holds for any entry of the scope's list.
func (l *ledger) isOverridden(scopeName string) bool {
	s := l.Scopes[scopeName]
	return s != nil && slices.ContainsFunc(s.List.Images, func(image sitelist.Image) bool { return l.isSupersededByOtherScope(scopeName, image) })
}

// groupKey returns a key that is equal for all entries whose tags must switch together.
func groupKey(image sitelist.Image) string {
	if image.Group != "" {
		return "group " + image.Group
	}
	return image.Name().String()
}
