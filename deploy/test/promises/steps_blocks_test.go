//go:build linux && amd64

package promises

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// blockedImage is a block that the centre has confirmed. Its image is the step's own, which no other step pulls.
type blockedImage struct {
	image
	repo string
	// sites have confirmed the block, or have imported a bundle that was exported after it.
	sites map[*machine]bool
}

// copyWithoutSites returns blocks as a backup has them. Sites may have lifted them by the time of the restore.
func copyWithoutSites(blocks []blockedImage) (copies []blockedImage) {
	for _, b := range blocks {
		copies = append(copies, blockedImage{b.image, b.repo, map[*machine]bool{}})
	}
	return copies
}

func (d drawer) drawBlock() step {
	s := step{repo: d.pickRepo(), tag: "stable", image: fmt.Sprint("index-bad", len(d.steps)), at: "shop", how: pick(d.t, "", "cut", "paused")}
	d.pins = append(d.pins, step{repo: s.repo, tag: s.tag, at: s.at})
	return s
}

func (d drawer) drawAfterBlock() step {
	d.need(d.last("block", "unblock").action == "block")
	return step{}
}

func (d drawer) drawBlockBundle() step {
	s := d.drawAfterBlock()
	s.at = "ship"
	return s
}

// blockRelease brings an image to the shop, blocks it, and rolls its tag back. Meanwhile, the shop is cut off or paused
// if how says so.
func (w *world) blockRelease(ctx context.Context, s step) (err error) {
	good, err := w.deliverBaseline(ctx, s)
	if err != nil {
		return err
	}
	bad, isAtShop := buildImage(s.image), func(found admin.ImageAtSites) bool { return found.Complete == 1 }
	if err := cmp.Or(w.pushRelease(ctx, s, bad), w.awaitAtShop(ctx, s, isAtShop)); err != nil {
		return err
	}
	switch s.how {
	case "cut":
		defer w.setCut("shop", true)()
	case "paused":
		defer func() { err = cmp.Or(err, w.resumeShop(ctx, s)) }()
		if _, err := w.operator().PauseSites(ctx, admin.SiteSelector{Site: "shop"}); err != nil {
			return err
		}
	}
	err = errorOf(w.operator().AddBlock(ctx, admin.NewBlock{Repository: s.repo, Digest: bad.Digest, Reason: "it is bad"}))
	err = cmp.Or(err, w.operator().RollBack(ctx, admin.Rollback{Repository: s.repo, Tag: s.tag, From: bad.Digest, To: good.Digest}))
	if err != nil { // the other checks expect that no tag names a blocked image
		return fmt.Errorf("%w: %v", errStuck, err)
	}
	w.forgetTags(func(c confirmedTag) bool { return c.name == s.tagName() })
	w.blocked = append(w.blocked, blockedImage{bad, s.repo, map[*machine]bool{}})
	clear(w.shopLists)
	if s.how != "cut" {
		err = w.awaitAtShop(ctx, s, isAtShop)
	}
	err = cmp.Or(w.checkBlocks(ctx, s), err)
	if err != nil {
		return err
	}
	if s.how == "cut" { // checkBlocks has passed, so the centre names the shop
		w.tally.addDenial(claimBlocked)
		return nil
	}
	return w.expectAtShop(ctx, claimRecall, s, good)
}

// carryBlocks imports a bundle for the ship, which must enforce all blocks from then on.
func (w *world) carryBlocks(ctx context.Context, s step) error {
	if len(w.blocked) == 0 {
		return errNoClaim
	}
	if err := w.addPin(ctx, step{repo: w.blocked[0].repo, tag: "stable", at: "ship"}); err != nil {
		return err
	}
	archive, err := readArchive(w.operator().ExportBundle(ctx, admin.BundleRequest{Site: "ship", AllowIncomplete: true}))
	if err != nil {
		return err
	}
	w.imported = nil
	if _, err := w.ship.admin.ImportBundle(ctx, bytes.NewReader(archive), admin.ImportOptions{}); err != nil {
		return err
	}
	for _, b := range w.blocked {
		b.sites[w.ship] = true
	}
	return w.checkBlocks(ctx, s)
}

// checkBlocks is promise 5: the centre refuses each blocked image, and so does every site that it does not name.
func (w *world) checkBlocks(ctx context.Context, _ step) error {
	list, err := w.operator().Blocks(ctx)
	if err != nil || len(w.blocked) == 0 {
		return cmp.Or(err, errNoClaim)
	}
	defer w.setCut("shop", true)()
	for _, b := range w.blocked {
		places := w.upOutside("")
		for name, m := range map[string]*machine{"shop": w.shop, "ship": w.ship} {
			isNamed := slices.ContainsFunc(list.Unconfirmed, func(site admin.LackingSite) bool { return site.Name == name })
			site, siteErr := w.operator().Site(ctx, name)
			if !isNamed && !b.sites[m] && site.State == admin.SitePending { // it knows no block, so it must lack the image
				if _, err := m.registry.fetch(ctx, "/v2/"+b.repo+"/manifests/", "", b.image.Digest); err == nil {
					return &violation{claimBlocked, fmt.Errorf("%s serves a blocked image, and the centre does not name it", name)}
				}
				continue
			}
			if b.sites[m] || (!isNamed && siteErr == nil) {
				b.sites[m], places = true, append(places, m)
			}
		}
		for _, m := range places {
			if err := w.expect(ctx, claimBlocked, func() error { return b.checkRefusedAt(ctx, m) }); err != nil {
				return err
			}
		}
		if w.nodeAt("a1").registry.push(ctx, b.repo, "again", b.image) == nil {
			return &violation{claimBlocked, fmt.Errorf("%.19s was tagged", b.Digest)}
		}
	}
	return nil
}

func (b blockedImage) checkRefusedAt(ctx context.Context, m *machine) error {
	for _, part := range slices.Concat([]image{b.image}, b.children) {
		_, err := m.registry.fetch(ctx, "/v2/"+b.repo+"/manifests/", "", part.Digest)
		if refusal, _ := errors.AsType[statusError](err); refusal.status != http.StatusForbidden {
			return fmt.Errorf("%.19s is not refused at %s: %v", part.Digest, m.Name, err)
		}
	}
	return nil
}

// unblockImage lifts the latest block. The centre must stop refusing the image, though it may have deleted it since.
func (w *world) unblockImage(ctx context.Context, _ step) error {
	if len(w.blocked) == 0 {
		return errNoClaim
	}
	b := w.blocked[len(w.blocked)-1]
	w.blocked = w.blocked[:len(w.blocked)-1]
	if _, err := w.operator().RemoveBlock(ctx, b.Digest); err != nil {
		return err
	}
	return w.expect(ctx, claimUnblocked, func() error {
		_, err := w.nodeAt("a1").registry.fetch(ctx, "/v2/"+b.repo+"/manifests/", "", b.Digest)
		if refusal, _ := errors.AsType[statusError](err); refusal.status == http.StatusNotFound {
			return nil
		}
		return err
	})
}
