package mirror

import (
	"context"
	"errors"
	"fmt"
	"runtime"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// PatternResolver returns a function that spells a repository pattern in the mesh's names, as for
// a sync, with the upstreams that from has. A pattern that names no upstream stays as it is.
func (m *Mirror) PatternResolver(from settings.Reader) (func(pattern string) (resolved string, isMirrored bool), error) {
	return upstreams.PatternResolver(from)
}

// Wants reports whether Want asks an upstream for images of repo.
func (m *Mirror) Wants(repo string) bool {
	repo, ok := m.Resolve("", repo)
	if !ok {
		return false
	}
	u, _, err := m.upstreamFor(repo)
	return err == nil && u.IsOnline()
}

// Want stores the manifests of a mirrored image before a client pulls it; Keep copies the blobs.
// Of an index it stores the images for platform, or if that is nil, for Linux on this node's
// architecture. The upstream is asked only for manifests that the mesh lacks.
func (m *Mirror) Want(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform) error {
	repo, ok := m.Resolve("", repo)
	if !ok {
		return nil
	}
	u, name, err := m.upstreamFor(repo)
	if err != nil || !u.IsOnline() {
		return err
	}
	fetchManifest := func(reference string) (digest.Digest, error) {
		f, err := m.askCoordinator(ctx, u, lookupRequest{Repo: repo, Name: name, Reference: reference, Cause: CauseKeep})
		if err != nil {
			return "", err
		}
		return f.Digest, m.Catalog.Sync(ctx) // the coordinator stored it, and this replica may lag
	}
	stored, err := m.Catalog.Manifest(ctx, repo, ref)
	root := stored.Digest
	if oci.IsManifestUnknown(err) {
		root, err = fetchManifest(ref.String())
	}
	if err != nil {
		return err
	}
	if platform == nil {
		platform = &v1.Platform{OS: "linux", Architecture: runtime.GOARCH}
	}
	c := m.newLocalCopier(repo)
	c.filter = oci.WalkFilter{Platforms: []v1.Platform{*platform}, SkipAttestations: true}
	c.loadManifest = func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		if d != root && !m.hasManifest(repo, d) {
			if _, err := fetchManifest(d.String()); err != nil {
				return oci.Manifest{}, nil, err
			}
		}
		return m.readManifest(ctx, repo, d)
	}
	if _, err := c.diffImage(ctx, root); !errors.Is(err, errOtherPlatforms) {
		return err
	}
	return nil
}

// Diff returns what the mesh lacks of a mirrored image, as this replica knows it. Of an index it
// covers the images whose manifests the mesh has. Keep acts on the same comparison.
func (m *Mirror) Diff(ctx context.Context, repo string, d digest.Digest) (ImageDiff, error) {
	return m.newPinCopier(repo).diffImage(ctx, d)
}

// newPinCopier returns a local copier that also covers the non-distributable layers that the upstream says it
// stores. Clients get the others from the URLs in the manifest.
func (m *Mirror) newPinCopier(repo string) *copier {
	c := m.newLocalCopier(repo)
	c.isAtUpstream = func(ctx context.Context, layer oci.Descriptor) bool {
		if !m.Wants(repo) {
			return false
		}
		ctx, cancel := context.WithTimeout(ctx, staleTimeout)
		defer cancel()
		_, err := m.Blob(ctx, repo, layer.Digest) // caches both answers
		return err == nil
	}
	return c
}

// Missing returns the blobs of a mirrored image that its repository does not link. Use Diff to
// learn whether that list is complete.
func (m *Mirror) Missing(ctx context.Context, repo string, d digest.Digest) []oci.Descriptor {
	diff, _ := m.Diff(ctx, repo, d)
	return diff.Unlinked
}

// Keep links the blobs of a mirrored image, so that their owners store copies as for a pushed
// image and none is evicted. Every member of the pinning zone calls it, and copies only the blobs
// whose first live keeper it is. It does nothing for a repository without an upstream, or for
// a manifest that has been deleted.
func (m *Mirror) Keep(ctx context.Context, repo string, d digest.Digest) error {
	return m.linkPinnedBlobs(ctx, repo, d, m.isFirstLiveKeeper, m.replicatePinnedBlob)
}

// KeepAtOwners is Keep for an image that no particular zone needs. One member calls it for all blobs, which do not pass
// through that member.
func (m *Mirror) KeepAtOwners(ctx context.Context, repo string, d digest.Digest) error {
	replicate := func(ctx context.Context, u *upstreamConfig, request fetchRequest) error {
		if !u.IsOnline() || m.Held(request.Digest) {
			return m.blobs.Adopt(ctx, request.Digest)
		}
		request.Hold = true
		return m.replicateBlob(ctx, u, request)
	}
	return m.linkPinnedBlobs(ctx, repo, d, func(digest.Digest) bool { return true }, replicate)
}

// maxPinnedBlobsAtOnce limits the blobs of one pinned image that wait for their placement or their link.
const maxPinnedBlobsAtOnce = 32

// linkPinnedBlobs replicates and provisionally links those blobs of the image d that isOwnShare accepts.
func (m *Mirror) linkPinnedBlobs(
	ctx context.Context, repo string, d digest.Digest,
	isOwnShare func(digest.Digest) bool, replicate func(context.Context, *upstreamConfig, fetchRequest) error,
) error {
	if _, ok := m.Resolve("", repo); !ok {
		return nil
	}
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return err
	}
	c := m.newPinCopier(repo)
	c.parallel = maxPinnedBlobsAtOnce
	c.copyBlob = func(ctx context.Context, b oci.Descriptor) error {
		if !isOwnShare(b.Digest) {
			return nil
		}
		request := fetchRequest{Repo: repo, Name: name, Digest: b.Digest, Size: b.Size, Cause: CauseKeep}
		place := func() error { return m.placements.run(ctx, b, func() error { return replicate(ctx, u, request) }) }
		if err := m.linkBlob(ctx, repo, b, false, place); err != nil {
			return fmt.Errorf("%s: %w", b.Digest, err)
		}
		return nil
	}
	if manifests, err := c.copyImage(ctx, d); len(manifests) > 0 || !oci.IsManifestUnknown(err) {
		return err
	}
	return nil
}

// isFirstLiveKeeper reports whether this node is responsible for linking the pinned blob d in its zone. While
// the preferred node is down, the next candidate takes over, so that a site with a dead machine still gets
// new images.
func (m *Mirror) isFirstLiveKeeper(d digest.Digest) bool {
	const candidates = 3
	for _, n := range m.Ring().Keepers(d, m.Zone, candidates) {
		if n.ID == m.ID || !n.Down {
			return n.ID == m.ID
		}
	}
	return false
}

// replicatePinnedBlob fetches a blob to this node and copies it to the blob's owners. If the upstream is
// offline, the blob must already be in the mesh.
func (m *Mirror) replicatePinnedBlob(ctx context.Context, u *upstreamConfig, request fetchRequest) error {
	if u.IsOnline() && !m.Held(request.Digest) {
		j, err := m.requestFetch(ctx, u, request, oci.Read{})
		if err != nil {
			return err
		}
		select {
		case <-j.done:
		case <-ctx.Done():
			return oci.ErrUnavailable.Wrap(context.Cause(ctx))
		}
		if j.err != nil {
			return j.err
		}
	}
	return m.blobs.Adopt(ctx, request.Digest)
}
