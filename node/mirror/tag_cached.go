package mirror

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/syncs"
)

// A tag that is only cached lags like a synced one (tag_move.go), but nothing is copied until a client
// pulls the new image: many clients only ask for the digest. Once one platform of the new image is
// complete, the coordinator fetches those that were complete in the old one, and moves the tag.

// maxLaggingTags is the most tags of one image that move as soon as it is complete. Further ones move
// when they are next checked.
const maxLaggingTags = 100

// errNewImageFails is wrapped if a tag keeps its old image for clients, although the upstream names a
// new one, because the new one cannot be downloaded.
var errNewImageFails = errors.New("the new image cannot be downloaded")

// movePlan says what keeps a cached tag from moving to its new image.
type movePlan struct {
	// isAwaitingPull is set if the old image is complete for some platform, and the new one for none.
	isAwaitingPull bool
	// lacking is the new image for the platforms of the old one, if the mesh lacks a part of that.
	lacking *cacheView
}

func (p movePlan) isReady() bool { return !p.isAwaitingPull && p.lacking == nil }

func isComplete(image cachedImage) bool { return len(image.missing) == 0 }

// planMove decides whether a cached tag can move to its new image now, by comparing what the mesh has of the
// old and the new image. The old image counts as complete while a client pulls it, and while a member that may
// have its blobs does not answer.
func (m *Mirror) planMove(ctx context.Context, repo string, from, to digest.Digest) (movePlan, error) {
	filter := oci.WalkFilter{SkipAttestations: true}
	old, err := m.inspectCache(ctx, repo, from, filter)
	if err != nil {
		return movePlan{}, err
	}
	served := slices.DeleteFunc(old.images, func(image cachedImage) bool {
		return !isComplete(image) && !old.isUncertain && !m.isBeingPulled(repo, image)
	})
	if len(served) == 0 {
		return movePlan{}, nil
	}
	next, err := m.inspectCache(ctx, repo, to, filter)
	if err != nil || !slices.ContainsFunc(next.images, isComplete) {
		return movePlan{isAwaitingPull: true}, err
	}
	if next.images[0].Digest == to { // not an index, so there is no other platform
		return movePlan{}, nil
	}
	filter.Platforms = m.listPlatforms(ctx, served)
	if len(filter.Platforms) == 0 {
		return movePlan{}, nil
	}
	next, err = m.inspectCache(ctx, repo, to, filter)
	next.images = slices.DeleteFunc(next.images, isComplete)
	if err != nil || len(next.images)+len(next.missingManifests) == 0 {
		return movePlan{}, err
	}
	return movePlan{lacking: &next}, nil
}

// listPlatforms returns the platforms that images state, in their index or their config.
func (m *Mirror) listPlatforms(ctx context.Context, images []cachedImage) (platforms []v1.Platform) {
	for _, image := range images {
		p := image.Platform
		if p == nil {
			p = m.readConfigPlatform(ctx, image.Blobs[0])
		}
		if p != nil {
			platforms = append(platforms, *p)
		}
	}
	return platforms
}

// planMoveForClient runs planMove with a short timeout, because a client is waiting. On a timeout or an
// error, the returned plan leaves the tag on its old image.
func (m *Mirror) planMoveForClient(ctx context.Context, repo string, from, to digest.Digest) movePlan {
	ctx, cancel := context.WithTimeout(ctx, staleTimeout/4)
	defer cancel()
	plan, err := m.planMove(ctx, repo, from, to)
	if err != nil || ctx.Err() != nil {
		return movePlan{isAwaitingPull: true}
	}
	return plan
}

// isOnlyCached reports whether neither a sync nor a pin follows a tag. Those must not wait for a pull.
func (m *Mirror) isOnlyCached(tag reference) bool {
	plans, syncErr := m.syncs.ListOfRepo(tag.repo)
	pinned, pinErr := m.pinnedTag(tag)
	return syncErr == nil && pinErr == nil && !pinned.IsPinned && !slices.ContainsFunc(plans, func(s *syncs.Plan) bool { return s.CopiesTag(tag.name) })
}

// deferCachedMove reports whether a cached tag must keep the image from for now. If so, the completion
// of the new image moves it. The mesh must have the manifest pending.to.
func (o *upstreamClient) deferCachedMove(ctx context.Context, pending pendingMove, from digest.Digest) bool {
	o.addLaggingTag(pending) // before the plan, so that no completion in between is missed
	_, isRecent := o.plannedMoves.Get(pending)
	return isRecent || !o.m.planMoveForClient(ctx, pending.tag.repo, from, pending.to).isReady()
}

// startCatchUp tries in the background to move a lagging tag to its new image, at most once per Config.Pause.
// The image may already be cached, because it was pulled under another tag or before this node became the
// coordinator.
func (o *upstreamClient) startCatchUp(ctx context.Context, pending pendingMove, name string) {
	if _, isRecent := o.plannedMoves.Get(pending); isRecent {
		return
	}
	o.plannedMoves.Put(pending, struct{}{}, o.m.Pause)
	o.catchUps.TryStart(ctx, o.m.background, pending, func(ctx context.Context) {
		o.catchUpTag(ctx, pending, name)
	})
}

// isAboutToMove reports whether the new image of a lagging cached tag has become complete, so that only
// the write is missing.
func (o *upstreamClient) isAboutToMove(ctx context.Context, pending pendingMove, from digest.Digest) bool {
	tags, _ := o.laggingTags.Get(reference{pending.tag.repo, pending.to.String()})
	return from != pending.to && slices.Contains(tags, pending.tag.name) && o.m.planMoveForClient(ctx, pending.tag.repo, from, pending.to).isReady()
}

func (o *upstreamClient) addLaggingTag(pending pendingMove) {
	o.moves.confirmMu.Lock()
	defer o.moves.confirmMu.Unlock()
	key := reference{pending.tag.repo, pending.to.String()}
	if tags, _ := o.laggingTags.Get(key); !slices.Contains(tags, pending.tag.name) && len(tags) < maxLaggingTags {
		o.laggingTags.Put(key, append(slices.Clip(tags), pending.tag.name), confirmationTTL)
	}
}

// catchUpTag moves a lagging cached tag if a client has pulled its new image, after it has fetched the
// other platforms.
func (o *upstreamClient) catchUpTag(ctx context.Context, pending pendingMove, name string) {
	if err := o.retryCompletion(ctx, func() error { return o.tryCatchUpTag(ctx, pending, name) }); err != nil && !errors.Is(err, errOvertaken) {
		o.logIncomplete(ctx, pending.tag.repo, pending.to, err)
	}
}

func (o *upstreamClient) tryCatchUpTag(ctx context.Context, pending pendingMove, name string) error {
	repo := pending.tag.repo
	from, err := o.m.storedTagDigest(ctx, pending.tag)
	if err != nil || from == "" || from == pending.to || !o.m.isOnlyCached(pending.tag) {
		return err
	}
	tried := map[digest.Digest]bool{}
	for isFetched := false; !isFetched; {
		plan, err := o.m.planMove(ctx, repo, from, pending.to)
		if err != nil || plan.isAwaitingPull || o.isObsolete(pending) {
			return err
		}
		if plan.isReady() {
			break
		}
		if isFetched, err = o.fetchMissingManifestsOrBlobs(ctx, lookupRequest{Repo: repo, Name: name}, *plan.lacking, tried); err != nil {
			return err
		}
	}
	parsed, body, err := o.m.readManifest(ctx, repo, pending.to)
	if err != nil || o.isObsolete(pending) {
		return err
	}
	return o.moveTag(ctx, pending.tag, from, metadata.Put{Manifest: parsed, Body: body})
}

// fetchMissingManifestsOrBlobs fetches the missing manifests of view that are not in tried, and adds them to
// tried. If there are no such manifests, it fetches the missing blobs instead and sets isDone.
func (o *upstreamClient) fetchMissingManifestsOrBlobs(ctx context.Context, q lookupRequest, view cacheView, tried map[digest.Digest]bool) (isDone bool, err error) {
	isDone = true
	for _, d := range view.missingManifests {
		if tried[d] {
			continue
		}
		if o.isPullBudgetReserved() {
			return false, oci.ErrTooManyRequests.Because("the remaining pulls at %s are reserved for clients", o.u.Host)
		}
		q.Reference = d.String()
		tried[d] = true
		isDone = false
		if _, err := o.fetchManifestOnce(ctx, q, d, true, false); err != nil && !oci.IsManifestUnknown(err) { // an index may name an absent image
			return false, err
		}
	}
	for i := 0; isDone && err == nil && i < len(view.images); i++ {
		err = o.fetchMissingBlobs(ctx, q.Repo, q.Name, view.images[i])
	}
	return isDone, err
}

// setImageFailing records whether downloads of a part of the manifest d are failing. While they fail, lagging
// tags whose new image includes d keep serving their old image.
func (o *upstreamClient) setImageFailing(repo string, d digest.Digest, isFailing bool) {
	for _, root := range o.m.listManifestAndAncestors(repo, d) {
		if key := (reference{repo, root.String()}); isFailing {
			o.failingImages.Put(key, struct{}{}, pullReportPauses*o.m.Pause)
		} else {
			o.failingImages.Remove(key)
		}
	}
}

// checkDownloadable returns an error if a pull of a lagging tag's new image would fail, although the
// upstream resolves the tag. Docker Hub does so when the pull limit is reached.
func (o *upstreamClient) checkDownloadable(ctx context.Context, repo string, to digest.Digest) error {
	_, isFailing := o.failingImages.Get(reference{repo, to.String()})
	if b := o.registry.Budget(); !isFailing && !b.Told.IsZero() && b.Remaining == 0 && time.Since(b.Told) < staleTimeout {
		diff, err := o.m.Diff(ctx, repo, to)
		isFailing = err == nil && diff.LacksImages
	}
	if isFailing {
		return oci.ErrUnavailable.Because("the new image cannot be downloaded from %s", o.u.Host).Wrap(errNewImageFails)
	}
	return nil
}
