package edge

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// entryCopy copies one entry with its attachments. Blobs are copied while further manifests are
// fetched, so that a link with a long round trip is not idle.
type entryCopy struct {
	*pass
	entry   *entry
	turn    *imageTurn
	blobErr error // the first failure of a blob; guarded by the pass's lock
	// isIntact is set if the image was copied earlier and has lost no manifest since, so that the centre
	// need not be asked for referrers or for absent children.
	isIntact      bool
	exemptBytes   int64 // see deferIfLarge; guarded by the pass's lock
	ignoresLimits bool  // see isUnlimited
}

// copyEntry copies the entry's image, its referrers and the images of its attachment tags. It returns nil
// once the mesh has them all.
func (p *pass) copyEntry(ctx context.Context, e *entry, turn *imageTurn) error {
	if err := cmp.Or(p.applier.checkBlocks(ctx, e.Image), p.checkMayChange(e.Repo)); err != nil {
		return err
	}
	isIntact, err := p.isCopyIntact(ctx, e.Image)
	if err != nil {
		return err
	}
	p.decideExemption(ctx, e.group)
	p.decideFit(ctx, e.group)
	c := &entryCopy{pass: p, entry: e, turn: turn, isIntact: isIntact}
	c.ignoresLimits = p.isUnlimited(ctx, e)
	manifests, err := c.startImageCopy(ctx, e.Image)
	if err == nil && !isAttachment(e.Name(), e.Digest) {
		err = mirror.WalkAttachmentsAtOnce(manifests, maxConcurrentParts, func(subject digest.Digest) ([]digest.Digest, error) {
			return c.startAttachmentCopies(ctx, subject)
		})
	}
	if err == nil {
		err = c.startServedImageRepair(ctx)
	}
	turn.waitForCopies()
	sitelist.SortImages(e.attachments) // they were found concurrently
	if err = cmp.Or(err, c.blobErr); p.opts.Offline && isAbsent(err) && !mirror.IsOtherPlatform(err) {
		return errNotImported
	}
	switch {
	case err != nil:
	case e.deferredBy != nil:
		err = p.omitDeferred(ctx, e)
	case isIntact:
		e.counts.Manifests = p.copied[newCopyKey(e.Image)].Manifests
	case e.Referrers == "":
		e.counts.Manifests = len(manifests)
	default:
		if !p.opts.Offline { // the count reads this node's replica, and another node may have stored a download
			err = p.applier.cfg.Catalog.Sync(ctx)
		}
		if err == nil {
			e.counts.Manifests, err = p.countCompleteManifests(ctx, e.Image)
		}
	}
	return err
}

// isCopyIntact reports whether an image was copied earlier, under any tag, and still has as many manifests.
// The ledger alone does not prove that: flotilla rm and garbage collection delete images with their referrers.
func (p *pass) isCopyIntact(ctx context.Context, image sitelist.Image) (bool, error) {
	before, wasCopied := p.copied[newCopyKey(image)]
	if before.Manifests <= 1 { // startImageCopy notices the loss of the only manifest
		return wasCopied, nil
	}
	now, err := p.countCompleteManifests(ctx, image)
	return now >= before.Manifests, err
}

// countCompleteManifests counts the mesh's manifests of an image and of its attachments. An image or
// attachment that lacks a blob does not count.
func (p *pass) countCompleteManifests(ctx context.Context, image sitelist.Image) (int, error) {
	var count atomic.Int64
	mesh := p.applier.cfg.Mesh
	addComplete := func(parts ...sitelist.Image) (manifests []digest.Digest, _ error) {
		for _, part := range parts {
			diff, err := mesh.Diff(ctx, image.Repo, part.Digest, part.ParsePlatforms())
			if err == nil && len(diff.Unlinked) == 0 {
				manifests = append(manifests, diff.Manifests...)
			} else if err != nil && !isAbsent(err) && !mirror.IsSkippableAttachment(err) {
				return nil, err
			}
		}
		count.Add(int64(len(manifests)))
		return manifests, nil
	}
	manifests, err := addComplete(image)
	if err != nil || image.Referrers == "" {
		return int(count.Load()), err
	}
	err = mirror.WalkAttachmentsAtOnce(manifests, maxConcurrentParts, func(subject digest.Digest) ([]digest.Digest, error) {
		referrers, err := mesh.Referrers(ctx, image.Repo, subject)
		if err != nil {
			return nil, err
		}
		attached := slices.Clone(p.attachmentTags[imageRef{image.Repo, subject}])
		for _, referrer := range referrers {
			if image.SelectsReferrer(referrer.Digest) {
				attached = append(attached, sitelist.Image{Digest: referrer.Digest})
			}
		}
		return addComplete(attached...)
	})
	return int(count.Load()), err
}

// checkMayChange returns an error if the pass must leave the tags of repo alone, even if the mesh has their images.
func (p *pass) checkMayChange(repo string) error {
	if check := p.applier.cfg.CheckFromCentre; check != nil && !p.opts.Offline {
		return check(repo)
	}
	return nil
}

// startImageCopy fetches the manifests of an image, starts copying its blobs in the background, and returns
// the manifests' digests.
func (c *entryCopy) startImageCopy(ctx context.Context, image sitelist.Image) ([]digest.Digest, error) {
	platforms := image.ParsePlatforms()
	diff, err := c.applier.cfg.Mesh.Diff(ctx, image.Repo, image.Digest, platforms)
	c.mu.Lock()
	c.lackedBlobs = append(c.lackedBlobs, diff.Unlinked...)
	c.mu.Unlock()

	// A child that was absent at the centre before is not requested again.
	hasAllManifests := err == nil && (len(diff.Absent) == 0 || (c.isIntact && checkNoRequiredChildMissing(image, diff) == nil))
	switch {
	case c.opts.Offline, mirror.IsOtherPlatform(err), hasAllManifests && (len(diff.Unlinked) == 0 || c.checkUnblocked() != nil):
	case c.checkUnblocked() != nil:
		return nil, c.checkUnblocked()
	default:
		diff, err = c.copier.Diff(ctx, image.Repo, image.Digest, platforms)
	}
	if err == nil && diff.IsPlatformUnknown {
		diff, err = c.copyConfigFirst(ctx, image, diff)
	}
	if err == nil {
		err = checkNoRequiredChildMissing(image, diff)
	}
	if err != nil {
		return nil, err
	}
	foreign := c.selectForeignLayers(image, diff)
	c.mu.Lock()
	for _, d := range diff.Manifests {
		c.listedManifests[imageRef{image.Repo, d}] = true
	}
	c.mu.Unlock()
	c.startBlobCopies(ctx, diff.Unlinked, foreign)
	return diff.Manifests, nil
}

// startBlobCopies counts the blobs as missing, and copies them in the background. The source may lack the foreign ones.
func (c *entryCopy) startBlobCopies(ctx context.Context, required, foreign []oci.Descriptor) {
	blobs := slices.Concat(required, foreign)
	if len(blobs) == 0 {
		return
	}

	c.mu.Lock()
	for _, b := range blobs {
		c.entry.missing[b.Digest] = b
	}
	c.mu.Unlock()

	required = slices.DeleteFunc(slices.Clone(required), c.deferIfLarge)
	foreign = slices.DeleteFunc(slices.Clone(foreign), c.deferIfLarge)
	blobs = slices.Concat(required, foreign)
	if len(blobs) > 0 {
		c.turn.startCopies(c.chooseLane(blobs), blobs, func(i int) { c.copyMissingBlob(ctx, blobs[i], i >= len(required)) })
	}
}

func (c *entryCopy) chooseLane(blobs []oci.Descriptor) laneKey {
	if c.centre == nil {
		return laneKey{isLocal: true}
	}
	return classifyForLane(blobs, c.entry.isRecall())
}

// copyConfigFirst copies the config of a single image and compares again, so that no layer of the wrong platform
// crosses the link. If the config cannot be copied, it returns diff, and copyMissingBlob reports the failure.
func (c *entryCopy) copyConfigFirst(ctx context.Context, image sitelist.Image, diff mirror.ListedDiff) (mirror.ListedDiff, error) {
	if c.checkMayCopy(ctx) != nil || c.deferIfLarge(diff.Unlinked[0]) || c.copyBlob(ctx, diff.Unlinked[0]) != nil {
		return diff, nil
	}
	return c.applier.cfg.Mesh.Diff(ctx, image.Repo, image.Digest, image.ParsePlatforms())
}

// selectForeignLayers returns the non-distributable layers of the entry's own image to request. Those that the
// source lacked before are not requested again.
func (c *entryCopy) selectForeignLayers(image sitelist.Image, diff mirror.ListedDiff) []oci.Descriptor {
	if image.Name() != c.entry.Name() {
		return nil
	}
	if c.isIntact && len(diff.Foreign) <= c.copied[newCopyKey(image)].AbsentLayers {
		c.entry.counts.AbsentLayers = len(diff.Foreign)
		return nil
	}
	return diff.Foreign
}

// checkNoRequiredChildMissing returns an error if an index lacks a child image that the site needs. An entry
// that names no platforms needs only the children that the source has.
func checkNoRequiredChildMissing(image sitelist.Image, diff mirror.ListedDiff) error {
	for _, child := range diff.Absent {
		isAttestation := child.Platform != nil && child.Platform.OS == "unknown"
		if !diff.HasImage || (len(image.Platforms) > 0 && !isAttestation) {
			return oci.ErrManifestUnknown.Because("the image for %s, which the index names, is missing", cmp.Or(oci.PlatformName(child.Platform), child.Digest.String()))
		}
	}
	return nil
}

// copyMissingBlob copies b, and records the result. A failure does not stop the other blobs, unless the disk is full.
func (c *entryCopy) copyMissingBlob(ctx context.Context, b oci.Descriptor, isForeign bool) {
	err := c.checkMayCopy(ctx)
	if err == nil {
		err = c.copyBlob(ctx, b)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if isForeign && errors.Is(err, oci.ErrBlobUnknown) {
		c.entry.counts.AbsentLayers++
		err = nil
	}
	c.blobErr = cmp.Or(c.blobErr, err)
	if err == nil {
		delete(c.entry.missing, b.Digest)
	}
}

// checkMayCopy returns an error if no further blob of the entry should be requested.
func (c *entryCopy) checkMayCopy(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if errors.Is(c.blobErr, oci.ErrDiskFull) {
		return c.blobErr
	}
	return cmp.Or(c.checkUnblocked(), context.Cause(ctx))
}

// startAttachmentCopies starts copying the attachment tags and referrers of subject, and returns the digests
// of their manifests. It is safe for concurrent use.
func (c *entryCopy) startAttachmentCopies(ctx context.Context, subject digest.Digest) ([]digest.Digest, error) {
	var lookups errgroup.Group
	lookups.SetLimit(maxConcurrentParts)

	tags := c.attachmentTags[imageRef{c.entry.Repo, subject}]
	ofTags := make([][]digest.Digest, len(tags))
	for i, image := range tags {
		lookups.Go(func() (err error) {
			ofTags[i], err = c.startImageCopy(ctx, image)
			return err
		})
	}

	referrers, listErr := c.listSelectedReferrers(ctx, subject)
	ofReferrers := make([][]digest.Digest, len(referrers))
	var hasFailed atomic.Bool // a failing centre is not asked for each of thousands
	for i := 0; i < len(referrers) && !hasFailed.Load(); i++ {
		lookups.Go(func() (err error) {
			ofReferrers[i], err = c.startImageCopy(ctx, sitelist.Image{Repo: c.entry.Repo, Digest: referrers[i].Digest})
			if err == nil || mirror.IsSkippableAttachment(err) || oci.IsBlocked(err) {
				return nil
			}
			hasFailed.Store(true)
			return err
		})
	}
	if err := cmp.Or(lookups.Wait(), listErr); err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.entry.attachments = append(c.entry.attachments, tags...)
	return slices.Concat(append(ofTags, ofReferrers...)...), nil
}

// listSelectedReferrers returns the referrers of subject that the entry needs, and that the site may lack.
func (c *entryCopy) listSelectedReferrers(ctx context.Context, subject digest.Digest) ([]oci.Descriptor, error) {
	if c.entry.Referrers == "" || c.isIntact || (len(c.entry.Attachments) > 0 && len(c.entry.Selected) == 0) {
		return nil, nil
	}
	if err := c.checkUnblocked(); err != nil {
		return nil, err
	}

	referrers, err := c.copier.Referrers(ctx, c.entry.Repo, subject)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(referrers, func(r oci.Descriptor) bool { return !c.entry.SelectsReferrer(r.Digest) }), nil
}
