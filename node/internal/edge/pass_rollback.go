package edge

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A switch to images that the site stores must not wait for the window or the budget, although signatures or scan
// reports may have been attached to them since. These sizes limit what crosses the link for each tag of such a group.
const (
	maxExemptBlobBytes  = 256 << 10
	maxExemptEntryBytes = 1 << 20
)

// isLimit reports whether err stands for a closed window, a used-up budget or a metered link.
func isLimit(err error) bool {
	wait, _ := errors.AsType[waitError](err)
	return wait.reason.IsLimit()
}

// decideExemption decides, once, whether a group may copy small attachments beyond the site's limits: it is recalled, or it has a
// tag to switch and the mesh stores all its images.
func (p *pass) decideExemption(ctx context.Context, g *group) {
	g.checkExempt.Do(func() {
		mustSwitch := func(e *entry) bool { return !isAttachment(e.Name(), e.Digest) && !p.isServed(e) }
		isMissing := func(e *entry) bool { return !p.applier.isStored(ctx, e.Image) }
		g.isExempt = isLimit(p.blockedBy) &&
			(g.isRecalled || (slices.ContainsFunc(g.entries, mustSwitch) && !slices.ContainsFunc(g.entries, isMissing)))
	})
}

// isUnlimited reports whether the entry may copy blobs of any size beyond the site's limits, because a recall waits for them.
func (p *pass) isUnlimited(ctx context.Context, e *entry) bool {
	return e.group.isRecalled && !p.maySwitchEarly(ctx, e)
}

// maySwitchEarly reports whether a tag may switch ahead of its large attachments: its image is stored, and has been complete here.
func (p *pass) maySwitchEarly(ctx context.Context, e *entry) bool {
	t := p.ledger.Tags[e.Name().String()]
	return t != nil && t.hasHad(e.Digest) && p.applier.isStored(ctx, e.Image)
}

// checkUnblocked returns why nothing may be requested for the entry, or nil.
func (c *entryCopy) checkUnblocked() error {
	if c.entry.group.isExempt {
		return nil
	}
	if isLimit(c.blockedBy) { // the entry's own reason outlasts the site's
		return cmp.Or(c.entry.postponedBy, c.blockedBy)
	}
	return cmp.Or(c.blockedBy, c.entry.postponedBy)
}

// isStored reports whether the image can be pulled from the mesh, whatever is attached to it.
func (a *Applier) isStored(ctx context.Context, image sitelist.Image) bool {
	diff, err := a.cfg.Mesh.Diff(ctx, image.Repo, image.Digest, image.ParsePlatforms())
	return err == nil && len(diff.Unlinked) == 0 && checkNoRequiredChildMissing(image, diff) == nil
}

// deferIfLarge reports whether an exempt copy leaves b for later. Otherwise it counts b against the exemption.
func (c *entryCopy) deferIfLarge(b oci.Descriptor) bool {
	if !c.entry.group.isExempt || c.ignoresLimits {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if b.Size > min(maxExemptBlobBytes, maxExemptEntryBytes-c.exemptBytes) {
		c.entry.deferredBy = c.blockedBy
		return true
	}
	c.exemptBytes += b.Size
	return false
}

// omitDeferred lets a tag switch ahead of its large attachments, if the image has been complete here before. For
// any other image it returns the limit to wait for.
func (p *pass) omitDeferred(ctx context.Context, e *entry) error {
	if !p.maySwitchEarly(ctx, e) {
		return e.deferredBy
	}
	e.attachments = slices.DeleteFunc(e.attachments, func(image sitelist.Image) bool { return !p.applier.isStored(ctx, image) })
	return nil
}
