//go:build linux && amd64

package promises

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// selectForSite returns what the pins ask a site to hold. It ignores the list that the centre has made of them.
func (v inventory) selectForSite(pins []admin.SitePin) (targets []target) {
	for _, pin := range pins {
		if pin.List != "" {
			targets = append(targets, v.selectListed(pin)...)
			continue
		}
		targets = append(targets, v.selectTargets(selection{repo: pin.Repo, tag: pin.Tag, platform: cmp.Or(pin.Platforms...), mustRun: true})...)
	}
	for i, t := range targets { // a tag that two pins select gets the platforms of both
		targets[i].mustRun = t.mustRun && !slices.ContainsFunc(targets, func(other target) bool { return other.name == t.name && other.platform != t.platform })
	}
	return targets
}

// readShop returns the centre's view of the shop. It resumes a shop that is held, as its operator would.
func (w *world) readShop(ctx context.Context) (admin.SiteDetails, error) {
	site, err := w.operator().Site(ctx, "shop")
	if err == nil && site.State == admin.SiteHeld {
		_, err = w.operator().ResumeSites(ctx, admin.SiteSelector{Site: "shop"})
	}
	return site, err
}

// checkCentreInformed returns an error if the shop lacks a file, and has not been able to tell the centre.
func (w *world) checkCentreInformed(ctx context.Context) error {
	for i, d := range w.damages {
		if d.machine != w.shop || d.machine.findFile(d.blob) != "" {
			continue
		}
		status, err := w.shop.admin.EdgeStatus(ctx)
		if err != nil || w.isCut["shop"] || status.State == admin.EdgeDisconnected {
			w.damages[i].seen = time.Now()
			return cmp.Or(err, fmt.Errorf("%w: the shop cannot report its damage", errNoClaim))
		}
	}
	return nil
}

// awaitIncompleteReport waits until the shop has told the centre that it lacks images of its current list.
func (w *world) awaitIncompleteReport(ctx context.Context, _ step) error {
	return require(ctx, func() error {
		site, err := w.operator().Site(ctx, "shop")
		if err == nil && (site.Report.Current != site.List || site.Report.IncompleteCount == 0) {
			return fmt.Errorf("the shop is %s: %s", site.State, site.Why)
		}
		return err
	})
}

// checkEdgeList pulls all that is pinned for the shop, if the centre calls the shop complete. With how=state, only
// the state counts: a shop that has its whole list may still wait for an image that the centre lacks.
func (w *world) checkEdgeList(ctx context.Context, s step) error {
	return w.verify(ctx, check{claim: claimEdgeList, at: w.shop, read: func(v inventory) ([]target, error) {
		if err := w.checkCentreInformed(ctx); err != nil {
			return nil, err
		}
		site, err := w.readShop(ctx)
		if err != nil || site.Images == 0 {
			return nil, err
		}
		if site.State != admin.SiteComplete && (!site.Complete || s.how == "state") {
			return nil, fmt.Errorf("%w: %s: %s", errNoClaim, site.State, site.Why)
		}
		targets := v.selectForSite(site.Pins)
		for i, t := range targets { // a platform may be left out only if the centre says so
			if !slices.Contains(site.Sparse, sitelist.Name{Repo: t.repo, Tag: t.tag}) {
				targets[i].sparse = nil
			}
		}
		if site.State == admin.SiteComplete {
			targets = append(targets, w.listUncachedTags(v, site.Pins)...)
		}
		return targets, nil
	}})
}

// listUncachedTags returns the tags of the upstream that a pin names in full, and that the centre does not have.
func (w *world) listUncachedTags(v inventory, pins []admin.SitePin) (targets []target) {
	for _, pin := range pins {
		if n := (name{pin.Repo, pin.Tag}); w.published.tags[n] != "" && v.tags[n] == "" {
			targets = append(targets, target{name: n, platform: strings.TrimPrefix(cmp.Or(pin.Platforms...), "linux/")})
		}
	}
	return targets
}

// checkEdgeStatus pulls all that the shop's list stands for, if the shop counts all its tags as complete. With the link
// cut, that may be a list that an earlier check has seen.
func (w *world) checkEdgeStatus(ctx context.Context, _ step) error {
	var hash string
	var targets []target
	err := w.verify(ctx, check{claim: claimEdgeStatus, at: w.shop, read: func(v inventory) ([]target, error) {
		site, centreErr := w.readShop(ctx)
		status, err := w.shop.admin.EdgeStatus(ctx)
		hash = status.Report.Current
		switch err = cmp.Or(centreErr, err); {
		case err != nil:
			return nil, err
		case status.Report.Complete != hash || status.Report.IncompleteCount > 0 || (hash != site.List && !w.isCut["shop"]):
			return nil, fmt.Errorf("%w: %s: %s", errNoClaim, status.State, status.Problem)
		case hash == site.List:
			targets = v.selectForSite(site.Pins)
		default:
			targets = w.shopLists[hash]
		}
		return targets, nil
	}})
	if err == nil {
		w.shopLists[hash] = targets
	}
	return err
}

// checkWhereSite pulls the pinned tags that "flotilla where --site" calls complete, whatever the state of the others.
func (w *world) checkWhereSite(ctx context.Context, _ step) error {
	return w.verify(ctx, check{claim: claimWhereSite, at: w.shop, read: func(v inventory) (targets []target, _ error) {
		if err := w.checkCentreInformed(ctx); err != nil {
			return nil, err
		}
		site, err := w.readShop(ctx)
		for _, listed := range site.Listed {
			found, err := w.operator().WhereAtSites(ctx, listed.Repo, listed.Tag, admin.SiteSelector{Site: "shop"})
			if err == nil && found.Complete == 1 {
				targets = append(targets, v.expandImage(name{listed.Repo, listed.Tag}, found.Digest, selection{platform: cmp.Or(listed.Platforms...)})...)
			}
		}
		if len(site.Listed) > 0 && len(targets) == 0 {
			err = fmt.Errorf("%w: %s: %s", errNoClaim, site.State, site.Why)
		}
		return targets, err
	}})
}

// carryBundle exports a bundle, imports it at the ship, and pulls all that it was to bring. Without a repository, the
// bundle is for the ship's pins. how=incremental omits the blobs that the ship had after the last import.
// Drawn pins may select nothing, so only how=strict leaves it to the centre to refuse an incomplete bundle.
func (w *world) carryBundle(ctx context.Context, s step) error {
	request := admin.BundleRequest{Repos: strings.Fields(s.repo), Tags: strings.Fields(s.tag), Platforms: strings.Fields(s.apiPlatform())}
	pins := []admin.SitePin{s.sitePin()}
	if s.repo == "" {
		site, err := w.operator().Site(ctx, "ship")
		if err != nil {
			return err
		}
		request.Site, pins = site.Name, site.Pins
	}
	request.AllowIncomplete = s.how != "strict"
	request.Deltas = s.how == "deltas"
	if request.Deltas || s.how == "incremental" {
		request.Have = w.shipHolds.Blobs
		request.DeltaFormats = w.shipHolds.DeltaFormats
	}
	v, err := w.readInventory(ctx)
	if err != nil {
		return err
	}
	archive, err := readArchive(w.operator().ExportBundle(ctx, request))
	if err != nil {
		return err
	}
	w.imported = nil
	if w.firstBundle == nil {
		w.firstBundle = archive
	}
	result, err := w.ship.admin.ImportBundle(ctx, bytes.NewReader(archive), admin.ImportOptions{AllowOlder: true})
	if err != nil || len(result.Incomplete) > 0 || result.Held != "" || result.Older {
		return cmp.Or[error](err, &denial{claimImport, fmt.Sprint(result.Incomplete, result.Held)})
	}
	targets := v.selectForSite(pins)
	if err := w.pullTargets(ctx, claimImport, w.ship, targets); err != nil {
		return w.confirmViolation(ctx, v, err)
	}
	held, err := w.ship.admin.Inventory(ctx, "")
	w.imported, w.shipHolds = targets, held
	return err
}

// carryNamedImage exports a strict bundle for a list with one mirrored tag. The ship must then have the signatures that the
// upstream has, and not only those that the centre had.
func (w *world) carryNamedImage(ctx context.Context, s step) error {
	request := admin.BundleRequest{List: "named", Names: admin.NameList(s.repo + ":" + s.tag)}
	archive, err := readArchive(w.operator().ExportBundle(ctx, request))
	if err != nil {
		return err
	}

	w.imported = nil
	if _, err := w.ship.admin.ImportBundle(ctx, bytes.NewReader(archive), admin.ImportOptions{}); err != nil {
		return err
	}
	targets := w.published.selectTargets(selection{repo: s.repo, tag: s.tag})
	return w.pullTargets(ctx, claimImport, w.ship, targets)
}
