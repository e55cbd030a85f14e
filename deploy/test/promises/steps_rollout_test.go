//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// drawRollout draws a new image for the step's own release, which the script's pins need not select.
func (d drawer) drawRollout() step {
	s := step{repo: d.pickRepo(), tag: "stable", image: d.pickNewImage(), at: "shop"}
	d.pins = append(d.pins, step{repo: s.repo, tag: s.tag, at: s.at})
	return d.noteImage(s.repo, s)
}

func (d drawer) drawResume() step {
	d.need(d.last("pause", "resume").action == "pause")
	return step{at: "shop"}
}

func (w *world) pushRelease(ctx context.Context, s step, i image) error {
	return w.storeImage(ctx, "a1", s.tagName(), i)
}

// awaitAtShop waits until "flotilla where --site" says of the step's tag what isWanted accepts.
func (w *world) awaitAtShop(ctx context.Context, s step, isWanted func(admin.ImageAtSites) bool) error {
	return poll(ctx, w.stretchTimeout(reactionTimeout), func() error {
		found, err := w.operator().WhereAtSites(ctx, s.repo, s.tag, admin.SiteSelector{Site: "shop"})
		if err == nil && !isWanted(found) {
			err = fmt.Errorf("%w: %v", errNoClaim, found.Lacking)
		}
		return err
	})
}

// deliverBaseline pins the step's tag, and gives it an image that the shop then reports as complete.
func (w *world) deliverBaseline(ctx context.Context, s step) (image, error) {
	i := buildImage("index-baseline")
	if w.isCut["shop"] {
		return i, errNoClaim
	}
	if err := cmp.Or(w.pushRelease(ctx, s, i), w.addPin(ctx, s), w.resumeShop(ctx, s)); err != nil {
		return i, err
	}
	return i, w.awaitAtShop(ctx, s, func(found admin.ImageAtSites) bool { return found.Complete == 1 })
}

// stageRelease pauses the shop, and releases an image. If the centre calls that staged, the shop must have it, and
// still serve the earlier one. The shop stays paused.
func (w *world) stageRelease(ctx context.Context, s step) error {
	old, err := w.deliverBaseline(ctx, s)
	if err != nil {
		return err
	}
	if _, err := w.operator().PauseSites(ctx, admin.SiteSelector{Site: "shop"}); err != nil {
		return err
	}
	next := buildImage(s.image)
	if err := w.pushRelease(ctx, s, next); err != nil {
		return err
	}
	if err := w.awaitAtShop(ctx, s, func(found admin.ImageAtSites) bool { return found.Staged+found.Complete == 1 }); err != nil {
		return err
	}
	return w.verify(ctx, check{claim: claimStaged, at: w.shop, read: func(v inventory) ([]target, error) {
		return append(v.expandImage(name{repo: s.repo}, next.Digest, selection{}), target{name: s.tagName(), digest: old.Digest}), nil
	}})
}

func (w *world) resumeShop(ctx context.Context, _ step) error {
	return errorOf(w.operator().ResumeSites(ctx, admin.SiteSelector{Site: "shop"}))
}

// recallRelease releases an image, cuts the link as soon as the shop serves it, and moves the tag back. Whether or
// not the shop's report got through, the centre must name the shop, and must not confirm the rollback. Once it
// does, the shop must serve the good image.
func (w *world) recallRelease(ctx context.Context, s step) error {
	good, err := w.deliverBaseline(ctx, s)
	if err != nil {
		return err
	}
	bad := buildImage(s.image)
	if err := w.pushRelease(ctx, s, bad); err != nil {
		return err
	}
	if err := poll(ctx, w.stretchTimeout(reactionTimeout), func() error {
		return errorOf(w.shop.registry.fetch(ctx, "/v2/"+s.repo+"/manifests/", s.tag, bad.Digest))
	}); err != nil {
		return err
	}
	defer w.setCut("shop", true)()
	if err := w.pushRelease(ctx, s, good); err != nil {
		return err
	}
	sites := admin.SiteSelector{Site: "shop"}
	ofTag, tagErr := w.operator().WhereAtSites(ctx, s.repo, s.tag, sites)
	ofBad, badErr := w.operator().WhereAtSites(ctx, s.repo, bad.Digest.String(), sites)
	if err := cmp.Or(tagErr, badErr); err != nil {
		return err
	}
	isNamed := ofBad.Unlisted == 0 || isLingeringAtShop(ofBad)
	if ofTag.Complete > 0 || !isNamed {
		return &violation{claimRecall, fmt.Errorf("the shop serves the bad image, but the centre says %+v and %+v", ofTag, ofBad)}
	}
	if err := w.expectNamedByAnyTag(ctx, s, bad); err != nil {
		return err
	}
	w.tally.addDenial(claimRecall)
	w.setCut("shop", false)
	if err := w.awaitAtShop(ctx, s, func(found admin.ImageAtSites) bool { return found.Complete == 1 }); err != nil {
		return err
	}
	return w.expectAtShop(ctx, claimRecall, s, good)
}

func isLingeringAtShop(found admin.ImageAtSites) bool {
	return slices.ContainsFunc(found.LingeringAt, func(site admin.LingeringSite) bool { return site.Name == "shop" })
}

// expectNamedByAnyTag gives a taken-back image, which the cut-off shop serves, a tag that the shop has never had. The
// centre must name the shop by that tag too, unless the shop's list has the image.
func (w *world) expectNamedByAnyTag(ctx context.Context, s step, bad image) error {
	s.tag = "build-" + bad.Digest.Encoded()[:8]
	if err := w.pushRelease(ctx, s, bad); err != nil {
		return err
	}
	sites := admin.SiteSelector{Site: "shop"}
	byTag, tagErr := w.operator().WhereAtSites(ctx, s.repo, s.tag, sites)
	byDigest, digestErr := w.operator().WhereAtSites(ctx, s.repo, bad.Digest.String(), sites)
	if err := cmp.Or(tagErr, digestErr); err != nil {
		return err
	}
	if byDigest.Unlisted > 0 && !isLingeringAtShop(byTag) {
		return &violation{claimRecall, fmt.Errorf("the shop serves the bad image, but by its tag %s, the centre says %+v", s.tag, byTag)}
	}
	return nil
}
