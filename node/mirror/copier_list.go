package mirror

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// ListedDiff is what the mesh lacks of an image on a site list.
type ListedDiff struct {
	Manifests []digest.Digest  // those that the mesh has now, the root first
	Absent    []oci.Descriptor // selected children of an index that the source lacks
	Unlinked  []oci.Descriptor // blobs that the repository does not link permanently, or that have no live copy
	HasImage  bool             // false if all images of an index are absent
	// Foreign is like Unlinked, for the non-distributable layers. The source may lack them.
	Foreign []oci.Descriptor
	// IsPlatformUnknown is set for a single image whose platform matters, and whose config is Unlinked[0].
	IsPlatformUnknown bool
}

// diffListed reports the unlinked blobs of an image on a site list, and the manifests that the source lacks.
// It first restricts c to platforms and to permanent links. An image for none of the platforms gives
// ErrManifestUnknown.
func (c *copier) diffListed(ctx context.Context, root digest.Digest, platforms []v1.Platform) (ListedDiff, error) {
	c.filter.Platforms = platforms
	c.isPermanent = true
	diff, err := c.diffImage(ctx, root)
	if errors.Is(err, errOtherPlatforms) {
		err = oci.ErrManifestUnknown.Because("%v", err)
	}
	listed := ListedDiff{
		Manifests: diff.parts.Present(oci.PartManifest), Absent: diff.parts.Missing(oci.PartManifest),
		Unlinked: diff.Unlinked, Foreign: diff.parts.Missing(oci.PartForeignLayer), HasImage: !diff.LacksImages,
	}
	if config, isSingle := findRootConfig(diff.parts); err == nil && isSingle && len(platforms) > 0 {
		listed.IsPlatformUnknown = config.State != oci.PartPresent
		if !listed.IsPlatformUnknown {
			err = checkPlatform(c.mirror.readConfigPlatform(ctx, config.Descriptor), platforms)
		}
	}
	return listed, err
}

// maxLargeDiffs limits the concurrent comparisons of a copier that may hold large manifests in memory. The others are cheap,
// so callers may start hundreds.
const maxLargeDiffs = 32

// largeDiffSlot is the place of one comparison among the maxLargeDiffs. It is safe for concurrent use.
type largeDiffSlot struct {
	slots  *semaphore.Weighted
	once   sync.Once
	isHeld bool
	err    error
}

// acquire waits for the slot, unless the comparison has it.
func (s *largeDiffSlot) acquire(ctx context.Context) error {
	s.once.Do(func() {
		s.err = s.slots.Acquire(ctx, 1)
		s.isHeld = s.err == nil
	})
	if s.err != nil {
		return oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	return nil
}

// release frees the slot, if the comparison has taken it.
func (s *largeDiffSlot) release() {
	s.once.Do(func() {})
	if s.isHeld {
		s.slots.Release(1)
	}
}

// MeshCopier completes images from the manifests and blobs that the mesh has, in any repository,
// mirrored or not. It contacts no upstream, and checks no provenance: only what an administrator
// has imported may reach CopyBlob.
type MeshCopier struct {
	m          *Mirror
	largeDiffs *semaphore.Weighted
}

// MeshCopier returns the copier for site lists that arrive in bundles.
func (m *Mirror) MeshCopier() MeshCopier { return MeshCopier{m, semaphore.NewWeighted(maxLargeDiffs)} }

// Diff compares an image with what repo links. It writes nothing.
func (c MeshCopier) Diff(ctx context.Context, repo string, root digest.Digest, platforms []v1.Platform) (ListedDiff, error) {
	slot := largeDiffSlot{slots: c.largeDiffs}
	defer slot.release()

	images := c.m.newLocalCopier(repo)
	images.loadManifest = metadata.NewLoader(c.m.Catalog, repo, func(ctx context.Context, d digest.Digest) ([]byte, error) {
		if err := slot.acquire(ctx); err != nil {
			return nil, err
		}
		return metadata.NewBodyReader(c.m.blobs.Open)(ctx, d)
	})
	return images.diffListed(ctx, root, platforms)
}

// Referrers returns the manifests of repo that refer to subject.
func (c MeshCopier) Referrers(ctx context.Context, repo string, subject digest.Digest) ([]oci.Descriptor, error) {
	return readAllPages(func(p metadata.Page) (metadata.List[v1.Descriptor], error) {
		return c.m.Catalog.Referrers(ctx, repo, subject, "", p)
	}, func(d v1.Descriptor) string { return d.Digest.String() })
}

// CopyBlob gives the owners of b their copies, and links it. It returns ErrBlobUnknown if no member has b.
func (c MeshCopier) CopyBlob(ctx context.Context, repo string, b oci.Descriptor) error {
	f, size, err := c.m.blobs.Open(ctx, b.Digest)
	if err != nil {
		return err
	}
	_ = f.Close()
	if size != b.Size {
		return oci.ErrSizeInvalid.Because("the blob %s has %d bytes, but its manifest says %d", b.Digest, size, b.Size)
	}
	adopt := func() error { return mesh.IgnoreDownNodes(c.m.blobs.Adopt(ctx, b.Digest)) }
	return metadata.StoreAndCommit(c.m.Catalog.LogTime, adopt, adopt, func(placed time.Time) error {
		return c.m.unguarded.LinkBlob(ctx, repo, b.Digest, b.Size, placed)
	})
}

// ListLimits limits the downloads of a ListCopier. Downloads that a client waits for are exempt.
type ListLimits struct {
	Rate int64 // bytes per second; 0 for no limit
	// Allow is called before each request and each read of a blob. An error ends the download, whose
	// bytes stay for the next attempt.
	Allow func() error
	// BudgetLeft is optional. It returns how many bytes may still cross the link today, and must not block.
	BudgetLeft func() int64
	// PrefersDeltas asks for deltas however fast the link is, because its bytes are scarce.
	PrefersDeltas bool
	// NewRepositories are those of which the site has served no tag. Their deltas are the least likely to pay.
	NewRepositories map[string]bool
	// Borrowed is optional, and has open connections to the centre; see upstream.Config.
	Borrowed http.RoundTripper
	// FindManifest is optional, and returns a verified manifest that the centre has sent unasked. After an
	// error, the manifest is requested.
	FindManifest func(repo string, d digest.Digest) (oci.Manifest, []byte, error)
	// RequestManifests is optional, and asks the centre for many manifests at once. It returns those of a
	// sitelist.ManifestsResponse, and the bytes that they took on the link, which it counts for the budget itself.
	RequestManifests func(context.Context, []sitelist.ManifestRef) (_ []sitelist.Manifest, linkBytes int64, _ error)
}

// ListCopier copies images from a site's centre. This node downloads all blobs itself, so that one
// rate and one budget cover them. The copier has connections of its own: they carry no back-off from
// an earlier outage, and cost nothing on an idle link once they are closed.
type ListCopier struct {
	session *copySession
	limits  ListLimits
	limiter *rate.Limiter // nil for no limit
	// lifetime ends with Close, or when the centre stops answering.
	lifetime context.Context
	cancel   context.CancelCauseFunc

	needed atomic.Pointer[map[digest.Digest]bool] // see KeepOnly; nil while that is not known

	batches    manifestBatches
	largeDiffs *semaphore.Weighted

	lastReceived atomic.Pointer[time.Time] // when bytes of any blob last arrived
}

// NewListCopier returns a copier, which the caller must close.
func (m *Mirror) NewListCopier(limits ListLimits) (*ListCopier, error) {
	u := m.upstreams.Current().ByFolder(upstreams.Wildcard)
	if u == nil || !u.IsCentre() || !u.IsOnline() {
		return nil, oci.ErrUnavailable.Because("the upstream * is offline or is not the centre: see flotilla upstream list")
	}
	client, err := m.newClient(u, limits)
	if err != nil {
		return nil, err
	}
	client.storage.Close()
	client.storage = client.registry // one connection and one token for manifests and blobs
	c := &ListCopier{session: newCopySession(client, u), limits: limits, limiter: m.limiterForCentre(limits.Rate)}
	c.lifetime, c.cancel = context.WithCancelCause(m.background.Context())
	c.batches.wanted = map[sitelist.ManifestRef]*wantedManifest{}
	c.largeDiffs = semaphore.NewWeighted(maxLargeDiffs)
	c.session.lookup.Streams = queue.DefaultStreams
	c.session.lookup.MaxBytes = c.maxBytesUnderWay
	c.session.checkCurrent = c.checkAllowed
	c.session.abort = func(err error) {
		if upstream.IsSilent(err) {
			c.cancel(err)
		}
	}
	return c, nil
}

var errListCopierClosed = oci.ErrUnavailable.Because("the site has stopped copying")

// Close ends the copier's downloads with their next read, and closes its idle connections.
func (c *ListCopier) Close() {
	c.cancel(errListCopierClosed)
	c.session.client.close()
}

// checkAllowed returns an error once the copier must send no more requests.
func (c *ListCopier) checkAllowed() error {
	if err := context.Cause(c.lifetime); err != nil {
		return err
	}
	if err := c.session.checkStillOnline(); err != nil {
		return err
	}
	return c.limits.Allow()
}

// bindContext returns a context that also ends with the copier, so that no wait outlasts it.
func (c *ListCopier) bindContext(ctx context.Context) (_ context.Context, release func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(c.lifetime, func() { cancel(context.Cause(c.lifetime)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// Diff downloads and stores the manifests of an image that the mesh lacks, and compares the image with
// what repo links. The caller has asked CheckFromCentre.
func (c *ListCopier) Diff(ctx context.Context, repo string, root digest.Digest, platforms []v1.Platform) (ListedDiff, error) {
	ctx, release := c.bindContext(ctx)
	defer release()
	slot := largeDiffSlot{slots: c.largeDiffs}
	defer slot.release()

	images := newTagCopier(c.session, repo, copyRule{isSync: true, isRun: true})
	images.loadManifest = func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		if parsed, body, err := c.loadSmallManifest(ctx, repo, d); err == nil {
			return parsed, body, nil
		}
		if err := slot.acquire(ctx); err != nil {
			return oci.Manifest{}, nil, err
		}
		return images.readOrFetchManifest(ctx, d)
	}
	diff, err := images.diffListed(ctx, root, platforms)
	if err != nil {
		return diff, err
	}
	// A write that went to another node's leader may not be in this replica yet.
	isMissingHere := func(d digest.Digest) bool { return !c.session.m.hasManifest(repo, d) }
	if slices.ContainsFunc(diff.Manifests, isMissingHere) {
		err = c.session.m.Catalog.Sync(ctx)
	}
	return diff, err
}

// loadSmallManifest returns a manifest that needs no request of its own: the centre has sent it unasked, the metadata holds
// it, or it comes in a batch.
func (c *ListCopier) loadSmallManifest(ctx context.Context, repo string, d digest.Digest) (oci.Manifest, []byte, error) {
	if c.limits.FindManifest != nil {
		if parsed, body, err := c.limits.FindManifest(repo, d); err == nil {
			return parsed, body, nil
		}
	}

	m := c.session.m
	if err := m.checkUnblocked(repo, d); err != nil {
		return oci.Manifest{}, nil, err
	}
	if m.hasManifest(repo, d) {
		return metadata.NewLoader(m.Catalog, repo, nil)(ctx, d)
	}
	return c.awaitBatchedManifest(ctx, sitelist.ManifestRef{Repo: repo, Digest: d}).Parse(d)
}

// Referrers asks the centre for the manifests that refer to subject.
func (c *ListCopier) Referrers(ctx context.Context, repo string, subject digest.Digest) (referrers []oci.Descriptor, err error) {
	ctx, release := c.bindContext(ctx)
	defer release()
	err = c.session.callUpstream(ctx, func(ctx context.Context) (err error) {
		referrers, err = c.session.client.registry.Referrers(ctx, repo, subject)
		return err
	})
	return referrers, err
}
