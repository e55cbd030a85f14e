package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/syncs"
)

// adoptionWait is how long the request for a take-over waits for the adoption of the repositories.
const adoptionWait = 10 * time.Second

// maxAdoptedRepositories limits the repositories that are adopted at once.
const maxAdoptedRepositories = 16

// maxAdoptedBlobs limits the blobs of all repositories that wait for their placement or their link.
const maxAdoptedBlobs = 256

// TakenOverName returns the mesh's name for a repository of a registry that was taken over; see
// upstreams.Set.TakenOverName.
func (m *Mirror) TakenOverName(host, name string) (repo string, ok bool) {
	return m.upstreams.Current().TakenOverName(host, name)
}

// SetUpstreamOffline implements api.UpstreamSwitch.
func (m *Mirror) SetUpstreamOffline(ctx context.Context, actor, host string, isOffline bool) (admin.UpstreamChange, error) {
	result, err := settings.Update(ctx, m.settings, actor, func(p *settings.Plan) error { return m.upstreams.SetOffline(p, host, isOffline) })
	return admin.UpstreamChange(result), err
}

// UndoTakeOver implements api.UpstreamSwitch.
func (m *Mirror) UndoTakeOver(ctx context.Context, actor, host string) (admin.UpstreamChange, error) {
	result, err := settings.Update(ctx, m.settings, actor, func(p *settings.Plan) error { return m.upstreams.UndoTakeOver(p, host) })
	return admin.UpstreamChange(result), err
}

// TakeOver implements api.UpstreamSwitch.
func (m *Mirror) TakeOver(ctx context.Context, actor, host string, isForced bool) (admin.UpstreamChange, error) {
	running := m.scheduler.CollectRuns(ctx)
	result, err := settings.Update(ctx, m.settings, actor, func(p *settings.Plan) error {
		u, err := m.upstreams.Find(p, host)
		if err != nil {
			return err
		}
		if !isForced {
			if err := m.checkNoTagWaits(u); err != nil {
				return err
			}
		}
		if err := m.syncs.FinishMigration(p, u, running, isForced); err != nil {
			return err
		}
		if u.IsOnline() && len(u.Allow)+len(u.Deny) > 0 {
			p.Warnf("the repositories of %s that --allow or --deny exclude were not copied", u.Host)
		}
		if m.HasRetention != nil && m.HasRetention() {
			p.Warnf("the retention rules now apply to the repositories of %s; their images count as pulled today, and flotilla tags shows when each tag will be deleted", u.Host)
		}
		return m.upstreams.TakeOver(ctx, p, host)
	})
	if err == nil {
		result.Warnings = append(result.Warnings, m.startAdoptionAndWait(ctx, host)...)
	}
	return admin.UpstreamChange(result), err
}

// startAdoptionAndWait starts adopting the repositories of host in the background, waits at most adoptionWait
// for that to finish, and returns notes for the operator.
func (m *Mirror) startAdoptionAndWait(ctx context.Context, host string) (notes []string) {
	ctx, cancel := context.WithTimeout(ctx, adoptionWait)
	defer cancel()
	u, err := m.upstreams.Find(m.settings, host)
	if err != nil || !u.IsAdopting() {
		return nil
	}
	done := make(chan []string, 1)
	m.background.Start(ctx, func(ctx context.Context) { done <- m.adoptAndReport(ctx, u) })
	select {
	case notes = <-done:
		return notes
	case <-ctx.Done():
		return []string{"clients can pull and push now; cached layers are still being replicated, and flotilla upstream list shows when that is done"}
	}
}

// FinishTakeOvers adopts the repositories of the registries that were taken over, if this is the
// first member that is up. Call it periodically: it continues after a restart or a failure, and
// after a take-over by the configuration document.
func (m *Mirror) FinishTakeOvers(ctx context.Context) {
	for _, u := range m.upstreams.Current().All() {
		if !u.IsAdopting() {
			continue
		}
		nodes := m.Ring().Nodes()
		if i := slices.IndexFunc(nodes, func(n ring.Node) bool { return !n.Down }); i >= 0 && nodes[i].ID == m.ID {
			m.adoptAndReport(ctx, u)
		}
	}
}

// adoptAndReport calls adoptRepositories, logs its result, and returns it as notes for the operator.
func (m *Mirror) adoptAndReport(ctx context.Context, u *upstreamConfig) (notes []string) {
	incomplete, err := m.adoptRepositories(ctx, u)
	if err != nil {
		m.Log.Warn("a take-over is not finished, and is retried", "upstream", u.Host, "error", err)
		return []string{"clients can pull and push now, but not all cached layers are replicated yet; the mesh retries: " + SummarizeError(err)}
	}
	m.Log.Info("a take-over is finished", "upstream", u.Host, "incomplete", incomplete)
	if incomplete > 0 {
		return []string{fmt.Sprintf("the mesh lacks layers or platforms of %d tagged images, which its log names; push them again", incomplete)}
	}
	return nil
}

// adoptRepositories turns the mirrored repositories of u into ordinary repositories of the mesh. An ordinary
// repository serves only the blobs that it links, so the cached blobs are linked first. Several nodes may run
// this concurrently. It returns the number of tagged images that are incomplete.
func (m *Mirror) adoptRepositories(ctx context.Context, u *upstreamConfig) (incomplete int, err error) {
	if err := m.Catalog.Sync(ctx); err != nil {
		return 0, err
	}
	began := m.Catalog.LogTime()
	set := m.upstreams.Current() // before Images, whose lock a read of the settings would wait for
	isOwned := func(repo string) bool {
		owner := set.Lookup(repo)
		return owner != nil && owner.Folder == u.Folder
	}
	images := map[string][]storedImage{}
	err = m.Catalog.Images(ctx, isOwned, func(repo string, d digest.Digest, tags []string) bool {
		images[repo] = append(images[repo], storedImage{d, len(tags) > 0})
		return true
	})
	if err != nil {
		return 0, err
	}

	var incompleteImages atomic.Int64
	isAdopted := func() bool {
		current := m.upstreams.Current().ByFolder(u.Folder)
		return current != nil && current.Adopted
	}
	blobSlots := semaphore.NewWeighted(maxAdoptedBlobs)
	var adoptions errgroup.Group
	adoptions.SetLimit(maxAdoptedRepositories)
	for repo := range images {
		if isAdopted() {
			break
		}
		adoptions.Go(func() error {
			n, err := m.adoptRepository(ctx, u, repo, images[repo], blobSlots)
			if err == nil && m.DateTags != nil {
				err = m.DateTags(ctx, repo, began, syncs.CompareVersions)
			}
			incompleteImages.Add(int64(n))
			if err != nil {
				return fmt.Errorf("%s: %w", repo, err) // one lost holder does not keep the others from their copies
			}
			return nil
		})
	}
	failure := adoptions.Wait()
	incomplete = int(incompleteImages.Load())
	if isAdopted() {
		return incomplete, nil // another node was faster
	}
	if failure != nil {
		return incomplete, failure
	}
	_, err = settings.Update(ctx, m.settings, "", func(p *settings.Plan) error {
		if _, err := m.syncs.DeleteAllOf(p, u); err != nil {
			return err
		}
		return m.upstreams.MarkAdopted(p, u)
	})
	return incomplete, err
}

// storedImage is a manifest in a repository of the mesh.
type storedImage struct {
	digest   digest.Digest
	isTagged bool
}

// adoptRepository permanently links each blob of the images, if the mesh has it and repo may use it.
func (m *Mirror) adoptRepository(
	ctx context.Context, u *upstreamConfig, repo string, images []storedImage, blobSlots *semaphore.Weighted,
) (incomplete int, err error) {
	absent, err := m.promoteBlobsOfImages(ctx, u, repo, images, blobSlots)
	if err != nil {
		return 0, err
	}

	for _, image := range images {
		if !image.isTagged {
			continue
		}
		parts, err := m.checkAdoptedImage(ctx, repo, image, func(b oci.Descriptor) error { return absentUnless(!absent[b.Digest]) })
		if err != nil {
			return incomplete, err
		}
		if !parts.IsComplete() {
			incomplete++
			m.Log.Warn("the mesh lacks parts of an image of a registry that it has taken over", "repository", repo, "digest", image.digest)
		}
	}
	return incomplete, nil
}

// promoteBlobsOfImages calls promoteCachedBlob for many blobs at once, and returns those that are absent. After the
// failure of a blob that may exist, it starts no further one.
func (m *Mirror) promoteBlobsOfImages(
	ctx context.Context, u *upstreamConfig, repo string, images []storedImage, slots *semaphore.Weighted,
) (absent digestSet, err error) {
	absent = digestSet{}
	var mu sync.Mutex // guards absent
	promote := func(b oci.Descriptor) error {
		defer slots.Release(1)
		if err := m.promoteCachedBlob(ctx, u, repo, b); !errors.Is(err, oci.ErrBlobUnknown) {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		absent[b.Digest] = true
		return nil
	}

	promotions, untilFailure := errgroup.WithContext(ctx)
	isStarted := digestSet{}
	start := func(b oci.Descriptor) error {
		if isStarted[b.Digest] {
			return nil
		}
		if err := slots.Acquire(untilFailure, 1); err != nil {
			return err
		}
		isStarted[b.Digest] = true
		promotions.Go(func() error { return promote(b) })
		return nil
	}
	for i := 0; i < len(images) && err == nil; i++ {
		_, err = m.checkAdoptedImage(ctx, repo, images[i], start)
	}
	return absent, cmp.Or(promotions.Wait(), err)
}

// checkAdoptedImage is oci.Check for an image of repo. A manifest that is gone or invalid is no error.
func (m *Mirror) checkAdoptedImage(
	ctx context.Context, repo string, image storedImage, lookUp oci.BlobLookup,
) (oci.Completeness, error) {
	parts, err := oci.Check(oci.Walk(ctx, image.digest, m.localLoader(repo), oci.WalkFilter{}), lookUp)
	if oci.IsManifestUnknown(err) || errors.Is(err, oci.ErrBlobUnknown) || errors.Is(err, oci.ErrUnsupported) {
		return parts, nil
	}
	return parts, err
}

// promoteCachedBlob replicates a cached blob and links it permanently to repo, as if it had been pushed. It
// returns ErrBlobUnknown if no member has the blob, or if the blob belongs to a restricted repository and the
// upstream never sent it.
func (m *Mirror) promoteCachedBlob(ctx context.Context, u *upstreamConfig, repo string, b oci.Descriptor) error {
	if m.isKept(ctx, repo, b) {
		return nil
	}
	return m.linkBlob(ctx, repo, b, true, func() error {
		request := fetchRequest{Repo: repo, Name: u.RemoteName(repo), Digest: b.Digest, Size: b.Size, Cause: CauseKeep}
		if err := m.authorizeBlob(ctx, u, request, true); err != nil {
			return err
		}
		return m.placements.run(ctx, b, func() error { return m.blobs.Adopt(ctx, b.Digest) })
	})
}
