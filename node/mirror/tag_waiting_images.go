package mirror

import (
	"context"
	"errors"
	"runtime"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/waiting"
)

// While a tag waits, the upstream may delete its old image, so that is completed at once and then stays. The new image is
// fetched too, so that a scan sees it, and the tag can move without a delay.

// waitFetch is a background download for a tag that waits.
type waitFetch struct {
	pendingMove
	isOfAge bool // the wait is over, but the cache has lost a part of the new image, or never had it
}

// startWaitFetch completes the image that a waiting tag serves, if any, and fetches its new image for the same
// platforms. After a failure, a later check of the tag starts it again.
func (o *upstreamClient) startWaitFetch(ctx context.Context, fetch waitFetch, name string, served digest.Digest) {
	if _, isRecent := o.recentWaitFetches.Get(fetch); isRecent {
		return
	}

	o.waitFetches.TryStart(ctx, o.m.background, fetch, func(ctx context.Context) {
		q := lookupRequest{Repo: fetch.tag.repo, Name: name, Cause: CauseKeep}
		err := o.retryCompletion(ctx, func() error { return o.fetchWaitingImages(ctx, q, fetch.pendingMove, served) })
		if err != nil && ctx.Err() == nil {
			o.m.Log.Info("an image of a waiting tag is incomplete", "repository", q.Repo, "tag", fetch.tag.name, "error", err)
		}

		ttl := confirmationTTL
		if cannotWrite(err) || isRateLimited(err) {
			ttl = pullTTL
		}
		o.recentWaitFetches.Put(fetch, struct{}{}, ttl)
		if fetch.isOfAge {
			o.catchUpTag(ctx, fetch.pendingMove, name)
		}
	})
}

func (o *upstreamClient) fetchWaitingImages(ctx context.Context, q lookupRequest, pending pendingMove, served digest.Digest) error {
	pinned, err := o.m.pinnedTag(pending.tag)
	if err != nil {
		return err
	}

	// A part of the old image that is gone already must not keep the new one from being scanned.
	platforms := slices.Clone(pinned.Platforms)
	var oldErr error
	if served != "" && served != pending.to {
		var cached []v1.Platform
		cached, oldErr = o.completeServedImage(ctx, q, served)
		platforms = append(platforms, cached...)
	}

	switch {
	case pinned.NeedsAllPlatforms:
		platforms = nil
	case len(platforms) == 0:
		platforms = defaultPlatforms()
	}
	if s, err := o.m.waiting.Find(pending.tag.toWaitingTag()); err != nil || s.Digest != pending.to {
		return errors.Join(oldErr, err)
	}
	return errors.Join(oldErr, o.cacheImage(ctx, q, pending.to, platforms))
}

// defaultPlatforms are fetched of an index when nothing tells which ones clients need.
func defaultPlatforms() []v1.Platform {
	return []v1.Platform{{OS: "linux", Architecture: runtime.GOARCH}}
}

// completeServedImage fetches what the mesh lacks of those platforms of an image that it has a manifest of, and returns
// these platforms.
func (o *upstreamClient) completeServedImage(ctx context.Context, q lookupRequest, root digest.Digest) ([]v1.Platform, error) {
	view, err := o.m.inspectCache(ctx, q.Repo, root, oci.WalkFilter{SkipAttestations: true})
	if err != nil {
		return nil, err
	}
	if len(view.images) == 0 {
		return nil, o.cacheImage(ctx, q, root, defaultPlatforms())
	}

	for _, image := range view.images {
		if !isComplete(image) {
			err = errors.Join(err, o.fetchMissingBlobs(ctx, q.Repo, q.Name, image))
		}
	}
	return o.m.listPlatforms(ctx, view.images), err
}

// cacheImage fetches what the mesh lacks of an image for the platforms, or for all if there are none.
func (o *upstreamClient) cacheImage(ctx context.Context, q lookupRequest, root digest.Digest, platforms []v1.Platform) error {
	tried := digestSet{}
	view := cacheView{missingManifests: []digest.Digest{root}}
	if o.m.hasManifest(q.Repo, root) {
		tried[root] = true
	} else if _, err := o.fetchMissingManifestsOrBlobs(ctx, q, view, tried); err != nil {
		return err
	}

	for isDone := false; !isDone; {
		view, err := o.m.inspectCache(ctx, q.Repo, root, oci.WalkFilter{Platforms: platforms, SkipAttestations: true})
		if err != nil {
			return err
		}
		view.images = slices.DeleteFunc(view.images, isComplete)
		if isDone, err = o.fetchMissingManifestsOrBlobs(ctx, q, view, tried); err != nil {
			return err
		}
	}
	return nil
}

// ProtectWaiting returns p with a reason to stay for the tags that wait, and for their old and new images.
func ProtectWaiting(p deletion.Protection, from settings.Reader) (deletion.Protection, error) {
	all, err := waiting.ListFrom(from)
	isWaiting := map[reference]bool{}
	for _, s := range all {
		isWaiting[reference{s.Repo, s.Name}] = true
		isWaiting[reference{s.Repo, s.Digest.String()}] = true
		isWaiting[reference{s.Repo, s.FirstPulled.String()}] = s.FirstPulled != ""
	}

	p.IsWaiting = func(repo, name string) bool { return isWaiting[reference{repo, name}] }
	return p, err
}

// waitRole says what a cached blob is to the tags that wait. A higher value counts for more.
type waitRole int

const (
	roleNone  waitRole = iota
	roleNamed          // part of an image that the upstream names under such a tag
	roleOld            // part of an image that is served instead, and that the upstream may have deleted
)

// findWaitRoles returns the role of each blob. It reads only the local replica.
func (m *Mirror) findWaitRoles(blobs []digest.Digest) ([]waitRole, error) {
	roles := make([]waitRole, len(blobs))
	all, err := m.waiting.List()
	if err != nil || len(all) == 0 {
		return roles, err
	}

	hasWaiting := map[string]bool{}
	roleOf := map[reference]waitRole{}
	for _, s := range all {
		hasWaiting[s.Repo] = true
		named := reference{s.Repo, s.Digest.String()}
		roleOf[named] = max(roleOf[named], roleNamed)
		if served := m.findServed(s); served != "" && served != s.Digest {
			roleOf[reference{s.Repo, served.String()}] = roleOld
		}
	}

	err = m.Catalog.HomesWithDigests(blobs, func(i int, repo, name string) metadata.Look {
		roles[i] = max(roles[i], roleOf[reference{repo, name}])
		switch {
		case roles[i] == roleOld:
			return metadata.Enough
		case hasWaiting[repo]:
			return metadata.Further
		}
		return metadata.Elsewhere
	})
	return roles, err
}
