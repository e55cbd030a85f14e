package edge

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

const (
	// droppedTTL is how long a dropped image stays while there is room.
	droppedTTL = 7 * 24 * time.Hour
	// maxDropped limits the dropped images. Beyond it, the oldest go early.
	maxDropped = 10_000
	// purgeRetryDelay outlasts the time for which a purge spares a blob that was just used. Without the
	// retry, further images would be deleted for the same bytes.
	purgeRetryDelay = 3 * time.Second
	// maxDeletionDepth bounds the nesting of indexes and attachments that a deletion follows.
	maxDeletionDepth = 16
)

// deleteExpired deletes the images that were dropped droppedTTL ago. Garbage collection frees their bytes.
func (a *Applier) deleteExpired(ctx context.Context, now time.Time) error {
	a.deleting.Lock()
	defer a.deleting.Unlock()
	view, err := a.cfg.Ledger.load()
	if err != nil {
		return err
	}
	plan := a.newDeletionPlan(view.ledger)
	isBase := map[imageRef]bool{}
	for _, s := range view.Scopes {
		for _, image := range s.Base {
			isBase[image] = true
		}
	}
	for i, image := range view.Dropped {
		if now.Sub(image.Since) >= droppedTTL && !isBase[image.imageRef] || len(view.Dropped)-i > maxDropped {
			if err := plan.addImage(ctx, image.imageRef); err != nil {
				return err
			}
		}
	}
	return plan.execute(ctx)
}

// MakeRoom frees about the given bytes at once, and reports whether it freed any. It deletes dropped
// images, oldest first. If those are too few, it deletes previous images, but only if that is enough.
// It never deletes a current image. Blobs that are stored but not linked yet are deleted too.
func (a *Applier) MakeRoom(ctx context.Context, bytes int64) (isFreed bool, err error) {
	return a.makeRoom(ctx, bytes, roomOptions{mayDeletePrevious: true})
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
	l, err := a.cfg.Ledger.loadCopy(ctx)
	if err != nil {
		return false, err
	}
	var dropped, previous []imageRef
	for _, image := range l.Dropped {
		if !opts.spared[image.imageRef] {
			dropped = append(dropped, image.imageRef)
		}
	}
	current := l.listRequired(false)
	maps.Copy(current, opts.spared)
	for _, key := range slices.Sorted(maps.Keys(l.Tags)) {
		if image := (imageRef{parseName(key).Repo, l.Tags[key].Previous.Digest}); opts.mayDeletePrevious && image.Digest != "" && !current[image] {
			previous = append(previous, image)
		}
	}
	plan, err := a.planDeletionToFree(ctx, l, slices.Concat(dropped, previous), bytes-garbage)
	if err == nil && plan.bytes < bytes-garbage && len(previous) > 0 {
		plan, err = a.planDeletionToFree(ctx, l, dropped, bytes-garbage)
	}
	if err != nil || len(plan.roots) == 0 || opts.mustSuffice && plan.bytes < bytes-garbage {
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

// planDeletionToFree plans the deletion of candidates, in order, until the plan frees the given number of
// bytes.
func (a *Applier) planDeletionToFree(ctx context.Context, l *ledger, candidates []imageRef, bytes int64) (*deletionPlan, error) {
	plan := a.newDeletionPlan(l)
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
	applier   *Applier
	protected map[imageRef]bool // images that the ledger keeps
	roots     map[imageRef]bool // images that leave the ledger, also if something else keeps them in the mesh
	manifests []taggedManifest  // each before its children and attachments
	planned   map[imageRef]bool // those manifests
	blobs     map[imageRef]bool
	bytes     int64 // of the blobs that no other repository links
}

// taggedManifest is a manifest with the attachment tags that are deleted with it.
type taggedManifest struct {
	imageRef
	tags []string
}

func (a *Applier) newDeletionPlan(l *ledger) *deletionPlan {
	plan := &deletionPlan{applier: a, protected: l.listRequired(true), roots: map[imageRef]bool{}, planned: map[imageRef]bool{}, blobs: map[imageRef]bool{}}
	for _, image := range l.Dropped {
		plan.protected[image.imageRef] = true
	}
	return plan
}

// addImage adds a dropped or previous image.
func (p *deletionPlan) addImage(ctx context.Context, image imageRef) error {
	delete(p.protected, image)
	p.roots[image] = true
	return p.addManifest(ctx, image, "", 0)
}

// addManifest plans the deletion of manifest m with its attachments, children and blobs, unless m is
// protected, tagged or referenced by a manifest that stays. subject is the manifest that m is attached to, or
// "". Tags that attach m to subject do not keep m.
func (p *deletionPlan) addManifest(ctx context.Context, m imageRef, subject digest.Digest, depth int) error {
	if p.protected[m] || p.planned[m] || depth > maxDeletionDepth {
		return nil
	}
	catalog := p.applier.cfg.Catalog
	parsed, err := p.applier.readManifest(ctx, m)
	if isAbsent(err) {
		return nil
	} else if err != nil {
		return err
	}
	tags, err := catalog.TagsOn(ctx, m.Repo, m.Digest)
	if err != nil || slices.ContainsFunc(tags, func(tag string) bool { return subject == "" || oci.AttachedTo(tag) != subject }) {
		return err
	}
	if isNamed, err := p.isNamedByKept(m); err != nil || isNamed {
		return err
	}
	p.manifests, p.planned[m] = append(p.manifests, taggedManifest{m, tags}), true
	attached, err := catalog.Attachments(m.Repo, m.Digest)
	for _, d := range attached {
		err = errors.Join(err, p.addManifest(ctx, imageRef{m.Repo, d}, m.Digest, depth+1))
	}
	for _, child := range parsed.Children {
		err = errors.Join(err, p.addManifest(ctx, imageRef{m.Repo, child.Digest}, "", depth+1))
	}
	for _, b := range slices.Concat(parsed.Blobs, parsed.Optional, parsed.Children) { // a build cache lists blobs as children
		err = errors.Join(err, p.addBlob(imageRef{m.Repo, b.Digest}, b.Size))
	}
	return err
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
	return slices.ContainsFunc(parents, func(d digest.Digest) bool { return d != part.Digest && !p.planned[imageRef{part.Repo, d}] }), err
}

// execute deletes the planned manifests and blob links. Root manifests are deleted after their dependents,
// and removed from the ledger last, so that the next plan finds whatever an interruption has left.
func (p *deletionPlan) execute(ctx context.Context) error {
	if len(p.roots) == 0 {
		return nil
	}
	catalog := p.applier.cfg.Catalog
	for _, m := range slices.Backward(p.manifests) {
		if _, err := catalog.DeleteTagged(ctx, m.Repo, m.Digest, m.tags); err != nil && !isAbsent(err) {
			return err
		}
	}
	for b := range p.blobs {
		if isNamed, err := p.isNamedByKept(b); err != nil {
			return err
		} else if isNamed { // by an image that has arrived since the plan was made
			continue
		}
		if _, err := catalog.UnlinkBlob(ctx, b.Repo, b.Digest); err != nil && !isAbsent(err) {
			return err
		}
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

func (a *Applier) readManifest(ctx context.Context, m imageRef) (oci.Manifest, error) {
	stored, err := a.cfg.Catalog.ManifestHere(m.Repo, m.Digest)
	if err == nil && stored.Body == nil {
		stored.Body, err = a.cfg.ReadManifest(ctx, m.Digest)
	}
	if err != nil {
		return oci.Manifest{}, err
	}
	return oci.ParseManifest(stored.MediaType, m.Digest, stored.Body)
}
