//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// chooseVersionTag gives the latest push its tag, unless the history moves one. firstPush is the number of the release's first
// push. The tag does not begin with v, so that retention may take it.
func (h *history) chooseVersionTag(label string, firstPush int) {
	switch {
	case h.style == byMovingTag:
	case h.sharesVersions:
		h.versionTags[label] = fmt.Sprint("1.", firstPush)
	default:
		h.versionTags[label] = fmt.Sprint("1.", h.pushes)
	}
}

// applyVersionSettings makes, half of the time, the shop remove a version as soon as it leaves the list.
func (h *history) applyVersionSettings(ctx context.Context) error {
	if choose(h, true, false) {
		return nil
	}
	h.logf("end the grace periods of the shop")
	return require(ctx, func() error { return h.endGrace(ctx, step{}) })
}

// applyEarlierList applies the list of one of the last good releases again, which takes back those after it. It may also
// apply a list that it has just taken back, which is then a new release.
func (h *history) applyEarlierList(ctx context.Context) error {
	good := h.listGoodReleases()
	candidates := slices.Concat(good[:min(2, len(good))], h.takenBack)
	r, err := chooseWhere(h, candidates, func(r releaseSet) bool { return h.isGood(r) && !h.mayExpire[r] && !h.hasExpired[r] })
	if err != nil {
		return err
	}
	h.lastReleased = r
	if i := slices.Index(h.releases, r); i >= 0 {
		h.logf("take the list back to %v", r)
		later := h.releases[i+1:]
		h.returnTo(r)
		h.takenBack = later
		return h.apply(ctx, h.formatSitePins())
	}
	h.logf("release %v again", r)
	h.releases = append(slices.Clip(h.releases), r)
	h.takenBack = nil
	if err := h.apply(ctx, h.formatSitePins()); err != nil {
		return err
	}
	for i := range r { // retention may have taken them before the list named them again
		if err := require(ctx, func() error { return h.storeReleased(ctx, r, i, false) }); err != nil {
			return err
		}
	}
	return nil
}

// awaitEarlierVersion waits until the shop refuses the blocked image, and serves the release to which the recall must return.
// The upstream is cut off meanwhile, and the shop's link for each pull, so that only what they store can pass.
func (h *history) awaitEarlierVersion(ctx context.Context, blocked target) (hasReturned bool, _ error) {
	defer h.setCut("upstream", true)()
	var good releaseSet
	check := func() (err error) {
		if good, hasReturned, err = h.findReturnedVersion(ctx); err != nil {
			return err
		}
		if err := h.checkShopHasBlock(ctx, blocked); err != nil {
			return err
		}
		defer h.setCut("shop", true)()
		if err := h.checkShopRefuses(ctx, blocked); err != nil || !hasReturned {
			return err
		}
		return h.pullRelease(ctx, h.shop.registry, good)
	}
	if err := h.withShopConnected(func() error { return awaitRecall(ctx, check) }); err != nil {
		return false, err
	}
	if hasReturned {
		h.returnTo(good)
	}
	return hasReturned, nil
}

// findReturnedVersion returns the newest of the allowed results of a recall whose tags the shop has. It fails if there is
// none, and one is required.
func (h *history) findReturnedVersion(ctx context.Context) (_ releaseSet, hasReturned bool, _ error) {
	for _, r := range h.listGoodReleases() {
		if h.mayExpire[r] { // a pass of retention may have been under way at the block
			missing, err := h.findMissingImage(ctx, r)
			if err != nil {
				return releaseSet{}, false, err
			}
			h.hasExpired[r] = missing != ""
		}
	}
	allowed, mustReturn := h.listRecallResults()
	if !mustReturn {
		return releaseSet{}, false, nil
	}
	site, err := h.operator().Site(ctx, "shop") // readShop would resume a held shop
	if err != nil {
		return releaseSet{}, false, err
	}
	for _, r := range allowed {
		lack := h.checkShopHasTags(ctx, site, r)
		if lack == nil {
			return r, true, nil
		}
		err = errors.Join(err, lack)
	}
	return releaseSet{}, false, err
}

// checkShopHasTags fails unless the shop has set all tags of r. They must be on its list too, because a tag that has left the
// list stays only for a grace period.
func (h *history) checkShopHasTags(ctx context.Context, site admin.SiteDetails, r releaseSet) error {
	for i, label := range r {
		t := h.getReleased(r, i)
		if !isListed(site, imageEntry{image: buildImage(label)}) {
			return fmt.Errorf("the list of the shop lacks %s of %v, and has %v", t, r, formatListed(site))
		}
		if isSet, err := hasTag(ctx, h.shop.admin, t); err != nil {
			return err
		} else if !isSet {
			return fmt.Errorf("the shop lacks %s of %v, and is %s: %s", t, r, site.State, site.Why)
		}
	}
	return nil
}

func formatListed(site admin.SiteDetails) (names []string) {
	for _, listed := range site.Listed {
		names = append(names, listed.Repo+":"+listed.Tag)
	}
	return names
}

func (h *history) checkShopHasBlock(ctx context.Context, blocked target) error {
	list, err := h.shop.admin.Blocks(ctx)
	if err != nil {
		return err
	}
	for _, b := range list.Blocks {
		if b.Digest == blocked.digest {
			return nil
		}
	}
	return fmt.Errorf("the shop lacks the block of %s", blocked)
}

// checkShopRefuses pulls a blocked image by digest and by tag. The shop may lack the tag.
func (h *history) checkShopRefuses(ctx context.Context, blocked target) error {
	byDigest := target{name: name{repo: blocked.repo}, digest: blocked.digest}
	if err := h.shop.registry.pull(ctx, byDigest); statusOf(err) != http.StatusForbidden {
		return fmt.Errorf("the shop does not refuse %s: %v", byDigest, err)
	}
	if h.shop.registry.pull(ctx, blocked) == nil {
		return fmt.Errorf("the shop serves the blocked %s", blocked)
	}
	return nil
}
