package prefetch

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

const (
	// upstreamTimeout bounds the lookups of one request, within the minute that commands wait. A lookup
	// that outlasts it still stores its result, so the next request gets further.
	upstreamTimeout = 40 * time.Second
	// linkedUpstreamTimeout replaces it for a pinned or synced image, which counts as complete without an answer.
	linkedUpstreamTimeout = 10 * time.Second
)

// WhereInZone implements api.Sites. It asks the upstream only when the zone holds all that the
// mesh knows of the image, so that a pipeline which waits costs few requests.
func (l *Locator) WhereInZone(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, zone string) (admin.Whereabouts, error) {
	location, err := l.WhereFor(ctx, repo, ref, platform)
	hasAll := slices.ContainsFunc(location.Zones, func(z admin.ZoneParts) bool { return z.Zone == zone && z.Blobs == z.Of })
	if err != nil || !hasAll || location.Degraded || len(location.Absent()) > 0 || !l.cfg.Mirror.Wants(repo) {
		return location, err
	}
	diff, err := l.cfg.Mirror.Diff(ctx, repo, location.Digest)
	isLinked := err == nil && diff.IsComplete()
	timeout := upstreamTimeout
	if isLinked {
		timeout = linkedUpstreamTimeout
	}
	f, _, fetchErr := l.fetchManifests(ctx, repo, ref, platform, timeout)
	if moveErr := f.checkNoTagMoving(); moveErr != nil {
		fetchErr = moveErr
	}
	if location, err = l.WhereFor(ctx, repo, ref, platform); err != nil {
		return location, err
	}
	switch {
	case isKnownMissing(fetchErr):
		location.Unconfirmed = mirror.SummarizeError(fetchErr)
	case fetchErr != nil && !isLinked:
		location.Unconfirmed = "cannot ask the upstream for its signatures: " + mirror.SummarizeError(fetchErr)
	}
	return location, nil
}

// fetchManifests fetches and stores the manifests of a mirrored image and its attachments from the upstream.
// A nil platform selects all platforms. If the upstream has deleted the tag, it uses the image that the tag
// names in the mesh. root is empty if the image could not be resolved.
func (l *Locator) fetchManifests(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, timeout time.Duration) (f *manifestFetcher, root digest.Digest, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	f = newManifestFetcher(&l.cfg, repo)
	if root, err = f.resolveAndStore(ctx, ref); oci.IsManifestUnknown(err) {
		if stored, storedErr := l.cfg.Catalog.Manifest(ctx, repo, ref); storedErr == nil {
			root, err = stored.Digest, nil
		}
	}
	if err != nil {
		return f, "", err
	}
	var platforms []v1.Platform
	if platform != nil {
		platforms = append(platforms, *platform)
	}
	if err = f.fetchImage(ctx, root, platforms, nil); errors.Is(err, errOtherPlatforms) {
		err = nil // WhereFor reports it
	}
	return f, root, err
}
