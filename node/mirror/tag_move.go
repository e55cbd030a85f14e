package mirror

import (
	"context"
	"errors"
	"hash/crc32"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A tag in the metadata names the image that clients get when the upstream is down. A
// tag therefore lags behind the upstream until its new image is complete. Meanwhile only
// the coordinator knows the new digest, and serves it for as long as the upstream confirms it.

// errOvertaken means that a tag moved again while its image was being copied.
var errOvertaken = errors.New("the tag moved while its image was copied")

// tagMoveState serializes the pulls and syncs that move the same tag at one coordinator.
type tagMoveState struct {
	tagLocks  [8 * maxTagCopies]lock.Mutex // striped by hash; held from reading a tag until it is written
	confirmMu sync.Mutex                   // held from reading a cached upstream answer until it is replaced
	copying   sync.Map                     // set of the pendingMoves that have a background copy
	attempts  sync.Map                     // set of the *pendingMoves for which provisional links are being made now
	slots     tagSlots
}

// pendingMove is a lagging tag and the image that it will move to.
type pendingMove struct {
	tag reference
	to  digest.Digest
}

// storedTagDigest returns the digest that a tag names in the mesh, or "" if the tag does not exist.
func (m *Mirror) storedTagDigest(ctx context.Context, tag reference) (digest.Digest, error) {
	stored, err := m.Catalog.Manifest(ctx, tag.repo, oci.Reference{Tag: tag.name})
	if oci.IsManifestUnknown(err) {
		return "", nil
	}
	return stored.Digest, err
}

// moveTag points tag at the manifest of put, provided that tag still names from, the digest that was read before
// the upstream was asked. Otherwise tag may already name a newer image, and moveTag returns errOvertaken.
func (o *upstreamClient) moveTag(ctx context.Context, tag reference, from digest.Digest, put metadata.Put) error {
	mu := &o.moves.tagLocks[crc32.ChecksumIEEE([]byte(tag.repo+tag.name))%uint32(len(o.moves.tagLocks))]
	mu.Lock()
	defer mu.Unlock()
	switch current, err := o.m.storedTagDigest(ctx, tag); {
	case err != nil || current == put.Manifest.Digest:
		return err
	case current != from || o.m.chooseImage(tag, put.Manifest.Digest) != put.Manifest.Digest:
		return errOvertaken
	case o.m.isListed(o.u, tag):
		return oci.ErrDenied.Because("%s:%s is pinned for this site, so only its centre can set it", tag.repo, tag.name)
	}
	if err := o.m.checkUnblocked(tag.repo, put.Manifest.Digest); err != nil {
		return err
	}
	put.Repo = tag.repo
	put.Tags = []string{tag.name}
	return o.m.storeManifest(ctx, put)
}

// cacheTagAnswer caches the upstream's answer for a tag, unless a later answer is cached. It returns
// the digest of whichever is later.
func (o *upstreamClient) cacheTagAnswer(tag reference, answer confirmation) digest.Digest {
	o.moves.confirmMu.Lock()
	defer o.moves.confirmMu.Unlock()
	if last, _ := o.confirmedTags.Get(tag); last.at.After(answer.at) {
		return last.digest
	}
	o.confirmedTags.Put(tag, answer, confirmationTTL)
	return answer.digest
}

// moveOrDeferTag stores the new manifest (to) of a tag that has moved at the upstream, and points the mesh's
// tag at it. If the new image must be complete first, the tag is left unchanged and lag gives the reason.
// fetched reports whether the manifest was downloaded.
func (o *upstreamClient) moveOrDeferTag(ctx context.Context, q lookupRequest, from, to digest.Digest) (fetched bool, lag tagLag, err error) {
	tag := reference{q.Repo, q.Reference}
	rule, err := o.m.copyRuleForMove(ctx, tag, from)
	if err != nil {
		return false, lagNone, err
	}
	parsed, body, fetched, err := o.loadManifest(ctx, q, to)
	if err != nil {
		return fetched, lagNone, err
	}
	storeUntagged := func() error {
		if o.m.hasManifest(q.Repo, to) {
			return nil
		}
		return o.storeOrKeepInMemory(ctx, q.Repo, parsed, body)
	}
	if from == "" && o.m.isListed(o.u, tag) {
		return fetched, lagUntilListed, storeUntagged()
	}
	if rule == nil && from != "" && o.m.isOnlyCached(tag) {
		if err := storeUntagged(); err != nil {
			return fetched, lagNone, err
		}
		if o.deferCachedMove(ctx, pendingMove{tag, to}, from) {
			return fetched, lagUntilPulled, nil
		}
	}
	if rule == nil {
		if err := o.moveTag(ctx, tag, from, metadata.Put{Manifest: parsed, Body: body}); !errors.Is(err, errOvertaken) {
			if cannotWrite(err) {
				o.m.keepInMemory(q.Repo, parsed, body)
			}
			return fetched, lagNone, err
		}
	}
	return fetched, lagUntilCopied, storeUntagged()
}

// tagLag says why a tag in the mesh does not name the same image as at the upstream.
type tagLag int

const (
	lagNone        tagLag = iota
	lagUntilCopied        // the tag is synced or pinned
	lagUntilPulled        // the tag is only cached; see tag_cached.go
	lagUntilQuorum        // the mesh cannot write; see passthrough.go
	lagUntilListed        // the site's list sets the tag, once the image and its group are complete
)

// copyRuleForMove returns which platforms must be copied before tag may move away from its old image (from).
// These are the platforms that the tag's syncs and pins name and, for a pinned tag, the platforms that are
// complete in the old image. It returns nil if the tag may move at once, because it is only cached or has no
// complete image to lose.
func (m *Mirror) copyRuleForMove(ctx context.Context, tag reference, from digest.Digest) (*copyRule, error) {
	if from == "" {
		return nil, nil
	}
	plans, err := m.syncs.ListOfRepo(tag.repo)
	if err != nil {
		return nil, err
	}
	rule, allPlatforms := &copyRule{selectsTag: func(name string) bool { return name == tag.name }}, false
	for _, s := range plans {
		if s.CopiesTag(tag.name) {
			rule.isSync = true
			allPlatforms = allPlatforms || len(s.ParsedPlatforms()) == 0
			rule.platforms = append(rule.platforms, s.ParsedPlatforms()...)
		}
	}
	pinned, err := m.pinnedTag(tag)
	if err != nil || (!rule.isSync && !pinned.IsPinned) {
		return nil, err
	}
	complete, _, err := m.splitByCompleteness(ctx, tag.repo, from)
	if err != nil || len(complete) == 0 {
		return nil, err
	}
	rule.syncPlatforms = slices.Clone(rule.platforms)
	for _, image := range complete {
		if pinned.IsPinned && image.Platform != nil {
			rule.platforms = append(rule.platforms, *image.Platform)
		}
	}
	rule.platforms = append(rule.platforms, pinned.Platforms...)
	if pinned.NeedsAllPlatforms {
		rule.platforms = nil
	}
	if allPlatforms {
		rule.platforms = nil
		rule.syncPlatforms = nil
	}
	return rule, nil
}

// startPendingMove copies the new image of a lagging tag in the background, and then moves the tag. It
// gives up after about an hour; the next pull or sync starts it again.
func (o *upstreamClient) startPendingMove(ctx context.Context, q lookupRequest, to digest.Digest) {
	pending := pendingMove{reference{q.Repo, q.Reference}, to}
	if _, isRunning := o.moves.copying.LoadOrStore(pending, nil); isRunning {
		return
	}
	o.m.background.Start(ctx, func(ctx context.Context) {
		defer o.moves.copying.Delete(pending)
		o.m.retryAndLog(ctx, "a tag keeps its old image until the new one is complete",
			func() error { return o.copyPendingMove(ctx, pending, q.Name) }, "repository", q.Repo, "tag", q.Reference)
	})
}

// listMovingImages returns the images that are being copied for lagging tags of repo.
func (o *upstreamClient) listMovingImages(repo string) (images []digest.Digest) {
	for key := range o.moves.copying.Range {
		if pending := key.(pendingMove); pending.tag.repo == repo && !o.isObsolete(pending) {
			images = append(images, pending.to)
		}
	}
	for key := range o.moves.attempts.Range {
		if attempt := key.(*pendingMove); attempt.tag.repo == repo {
			images = append(images, attempt.to)
		}
	}
	return images
}

// isObsolete reports whether the upstream has since named another image for the tag.
func (o *upstreamClient) isObsolete(pending pendingMove) bool {
	last, isConfirmed := o.confirmedTags.Get(pending.tag)
	return isConfirmed && last.digest != pending.to
}

// copyPendingMove copies the image of a lagging tag and moves the tag, unless the move has become
// obsolete.
func (o *upstreamClient) copyPendingMove(ctx context.Context, pending pendingMove, upstreamRepo string) error {
	release, err := o.moves.slots.newQueue().tags.acquire(ctx)
	if err != nil {
		return err
	}
	defer release()
	if !o.isCurrentFor(pending.tag.repo) || o.isObsolete(pending) {
		return nil
	}
	from, err := o.m.storedTagDigest(ctx, pending.tag)
	if err != nil || from == pending.to {
		return err
	}
	rule, err := o.m.copyRuleForMove(ctx, pending.tag, from)
	if rule == nil {
		return err
	}
	c := newTagCopier(newCopySession(o, o.u), upstreamRepo, *rule)
	if !isAttachmentTag(pending.tag.name) { // attachment tags are found in the list
		_, _ = c.listTags(ctx, upstreamRetries()) // without it, each of them is tried
	}
	_, err = c.copyTag(ctx, pending.tag.name)
	return err
}
