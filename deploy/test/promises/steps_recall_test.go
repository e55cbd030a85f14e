//go:build linux && amd64

package promises

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// blockImage is "flotilla block add", and with how=rollback it moves the tags to the images that the centre offers.
// With a platform, it blocks only the arm64 child, and with how=only-index no child.
func (w *world) blockImage(ctx context.Context, s step) error {
	bad := buildImage(s.image)
	if s.platform != "" {
		bad = bad.lastPlatform()
	}
	request := admin.NewBlock{Repository: s.repo, Digest: bad.Digest, Reason: "it is bad", OnlyIndex: s.how == "only-index"}
	if request.OnlyIndex {
		bad.children = nil
	}
	change, err := w.operator().AddBlock(ctx, request)
	if err != nil {
		return err
	}
	w.blocked = append(w.blocked, blockedImage{bad, s.repo, map[*machine]bool{}})
	w.forgetTags(func(c confirmedTag) bool { return c.image.contains(bad.Digest) })
	if s.how == "rollback" {
		w.forgetMoved(change.Together)
	}
	for _, b := range change.Tags {
		if s.how == "rollback" && b.CanRollBack() {
			move := admin.Rollback{Repository: b.Repository, Tag: b.Tag, From: b.Digest, To: b.LastComplete, Plan: b.Plan}
			err = cmp.Or(err, w.operator().RollBack(ctx, move))
		}
	}
	for _, move := range slices.CompactFunc(change.Together, func(a, b admin.Rollback) bool { return a.Plan == b.Plan }) {
		if s.how == "rollback" && move.Cause != "" {
			err = cmp.Or(err, w.operator().RollBack(ctx, move))
		}
	}
	return err
}

// expectRecalled waits until the shop serves the step's image under its tag. Unlike the checks of its list, it ends no hold.
func (w *world) expectRecalled(ctx context.Context, s step) error {
	err := awaitRecall(ctx, func() error {
		if err := w.shop.registry.pull(ctx, s.target()); err != nil {
			return err
		}

		// A shop that lacks the tag passes the pull on to its centre.
		stored, err := w.shop.admin.Outline(ctx, s.repo, s.tag)
		if err == nil && stored.Digest != s.target().digest {
			return fmt.Errorf("the shop has stored %s for %s", stored.Digest, s.target())
		}
		return err
	})
	if err != nil {
		return err
	}

	s.at = "shop"
	return w.expectImage(ctx, s)
}

// awaitRecall gives a site the time to reconnect, and to copy a release.
func awaitRecall(ctx context.Context, pull func() error) error {
	if err := poll(ctx, settleTimeout, pull); err != nil {
		return &violation{claimRecall, err}
	}
	return nil
}

// awaitLostBlock waits until a restored centre has heard of a block that only the shop has.
func (w *world) awaitLostBlock(ctx context.Context, _ step) error {
	return require(ctx, func() error {
		list, err := w.operator().Blocks(ctx)
		if err == nil && len(list.Lost) == 0 {
			return fmt.Errorf("no block is lost: %+v", list)
		}
		return err
	})
}

// forgetMoved gives up the confirmations of tags that a rollback may move with their --together pins.
func (w *world) forgetMoved(moves []admin.Rollback) {
	for _, move := range moves {
		delete(w.confirmed, name{move.Repository, move.Tag})
	}
}

// expectBlocked asks a place for a tag whose image is blocked, as containerd and docker do.
func (w *world) expectBlocked(ctx context.Context, s step) error {
	return w.expect(ctx, claimBlocked, func() error {
		for _, method := range []string{http.MethodHead, http.MethodGet} {
			_, err := w.nodeAt(s.at).registry.send(ctx, method, "/v2/"+s.repo+"/manifests/"+s.tag, blob{})
			if statusOf(err) != http.StatusForbidden {
				return fmt.Errorf("%s of %s is not refused: %v", method, s.target(), err)
			}
		}
		return nil
	})
}

// importFirstBundle gives the ship its first bundle again, which must undo nothing that later ones have brought.
func (w *world) importFirstBundle(ctx context.Context, _ step) error {
	return errorOf(w.ship.admin.ImportBundle(ctx, bytes.NewReader(w.firstBundle), admin.ImportOptions{}))
}

// distrustKey makes the ship refuse the centre's bundles.
func (w *world) distrustKey(ctx context.Context, _ step) error {
	key, err := w.operator().SigningKey(ctx, false)
	if err != nil {
		return err
	}
	return w.ship.admin.DistrustKey(ctx, key.Key)
}

// checkStaged pulls the step's image by digest, if the centre says that the paused shop is ready to switch to it.
func (w *world) checkStaged(ctx context.Context, s step) error {
	return w.verify(ctx, check{claim: claimStaged, at: w.shop, read: func(v inventory) ([]target, error) {
		found, whereErr := w.operator().WhereAtSites(ctx, s.repo, s.tag, admin.SiteSelector{Site: "shop"})
		site, siteErr := w.operator().Site(ctx, "shop")
		if found.Staged == 0 && site.State != admin.SiteStaged {
			return nil, cmp.Or(whereErr, siteErr, errNoClaim)
		}
		return v.expandImage(name{repo: s.repo}, s.target().digest, selection{}), nil
	}})
}

// awaitTag waits until a place has set a tag. Unlike a pull, that does not make it fetch the image.
func (w *world) awaitTag(ctx context.Context, s step) error {
	return w.expect(ctx, claimRecall, func() error {
		isSet, err := hasTag(ctx, w.nodeAt(s.at).admin, s.target())
		if err == nil && !isSet {
			err = fmt.Errorf("%s lacks %s", s.at, s.target())
		}
		return err
	})
}
