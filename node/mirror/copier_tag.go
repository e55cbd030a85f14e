package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/singleflight"

	"github.com/flotilla-registry/flotilla/internal/oci"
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
	// onBytesCopied, unless nil, is told of the bytes of blobs as they arrive. Those of a failed copy are taken back.
	onBytesCopied func(change int64)

	absentLayers sync.Map // set of the non-distributable layers that the upstream lacks

	inFlight        singleflight.Group // copies of images, by digest
	copied          sync.Map           // set of the digests that were copied with their attachments
	copiedReferrers sync.Map           // set of the referrers that were copied with provisional links
}

func newTagCopier(s *copySession, upstreamRepo string, rule copyRule) *tagCopier {
	c := &tagCopier{copySession: s, rule: rule, upstreamRepo: upstreamRepo}
	c.copier = copier{
		mirror: s.m, isPermanent: rule.isRun, repo: s.u.LocalName(upstreamRepo), filter: oci.WalkFilter{Platforms: rule.platforms},
		loadManifest: c.readOrFetchManifest, storeManifest: c.storeIfAbsent, copyBlob: c.copyBlobViaFetcher,
		parallel: cap(s.limits.blobs),
	}
	return c
}

// listTags sets upstreamTags and hasNoTagList, and returns the tags in the registry's order.
func (c *tagCopier) listTags(ctx context.Context, retries retryPolicy) (tags []string, err error) {
	err = c.callUpstreamWith(ctx, retries, func(ctx context.Context) error {
		tags = nil
		for tag, err := range c.client.registry.Tags(ctx, c.upstreamRepo) {
			if err != nil {
				return err
			}
			tags = append(tags, tag)
		}
		return nil
	})
	c.hasNoTagList = err != nil
	if c.hasNoTagList {
		tags = nil
	}
	c.upstreamTags = slices.Sorted(slices.Values(tags))
	return tags, err
}

// upstreamHasTag reports whether listTags saw the tag.
func (c *tagCopier) upstreamHasTag(tag string) bool {
	_, found := slices.BinarySearch(c.upstreamTags, tag)
	return found
}

// copyTag copies the image that the tag names at the upstream, with its attachments, and then
// moves the tag. Until the new image is complete, the mesh keeps the old one under the tag.
func (c *tagCopier) copyTag(ctx context.Context, tag string) (moved bool, err error) {
	const attempts = 3
	for range attempts {
		movedNow, err := c.tryCopyTag(ctx, tag)
		moved = moved || movedNow
		if !errors.Is(err, errOvertaken) {
			return moved, err
		}
	}
	return moved, oci.ErrUnavailable.Because("the tag moves faster than its images are copied")
}

// tryCopyTag is one attempt of copyTag. It returns errOvertaken if the tag moved again during the copy.
func (c *tagCopier) tryCopyTag(ctx context.Context, tag string) (moved bool, err error) {
	key := reference{c.repo, tag}
	var from digest.Digest
	err = c.callMetadata(ctx, func() (err error) {
		from, err = c.m.storedTagDigest(ctx, key)
		return err
	})
	if err != nil {
		return false, err
	}
	to := from
	resolvedAt := time.Time{}
	if from == "" || !c.m.Immutable(c.repo, tag) {
		to, resolvedAt, err = c.resolveAtUpstream(ctx, tag)
		c.client.trackBlock(ctx, c.repo, to, err)
		if err != nil {
			return false, err
		}
		to = c.m.chooseImage(key, to)
	}
	if !c.isPermanent { // the upstream may name a newer image by now than the pending move does
		attempt := &pendingMove{key, to}
		c.client.moves.attempts.Store(attempt, nil)
		defer c.client.moves.attempts.Delete(attempt)
	}
	// A tag that is named after its own image is also found as that image's attachment, while its copy runs.
	if oci.SubjectOfTag(tag, to) != "" || (isAttachmentTag(tag) && !c.rule.selectsTag(tag)) {
		_, err = c.copyImage(ctx, to)
	} else if err = c.copyWithAttachments(ctx, to); err == nil {
		err = c.checkPlatformsKept(ctx, from, to)
	}
	if err != nil {
		return false, err
	}
	if to != from {
		parsed, body, err := c.readOrFetchManifest(ctx, to)
		if err != nil {
			return false, err
		}
		keep, err := c.listLinksToMakePermanent(ctx, to)
		if err != nil {
			return false, err
		}
		put := metadata.Put{Manifest: parsed, Body: body, Keep: keep}
		if c.rule.isFirstRun && from == "" {
			put.TagsSet = c.m.Catalog.LogTime()
		}
		if err := c.callMetadata(ctx, func() error { return c.client.moveTag(ctx, key, from, put) }); err != nil {
			return false, err
		}
		// Until the tag moved, the release of another image could unlink a layer that both share.
		if _, err := c.copyImage(ctx, to); err != nil {
			return true, err
		}
	}
	if !resolvedAt.IsZero() && c.client.cacheTagAnswer(key, confirmation{to, resolvedAt, c.u.CheckAfter}) != to {
		return to != from, errOvertaken
	}
	return to != from, nil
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

// resolveAtUpstream returns the digest that the tag names at the upstream, and when the request was sent.
func (c *tagCopier) resolveAtUpstream(ctx context.Context, tag string) (d digest.Digest, sent time.Time, err error) {
	err = c.callUpstream(ctx, func(ctx context.Context) error {
		sent = time.Now()
		head, err := c.client.registry.Head(ctx, c.upstreamRepo, tag)
		d = head.Digest
		return err
	})
	if errors.Is(err, oci.ErrManifestUnknown) {
		err = oci.ErrManifestUnknown.Because("%s lists the tag, but does not have it", c.u.Host)
	}
	return d, sent, err
}

// errBlockedAttachment marks a block that concerns an attachment, and not the image itself.
var errBlockedAttachment = errors.New("an attachment is refused")

// copyWithAttachments copies the image d and its attachments. Tags that name the
// same image share one copy.
func (c *tagCopier) copyWithAttachments(ctx context.Context, d digest.Digest) error {
	_, err, _ := c.inFlight.Do(d.String(), func() (any, error) {
		if _, done := c.copied.Load(d); done {
			return nil, nil
		}
		manifests, err := c.copyImage(ctx, d)
		if err == nil && c.rule.isSync {
			err = c.copyOptionalLayers(ctx, manifests)
		}
		if err == nil {
			err = c.copyAttachments(ctx, manifests)
			if oci.IsBlocked(err) {
				err = fmt.Errorf("%w: %w", errBlockedAttachment, err)
			}
		}
		if err == nil {
			c.copied.Store(d, nil)
		}
		return nil, err
	})
	return err
}

// copyOptionalLayers copies those non-distributable layers of the manifests that the upstream stores.
// Clients get the others from the URLs in the manifest.
func (c *tagCopier) copyOptionalLayers(ctx context.Context, manifests []digest.Digest) error {
	for _, d := range manifests {
		parsed, _, err := c.m.readManifest(ctx, c.repo, d)
		if err != nil {
			return err
		}
		for _, b := range parsed.Optional {
			if _, isAbsent := c.absentLayers.Load(b.Digest); isAbsent || c.hasBlob(ctx, b) {
				continue
			}
			if err := c.copyBlob(ctx, b); errors.Is(err, oci.ErrBlobUnknown) {
				c.absentLayers.Store(b.Digest, nil)
			} else if err != nil {
				return err
			}
		}
	}
	return nil
}

// copyAttachments recursively copies the referrers and attachment tags of subjects. Subjects that the mesh
// already had are checked too, because they may have been signed since they were copied.
func (c *tagCopier) copyAttachments(ctx context.Context, subjects []digest.Digest) error {
	return WalkAttachments(subjects, func(subject digest.Digest) ([]digest.Digest, error) {
		referrers, err := c.copyReferrers(ctx, subject)
		if err != nil {
			return nil, err
		}
		sboms, err := c.copyAttachmentTags(ctx, subject)
		return append(referrers, sboms...), err
	})
}

// copyAttachmentTags copies those attachment tags of subject that the upstream lists. It returns the
// SBOMs among them, which cosign signs like images.
func (c *tagCopier) copyAttachmentTags(ctx context.Context, subject digest.Digest) (sboms []digest.Digest, err error) {
	for _, tag := range CandidateAttachmentTags(subject, c.upstreamTags, !c.hasNoTagList) {
		if c.rule.selectsTag(tag) {
			continue
		}
		if _, err := c.copyTag(ctx, tag); err != nil && !IsSkippableAttachment(err) {
			return nil, fmt.Errorf("%s: %w", tag, err)
		}
		if strings.HasSuffix(tag, ".sbom") {
			if d, err := c.m.storedTagDigest(ctx, reference{c.repo, tag}); err != nil {
				return nil, err
			} else if d != "" {
				sboms = append(sboms, d)
			}
		}
	}
	return sboms, nil
}

// copyReferrers copies the artifacts that refer to subject, and returns their manifests.
func (c *tagCopier) copyReferrers(ctx context.Context, subject digest.Digest) (copied []digest.Digest, err error) {
	var referrers []oci.Descriptor
	err = c.callUpstream(ctx, func(ctx context.Context) (err error) {
		referrers, err = c.client.registry.Referrers(ctx, c.upstreamRepo, subject)
		return err
	})
	if err != nil && !IsSkippableAttachment(err) {
		return nil, fmt.Errorf("what refers to %s: %w", subject, err)
	}
	for _, referrer := range referrers {
		manifests, err := c.copyImage(ctx, referrer.Digest)
		if err != nil && !IsSkippableAttachment(err) {
			return nil, fmt.Errorf("%s, which refers to %s: %w", referrer.Digest, subject, err)
		}
		if err == nil && !c.isPermanent {
			c.copiedReferrers.Store(referrer.Digest, nil)
		}
		copied = append(copied, manifests...)
	}
	return copied, nil
}

// readOrFetchManifest returns a manifest from the mesh, or else downloads it, which counts
// against the registry's pull limit.
func (c *tagCopier) readOrFetchManifest(ctx context.Context, d digest.Digest) (parsed oci.Manifest, body []byte, err error) {
	if err := c.m.checkUnblocked(c.repo, d); err != nil {
		return parsed, nil, err
	}
	if c.m.hasManifest(c.repo, d) {
		if parsed, body, err = c.m.readManifest(ctx, c.repo, d); err == nil {
			return parsed, body, nil
		}
	}
	if hasPullLimit := !c.client.registry.Budget().Told.IsZero(); hasPullLimit {
		release, err := acquireSlot(ctx, c.limits.pulls)
		if err != nil {
			return parsed, nil, err
		}
		defer release()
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
	c.m.statsFor(c.u.Host).countReceived(c.rule.cause(), int64(len(body)), true)
	c.client.learnVisibility(ctx, c.repo, c.upstreamRepo, d, staleTimeout)
	return parsed, body, nil
}

// storeIfAbsent stores a manifest without a tag, unless the repository has it.
func (c *tagCopier) storeIfAbsent(ctx context.Context, v oci.Visit) error {
	if c.m.hasManifest(c.repo, v.Digest) {
		return nil
	}
	return c.callMetadata(ctx, func() error {
		return c.m.storeManifest(ctx, metadata.Put{Repo: c.repo, Manifest: v.Manifest, Body: v.Body})
	})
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
