//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

const releaseTag = "live"

// releaseStyle is the way in which a history releases. In each, one pin makes the shop switch three repositories together.
type releaseStyle int

const (
	byMovingTag releaseStyle = iota // releaseTag moves
	byList                          // images get version tags, and a new version of the pin's list names them
	byNewest                        // images get version tags, which a pin with --newest 1 selects
)

// releaseSet has the label of an image for each of the repositories of getReleaseRepo.
type releaseSet [3]string

// getReleaseRepo returns the repository of the image at index i of a releaseSet. Only the last one may be mirrored.
func (l releaseLog) getReleaseRepo(i int) string {
	if l.style == byNewest {
		return releaseSet{"shop/till", "shop/pay", "shop/menu"}[i]
	}
	return releaseSet{"shop/till", "shop/pay", mirroredRepo}[i]
}

// getReleased returns the tag and the digest of the image at index i of r.
func (l releaseLog) getReleased(r releaseSet, i int) target {
	tag := cmp.Or(l.versionTags[r[i]], releaseTag)
	return target{name: name{l.getReleaseRepo(i), tag}, digest: buildImage(r[i]).Digest}
}

// formatReleasePin returns the entry of sitePins that brings the releases to the shop.
func (l releaseLog) formatReleasePin() string {
	if l.style == byNewest {
		return `{site: shop, repo: "shop/*", tag: "1.*", newest: 1, together: true}`
	}
	var lines []string
	for i, label := range l.lastReleased {
		lines = append(lines, l.getReleaseRepo(i)+":"+cmp.Or(l.versionTags[label], releaseTag))
	}
	return fmt.Sprintf("{site: shop, list: release, together: true, names: %q}", strings.Join(lines, "\n"))
}

// chooseBase returns the release whose other images stay in the next one. A recall moves a tag back, but changes neither
// the newest tags nor the list. The author of a list may start from either, unless the recalled release is no longer good:
// nothing then keeps its other images.
func (h *history) chooseBase() releaseSet {
	current := h.getCurrentRelease()
	switch {
	case h.style == byMovingTag:
		return current
	case h.style == byNewest, choose(h, true, false), !h.isGood(current):
		return h.lastReleased
	}
	return current
}

// releaseSome releases new images for some of the repositories, for a blocked one, and the first time for all. Their tags are
// set by one batch, or one after the other in any order.
func (h *history) releaseSome(ctx context.Context) error {
	var next releaseSet
	changed := h.random.Perm(len(next))
	if len(h.releases) > 0 {
		next = h.chooseBase()
		unchanged := slices.Clone(changed[:h.random.IntN(len(changed))])
		changed = slices.DeleteFunc(changed, func(i int) bool { return slices.Contains(unchanged, i) && !h.isWithdrawn[next[i]] })
		pause := nudge
		if h.keepReleases == defaultKeepReleases && h.random.IntN(4) == 0 {
			pause = briefPause
			h.isBrief[h.getCurrentRelease()] = h.style != byList // each version of a list is a release
		}
		if err := h.leap(ctx, pause); err != nil {
			return err
		}
	}
	isMirrored := func(i int) bool { return h.getReleaseRepo(i) == mirroredRepo }
	isBatch := !slices.ContainsFunc(changed, isMirrored) && choose(h, true, false)
	firstPush := h.pushes + 1
	var interim []releaseSet
	for n, i := range changed {
		if n > 0 && !isBatch && len(h.releases) > 0 && h.style == byMovingTag {
			interim = append(interim, next)
		}
		h.pushes++
		next[i] = fmt.Sprintf("plain-%03d", h.pushes)
		h.chooseVersionTag(next[i], firstPush)
		if err := require(ctx, func() error { return h.storeReleased(ctx, next, i, isBatch) }); err != nil {
			return err
		}
	}
	h.logf("release %v, in the order %v; batch: %v", next, changed, isBatch)
	h.interim[next] = interim
	h.releases = append(slices.Clip(h.releases), next)
	h.lastReleased = next
	h.takenBack = nil
	if isBatch {
		var batch admin.TagBatch
		for i := range next {
			if slices.Contains(changed, i) || (h.style == byMovingTag && !isMirrored(i)) {
				t := h.getReleased(next, i)
				batch.Tags = append(batch.Tags, admin.BatchTag{Repository: t.repo, Image: t.digest.String(), Tag: t.tag})
			}
		}
		if err := require(ctx, func() error { return errorOf(h.operator().SetTags(ctx, batch)) }); err != nil {
			return err
		}
	}
	if h.style == byList {
		return h.apply(ctx, h.formatSitePins())
	}
	if h.today() < openingDays {
		return nil
	}
	return h.visitShop(ctx) // the shop then no longer keeps the previous release at the centre
}

// storeReleased pushes or publishes the image at index i of r. Unless a batch follows, it fails until the centre's tag names it.
func (h *history) storeReleased(ctx context.Context, r releaseSet, i int, isBatch bool) error {
	t := h.getReleased(r, i)
	switch {
	case isBatch:
		return h.user().push(ctx, t.repo, "", buildImage(r[i]))
	case t.repo != mirroredRepo:
		return h.user().push(ctx, t.repo, t.tag, buildImage(r[i]))
	}
	h.atUpstream = r[i]
	h.publishImage(t.tag, buildImage(r[i]))
	if err := h.auditor.pull(ctx, t); err != nil {
		return err
	}
	isSet, err := hasTag(ctx, h.operator(), t)
	if err == nil && !isSet {
		err = fmt.Errorf("the mirrored tag has not moved to %s", r[i])
	}
	return err
}

// hasTag reports whether a mesh lists the target's tag with its digest. Unlike a pull, that fetches nothing.
func hasTag(ctx context.Context, mesh *client.Client, t target) (bool, error) {
	list, err := mesh.Tags(ctx, t.repo)
	return slices.ContainsFunc(list.Tags, func(listed admin.TagInfo) bool { return listed.Tag == t.tag && listed.Digest == t.digest }), err
}

// pullRelease pulls all tags of a release.
func (h *history) pullRelease(ctx context.Context, from registryClient, r releaseSet) error {
	for i, label := range r {
		t := h.getReleased(r, i)
		if err := from.pull(ctx, t); err != nil {
			return fmt.Errorf("%s is not %s: %w", t, label, err)
		}
	}
	return nil
}

// isPrevious reports whether a recall would return a pinned tag to the image.
func (l *ledger) isPrevious(e imageEntry, now time.Time, b bound) bool {
	return slices.ContainsFunc(e.formerTags, func(n name) bool {
		t, exists := l.tags[n]
		if !l.zonePins[n] && !l.sitePins[n] {
			return false
		}
		if !exists {
			return b == possibly && b.isWithin(now, l.tagDeleted[n], keepDeletedTags)
		}
		if previous, isKnown := l.images[t.previous]; isKnown && !previous.isReleased && !t.isReleased {
			keepsMore := l.keepReleases > 1 && (l.sitePins[n] || l.keepReleases != defaultKeepReleases)
			return t.previous == e.label || (b == possibly && keepsMore)
		}
		return b == possibly
	})
}

// findPrevious returns tagEntry.previous for a tag that is about to name an image.
func (l *ledger) findPrevious(n name, label string) string {
	switch old := l.tags[n]; {
	case old.isReleased:
		return ""
	case old.image == label:
		return old.previous
	case slices.Contains(l.images[label].formerTags, n):
		return ""
	default:
		return old.image
	}
}
