package edge

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// No list names a site's earlier images, so copying a list does not bring back a blob that one of them has lost. If such
// an image is still in use, the site fetches the blob within its limits. Otherwise it deletes the image.

// brokenImage is an earlier image that has lost blobs.
type brokenImage struct {
	imageRef
	isTagged bool            // a tag that is leaving still names it
	lost     []digest.Digest // without the blobs that a listed image brings back
}

// mendEarlierImages uses the link only if the list needs nothing of it. A failure is none of the list's.
func (p *pass) mendEarlierImages(ctx context.Context) {
	var centre Copier
	if p.centre != nil && p.blockedBy == nil && p.mayMendOnThisLink() && len(p.snapshot().MissingBlobs) == 0 {
		centre = p.centre
	}
	if err := p.applier.mendEarlierImages(ctx, centre, p.now()); err != nil && ctx.Err() == nil {
		p.hasFailedToMend = true
		p.applier.cfg.Log.Info("could not check or mend the earlier images", "error", err)
	}
}

// mendEarlierImages completes or deletes the broken earlier images. centre is nil if nothing may be fetched now.
func (a *Applier) mendEarlierImages(ctx context.Context, centre Copier, now time.Time) error {
	broken, err := a.recordBrokenImages(ctx)
	if err != nil || len(broken) == 0 {
		return err
	}

	var firstErr error
	for _, image := range broken {
		if len(image.lost) > 0 {
			firstErr = cmp.Or(firstErr, a.mendImage(ctx, image, centre, now))
		}
	}
	if err := a.cfg.Catalog.Sync(ctx); err != nil {
		return err
	}
	_, err = a.recordBrokenImages(ctx)
	return cmp.Or(firstErr, err)
}

func (a *Applier) mendImage(ctx context.Context, image brokenImage, centre Copier, now time.Time) error {
	isWanted, err := a.isWorthFetching(ctx, image, now)
	switch {
	case err != nil:
		return err
	case !isWanted:
		return a.deleteBrokenImage(ctx, image.imageRef)
	case centre == nil:
		return nil
	}

	err = a.fetchLostBlobs(ctx, image, centre)
	if isAbsent(err) || errors.Is(err, oci.ErrDiskFull) {
		return a.deleteBrokenImage(ctx, image.imageRef)
	}
	return err
}

// isWorthFetching reports whether the site has a link, and clients may still pull the image.
func (a *Applier) isWorthFetching(ctx context.Context, image brokenImage, now time.Time) (bool, error) {
	view, err := a.cfg.Ledger.load()
	if err != nil {
		return false, err
	}
	own := view.Scopes[""]
	if own == nil || !own.IsPolled || own.checkManifest(image.Repo, image.Digest) != nil {
		return false, nil
	}

	mustStay, err := a.mustImageStay(image.imageRef)
	if err != nil {
		return false, err
	}
	if mustStay || image.isTagged || view.listBaseImages()[image.imageRef] {
		return true, nil
	}
	isUnused, err := a.isProvenUnused(image.imageRef, now, func() bool { return a.collectPulls(ctx) })
	return !isUnused, err
}

func (a *Applier) fetchLostBlobs(ctx context.Context, image brokenImage, centre Copier) error {
	diff, err := a.cfg.Mesh.Diff(ctx, image.Repo, image.Digest, nil)
	if err != nil {
		return err
	}
	for _, b := range slices.Concat(diff.Unlinked, diff.Foreign) {
		if !slices.Contains(image.lost, b.Digest) { // the site has never had it
			continue
		}
		if err := centre.CopyBlob(ctx, image.Repo, b); err != nil {
			return err
		}
	}
	return nil
}

// deleteBrokenImage deletes the image, unless a tag has or awaits it, later bundles assume its blobs, or it must stay.
func (a *Applier) deleteBrokenImage(ctx context.Context, image imageRef) error {
	a.deleting.Lock()
	defer a.deleting.Unlock()
	l, err := a.cfg.Ledger.loadCopy(ctx)
	if err != nil {
		return err
	}
	if l.listRequired(false)[image] || l.listBaseImages()[image] {
		return nil
	}

	plan, err := a.newDeletionPlan(l)
	if err != nil {
		return err
	}
	if err := plan.addImage(ctx, image); err != nil {
		return err
	}
	if len(plan.manifests) > 0 {
		a.cfg.Log.Info("deleting an earlier image that has lost a blob", "repository", image.Repo, "digest", image.Digest)
	}
	return plan.execute(ctx)
}

// recordBrokenImages brings ledger.Broken up to date, and returns those images.
func (a *Applier) recordBrokenImages(ctx context.Context) ([]brokenImage, error) {
	view, err := a.cfg.Ledger.load()
	if err != nil || a.cfg.FindLost == nil {
		return nil, err
	}
	broken, err := a.findBrokenImages(ctx, view.ledger)
	if err != nil {
		return nil, err
	}

	var refs []imageRef
	for _, image := range broken {
		refs = append(refs, image.imageRef)
	}
	if slices.Equal(refs, view.Broken) {
		return broken, nil
	}
	return broken, a.cfg.Ledger.update(ctx, func(l *ledger) error {
		l.Broken = slices.Clone(refs)
		return nil
	})
}

// findBrokenImages returns the earlier images that have lost blobs, in a fixed order.
func (a *Applier) findBrokenImages(ctx context.Context, l *ledger) (broken []brokenImage, _ error) {
	listed, earlier := l.splitListedAndEarlier()
	blobs, err := a.listBlobs(earlier...)
	if err != nil || len(blobs) == 0 {
		return nil, err
	}
	isLost, err := a.cfg.FindLost(ctx, slices.Collect(maps.Keys(blobs)))
	if err != nil || len(isLost) == 0 {
		return nil, err
	}
	isListed, err := a.listBlobs(listed...)
	if err != nil {
		return nil, err
	}

	isTagged := l.listRequired(false)
	for _, image := range earlier {
		blobs, err := a.listBlobs(image)
		if err != nil {
			return nil, err
		}
		lost := slices.DeleteFunc(slices.Sorted(maps.Keys(blobs)), func(d digest.Digest) bool { return !isLost[d] })
		if len(lost) > 0 {
			lost = slices.DeleteFunc(lost, func(d digest.Digest) bool { return isListed[d] })
			broken = append(broken, brokenImage{imageRef: image, isTagged: isTagged[image], lost: lost})
		}
	}
	return broken, nil
}

// splitListedAndEarlier returns the images that listed tags have or await, and the other images of the ledger.
func (l *ledger) splitListedAndEarlier() (listed, earlier []imageRef) {
	isListed := map[sitelist.Name]bool{}
	for _, s := range l.Scopes {
		for _, image := range s.List.Images {
			isListed[image.Name()] = true
		}
	}
	for _, key := range slices.Sorted(maps.Keys(l.Tags)) {
		name := parseName(key)
		t := l.Tags[key]
		earlier = append(earlier, imageRef{name.Repo, t.Previous.Digest})
		if isListed[name] {
			listed = append(listed, imageRef{name.Repo, t.Current.Digest}, imageRef{name.Repo, t.Wanted})
		} else if !isAttachment(name, t.Current.Digest) {
			earlier = append(earlier, imageRef{name.Repo, t.Current.Digest})
		}
	}
	for _, image := range l.Dropped {
		earlier = append(earlier, image.imageRef)
	}

	isUnset := func(image imageRef) bool { return image.Digest == "" }
	return slices.DeleteFunc(listed, isUnset), slices.DeleteFunc(earlier, isUnset)
}

// listBlobs returns the blobs of the images that some member must hold.
func (a *Applier) listBlobs(images ...imageRef) (map[digest.Digest]bool, error) {
	blobs := map[digest.Digest]bool{}
	for _, image := range images {
		_, err := a.cfg.Catalog.Parts(image.Repo, image.Digest, func(batch []digest.Digest) error {
			for _, d := range batch {
				blobs[d] = true
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return blobs, nil
}
