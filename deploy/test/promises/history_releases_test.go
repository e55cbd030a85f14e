//go:build linux && amd64

package promises

import (
	"context"
	"fmt"
	"slices"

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

// releaseLog is the part of the ledger that says what a recall must bring back.
type releaseLog struct {
	// releases begins with the one to which the last recall has returned, because retention may have taken earlier ones.
	releases   []releaseSet
	atUpstream string // label
}

// releaseSome releases new images for some of the tags, and the first time for all. They are set by one batch, or one after
// the other in any order.
func (h *history) releaseSome(ctx context.Context) error {
	var next releaseSet
	changed := h.random.Perm(len(next))
	if len(h.releases) > 0 {
		next = h.releases[len(h.releases)-1]
		changed = changed[h.random.IntN(len(changed)):]
		if err := h.leap(ctx, nudge); err != nil { // pushes within an hour would be one release
			return err
		}
	}
	isBatch := !slices.Contains(changed, len(next)-1) && choose(h, true, false)
	for _, i := range changed {
		h.pushes++
		next[i] = fmt.Sprintf("plain-%03d", h.pushes)
		if err := require(ctx, func() error { return h.storeReleased(ctx, releaseRepos[i], next[i], isBatch) }); err != nil {
			return err
		}
	}
	h.logf("release %v, in the order %v; batch: %v", next, changed, isBatch)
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

// recallRandom blocks an image of the current release. The centre and the shop must return to the last release without it.
func (h *history) recallRandom(ctx context.Context) error {
	current := h.releases[len(h.releases)-1]
	bad, err := chooseWhere(h, h.random.Perm(len(current)), func(i int) bool { return current[i] != h.releases[0][i] })
	if err != nil {
		return err
	}
	good := h.releases[slices.IndexFunc(h.releases, func(r releaseSet) bool { return r[bad] == current[bad] })-1]
	h.logf("recall %s, back to %v", current[bad], good)
	h.releases = []releaseSet{good}
	recall := step{repo: releaseRepos[bad], image: current[bad], how: "rollback"}
	if err := require(ctx, func() error { return h.blockImage(ctx, recall) }); err != nil {
		return err
	}
	if err := h.expect(ctx, claimRecall, func() error { return h.pullRelease(ctx, h.auditor) }); err != nil {
		return err
	}
	return runInTurn(ctx, h.visitShop, h.takeBackup) // an older backup would bring back an image that the shop refuses
}

// pullRelease pulls all tags of the current release.
func (h *history) pullRelease(ctx context.Context, from registryClient) error {
	for i, label := range h.releases[len(h.releases)-1] {
		if err := from.pull(ctx, target{name: name{releaseRepos[i], releaseTag}, digest: buildImage(label).Digest}); err != nil {
			return fmt.Errorf("%s:%s is not %s: %w", releaseRepos[i], releaseTag, label, err)
		}
	}
	return nil
}

// isPrevious reports whether a recall would return a pinned tag to the image.
func (l *ledger) isPrevious(e imageEntry, b bound) bool {
	return slices.ContainsFunc(e.formerTags, func(n name) bool {
		t, exists := l.tags[n]
		if !exists || (!l.zonePins[n] && !l.sitePins[n]) {
			return false
		}
		if previous, isKnown := l.images[t.previous]; isKnown && !previous.isReleased && !t.isReleased {
			return t.previous == e.label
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
