package edge

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/cost"
)

// recordTimeout limits the write of the ledger after a pass was cancelled.
const recordTimeout = 3 * time.Second

// source is where a pass takes images from.
type source struct {
	copier Copier
	centre CentreCopier   // copier, if that downloads from the centre
	costs  *cost.Recorder // nil unless copier downloads from the centre
	// keepPartials is SiteConfig.KeepPartials, or nil for a bundle.
	keepPartials func(map[digest.Digest]bool)
	// blockedBy, unless nil, is why nothing may be copied. Tags still switch to stored images; see decideExemption
	// and isUnlimited.
	blockedBy error
	now       func() time.Time
	reserve   *budgetReserve // nil unless only the last part of the budget is left
	waits     *linkWaits     // nil unless the pass is the poller's
	// isClockUnknown keeps images from expiring by a clock that may be years off.
	isClockUnknown bool
	// isFrozen keeps tags from being switched or removed either, for the reason in blockedBy.
	isFrozen bool
}

// pass is one attempt to make the mesh's tags equal to the newest list of a scope. It keeps no state
// that a later pass needs, so it may be cancelled at any time.
type pass struct {
	source
	applier *Applier
	opts    ApplyOptions
	ledger  *ledger // as of the start; read-only
	list    sitelist.List
	entries []*entry // in the order of the list
	// hasAllEntries is false if a newer list of another scope overrides an entry.
	hasAllEntries bool
	// attachmentTags holds the allowed entries such as sha256-HEX.sig, by their subject.
	attachmentTags  map[imageRef][]sitelist.Image
	copied          map[copyKey]copyCounts // see ledger.listCopied
	recalls         []recall               // those that were open at the start
	hasFailedToMend bool                   // a lost blob of an earlier image could not be fetched; valid once the pass has ended
	confirming      *semaphore.Weighted    // see Applier.confirmImage
	confirmed       map[copyKey]bool       // the images that were confirmed while the list was stored; read-only
	// caughtUpUntil is one round trip after the list was stored. Until then, the replica is about as current as the
	// answer to a Sync would be on arrival.
	caughtUpUntil time.Time

	mu              sync.Mutex // guards the fields below, and the mutable ones of entries and groups
	switched        []sitelist.Name
	removed         []sitelist.Name
	isStaged        bool
	listedManifests map[imageRef]bool // all manifests that were found for the entries
	// lackedBlobs has what the stored manifests of the entries lack, also if the centre cannot be asked for the others.
	lackedBlobs []oci.Descriptor
}

// entry is the progress of one tag in a pass.
type entry struct {
	sitelist.Image
	group *group

	missing     map[digest.Digest]oci.Descriptor // blobs that are still to be copied
	attachments []sitelist.Image                 // attachment tags that are set with this tag
	counts      copyCounts
	err         error
	deferredBy  error // the limit for which large attachments wait; see omitDeferred
	// postponedBy is why this entry may download nothing although others may; see pass_metered.go and pass_reserve.go.
	postponedBy error
	hollow      digest.Digest // see findHollowImage
	isCopied    bool
	isDone      bool // the tag names the image, which is complete
}

// isRecall reports whether the entry belongs to the replacement of a blocked image.
func (e *entry) isRecall() bool { return e.group != nil && e.group.isRecalled }

// group holds the entries that switch together.
type group struct {
	entries []*entry
	pending int // entries that are not copied yet

	marked     []sitelist.Image // the blocked entries that the list has for this group
	isRecalled bool             // see findRecalledGroups

	checkExempt sync.Once
	isExempt    bool // see decideExemption
	checkFit    sync.Once
}

// newPass prepares a pass for the stored list of opts.Scope, which must exist.
func (a *Applier) newPass(ctx context.Context, opts ApplyOptions, from source) (*pass, error) {
	view, err := a.cfg.Ledger.load()
	if err != nil {
		return nil, err
	}
	if view.Scopes[opts.Scope] == nil {
		return nil, oci.ErrUnavailable.Because("this node does not have the site's desired tags yet")
	}
	p := &pass{
		source: from, applier: a, opts: opts, ledger: view.ledger, list: view.Scopes[opts.Scope].List,
		attachmentTags: map[imageRef][]sitelist.Image{}, listedManifests: map[imageRef]bool{}, copied: view.listCopied(),
		confirming: semaphore.NewWeighted(maxConcurrentImages),
	}
	allowed, held := view.splitAllowedAndHeld(opts)
	p.hasAllEntries = len(allowed)+len(held) == len(p.list.Images)
	groups := map[string]*group{}
	for _, image := range a.detachBlocked(ctx, allowed, a.checkBlocks) {
		g := cmp.Or(groups[groupKey(image)], &group{})
		e := &entry{Image: image, group: g, missing: map[digest.Digest]oci.Descriptor{}}
		g.entries, g.pending, groups[groupKey(image)] = append(g.entries, e), g.pending+1, g
		p.entries = append(p.entries, e)
		if subject := (imageRef{image.Repo, oci.SubjectOfTag(image.Tag, image.Digest)}); subject.Digest != "" {
			p.attachmentTags[subject] = append(p.attachmentTags[subject], image)
		}
	}
	p.markRecalledGroups(ctx, groups)
	for _, image := range held {
		p.entries = append(p.entries, &entry{Image: image, err: errHeld})
	}
	slices.SortFunc(p.entries, func(a, b *entry) int { return a.Name().Compare(b.Name()) })
	return p, nil
}

// run copies the images, switches their tags, records the outcome, and prunes unlisted tags and expired
// images. A failing image blocks only its own group.
func (p *pass) run(ctx context.Context) error {
	p.postponeWaitingEntries(ctx)

	copyDone := make(chan struct{})
	go func() {
		defer close(copyDone)
		p.copyAndSwitchAll(ctx)
	}()
	p.removeTagsDuringCopy(ctx, copyDone)
	<-copyDone
	if ctx.Err() != nil {
		recordCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), recordTimeout)
		defer cancel()
		return errors.Join(context.Cause(ctx), p.recordInLedger(recordCtx, removal{}, false))
	}
	p.finishUpdate(ctx)
	p.noteIfStaged()
	unlisted, removeErr := p.removeUnlistedTags(ctx)
	if err := errors.Join(removeErr, p.recordInLedger(metadata.WithOutcome(ctx), unlisted, removeErr == nil)); err != nil || p.isClockUnknown {
		return err
	}
	if err := p.applier.deleteExpired(ctx, p.now()); err != nil {
		return err
	}
	p.mendEarlierImages(ctx)
	return nil
}

// copyAndSwitchAll copies the entries, and switches the tags of each group once it is complete. Recalls go first.
// Changed entries follow, group by group, so that checking the unchanged entries does not delay them. Attachment
// tags go last, since most are copied with their subjects.
func (p *pass) copyAndSwitchAll(ctx context.Context) {
	var recalled, changed, unchanged, attachments []*entry
	for _, e := range p.entries {
		switch t := p.ledger.Tags[e.Name().String()]; {
		case e.group == nil:
		case isAttachment(e.Name(), e.Digest):
			attachments = append(attachments, e)
		case e.isRecall():
			recalled = append(recalled, e)
		case t != nil && t.Wanted == "" && t.Current.wasCompleteFor(e.Image):
			unchanged = append(unchanged, e)
		default:
			changed = append(changed, e)
		}
	}
	slices.SortStableFunc(changed, func(a, b *entry) int { return cmp.Compare(a.Group, b.Group) })
	queue := newImageQueue()
	p.startEntries(ctx, queue, slices.Concat(recalled, changed, unchanged))
	queue.planning.Wait()
	p.stopUnneededDownloads(ctx)
	queue.wait()
	p.startEntries(ctx, queue, attachments)
	queue.wait()
}

// startEntries adds the entries to queue, in order.
func (p *pass) startEntries(ctx context.Context, queue *imageQueue, entries []*entry) {
	for _, e := range entries {
		if ctx.Err() != nil {
			return
		}
		queue.start(func(turn *imageTurn) {
			if t := p.ledger.Tags[e.Name().String()]; t == nil || !t.Current.wasCompleteFor(e.Image) {
				p.noteIfHollow(ctx, e)
			}
			err := p.copyEntry(ctx, e, turn)
			if err != nil || e.hollow != "" {
				p.noteIfHollow(ctx, e)
			}
			if isLast := p.finishCopy(e, err); isLast {
				p.finishGroup(e.group, p.switchGroup(ctx, e.group))
			}
		})
	}
}

// stopUnneededDownloads ends the downloads that only earlier lists have needed, and lets their parts give way. The entries
// must know their missing blobs.
func (p *pass) stopUnneededDownloads(ctx context.Context) {
	if ctx.Err() != nil {
		return
	}
	needed := map[digest.Digest]bool{}
	for _, b := range p.snapshot().MissingBlobs {
		needed[b.Digest] = true
	}
	if p.centre != nil {
		p.centre.KeepOnly(needed)
	}
	if p.keepPartials == nil {
		return
	}

	wanted := maps.Clone(needed)
	p.mu.Lock()
	for _, b := range p.lackedBlobs {
		wanted[b.Digest] = true
	}
	p.mu.Unlock()
	p.keepPartials(wanted)
}

// finishCopy records the result of copyEntry, and reports whether the entry's group is now complete.
func (p *pass) finishCopy(e *entry, err error) (isGroupComplete bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e.err, e.isCopied = err, err == nil
	if e.isCopied {
		e.group.pending--
	}
	return e.group.pending == 0
}

func (p *pass) finishGroup(g *group, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range g.entries {
		e.err = cmp.Or(err, e.deferredBy)
		if errors.Is(err, errStaged) && (e.deferredBy != nil || p.isServed(e)) {
			e.err = e.deferredBy // the pause is not what this entry waits for
		}
		e.isDone = e.err == nil
	}
}

// isServed reports whether the entry's tag names its image.
func (p *pass) isServed(e *entry) bool {
	d, err := p.applier.readTag(e.Name())
	return err == nil && d == e.Digest
}

// switchGroup sets the tags of a complete group in one Raft operation. Attachment tags that do not fit into
// that operation are set first, so that no image is served without its signature.
func (p *pass) switchGroup(ctx context.Context, g *group) error {
	images := make([]sitelist.Image, 0, len(g.entries))
	for _, e := range g.entries {
		images = append(images, e.Image)
	}
	for _, e := range g.entries {
		images = append(images, e.attachments...)
	}
	targets, err := p.listMoves(images)
	if err != nil || len(targets) == 0 {
		return err
	}
	if p.isFrozen {
		return p.blockedBy
	}
	a := p.applier
	if err := checkEach(ctx, images, p.confirmOnce); err != nil {
		return err
	}
	a.deleting.RLock()
	defer a.deleting.RUnlock()
	if err := p.checkNotSuperseded(ctx); err != nil {
		return err
	}
	// The wait for a second zone can be long, so the rules for these tags are read again.
	if targets, err = p.listMoves(images); err != nil {
		return err
	}
	for _, image := range images {
		if err := cmp.Or(p.checkMayChange(image.Repo), a.checkBlocks(ctx, image)); err != nil {
			return err
		}
		if p.opts.Authorize != nil {
			if err := p.opts.Authorize(ctx, image.Repo); err != nil {
				return err
			}
		}
	}
	if err := checkEach(ctx, images, a.checkStillComplete); err != nil {
		return err
	}
	if err := a.checkPause(p.list, images...); err != nil && !g.isRecalled {
		return err
	}
	cause := a.findRecallCause(g)
	for i := range targets {
		targets[i].Recalled = cause
	}
	for _, batch := range slices.Backward(slices.Collect(slices.Chunk(targets, metadata.MaxTagsAtOnce))) {
		if err := a.cfg.Catalog.SetTags(ctx, batch); err != nil {
			return err
		}
		p.mu.Lock()
		for _, t := range batch {
			p.switched = append(p.switched, sitelist.Name{Repo: t.Repo, Tag: t.Tag})
			a.cfg.Log.Info("a tag follows the site list", "repository", t.Repo, "tag", t.Tag, "digest", t.Digest)
		}
		p.mu.Unlock()
	}
	return p.backdateFallbacks(ctx, g)
}

// checkEach calls check for several images at a time, because it may wait for other nodes. It returns the first error.
func checkEach(ctx context.Context, images []sitelist.Image, check func(context.Context, sitelist.Image) error) error {
	checks, ctx := errgroup.WithContext(ctx)
	checks.SetLimit(maxConcurrentParts)
	for _, image := range images {
		checks.Go(func() error { return check(ctx, image) })
	}
	return checks.Wait()
}

// checkStillComplete returns an error if the mesh lacks a part of an image that it has copied.
func (a *Applier) checkStillComplete(ctx context.Context, image sitelist.Image) error {
	diff, err := a.cfg.Mesh.Diff(ctx, image.Repo, image.Digest, image.ParsePlatforms())
	if err == nil && (len(diff.Unlinked) > 0 || checkNoRequiredChildMissing(image, diff) != nil) {
		return oci.ErrUnavailable.Because("a part of %s was deleted while it was copied", image.Name())
	}
	return err
}

// listMoves returns a target for each of images whose tag does not yet point to it, in order and without
// duplicates.
func (p *pass) listMoves(images []sitelist.Image) (targets []metadata.TagTarget, err error) {
	seen := map[sitelist.Name]bool{}
	for _, image := range images {
		d, err := p.applier.readTag(image.Name())
		if err != nil {
			return nil, err
		}
		if d != image.Digest && !seen[image.Name()] {
			isImmutable := p.applier.cfg.Immutable(image.Repo, image.Tag)
			targets = append(targets, metadata.TagTarget{Repo: image.Repo, Tag: image.Tag, Digest: image.Digest, IsImmutable: isImmutable})
		}
		seen[image.Name()] = true
	}
	return targets, nil
}

// checkNotSuperseded returns errSuperseded if a poll or an import has stored another list since the pass began.
func (p *pass) checkNotSuperseded(ctx context.Context) error {
	if !time.Now().Before(p.caughtUpUntil) {
		if err := p.applier.cfg.Catalog.Sync(ctx); err != nil {
			return err
		}
	}

	view, err := p.applier.cfg.Ledger.load()
	if err == nil && !p.isFor(view.ledger) {
		err = errSuperseded
	}
	return err
}

// isFor reports whether the pass applies what l has as the newest list.
func (p *pass) isFor(l *ledger) bool {
	s := l.Scopes[p.opts.Scope]
	return s != nil && s.List.Hash == p.list.Hash && s.Hold == p.hold()
}

func (p *pass) hold() hold { return p.ledger.Scopes[p.opts.Scope].Hold }

// recordInLedger writes the switched and the unlisted tags to the ledger. isFinished is true if the pass has
// run to its end.
func (p *pass) recordInLedger(ctx context.Context, unlisted removal, isFinished bool) error {
	isComplete := isFinished && p.hasAllEntries && !p.isStaged && p.hold() == "" && !slices.ContainsFunc(p.entries, func(e *entry) bool { return !e.isDone })

	update := p.applier.cfg.Ledger.update
	if len(p.switched) > 0 { // these commits have brought the replica as far as the tags that are recorded
		update = p.applier.cfg.Ledger.updateCaughtUp
	}

	return update(ctx, func(l *ledger) error {
		for _, e := range p.entries {
			if !e.isCopied {
				continue
			}
			served, err := p.applier.readTag(e.Name())
			if err != nil {
				return err
			}
			l.recordCopy(e, served, p.now())
			if before := p.ledger.Tags[e.Name().String()]; before != nil && before.Wanted != "" && before.Wanted == served {
				l.recordSkipped(e.group)
			}
		}
		p.applier.closeRecalls(ctx, l, p.recalls)
		if !p.isFor(l) {
			return nil
		}
		l.recordRemoval(unlisted, p.now())
		if s := l.Scopes[p.opts.Scope]; isComplete && s.Losses == p.ledger.Scopes[p.opts.Scope].Losses {
			s.Complete = p.list.Hash
		} else if isFinished && s.Complete == p.list.Hash {
			s.Complete = "" // an image was lost since
		}
		return nil
	})
}

// snapshot returns the outcome so far. An entry that was complete when the pass began counts as
// complete until it has been checked.
func (p *pass) snapshot() ApplyResult {
	p.mu.Lock()
	defer p.mu.Unlock()
	result := ApplyResult{
		Switched: slices.Compact(slices.SortedFunc(slices.Values(p.switched), sitelist.Name.Compare)),
		Removed:  slices.SortedFunc(slices.Values(p.removed), sitelist.Name.Compare), Held: p.ledger.Scopes[p.opts.Scope].Hold.describe(), IsStaged: p.isStaged,
	}
	missing := map[digest.Digest]oci.Descriptor{}
	for _, e := range p.entries {
		t := p.ledger.Tags[e.Name().String()]
		isUnchanged := t != nil && t.Current.wasCompleteFor(e.Image)
		if e.isDone || (isUnchanged && (e.err == nil || e.group == nil) && len(e.missing) == 0) {
			continue
		}
		maps.Copy(missing, e.missing)
		tag := e.describeWhyIncomplete()
		tag.isRecall = e.isRecall()
		tag.hollow = e.hollow
		result.Incomplete = append(result.Incomplete, tag)
	}
	result.MissingBlobs = slices.SortedFunc(maps.Values(missing), func(a, b oci.Descriptor) int { return cmp.Compare(a.Digest, b.Digest) })
	return result
}

// describeWhyIncomplete returns why the entry is not done. The caller holds the pass's lock.
func (e *entry) describeWhyIncomplete() IncompleteTag {
	if e.err != nil || !e.isCopied {
		tag := describeIncomplete(e.Image, e.missingBytes(), e.err)
		tag.missing = slices.Collect(maps.Values(e.missing))
		return tag
	}
	tag := describeIncomplete(e.Image, 0, nil)
	if i := slices.IndexFunc(e.group.entries, func(other *entry) bool { return !other.isCopied }); i >= 0 {
		tag.Message = "it switches atomically with " + e.group.entries[i].Name().String()
	}
	return tag
}

func (e *entry) missingBytes() (bytes int64) {
	for _, b := range e.missing {
		bytes += b.Size
	}
	return bytes
}

// smallestUnfitGroup returns the missing bytes of the smallest group that failed for lack of space. arrived has the
// sizes of the partial downloads.
func (p *pass) smallestUnfitGroup(arrived map[digest.Digest]int64) (bytes int64, isFound bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.entries {
		if !errors.Is(e.err, oci.ErrDiskFull) {
			continue
		}
		missing := map[digest.Digest]oci.Descriptor{}
		for _, member := range e.group.entries {
			maps.Copy(missing, member.missing)
		}
		var sum int64
		for d, b := range missing {
			sum += max(b.Size-arrived[d], 0)
		}
		if !isFound || sum < bytes {
			bytes, isFound = sum, true
		}
	}
	return bytes, isFound
}
