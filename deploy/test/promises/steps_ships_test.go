//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

func (d drawer) drawListPin() step {
	s := step{repo: d.pickRepo(), image: d.pickNewImage(), at: d.pickPlace(shop | ship), how: pick(d.t, "", admin.KindSignature)}
	return d.noteImage(s.repo, s)
}

// pinList pushes an image without a tag, pins it in a list with the attachments of the kind how, and checks the site.
func (w *world) pinList(ctx context.Context, s step) error {
	i := buildImage(s.image)
	pin := admin.SitePin{Site: s.at, List: "pods", Names: admin.NameList(s.repo + "@" + i.Digest.String()), Attachments: strings.Fields(s.how)}
	if err := cmp.Or(w.pushRelease(ctx, s, i), errorOf(w.operator().AddSitePin(ctx, pin))); err != nil {
		return err
	}
	if s.at == "ship" {
		return w.carryBundle(ctx, step{at: s.at})
	}
	return w.checkEdgeList(ctx, s)
}

// selectListed returns the targets for the images of a list that the centre has.
func (v inventory) selectListed(pin admin.SitePin) (targets []target) {
	for _, image := range pin.ListImages() {
		if tag := (name{image.Repo, image.Tag}); image.Digest == "" && v.tags[tag] != "" && !v.isBlocked(tag.repo, v.tags[tag]) {
			targets = append(targets, v.expandImage(tag, v.tags[tag], selection{})...)
		} else if v.has(image.Repo, image.Digest) {
			targets = append(targets, v.expandImage(name{image.Repo, sitelist.DigestTag(image.Digest)}, image.Digest, selection{})...)
		}
	}
	return targets
}

func (d drawer) drawShipCheck() step {
	d.need(d.last("bundle", "pin-list", "late-inventory").at == "ship")
	return step{at: "ship"}
}

// reportInventory carries a new inventory to the centre, and checks what that then says of the ship.
func (w *world) reportInventory(ctx context.Context, _ step) error {
	held, err := w.ship.admin.Inventory(ctx, "")
	if err != nil {
		return err
	}
	return w.checkInventory(ctx, held)
}

// checkInventory records an inventory, and pulls all that is pinned for the ship if the centre calls it complete.
func (w *world) checkInventory(ctx context.Context, held admin.Inventory) error {
	v, err := w.readInventory(ctx)
	if err = cmp.Or(err, errorOf(w.operator().RecordInventory(ctx, "ship", held))); err != nil {
		return err
	}
	site, err := w.operator().Site(ctx, "ship")
	if err != nil || !site.Complete {
		return cmp.Or[error](err, &denial{claimInventory, site.State + ": " + site.Why})
	}
	if err := w.pullTargets(ctx, claimInventory, w.ship, v.selectForSite(site.Pins)); err != nil {
		return w.confirmViolation(ctx, v, err)
	}
	return nil
}

func (d drawer) drawLateInventory() step {
	s := step{repo: d.pickRepo(), tag: "stable", image: d.pickNewImage(), at: "ship"}
	d.pins = append(d.pins, step{repo: s.repo, tag: s.tag, at: s.at})
	return d.noteImage(s.repo, s)
}

// reportLateInventory lets an inventory arrive after the ship has got the step's image, and after the bundle that takes
// this image back was lost. Then it delivers that rollback.
func (w *world) reportLateInventory(ctx context.Context, s step) error {
	good := buildImage("index-baseline")
	deliver := func(i image) error { return cmp.Or(w.pushRelease(ctx, s, i), w.carryBundle(ctx, step{at: s.at})) }
	if err := cmp.Or(w.addPin(ctx, s), deliver(good)); err != nil {
		return err
	}
	late, err := w.ship.admin.Inventory(ctx, "")
	if err = cmp.Or(err, deliver(buildImage(s.image)), w.pushRelease(ctx, s, good)); err != nil {
		return err
	}
	if _, err := readArchive(w.operator().ExportBundle(ctx, admin.BundleRequest{Site: s.at, AllowIncomplete: true})); err != nil {
		return err
	}
	if err := w.checkInventory(ctx, late); !errors.Is(err, errNoClaim) {
		return err
	}
	return cmp.Or(deliver(good), w.reportInventory(ctx, s))
}
