package bundle

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
)

// blobPlan compares the blobs of a bundle's images with those of the mesh.
type blobPlan struct {
	needed  []format.File                  // the files of the bundle that supply blobs which the mesh lacks
	deltas  map[digest.Digest]format.Delta // those of needed that are deltas, by their own digests
	reposOf map[digest.Digest][]string     // the repositories that use each needed blob
	// missing holds, for each entry that cannot be completed, the blobs that neither has.
	missing map[sitelist.Name][]digest.Digest
}

// planBlobs fills r.plan. An older bundle supplies only blobs that the mesh's manifests are waiting for.
func (r *importRun) planBlobs(ctx context.Context, isOlder bool) error {
	r.plan = blobPlan{reposOf: map[digest.Digest][]string{}, missing: map[sitelist.Name][]digest.Digest{}}
	isIncluded := map[digest.Digest]bool{}
	isHeld, err := r.findHeldBlobs(ctx)
	if err != nil {
		return err
	}
	supplied := r.bundle.SuppliedBlobs()
	for _, blob := range supplied {
		isIncluded[blob.Digest] = true
	}
	r.opts.IsBase = len(r.bundle.Deltas) == 0
	for _, image := range r.images {
		content, err := format.CollectContent(ctx, r.bundle, image)
		if err != nil {
			return err
		}
		for i, blob := range slices.Concat(content.Blobs, content.Optional) {
			d := blob.Digest
			isRequired := i < len(content.Blobs)
			r.opts.IsBase = r.opts.IsBase && (isIncluded[d] || !isRequired || image.IsBlocked())
			switch repos := r.plan.reposOf[d]; {
			case isHeld[d]:
			case !isIncluded[d] && isRequired:
				r.plan.missing[image.Name()] = append(r.plan.missing[image.Name()], d)
			case isIncluded[d] && (len(repos) == 0 || repos[len(repos)-1] != image.Repo): // the list is sorted by repository
				r.plan.reposOf[d] = append(repos, image.Repo)
			}
		}
	}
	for i, blob := range supplied {
		if isOlder && r.plan.reposOf[blob.Digest] != nil {
			if isAwaited, err := r.cfg.Catalog.Referenced([]digest.Digest{blob.Digest}); err != nil {
				return err
			} else if !isAwaited[0] {
				delete(r.plan.reposOf, blob.Digest)
			}
		}
		if r.plan.reposOf[blob.Digest] != nil {
			r.plan.needed = append(r.plan.needed, r.bundle.Blobs[i])
		}
	}
	return r.planDeltas(ctx)
}

// findHeldBlobs returns the answers of holdsBlob for the blobs of r.images.
func (r *importRun) findHeldBlobs(ctx context.Context) (map[digest.Digest]bool, error) {
	isHeld := map[digest.Digest]bool{}
	for _, image := range r.images {
		content, err := format.CollectContent(ctx, r.bundle, image)
		if err != nil {
			return nil, err
		}
		for _, blob := range slices.Concat(content.Blobs, content.Optional) {
			isHeld[blob.Digest] = false
		}
	}

	var mu sync.Mutex // guards isHeld
	blobs := slices.Collect(maps.Keys(isHeld))
	return isHeld, bulk.Each(ctx, bulk.NewJobBudget(), blobs, nil, func(ctx context.Context, d digest.Digest) error {
		holds, err := r.holdsBlob(ctx, d)

		mu.Lock()
		defer mu.Unlock()
		isHeld[d] = holds
		return err
	})
}

// holdsBlob reports whether any repository links d and a live member has a copy. The applier links such a
// blob into the other repositories that need it.
func (s *Service) holdsBlob(ctx context.Context, d digest.Digest) (bool, error) {
	repos, err := s.cfg.Catalog.Linking(d, "", 1)
	if err != nil || len(repos) == 0 {
		return false, err
	}
	if _, err = s.cfg.Catalog.BlobHere(repos[0], d); errors.Is(err, oci.ErrBlobUnknown) { // recorded as lost
		return false, nil
	}
	return err == nil && s.cfg.Blobs.HasLiveCopy(ctx, d), err
}

// lackingBytes returns the space that this node lacks for its share of the needed blobs, and for
// the temporary files of the largest rebuild, once its cache has given way.
func (r *importRun) lackingBytes(ctx context.Context) int64 {
	share, _ := r.cfg.Storage()
	stored := format.SumSizes(r.plan.needed)
	temporary := int64(0)
	for _, delta := range r.plan.deltas {
		stored = stored - delta.File.Size + delta.Target.Size
		temporary = max(temporary, delta.File.Size+delta.BaseBytes)
	}
	want := int64(share*float64(stored)) + temporary
	room, err := r.cfg.Disk.Room()
	if want == 0 || err != nil { // a disk that cannot be measured reports its fault at the first write
		return 0
	}
	if want <= room {
		return 0
	}
	return max(0, want-room-r.cfg.Disk.MeasureCache(ctx))
}

// makeRoom has old images deleted if the needed blobs do not fit. A bundle that certainly would not fit even
// then is refused, and nothing is deleted for it. The new manifests are stored first, so that the layers that
// they share with old images stay.
func (r *importRun) makeRoom(ctx context.Context, preview edge.ApplyResult) error {
	lacking := r.lackingBytes(ctx)
	if lacking == 0 {
		return nil
	}
	_, hasCache := r.cfg.Storage()
	if _, hasOldImages := r.cfg.Applier.Listed(r.opts.Scope); hasOldImages && !preview.IsOlder {
		if err := r.catchUpAndRecordImages(ctx, preview); err != nil {
			return err
		}
		if err := r.checkRights(preview); err != nil {
			return err
		}
		if err := cmp.Or(r.storeManifests(ctx), r.cfg.Catalog.Sync(ctx)); err != nil {
			return err
		}
		withBases, err := r.findImagesWithBases(ctx)
		if err != nil {
			return err
		}
		if err := r.cfg.Applier.MakeRoomForImport(ctx, lacking, slices.Concat(r.images, withBases), !hasCache); err != nil {
			return err
		}
	}
	lacking = r.lackingBytes(ctx)
	if lacking > 0 && !hasCache {
		return oci.ErrDiskFull.Because("the bundle needs %s more disk space than the node has: free space, or export fewer tags", r.cfg.FormatSize(lacking))
	}
	return nil
}

// blobImport stores the blobs of one import, many at once. Its creator must wait for storing, and then for linking.
type blobImport struct {
	*importRun
	storing *bulk.Group
	// linking is apart from storing, so that the next blobs need not wait for a commit.
	linking   *errgroup.Group
	startLink func(blob format.File, placed time.Time)
}

// newBlobImport returns a blobImport that calls abort if a link fails.
func (r *importRun) newBlobImport(ctx context.Context, abort context.CancelCauseFunc) blobImport {
	b := blobImport{importRun: r, storing: bulk.NewJobBudget().NewGroup(ctx), linking: &errgroup.Group{}}
	b.linking.SetLimit(bulk.MaxTransfers)

	links := bulk.NewJobBudget() // a blob that many repositories use has as many links
	b.startLink = func(blob format.File, placed time.Time) {
		b.linking.Go(func() error {
			err := annotateBlobError(blob, r.linkBlob(ctx, links, blob, placed))
			if err != nil {
				abort(err)
			}
			return err
		})
	}
	return b
}

// read starts to store and link the needed blobs. Those that precede a damaged one are stored all the
// same, so that the next import need not repeat them.
func (b blobImport) read(ctx context.Context, archive format.Archive) error {
	return b.bundle.ReadBlobs(archive, format.BlobHandler{
		Skips: func(d digest.Digest) bool {
			_, isNeededDelta := b.plan.deltas[d]
			return !isNeededDelta && b.plan.reposOf[d] == nil
		},
		Use: func(file format.File, content io.Reader) error {
			if delta, ok := b.plan.deltas[file.Digest]; ok {
				return b.rebuild(ctx, delta, content)
			}
			return b.start(file, content)
		},
	})
}

// start reads a needed blob from content. In the background, it stores the blob, and links it into the repositories that
// use it.
func (b blobImport) start(blob format.File, content io.Reader) error {
	err := b.storing.Store(content, blob.Size, func(ctx context.Context, content io.Reader) error {
		placed := b.cfg.Catalog.LogTime()
		if err := b.putBlob(ctx, blob, content); err != nil {
			return annotateBlobError(blob, err)
		}

		b.startLink(blob, placed)
		return nil
	})
	return annotateBlobError(blob, err)
}

// linkBlob links a blob that was stored after the log time placed into the repositories that use it.
func (r *importRun) linkBlob(ctx context.Context, budget bulk.Budget, blob format.File, placed time.Time) error {
	link := func(placed time.Time) error {
		return bulk.Each(ctx, budget, r.plan.reposOf[blob.Digest], nil, func(ctx context.Context, repo string) error {
			return r.cfg.Catalog.LinkBlob(ctx, repo, blob.Digest, blob.Size, placed)
		})
	}
	if err := link(placed); !errors.Is(err, oci.ErrOverdue) {
		return err
	}

	renew := func() error { return r.renewBlob(ctx, blob) }
	return metadata.StoreAndCommit(r.cfg.Catalog.LogTime, renew, renew, link)
}

// putBlob stores a blob on the nodes that are up. Unlike a pushed blob, it is still in the bundle.
func (r *importRun) putBlob(ctx context.Context, blob format.File, content io.Reader) error {
	return mesh.IgnoreDownNodes(r.cfg.Blobs.Put(ctx, blob.Digest, blob.Size, content))
}

func (r *importRun) renewBlob(ctx context.Context, blob format.File) error {
	return mesh.IgnoreDownNodes(r.cfg.Blobs.Renew(ctx, blob.Digest))
}

func annotateBlobError(blob format.File, err error) error {
	if err != nil {
		return fmt.Errorf("import %s: %w", blob.Digest, err)
	}
	return nil
}

// storeAndCommit stores a blob on its owners, and then calls commit to write the metadata that refers to it.
func (r *importRun) storeAndCommit(ctx context.Context, blob format.File, content io.Reader, commit func(placed time.Time) error) error {
	store := func() error { return r.putBlob(ctx, blob, content) }
	renew := func() error { return r.renewBlob(ctx, blob) }
	return metadata.StoreAndCommit(r.cfg.Catalog.LogTime, store, renew, commit)
}

// storeManifests stores the manifests of r.images, without tags. The manifests of an incomplete image protect
// its blobs from garbage collection, and tell a later import which blobs are still missing. The caller has
// called RecordImport.
func (r *importRun) storeManifests(ctx context.Context) error {
	progress.Begin(ctx, "storing the manifests")
	waves, total, err := r.planManifests(ctx)
	if err != nil {
		return err
	}

	var done atomic.Int64
	budget := bulk.NewJobBudget()
	sizeOf := func(m *plannedManifest) int64 { return bulk.ManifestShare(m.Size) }
	for _, wave := range waves {
		err := bulk.Each(ctx, budget, wave, sizeOf, func(ctx context.Context, m *plannedManifest) error {
			if err := r.storeManifest(ctx, m.image.Repo, m.Manifest); err != nil {
				return fmt.Errorf("import %s: %w", m.image, err)
			}
			progress.Set(ctx, done.Add(1), total)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// plannedManifest is a manifest that a repository lacks.
type plannedManifest struct {
	format.Manifest
	image sitelist.Name // the first that has the manifest
}

// planManifests returns the manifests of r.images that are to be stored, and their number. Each is in a later wave than
// its children and its referrers, so a repository that has the manifest of an image has all its others.
func (r *importRun) planManifests(ctx context.Context) (waves [][]*plannedManifest, total int64, _ error) {
	type manifestKey struct {
		repo   string
		digest digest.Digest
	}
	var all []*plannedManifest
	planned := map[manifestKey]*plannedManifest{}
	referrers := map[manifestKey][]*plannedManifest{}
	for _, image := range r.images {
		progress.Advance(ctx)
		content, err := format.CollectContent(ctx, r.bundle, image)
		if err != nil {
			return nil, 0, err
		}

		for _, m := range content.Manifests {
			key := manifestKey{image.Repo, m.Digest}
			if planned[key] != nil || r.hasManifest(image.Repo, m.Digest) {
				continue
			}

			planned[key] = &plannedManifest{Manifest: m, image: image.Name()}
			all = append(all, planned[key])
			if m.Subject != nil {
				subject := manifestKey{image.Repo, m.Subject.Digest}
				referrers[subject] = append(referrers[subject], planned[key])
			}
		}
	}

	waves = bulk.Waves(all, func(m *plannedManifest) []*plannedManifest {
		needs := slices.Clone(referrers[manifestKey{m.image.Repo, m.Digest}])
		for _, child := range m.Children {
			needs = append(needs, planned[manifestKey{m.image.Repo, child.Digest}])
		}
		return needs
	})
	return waves, int64(len(all)), nil
}

func (r *importRun) hasManifest(repo string, d digest.Digest) bool {
	stored, err := r.cfg.Catalog.ManifestHere(repo, d)
	return err == nil && !stored.Stale && stored.Body != nil
}

// storeManifest stores m without requiring its blobs to exist. The applier sets a tag only after it has
// linked all the blobs.
func (r *importRun) storeManifest(ctx context.Context, repo string, m format.Manifest) error {
	put := metadata.Put{Repo: repo, Manifest: m.Manifest}
	put.Manifest.Optional = slices.Concat(m.Blobs, m.Optional)
	put.Manifest.Blobs = nil
	if len(m.Body) <= r.cfg.Catalog.InlineLimit() {
		put.Body = m.Body
		return r.cfg.Catalog.PutManifest(ctx, put)
	}
	return r.storeAndCommit(ctx, format.File{Digest: m.Digest, Size: m.Size}, bytes.NewReader(m.Body), func(placed time.Time) error {
		put.Placed = placed
		return r.cfg.Catalog.PutManifest(ctx, put)
	})
}
