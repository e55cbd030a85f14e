package mirror

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/singleflight"

	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/metadata"
)

func isAttachmentTag(tag string) bool { return oci.AttachedTo(tag) != "" }

// AttachedTo is oci.AttachedTo.
func AttachedTo(tag string) digest.Digest { return oci.AttachedTo(tag) }

// copyRule says what is copied with a tag.
type copyRule struct {
	platforms []v1.Platform // empty: all
	// isSync is false if only a pin requires the tag. The bytes then count as CauseKeep.
	isSync bool
	// syncPlatforms are those of the platforms that syncs select; empty means all.
	syncPlatforms []v1.Platform
	// isRun is set for the run of a sync, whose links are permanent at once, so that an interrupted
	// run loses nothing. Otherwise they become permanent when a synced tag moves, which it may never do.
	isRun bool
	// isFirstRun is set while a sync copies the tags that existed before it did.
	isFirstRun bool
	// selectsTag reports whether a tag is copied anyway, so that it need not be copied as an attachment.
	selectsTag func(tag string) bool
}

func (r copyRule) cause() string {
	if r.isSync {
		return CauseSync
	}
	return CauseKeep
}

// tagCopier copies tags of one repository straight from the upstream, at its coordinator. It is
// safe for concurrent use once listTags has returned.
type tagCopier struct {
	*copySession
	copier
	rule         copyRule
	upstreamRepo string   // repository name at the upstream
	upstreamTags []string // sorted; set by listTags
	// hasNoTagList means that listTags failed, so each of cosign's tags is tried.
	hasNoTagList bool
	// trustsTagList means that a sync selects its tags from the list, so that a tag which the list lacks is not asked for.
	trustsTagList bool
	referrersAPI  referrersAPI
	// admitLongList, unless nil, waits until listTags may hold more than maxShortList tags.
	admitLongList func() error
	// queue admits the copies. The repositories of a run share one.
	queue *tagQueue
	// onBytesCopied, unless nil, is told of the bytes of blobs as they arrive. Those of a failed copy are taken back.
	onBytesCopied func(change int64)

	absentLayers sync.Map // set of the non-distributable layers that the upstream lacks

	inFlight        singleflight.Group // copies of images, by digest
	copied          sync.Map           // set of the digests that were copied with their attachments
	copiedReferrers sync.Map           // set of the referrers that were copied with provisional links
	blobsInFlight   singleflight.Group // copies of blobs, by digest
	// unstored has the manifests between their download and their commit, when another tag may need them too.
	unstored *lru.Cache[digest.Digest, oci.Visit]
}

// These limits bound tagCopier.unstored, where the manifests of failed copies stay.
const (
	maxUnstoredManifests    = 256
	maxUnstoredManifestSize = 16 << 10
)

func newTagCopier(s *copySession, upstreamRepo string, rule copyRule) *tagCopier {
	c := &tagCopier{copySession: s, rule: rule, upstreamRepo: upstreamRepo, queue: s.client.moves.slots.newQueue()}
	c.referrersAPI.answered = make(chan struct{})
	c.unstored, _ = lru.New[digest.Digest, oci.Visit](maxUnstoredManifests) // fails only for a size below 1
	c.copier = copier{
		mirror: s.m, isPermanent: rule.isRun, repo: s.u.LocalName(upstreamRepo), filter: oci.WalkFilter{Platforms: rule.platforms},
		loadManifest: c.readOrFetchManifest, storeManifest: c.storeIfAbsent, copyBlob: c.copyBlobOnce,
		parallel: maxBlobsPerImage,
	}
	return c
}

// listTags sets upstreamTags and hasNoTagList, and returns the tags in the registry's order.
func (c *tagCopier) listTags(ctx context.Context, retries retryPolicy) (tags []string, err error) {
	list := &tagList{registry: c.client.registry, repo: c.upstreamRepo}
	defer list.close()
	err = c.callUpstreamWith(ctx, retries, func(ctx context.Context) error { return list.readUpTo(ctx, maxShortList) })
	// The wait is outside the call, whose place in the upstream's queue the other lists and their tags need.
	if err == nil && !list.isComplete && c.admitLongList != nil {
		err = c.admitLongList()
	}
	if err == nil && !list.isComplete {
		err = c.callUpstreamWith(ctx, retries, func(ctx context.Context) error { return list.readUpTo(ctx, math.MaxInt) })
	}

	tags = list.tags
	c.hasNoTagList = err != nil
	if c.hasNoTagList {
		tags = nil
	}
	c.upstreamTags = slices.Sorted(slices.Values(tags))
	return tags, err
}

// tagList reads the tags of a repository in several steps.
type tagList struct {
	registry   *upstream.Registry
	repo       string
	tags       []string
	isComplete bool

	next func() (string, error, bool) // nil before the first request, and after a failure
	stop func()
}

// readUpTo continues until the list has n tags or is complete. After a failure it starts again.
func (l *tagList) readUpTo(ctx context.Context, n int) error {
	if l.next == nil {
		l.tags = nil
		l.next, l.stop = iter.Pull2(l.registry.Tags(ctx, l.repo))
	}
	for len(l.tags) < n && !l.isComplete {
		switch tag, err, ok := l.next(); {
		case err != nil:
			l.close()
			return err
		case ok:
			l.tags = append(l.tags, tag)
		default:
			l.isComplete = true
		}
	}
	return nil
}

func (l *tagList) close() {
	if l.next != nil {
		l.stop()
		l.next = nil
	}
}

// upstreamHasTag reports whether listTags saw the tag.
func (c *tagCopier) upstreamHasTag(tag string) bool {
	_, found := slices.BinarySearch(c.upstreamTags, tag)
	return found
}

// copyTag copies the image that the tag names at the upstream, with its attachments, and then
// moves the tag. Until the new image is complete, the mesh keeps the old one under the tag.
func (c *tagCopier) copyTag(ctx context.Context, tag string) (moved bool, err error) {
	return repeatIfOvertaken(func() (bool, error) {
		t := c.newTagCopy()
		defer t.slot.release()
		return t.tryCopyTag(ctx, tag)
	})
}

// repeatIfOvertaken calls tryCopy again, a few times, if it returns errOvertaken.
func repeatIfOvertaken(tryCopy func() (moved bool, err error)) (moved bool, err error) {
	const attempts = 3
	for range attempts {
		movedNow, err := tryCopy()
		moved = moved || movedNow
		if !errors.Is(err, errOvertaken) {
			return moved, err
		}
	}
	return moved, oci.ErrUnavailable.Because("the tag moves faster than its images are copied")
}

// tagCopy is one attempt to copy a tag, and the tags that are attached to its image.
type tagCopy struct {
	*tagCopier
	images copier // the repository's copier, within the limits of copier_slots.go
	slot   costlySlot
	isMove atomic.Bool // the mesh has the tag at another image

	largeAttachmentMu lock.Mutex // held while an attachment with a large manifest is copied
}

func (c *tagCopier) newTagCopy() *tagCopy {
	t := &tagCopy{tagCopier: c, images: c.copier, slot: costlySlot{slots: c.queue.costly, charged: digestSet{}}}
	t.images.loadManifest = t.loadAndCharge
	t.images.admitBlobs = c.queue.admitBlobs
	return t
}

// loadAndCharge loads a manifest, and charges the children of an index before they are loaded.
func (t *tagCopy) loadAndCharge(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
	// Otherwise the indexes of many tags could use up the limit before one of them had all its images.
	if t.hasPullLimit() && !t.m.hasManifest(t.repo, d) {
		if err := t.slot.take(ctx); err != nil {
			return oci.Manifest{}, nil, err
		}
	}

	parsed, body, err := t.loadManifest(ctx, d)
	if err == nil {
		err = t.slot.charge(ctx, parsed.Children...)
	}
	return parsed, body, err
}

// tryCopyTag is one attempt of copyTag. It returns errOvertaken if the tag moved again during the copy.
func (t *tagCopy) tryCopyTag(ctx context.Context, tag string) (moved bool, err error) {
	key := reference{t.repo, tag}
	var from digest.Digest
	err = t.callMetadata(ctx, func() (err error) {
		from, err = t.m.storedTagDigest(ctx, key)
		return err
	})
	if err != nil {
		return false, err
	}

	root, resolvedAt, err := t.chooseRoot(ctx, key, from)
	if err != nil {
		return false, err
	}
	to := root.Digest
	answer := tagAnswer{tag: key, stored: from, atUpstream: to, isFirstRun: t.rule.isFirstRun}
	var verdict ageVerdict
	err = t.callMetadata(ctx, func() (err error) {
		verdict, err = t.client.decideOnAge(ctx, answer)
		return err
	})
	if err != nil {
		return false, err
	}
	if verdict.isWaiting {
		t.client.cacheTagAnswer(key, newWaitingConfirmation(answer, verdict.served, resolvedAt, t.u.CheckAfter))
		return false, t.copyWaitingTag(ctx, answer, root)
	}

	if !t.isPermanent { // the upstream may name a newer image by now than the pending move does
		attempt := &pendingMove{key, to}
		t.client.moves.attempts.Store(attempt, nil)
		defer t.client.moves.attempts.Delete(attempt)
	}
	if from != "" && from != to {
		t.isMove.Store(true)
	}

	// A tag that is named after its own image is also found as that image's attachment, while its copy runs.
	if oci.SubjectOfTag(tag, to) != "" || (isAttachmentTag(tag) && !t.rule.selectsTag(tag)) {
		_, err = t.copyAttachment(ctx, root)
	} else if err = t.copyWithAttachments(ctx, root); err == nil {
		err = t.checkPlatformsKept(ctx, from, to)
	}
	if err != nil {
		return false, err
	}

	if to != from {
		// Each node asks again once it sees the tag move, and must not get the old image then.
		if !resolvedAt.IsZero() {
			t.client.cacheTagAnswer(key, confirmation{digest: to, at: resolvedAt, ttl: min(t.u.CheckAfter, t.m.Pause)})
		}
		if err := t.commitTag(ctx, key, from, to); err != nil {
			return false, err
		}
		// Until the tag moved, the release of another image could unlink a layer that both share.
		if _, err := t.images.copyImage(ctx, to); err != nil {
			return true, err
		}
	}
	if !resolvedAt.IsZero() && t.client.cacheTagAnswer(key, confirmation{digest: to, at: resolvedAt, ttl: t.u.CheckAfter}) != to {
		return to != from, errOvertaken
	}
	return to != from, nil
}

// copyWaitingTag copies the images of a tag that waits for the minimum age, and leaves the tag as it is. It returns an error
// for which IsWaiting holds, unless the image that the tag has in the mesh is incomplete.
func (t *tagCopy) copyWaitingTag(ctx context.Context, answer tagAnswer, root oci.Descriptor) error {
	if !t.rule.isRun { // the upstream has overtaken a pending move, and the next check of the tag fetches its images
		return nil
	}

	// Each image has its own slot. With that of the old image, this tag could wait for a copy of the new one that needs the slot.
	copyImage := func(ctx context.Context, root oci.Descriptor) error {
		one := t.newTagCopy()
		defer one.slot.release()
		return one.copyWithAttachments(ctx, root)
	}
	if isAttachmentTag(answer.tag.name) { // it is named after its image, whose copy may be waiting for this one
		copyImage = func(ctx context.Context, root oci.Descriptor) error {
			_, err := t.copyAttachment(ctx, root)
			return err
		}
	}

	var oldErr error
	if answer.stored != "" {
		stored, _ := t.m.Catalog.ManifestHere(t.repo, answer.stored) // the copy reports a manifest that it cannot get
		oldErr = copyImage(ctx, oci.Descriptor{Digest: answer.stored, Size: stored.Size})
	}
	err := copyImage(ctx, root)

	switch {
	case oldErr != nil && !oci.IsBlocked(oldErr) && !errors.Is(oldErr, errOtherPlatforms):
		return oldErr
	case errors.Is(err, errOtherPlatforms), oci.IsBlocked(err) && answer.stored == "":
		return err
	case err != nil && ctx.Err() == nil: // nobody gets the new image yet, so the sync is not behind
		t.m.Log.Info("a waiting image could not be copied", "repository", t.repo, "tag", answer.tag.name, "error", err)
	}
	return newWaitingError(t.u)
}

// chooseRoot returns the image that a tag must name, which names from now. resolvedAt is when the upstream was asked.
// It is zero for an immutable tag.
func (c *tagCopier) chooseRoot(
	ctx context.Context, tag reference, from digest.Digest,
) (root oci.Descriptor, resolvedAt time.Time, err error) {
	chosen := from
	if from == "" || !c.m.Immutable(tag.repo, tag.name) {
		root, resolvedAt, err = c.resolveAtUpstream(ctx, tag.name, from)
		c.client.trackBlock(ctx, c.repo, root.Digest, err)
		if oci.IsManifestUnknown(err) {
			c.client.dropSighting(ctx, tag)
		}
		if err != nil {
			return root, resolvedAt, err
		}
		chosen = c.m.chooseImage(tag, root.Digest)
	}
	if chosen != root.Digest {
		stored, _ := c.m.Catalog.ManifestHere(c.repo, chosen) // the copy reports a manifest that it cannot get
		root = oci.Descriptor{Digest: chosen, Size: stored.Size}
	}
	return root, resolvedAt, nil
}

// commitTag moves a tag from one image to another, which is complete.
func (c *tagCopier) commitTag(ctx context.Context, tag reference, from, to digest.Digest) error {
	parsed, body, err := c.readOrFetchManifest(ctx, to)
	if err != nil {
		return err
	}
	keep, err := c.listLinksToMakePermanent(ctx, to)
	if err != nil {
		return err
	}

	put := metadata.Put{Manifest: parsed, Body: body, Keep: keep}
	if c.rule.isFirstRun && from == "" {
		put.TagsSet = c.m.Catalog.LogTime()
	}
	return c.callMetadata(ctx, func() error { return c.client.moveTag(ctx, tag, from, put) })
}

// maxKeptLinks keeps the move of a tag within a log entry. The next run of the sync makes further
// links permanent.
const maxKeptLinks = 10_000

// listLinksToMakePermanent returns the blobs whose provisional links must become permanent when a tag moves
// to the image d: the blobs of d and of its referrers, for the platforms that syncs select.
func (c *tagCopier) listLinksToMakePermanent(ctx context.Context, d digest.Digest) (keep []digest.Digest, err error) {
	if !c.rule.isSync || c.rule.isRun {
		return nil, nil
	}
	synced := c.m.newLocalCopier(c.repo)
	synced.filter.Platforms = c.rule.syncPlatforms
	synced.isPermanent = true
	roots := []digest.Digest{d}
	for referrer := range c.copiedReferrers.Range {
		roots = append(roots, referrer.(digest.Digest))
	}
	for _, root := range roots {
		diff, err := synced.diffImage(ctx, root)
		if err != nil && !errors.Is(err, errOtherPlatforms) {
			return nil, err
		}
		for _, b := range diff.Unlinked {
			keep = append(keep, b.Digest)
		}
	}
	return keep[:min(len(keep), maxKeptLinks)], nil
}

// resolveAtUpstream returns the manifest that the tag names at the upstream, and when the request was sent.
// stored is the tag's image in the mesh, or "".
func (c *tagCopier) resolveAtUpstream(
	ctx context.Context, tag string, stored digest.Digest,
) (head oci.Descriptor, sent time.Time, err error) {
	resolved := make(chan digest.Digest, 1)
	if c.rule.isRun && stored != "" && !isAttachmentTag(tag) {
		waitForProbe := c.probeReferrersAPI(ctx, stored, resolved)
		defer waitForProbe()
	}
	defer close(resolved)

	var known oci.Descriptor
	if manifest, err := c.m.Catalog.ManifestHere(c.repo, stored); err == nil {
		known = oci.Descriptor{MediaType: manifest.MediaType, Digest: stored, Size: manifest.Size}
	}

	err = c.callUpstream(ctx, func(ctx context.Context) (err error) {
		sent = time.Now()
		head, err = c.client.registry.Revalidate(ctx, c.upstreamRepo, tag, known)

		// The probe gets the result of the first attempt, so that other tags do not wait for the retries of this one.
		if len(resolved) == 0 {
			resolved <- head.Digest
		}
		return err
	})
	if errors.Is(err, oci.ErrManifestUnknown) {
		err = oci.ErrManifestUnknown.Because("%s lists the tag, but does not have it", c.u.Host)
	}
	return head, sent, err
}

// copyWithAttachments copies the image root and its attachments. Tags that name the same image share one copy.
func (t *tagCopy) copyWithAttachments(ctx context.Context, root oci.Descriptor) error {
	// A copy that waits here has no costly slot, which the one that it waits for may need.
	_, err, _ := t.inFlight.Do(root.Digest.String(), func() (any, error) {
		if _, done := t.copied.Load(root.Digest); done {
			return nil, nil
		}
		if err := t.slot.charge(ctx, root); err != nil {
			return nil, err
		}

		diff, err := t.images.diffImage(ctx, root.Digest)
		if err == nil {
			err = t.images.copyUnlinked(ctx, diff)
		}
		if err == nil && t.rule.isSync {
			err = t.copyOptionalLayers(ctx, diff.parts.Missing(oci.PartForeignLayer))
		}
		if err == nil {
			err = t.copyAttachments(ctx, diff.parts.Present(oci.PartManifest))
		}
		if err == nil {
			t.copied.Store(root.Digest, nil)
		}
		return nil, err
	})
	if err != nil {
		return err
	}
	return t.slot.charge(ctx, root) // a tag that has shared the copy of another reads the manifest next
}

// copyOptionalLayers copies those of the non-distributable layers that the upstream stores.
// Clients get the others from the URLs in the manifest.
func (c *tagCopier) copyOptionalLayers(ctx context.Context, layers []oci.Descriptor) error {
	for _, b := range layers {
		if _, isAbsent := c.absentLayers.Load(b.Digest); isAbsent || c.hasBlob(ctx, b) {
			continue
		}
		if err := c.copyBlob(ctx, b); errors.Is(err, oci.ErrBlobUnknown) {
			c.absentLayers.Store(b.Digest, nil)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// readOrFetchManifest returns a manifest from the mesh, or else downloads it, which counts
// against the registry's pull limit.
func (c *tagCopier) readOrFetchManifest(ctx context.Context, d digest.Digest) (parsed oci.Manifest, body []byte, err error) {
	if err := c.m.checkUnblocked(c.repo, d); err != nil {
		return parsed, nil, err
	}
	if parsed, body, isKnown := c.findManifest(ctx, d); isKnown {
		return parsed, body, nil
	}
	if c.hasPullLimit() {
		release, err := acquireSlot(ctx, c.limits.pulls)
		if err != nil {
			return parsed, nil, err
		}
		defer release()
		if parsed, body, isKnown := c.findManifest(ctx, d); isKnown { // downloaded for another tag meanwhile
			return parsed, body, nil
		}
		if err := c.waitForPullBudget(ctx, c.upstreamRepo, d.String()); err != nil {
			return parsed, nil, err
		}
	}
	err = c.callUpstream(ctx, func(ctx context.Context) (err error) {
		parsed, body, err = c.client.registry.Manifest(ctx, c.upstreamRepo, d.String())
		return err
	})
	if err != nil {
		return parsed, nil, err
	}
	if len(body) <= maxUnstoredManifestSize {
		c.unstored.Add(d, oci.Visit{Manifest: parsed, Body: body})
	}
	c.m.statsFor(c.u.Host).countReceived(c.rule.cause(), int64(len(body)), true)
	c.client.learnVisibility(ctx, c.repo, c.upstreamRepo, d, staleTimeout)
	return parsed, body, nil
}

func (c *tagCopier) hasPullLimit() bool { return !c.client.registry.Budget().Told.IsZero() }

// findManifest returns a manifest that need not be downloaded.
func (c *tagCopier) findManifest(ctx context.Context, d digest.Digest) (_ oci.Manifest, body []byte, isKnown bool) {
	if v, isKnown := c.unstored.Get(d); isKnown {
		return v.Manifest, v.Body, true
	}
	if !c.m.hasManifest(c.repo, d) {
		return oci.Manifest{}, nil, false
	}
	parsed, body, err := c.m.readManifest(ctx, c.repo, d)
	return parsed, body, err == nil
}

// storeIfAbsent stores a manifest without a tag, unless the repository has it.
func (c *tagCopier) storeIfAbsent(ctx context.Context, v oci.Visit) error {
	defer c.unstored.Remove(v.Digest)
	if c.m.hasManifest(c.repo, v.Digest) {
		return nil
	}
	return c.callMetadata(ctx, func() error {
		return c.m.storeManifest(ctx, metadata.Put{Repo: c.repo, Manifest: v.Manifest, Body: v.Body})
	})
}

// copyBlobOnce is copyBlobViaFetcher, shared by the images that need b at the same time.
func (c *tagCopier) copyBlobOnce(ctx context.Context, b oci.Descriptor) error {
	// A manifest that states a wrong size must not fail the others.
	key := fmt.Sprint(b.Digest, "/", b.Size)
	_, err, _ := c.blobsInFlight.Do(key, func() (any, error) { return nil, c.copyBlobViaFetcher(ctx, b) })
	return err
}

// copyBlobViaFetcher asks the fetcher node for b to download and replicate the blob, and then links the blob
// to the repository.
func (c *tagCopier) copyBlobViaFetcher(ctx context.Context, b oci.Descriptor) error {
	release, err := acquireSlot(ctx, c.limits.blobs)
	if err != nil {
		return err
	}
	defer release()
	request := fetchRequest{Repo: c.repo, Name: c.upstreamRepo, Digest: b.Digest, Size: b.Size, Hold: true, Cause: c.rule.cause()}
	mayExist := func(err error) bool { return !errors.Is(err, oci.ErrBlobUnknown) }
	finishCount := c.countArrivingBytes(ctx, request)
	err = c.retry(ctx, retryPolicy{attempts: upstreamAttempts, isRetryable: mayExist}, func() error {
		return c.m.linkBlob(ctx, c.repo, b, c.isPermanent, func() error { return c.m.replicateBlob(ctx, c.u, request) })
	})
	finishCount(err == nil)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case oci.IsOutOfRoom(err) && c.m.findRoomWaiter() != nil: // a later save makes room, so the sync runs again soon
		return oci.ErrUnavailable.Because("%s", SummarizeError(err))
	case !mayExist(err):
		return oci.ErrBlobUnknown.Because("%s does not have the blob %s, which the image needs", c.u.Host, b.Digest)
	}
	return fmt.Errorf("blob %s: %w", b.Digest, clientError(c.u, err))
}
