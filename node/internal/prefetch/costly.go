package prefetch

import (
	"context"
	"errors"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Many tasks of a kind run at once, because they mostly wait for round trips. A task that needs much memory is costly, and
// only one of those runs at a time.
const (
	maxCheapManifestBytes = 256 << 10 // of all manifests of an image
	maxCheapRepoTags      = 500
)

var errCostlyImage = errors.New("the manifests of the image are large")

// serializeCostly returns a handler that calls handle for only one costly task at a time.
func serializeCostly(isCostly func(context.Context, task) bool, handle taskHandler) taskHandler {
	var turn lock.Mutex
	return func(ctx context.Context, t task, isRetry bool) error {
		if isCostly(ctx, t) {
			turn.Lock()
			defer turn.Unlock()
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		return handle(ctx, t, isRetry)
	}
}

// hasLargeManifests reports whether the stored manifests of the task's image exceed maxCheapManifestBytes.
func (w *worker) hasLargeManifests(ctx context.Context, t task) bool {
	var bytes int64
	load := w.cfg.newLoader(t.repo)
	countAndLoad := func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		stored, err := w.cfg.Catalog.ManifestHere(t.repo, d)
		if err != nil {
			return oci.Manifest{}, nil, err
		}
		bytes += stored.Size
		if bytes > maxCheapManifestBytes {
			return oci.Manifest{}, nil, errCostlyImage
		}
		return load(ctx, d)
	}

	for _, err := range oci.Walk(ctx, t.digest, countAndLoad, oci.WalkFilter{}) {
		if err != nil {
			break // the handler meets any other error again
		}
	}
	return bytes > maxCheapManifestBytes
}

// hasManyTags reports whether the task's repository has more than maxCheapRepoTags.
func (w *worker) hasManyTags(_ context.Context, t task) (hasMany bool) {
	tags := 0
	err := w.cfg.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		hasMany, err = view.HasTag(t.repo, func(string) bool {
			tags++
			return tags > maxCheapRepoTags
		})
		return err
	})
	return hasMany || err != nil
}
