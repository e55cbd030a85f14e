package edge

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

const (
	// droppedTTL is how long a dropped image stays while there is room.
	droppedTTL = 7 * 24 * time.Hour
	// maxDropped limits the dropped images. Beyond it, the oldest go early.
	maxDropped = 10_000
	// purgeRetryDelay outlasts the time for which a purge spares a blob that was just used. Without the
	// retry, further images would be deleted for the same bytes.
	purgeRetryDelay = 3 * time.Second
)

// deleteExpired deletes the images that were dropped droppedTTL ago, unless they are still pulled, and those that
// a person has deleted at the centre. Garbage collection frees their bytes.
func (a *Applier) deleteExpired(ctx context.Context, now time.Time) error {
	a.deleting.Lock()
	defer a.deleting.Unlock()
	view, err := a.cfg.Ledger.load()
	if err != nil {
		return err
	}
	plan, err := a.newDeletionPlan(view.ledger)
	if err != nil {
		return err
	}
	isBase := view.listBaseImages()
	for _, image := range slices.DeleteFunc(view.listDeletedUntagged(), func(image imageRef) bool { return isBase[image] }) {
		if err := plan.addImage(ctx, image); err != nil {
			return err
		}
	}
	arePullsKnown := sync.OnceValue(func() bool { return a.collectPulls(ctx) })
	for i, image := range view.Dropped {
		isExpired := now.Sub(image.Since) >= droppedTTL && !isBase[image.imageRef]
		if isExpired {
			if isExpired, err = a.isProvenUnused(image.imageRef, now, arePullsKnown); err != nil {
				return err
			}
		}
		if isExpired || len(view.Dropped)-i > maxDropped {
			if err := plan.addImage(ctx, image.imageRef); err != nil {
				return err
			}
		}
	}
	return plan.execute(ctx)
}

// listBaseImages returns the images whose blobs later bundles assume; see ApplyOptions.IsBase.
func (l *ledger) listBaseImages() map[imageRef]bool {
	isBase := map[imageRef]bool{}
	for _, s := range l.Scopes {
		for _, image := range s.Base {
			isBase[image] = true
		}
	}
	return isBase
}

// collectPulls reports whether the catalog has the pulls of all members.
func (a *Applier) collectPulls(ctx context.Context) bool {
	if a.cfg.CollectPulls == nil {
		return true
	}
	unreachable, err := a.cfg.CollectPulls(ctx)
	return len(unreachable) == 0 && err == nil
}

// isProvenUnused reports whether no member has served the image lately. It calls arePullsKnown, which asks them
// all, only if no such pull is recorded.
func (a *Applier) isProvenUnused(image imageRef, now time.Time, arePullsKnown func() bool) (bool, error) {
	if isInUse, err := a.isInUse(image, now); isInUse || err != nil || !arePullsKnown() {
		return false, err
	}
	isInUse, err := a.isInUse(image, now)
	return !isInUse, err
}

// isInUse reports whether a client here has pulled the image within droppedTTL, or may have.
func (a *Applier) isInUse(image imageRef, now time.Time) (bool, error) {
	reasons, err := a.cfg.Protection.FindImageReasons(image.Repo, image.Digest, deletion.Listed, now.Add(-droppedTTL))
	return slices.ContainsFunc(reasons, deletion.Finding.IsUse), err
}

// mustImageStay reports whether something other than a list keeps the image, even if the disk is full.
func (a *Applier) mustImageStay(image imageRef) (bool, error) {
	reasons, err := a.cfg.Protection.FindImageReasons(image.Repo, image.Digest, deletion.Listed, time.Time{})
	return slices.ContainsFunc(reasons, deletion.Finding.IsBinding), err
}

// MakeRoom frees about the given bytes at once, and reports whether it freed any. It deletes dropped
// images, oldest first, but those that are still pulled last. If they are too few, it deletes blocked tags, tags in
// their grace period and then previous images, but only if that is enough.
// It never deletes a good image of a listed tag. Blobs that are stored but not linked yet are deleted too.
func (a *Applier) MakeRoom(ctx context.Context, bytes int64) (isFreed bool, err error) {
	return a.makeRoom(metadata.WithAutomatic(ctx), bytes, roomOptions{mayDeletePrevious: true})
}

// roomOptions says which images makeRoom may delete.
type roomOptions struct {
	mayDeletePrevious bool
	spared            map[imageRef]bool
	mustSuffice       bool // no image is deleted unless that frees all the bytes
}

func (a *Applier) makeRoom(ctx context.Context, bytes int64, opts roomOptions) (isFreed bool, err error) {
	a.deleting.Lock()
	defer a.deleting.Unlock()
	garbage := a.cfg.Purge(ctx)
	if garbage >= bytes {
		return true, nil
	}
	if err := a.endGraceForRoom(ctx, bytes-garbage, opts); err != nil {
		return false, err
	}
	l, err := a.cfg.Ledger.loadCopy(ctx)
	if err != nil {
		return false, err
	}
	dropped, err := a.listDroppedByNeed(l, opts.spared)
	if err != nil {
		return false, err
	}
	previous := l.listPrevious(opts)
	plan, err := a.planDeletionToFree(ctx, l, slices.Concat(dropped, previous), bytes-garbage)
	if err == nil && plan.bytes < bytes-garbage && len(previous) > 0 {
		plan, err = a.planDeletionToFree(ctx, l, dropped, bytes-garbage)
	}
	if err != nil || len(plan.roots) == 0 || (opts.mustSuffice && plan.bytes < bytes-garbage) {
		return garbage > 0, err
	}
	if err := plan.execute(ctx); err != nil {
		return false, err
	}
	a.cfg.Log.Info("old images were deleted to make room", "images", len(plan.roots), "bytes", plan.bytes)
	if a.cfg.Purge(ctx) < plan.bytes && sleep(ctx, purgeRetryDelay, nil) {
		a.cfg.Purge(ctx)
	}
	return garbage+plan.bytes > 0, nil
}

// listPrevious returns the previous images that opts allow to delete.
func (l *ledger) listPrevious(opts roomOptions) []imageRef {
	var previous []imageRef
	current := l.listRequired(false)
	maps.Copy(current, opts.spared)
	for _, key := range slices.Sorted(maps.Keys(l.Tags)) {
		if image := (imageRef{parseName(key).Repo, l.Tags[key].Previous.Digest}); opts.mayDeletePrevious && image.Digest != "" && !current[image] {
			previous = append(previous, image)
		}
	}
	return previous
}

// listDroppedByNeed returns the dropped images that are not spared: the unused ones, and then those in use.
func (a *Applier) listDroppedByNeed(l *ledger, spared map[imageRef]bool) ([]imageRef, error) {
	byUse := map[bool][]imageRef{}
	for _, image := range l.Dropped {
		if spared[image.imageRef] {
			continue
		}
		isInUse, err := a.isInUse(image.imageRef, a.cfg.Now())
		if err != nil {
			return nil, err
		}
		byUse[isInUse] = append(byUse[isInUse], image.imageRef)
	}
	return append(byUse[false], byUse[true]...), nil
}

// planDeletionToFree plans the deletion of candidates, in order, until the plan frees the given number of
// bytes.
func (a *Applier) planDeletionToFree(ctx context.Context, l *ledger, candidates []imageRef, bytes int64) (*deletionPlan, error) {
	plan, err := a.newDeletionPlan(l)
	if err != nil {
		return nil, err
	}
	for _, image := range candidates {
		if plan.bytes >= bytes {
			break
		}
		if err := plan.addImage(ctx, image); err != nil {
			return nil, err
		}
	}
	return plan, nil
}

// deletionPlan collects images, with the children, attachments and blobs that nothing else needs.
type deletionPlan struct {
	applier    *Applier
	protection deletion.Protection
	protected  map[imageRef]bool                 // images that the ledger keeps
	roots      map[imageRef]bool                 // images that leave the ledger, even if something else keeps them
	manifests  [][]taggedManifest                // by image; each before its children and attachments
	planned    map[string]map[digest.Digest]bool // those manifests, by repository
	blobs      map[imageRef]bool
	bytes      int64 // of the blobs that no other repository links
}

// taggedManifest is a manifest with the attachment tags that are deleted with it.
type taggedManifest struct {
	imageRef
	tags []string
}

func (a *Applier) newDeletionPlan(l *ledger) (*deletionPlan, error) {
	protection, err := a.cfg.Protection.Load()
	if err != nil {
		return nil, err
	}
	protected := l.listRequired(true)
	for _, image := range l.Dropped {
		protected[image.imageRef] = true
	}
	// What the lists keep is the plan's own decision, and changes with each image that it adds.
	protection.IsListed = func(repo, tag string) bool { return isOnAnyList(l.Scopes, sitelist.Name{Repo: repo, Tag: tag}) }
	protection.IsListedImage = func(repo string, d digest.Digest) bool { return protected[imageRef{repo, d}] }
	return &deletionPlan{
		applier:    a,
		protection: protection,
		protected:  protected,
		roots:      map[imageRef]bool{},
		planned:    map[string]map[digest.Digest]bool{},
		blobs:      map[imageRef]bool{},
	}, nil
}

// addImage adds a dropped or previous image, with the manifests and blobs that only it needs. One that must stay
// remains in the ledger, so that it goes when its reason ends.
func (p *deletionPlan) addImage(ctx context.Context, image imageRef) error {
	repo := image.Repo
	if mustStay, err := p.applier.mustImageStay(image); mustStay || err != nil {
		return err
	}
	delete(p.protected, image)
	p.roots[image] = true
	if p.planned[repo] == nil {
		p.planned[repo] = map[digest.Digest]bool{}
	}
	var unneeded []deletion.Unneeded
	if err := p.applier.cfg.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		unneeded, err = deletion.ListUnneeded(ctx, view, repo, p.protection, image.Digest, p.planned[repo])
		return err
	}); err != nil {
		return err
	}

	var manifests []taggedManifest
	for _, m := range unneeded {
		manifests = append(manifests, taggedManifest{imageRef{repo, m.Digest}, m.Tags})
		p.planned[repo][m.Digest] = true
		parsed, _, err := metadata.NewLoader(p.applier.cfg.Catalog, repo, p.applier.cfg.ReadManifest)(ctx, m.Digest)
		if err != nil && !isAbsent(err) {
			return err
		}
		for _, b := range slices.Concat(parsed.Blobs, parsed.Optional, parsed.Children) { // a build cache lists blobs as children
			if err := p.addBlob(imageRef{repo, b.Digest}, b.Size); err != nil {
				return err
			}
		}
	}
	if len(manifests) > 0 {
		p.manifests = append(p.manifests, manifests)
	}
	return nil
}

// addBlob plans to unlink blob b from its repository, unless a manifest that stays references it.
func (p *deletionPlan) addBlob(b imageRef, size int64) error {
	if isNamed, err := p.isNamedByKept(b); err != nil || isNamed || p.blobs[b] {
		return err
	}
	const maxLinksRead = 1000
	repos, err := p.applier.cfg.Catalog.Linking(b.Digest, "", maxLinksRead)
	if err != nil || !slices.Contains(repos, b.Repo) {
		return err
	}
	p.blobs[b] = true
	if !slices.ContainsFunc(repos, func(repo string) bool { return !p.blobs[imageRef{repo, b.Digest}] }) {
		p.bytes += size
	}
	return nil
}

// isNamedByKept reports whether another manifest that is not in the plan names a manifest or blob.
func (p *deletionPlan) isNamedByKept(part imageRef) (bool, error) {
	parents, err := p.applier.cfg.Catalog.NamedBy(part.Repo, part.Digest)
	return slices.ContainsFunc(parents, func(d digest.Digest) bool { return d != part.Digest && !p.planned[part.Repo][d] }), err
}

// execute deletes the planned manifests and blob links. Root manifests are deleted after their dependents,
// and removed from the ledger last, so that the next plan finds whatever an interruption has left.
func (p *deletionPlan) execute(ctx context.Context) error {
	if len(p.roots) == 0 {
		return nil
	}

	budget := bulk.NewJobBudget()
	if err := bulk.Each(ctx, budget, p.manifests, nil, p.deleteManifests); err != nil {
		return err
	}
	if err := bulk.Each(ctx, budget, slices.Collect(maps.Keys(p.blobs)), nil, p.unlinkBlob); err != nil {
		return err
	}

	return p.applier.cfg.Ledger.update(ctx, func(l *ledger) error {
		l.Dropped = slices.DeleteFunc(l.Dropped, func(image droppedImage) bool { return p.roots[image.imageRef] })
		for key, t := range l.Tags {
			if p.roots[imageRef{parseName(key).Repo, t.Previous.Digest}] {
				t.Previous = version{}
			}
		}
		return nil
	})
}

// deleteManifests deletes the planned manifests of one image, its root last.
func (p *deletionPlan) deleteManifests(ctx context.Context, manifests []taggedManifest) error {
	for _, m := range slices.Backward(manifests) {
		_, err := p.applier.cfg.Catalog.DeleteTagged(metadata.WithoutUndo(ctx), m.Repo, m.Digest, m.tags)
		if err != nil && !isAbsent(err) {
			return err
		}
	}
	return nil
}

// unlinkBlob unlinks b, unless an image that has arrived since the plan was made names it.
func (p *deletionPlan) unlinkBlob(ctx context.Context, b imageRef) error {
	if isNamed, err := p.isNamedByKept(b); err != nil || isNamed {
		return err
	}
	if _, err := p.applier.cfg.Catalog.UnlinkBlob(ctx, b.Repo, b.Digest); !isAbsent(err) {
		return err
	}
	return nil
}
