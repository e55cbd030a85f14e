package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A push or a sync makes permanent links, which last until their images are deleted. A pin, and the
// copy for a tag that is moving, make provisional links. A release compares those with what is
// required now, and removes the rest. It keeps no state, so it may be repeated, interrupted, or run
// on several nodes at once. If it removes a link that a pin has just come to require, the pin's
// worker learns of that and links the blob again.
//
// Links from below feature level 7 are unclassified. As in the versions that made them, only the
// removal of a pin releases them.

// ErrReleaseNotDue means that a release must be repeated, because it kept links for a moving tag.
var ErrReleaseNotDue = errors.New("a tag has not finished moving")

// maxParallelReleases limits the blobs of one repository that a release asks about, or changes the links of, at once.
const maxParallelReleases = 32

// pinCheck reports whether any zone pins an image of repo that has these tags.
type pinCheck = func(repo string, tags []string) (bool, error)

// ReleasableRepos returns the repositories in this replica for which ReleaseUnrequired may have work.
func (m *Mirror) ReleasableRepos(ctx context.Context) (repos []string, err error) {
	online, err := m.listOnlineRepos(ctx)
	if err != nil {
		return nil, err
	}
	for _, repo := range online {
		hasProvisional, err := m.Catalog.HasLinkOfKind(repo, metadata.LinkProvisional)
		if err != nil {
			return nil, err
		}
		if hasProvisional {
			repos = append(repos, repo)
		}
	}
	return repos, nil
}

// listOnlineRepos returns the mirrored repositories whose upstream is online. Only their links may be
// released, because the images of an offline upstream could not be fetched again.
func (m *Mirror) listOnlineRepos(ctx context.Context) (repos []string, err error) {
	upstreams, err := m.upstreams.Load()
	if err != nil {
		return nil, err
	}
	err = m.Catalog.Images(ctx, func(repo string) bool {
		if u := upstreams.Lookup(repo); u != nil && u.IsOnline() {
			repos = append(repos, repo)
		}
		return false // only the names are needed
	}, func(string, digest.Digest, []string) bool { return false })
	slices.Sort(repos)
	return slices.Compact(repos), err
}

// ReleaseUnrequired removes the provisional links of repo that no pin, synced tag or moving tag
// requires, so that their blobs can be evicted like any cached ones. If this replica shows none, it
// sends no request.
func (m *Mirror) ReleaseUnrequired(ctx context.Context, repo string) error {
	r, g, err := m.prepareRelease(ctx, repo, metadata.LinkProvisional, m.Pinned)
	if g == nil {
		return err
	}
	return r.unlinkUnrequired(ctx, g, g.blobsOfKind(metadata.LinkProvisional))
}

// ReleaseUnclassified removes, in the background, the unclassified links that only a removed pin
// explains. The pin matched repos, and covered the images whose tags wasCovered accepts. Nothing marks
// those links as the pin's, so a restart leaves them in place.
func (m *Mirror) ReleaseUnclassified(ctx context.Context, repos oci.Pattern, wasCovered func(tags []string) bool, isPinned func(repo string, tags []string) (bool, error)) {
	m.releaseInBackground(ctx, repos, func(ctx context.Context, repo string) error {
		r, g, err := m.prepareRelease(ctx, repo, metadata.LinkUnclassified, isPinned)
		if g == nil {
			return err
		}
		images, _ := g.manifestsCoveredBy(func(_ string, tags []string) (bool, error) { return wasCovered(tags), nil })
		return r.unlinkUnrequired(ctx, g, g.unclassifiedBlobsOnlyIn(images))
	})
}

// releaseInBackground calls releaseRepo for the online repositories that match repos, with retries.
func (m *Mirror) releaseInBackground(ctx context.Context, repos oci.Pattern, releaseRepo func(ctx context.Context, repo string) error) {
	m.background.Start(ctx, func(ctx context.Context) {
		m.retryAndLog(ctx, "could not release the images of a removed pin", func() error {
			if err := m.Catalog.Sync(ctx); err != nil {
				return err
			}
			online, err := m.listOnlineRepos(ctx)
			for _, repo := range online {
				if !repos.Match(oci.Components(repo)) {
					continue
				}
				if failed := releaseRepo(ctx, repo); failed != nil {
					err = errors.Join(err, fmt.Errorf("%s: %w", repo, failed))
				}
			}
			return err
		})
	})
}

// release removes links from one repository.
type release struct {
	m                  *Mirror
	u                  *upstreamConfig
	repo, upstreamRepo string
	isPinned           pinCheck
}

// prepareRelease loads the graph of repo. The graph is nil if repo has no link of this kind, or if its
// blobs could not be fetched again.
func (m *Mirror) prepareRelease(ctx context.Context, repo string, kind metadata.LinkKind, isPinned pinCheck) (r release, g *repoGraph, err error) {
	u, name, err := m.upstreamFor(repo)
	if err != nil || !u.IsOnline() {
		return r, nil, nil
	}
	if found, err := m.Catalog.HasLinkOfKind(repo, kind); err != nil || !found {
		return r, nil, err
	}
	if g, err = m.loadRepoGraph(ctx, repo); err != nil {
		return r, nil, err
	}
	return release{m: m, u: u, repo: repo, upstreamRepo: name, isPinned: isPinned}, g, nil
}

// unlinkUnrequired unlinks the candidate blobs that nothing requires and that the upstream can supply again.
// It rechecks which blobs are required after querying the upstream, which may take long, and again whenever
// the settings change.
func (r release) unlinkUnrequired(ctx context.Context, g *repoGraph, candidates digestSet) error {
	unrequired, err := g.unrequiredBlobs(ctx, candidates, r.isPinned)
	if err != nil || len(unrequired) == 0 {
		return err
	}
	moving, err := r.listMovingImages(ctx)
	if err != nil {
		return err
	}
	idle := setDifference(unrequired, g.blobsOf(g.withDependents(moving)))
	isDeferred := len(idle) < len(unrequired)
	irreplaceable, err := r.blobsOfIrreplaceableImages(ctx, g, idle)
	if err != nil {
		return err
	}
	// With a permanent link, the upstream is not asked again.
	for _, batch := range splitIntoBatches(setIntersection(candidates, irreplaceable)) {
		if err := r.changeLinks(ctx, batch, r.m.Catalog.MakeLinkPermanent); err != nil {
			return err
		}
	}
	idle = setDifference(idle, irreplaceable)

	var version uint64
	var keptForMoves digestSet
	for i, batch := range splitIntoBatches(idle) {
		if now := r.m.Catalog.SettingsVersion(); i == 0 || now != version {
			if unrequired, keptForMoves, err = r.recheckCandidates(ctx, idle); err != nil {
				return err
			}
			version = now
		}
		var released []digest.Digest
		for _, blob := range batch {
			isDeferred = isDeferred || keptForMoves[blob]
			if unrequired[blob] && !keptForMoves[blob] {
				released = append(released, blob)
			}
		}
		if err := r.changeLinks(ctx, released, r.m.Catalog.ReleaseLink); err != nil {
			return err
		}
	}
	if isDeferred { // no event reports a copy that gives up
		return ErrReleaseNotDue
	}
	return nil
}

// splitIntoBatches returns the batches in which a release handles blobs. The first has only one blob, so that each retry
// costs a failing upstream or leader only one request.
func splitIntoBatches(blobs digestSet) [][]digest.Digest {
	if len(blobs) == 0 {
		return nil
	}
	sorted := slices.Sorted(maps.Keys(blobs))
	return slices.AppendSeq([][]digest.Digest{sorted[:1]}, slices.Chunk(sorted[1:], maxParallelReleases))
}

// changeLinks calls change for the links of blobs concurrently, so that they share commits. A link may be gone already.
func (r release) changeLinks(
	ctx context.Context, blobs []digest.Digest, change func(context.Context, string, digest.Digest) error,
) error {
	var changes errgroup.Group
	for _, blob := range blobs {
		changes.Go(func() error {
			if err := change(ctx, r.repo, blob); !errors.Is(err, oci.ErrBlobUnknown) {
				return err
			}
			return nil
		})
	}
	return changes.Wait()
}

// recheckCandidates returns the candidates that no pin or sync requires as of the latest commit. It also
// returns the blobs of the images that tags are moving to, which the caller must keep. It lists the moves
// before it reads the metadata, so that a move that ends in between shows in the tags.
func (r release) recheckCandidates(ctx context.Context, candidates digestSet) (unrequired, moving digestSet, err error) {
	images, err := r.listMovingImages(ctx)
	if err == nil {
		err = r.m.Catalog.Sync(ctx)
	}
	if err != nil {
		return nil, nil, err
	}
	if u, _, err := r.m.upstreamFor(r.repo); err != nil || !u.IsOnline() {
		return nil, nil, nil
	}
	g, err := r.m.loadRepoGraph(ctx, r.repo)
	if err != nil {
		return nil, nil, err
	}
	unrequired, err = g.unrequiredBlobs(ctx, candidates, r.isPinned)
	return unrequired, g.blobsOf(g.withDependents(images)), err
}

// listMovingImages returns the images that the coordinator is copying for tags of the repository.
func (r release) listMovingImages(ctx context.Context) ([]digest.Digest, error) {
	f, err := r.m.askCoordinator(ctx, r.u, lookupRequest{Repo: r.repo, Name: r.upstreamRepo, Moves: true, Cause: CauseKeep})
	return f.Moving, err
}

// blobsOfIrreplaceableImages asks the upstream whether it still has each of blobs. An image that uses a
// missing blob could not be fetched again, so the result holds all blobs of such images and of their
// dependents.
func (r release) blobsOfIrreplaceableImages(ctx context.Context, g *repoGraph, blobs digestSet) (digestSet, error) {
	missing := digestSet{}
	var mu sync.Mutex // guards missing
	lookUp := func(blob digest.Digest) error {
		q := lookupRequest{Repo: r.repo, Name: r.upstreamRepo, Reference: blob.String(), Blob: true, Cause: CauseKeep}
		_, err := r.m.askCoordinator(ctx, r.u, q)
		if !errors.Is(err, oci.ErrBlobUnknown) && !errors.Is(err, oci.ErrNameUnknown) {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		missing[blob] = true
		return nil
	}
	for _, batch := range splitIntoBatches(blobs) {
		var lookups errgroup.Group
		for _, blob := range batch {
			lookups.Go(func() error { return lookUp(blob) })
		}
		if err := lookups.Wait(); err != nil {
			return nil, err
		}
	}

	var images []digest.Digest
	for d, node := range g.manifests {
		if slices.ContainsFunc(node.blobs, func(b oci.Descriptor) bool { return missing[b.Digest] }) {
			images = append(images, d)
		}
	}
	return g.blobsOf(g.withDependents(images)), nil
}
