//go:build linux && amd64

package promises

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	releaseTag = "live"
	// releasePin makes the shop switch releaseTag in all of releaseRepos together.
	releasePin = `{site: shop, list: release, together: true, names: "shop/till:live\nshop/pay:live\n` + mirroredRepo + `:live"}`
)

var releaseRepos = [...]string{"shop/till", "shop/pay", mirroredRepo}

// releaseSet has the label of an image for each of releaseRepos.
type releaseSet [len(releaseRepos)]string

// releaseSome releases new images for some of the tags, for a blocked one, and the first time for all. They are set by one
// batch, or one after the other in any order.
func (h *history) releaseSome(ctx context.Context) error {
	var next releaseSet
	changed := h.random.Perm(len(next))
	if len(h.releases) > 0 {
		next = h.getCurrentRelease()
		unchanged := slices.Clone(changed[:h.random.IntN(len(changed))])
		changed = slices.DeleteFunc(changed, func(i int) bool { return slices.Contains(unchanged, i) && !h.isWithdrawn[next[i]] })
		pause := nudge
		if h.keepReleases == defaultKeepReleases && h.random.IntN(4) == 0 {
			pause = briefPause
			h.isBrief[next] = true
		}
		if err := h.leap(ctx, pause); err != nil {
			return err
		}
	}
	isBatch := !slices.Contains(changed, len(next)-1) && choose(h, true, false)
	var interim []releaseSet
	for n, i := range changed {
		if n > 0 && !isBatch && len(h.releases) > 0 {
			interim = append(interim, next)
		}
		h.pushes++
		next[i] = fmt.Sprintf("plain-%03d", h.pushes)
		if err := require(ctx, func() error { return h.storeReleased(ctx, releaseRepos[i], next[i], isBatch) }); err != nil {
			return err
		}
	}
	h.logf("release %v, in the order %v; batch: %v", next, changed, isBatch)
	h.interim[next] = interim
	h.releases = append(slices.Clip(h.releases), next)
	if isBatch {
		var batch admin.TagBatch
		for i, repo := range releaseRepos[:len(next)-1] {
			batch.Tags = append(batch.Tags, admin.BatchTag{Repository: repo, Image: buildImage(next[i]).Digest.String(), Tag: releaseTag})
		}
		if err := require(ctx, func() error { return errorOf(h.operator().SetTags(ctx, batch)) }); err != nil {
			return err
		}
	}
	if h.today() < openingDays {
		return nil
	}
	return h.visitShop(ctx) // the shop then no longer keeps the previous release at the centre
}

// storeReleased pushes or publishes an image. Unless a batch follows, it fails until the centre's tag names the image.
func (h *history) storeReleased(ctx context.Context, repo, label string, isBatch bool) error {
	i := buildImage(label)
	switch {
	case isBatch:
		return h.user().push(ctx, repo, "", i)
	case repo != mirroredRepo:
		return h.user().push(ctx, repo, releaseTag, i)
	}
	h.atUpstream = label
	h.publishImage(releaseTag, i)
	if err := h.auditor.pull(ctx, target{name: name{repo, releaseTag}, digest: i.Digest}); err != nil {
		return err
	}
	list, err := h.operator().Tags(ctx, repo)
	if err == nil && !slices.ContainsFunc(list.Tags, func(t admin.TagInfo) bool { return t.Digest == i.Digest }) {
		err = fmt.Errorf("the mirrored tag has not moved to %s", label)
	}
	return err
}

// pullRelease pulls all tags of a release.
func (h *history) pullRelease(ctx context.Context, from registryClient, r releaseSet) error {
	for i, label := range r {
		if err := from.pull(ctx, target{name: name{releaseRepos[i], releaseTag}, digest: buildImage(label).Digest}); err != nil {
			return fmt.Errorf("%s:%s is not %s: %w", releaseRepos[i], releaseTag, label, err)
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
