package edge

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxSmallManifestBytes is the size up to which maxConcurrentImages manifests may be in memory at once.
const maxSmallManifestBytes = 32 << 10

// confirmImage calls ApplierConfig.Confirm within limit, which has maxConcurrentImages places. An image that may have a large
// manifest takes several.
func (a *Applier) confirmImage(ctx context.Context, limit *semaphore.Weighted, image sitelist.Image) error {
	places := int64(maxConcurrentImages / maxConcurrentParts)
	if a.hasOneSmallManifest(ctx, image) {
		places = 1
	}

	if limit.Acquire(ctx, places) != nil {
		return context.Cause(ctx)
	}
	defer limit.Release(places)
	return a.cfg.Confirm(ctx, image.Repo, image.Digest, oci.WalkFilter{Platforms: image.ParsePlatforms()})
}

func (a *Applier) hasOneSmallManifest(ctx context.Context, image sitelist.Image) bool {
	stored, err := a.cfg.Catalog.ManifestHere(image.Repo, image.Digest)
	if err != nil || stored.Body == nil || stored.Size > maxSmallManifestBytes {
		return false
	}
	root, _, err := metadata.NewLoader(a.cfg.Catalog, image.Repo, a.cfg.ReadManifest)(ctx, image.Digest)
	return err == nil && len(root.Children) == 0
}

// confirmOnce confirms an image, unless that was done while the list was stored.
func (p *pass) confirmOnce(ctx context.Context, image sitelist.Image) error {
	if p.applier.cfg.Confirm == nil || p.confirmed[newCopyKey(image)] {
		return nil
	}
	return p.applier.confirmImage(ctx, p.confirming, image)
}

// startConfirming confirms, in the background, those of the images that are ready for their tags. The caller must call
// finish, which returns the confirmed images. It cancels the work once no image was confirmed for stallTimeout. The pass
// confirms the others, and reports their errors.
func (a *Applier) startConfirming(
	ctx context.Context, images []sitelist.Image,
) (finish func(stallTimeout time.Duration) map[copyKey]bool) {
	if a.cfg.Confirm == nil {
		return func(time.Duration) map[copyKey]bool { return nil }
	}

	ctx, cancel := context.WithCancel(ctx)
	limit := semaphore.NewWeighted(maxConcurrentImages)
	advanced := make(chan struct{}, 1)
	var mu sync.Mutex // guards confirmed
	confirmed := map[copyKey]bool{}
	confirm := func(ctx context.Context, image sitelist.Image) error {
		if a.isReadyForTag(ctx, image) && a.confirmImage(ctx, limit, image) == nil {
			mu.Lock()
			defer mu.Unlock()
			confirmed[newCopyKey(image)] = true
			backoff.Wake(advanced)
		}
		return nil
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		defer cancel()
		_ = bulk.Each(ctx, bulk.NewJobBudget(), images, nil, confirm) // fails only if it is cancelled
	}()

	return func(stallTimeout time.Duration) map[copyKey]bool {
		for {
			select {
			case <-done:
				return confirmed
			case <-advanced:
			case <-time.After(stallTimeout):
				cancel()
				<-done
				return confirmed
			}
		}
	}
}

// isReadyForTag reports whether the image's tag has yet to switch, and a pass could add no part to the image. A confirmation
// would not cover such a part.
func (a *Applier) isReadyForTag(ctx context.Context, image sitelist.Image) bool {
	served, err := a.readTag(image.Name())
	if err != nil || served == image.Digest || a.checkBlocks(ctx, image) != nil {
		return false
	}

	diff, err := a.cfg.Mesh.Diff(ctx, image.Repo, image.Digest, image.ParsePlatforms())
	return err == nil && len(diff.Unlinked)+len(diff.Foreign)+len(diff.Absent) == 0
}
