//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// expectAtShop pulls the step's tag at the shop, with the link cut.
func (w *world) expectAtShop(ctx context.Context, c claim, s step, i image) error {
	return w.verify(ctx, check{claim: c, at: w.shop, read: func(inventory) ([]target, error) {
		return []target{{name: s.tagName(), digest: i.Digest}}, nil
	}})
}

// dropRelease delivers a tag, and removes its pin. The preview must say whether the tag leaves the list. If it does,
// the shop must go on serving it, and the centre must say so.
func (w *world) dropRelease(ctx context.Context, s step) error {
	served, err := w.deliverBaseline(ctx, s)
	if err != nil {
		return err
	}
	losses, err := w.operator().PreviewSiteLosses(ctx, admin.SiteProposal{RemovePin: new(s.sitePin())})
	if err := cmp.Or(err, w.removePin(ctx, s), w.resumeShop(ctx, s)); err != nil {
		return err
	}
	if err := poll(ctx, w.stretchTimeout(reactionTimeout), func() error {
		site, err := w.operator().Site(ctx, "shop")
		if err == nil && site.Outdated {
			err = fmt.Errorf("%w: %s: %s", errNoClaim, site.State, site.Why)
		}
		return err
	}); err != nil {
		return err
	}
	found, err := w.operator().WhereAtSites(ctx, s.repo, s.tag, admin.SiteSelector{Site: "shop"})
	if err != nil {
		return err
	}
	isAnnounced := slices.ContainsFunc(losses.Groups, func(g admin.SiteLoss) bool { return slices.Contains(g.Tags, s.repo+":"+s.tag) })
	if isAnnounced != (found.Unlisted == 1) || found.Lingering != found.Unlisted {
		return &violation{claimGrace, fmt.Errorf("the preview was %+v, and the centre says %+v", losses, found)}
	}
	return w.expectAtShop(ctx, claimGrace, s, served)
}

// returnToSnapshot releases an image between a snapshot of the centre's disks and the return to it. The shop must
// keep that image until it is resumed.
func (w *world) returnToSnapshot(ctx context.Context, s step) error {
	if err := cmp.Or(w.healCentre(ctx), errorOf(w.deliverBaseline(ctx, s))); err != nil {
		return err
	}
	if err := w.copyCentreDisks(ctx, ".snapshot", ""); err != nil {
		return err
	}
	lost := buildImage(s.image)
	w.noteSent(s.repo, lost)
	err := w.nodeAt("a1").registry.push(ctx, s.repo, s.tag, lost) // the model keeps the tag of the snapshot
	if err == nil {
		err = w.awaitAtShop(ctx, s, func(found admin.ImageAtSites) bool { return found.Complete == 1 })
	}
	if err := cmp.Or(w.copyCentreDisks(ctx, "", ".snapshot"), err); err != nil {
		return err
	}
	heldErr := w.awaitAtShop(ctx, s, func(found admin.ImageAtSites) bool {
		return len(found.Lacking) == 1 && found.Lacking[0].State == admin.SiteHeld
	})
	return cmp.Or(w.expectAtShop(ctx, claimSnapshot, s, lost), heldErr, w.resumeShop(ctx, s))
}

// copyCentreDisks kills the centre, copies the data directories with these suffixes, and starts it again.
func (w *world) copyCentreDisks(ctx context.Context, to, from string) error {
	for _, m := range w.centre {
		m.stop(syscall.SIGKILL)
	}
	for _, m := range w.centre {
		if err := errors.Join(os.RemoveAll(m.Data+to), os.CopyFS(m.Data+to, os.DirFS(m.Data+from))); err != nil {
			return fmt.Errorf("%w: %v", errStuck, err)
		}
	}
	return w.healCentre(ctx)
}
