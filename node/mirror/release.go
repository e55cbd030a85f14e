package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// pinCheck reports whether any zone pins an image of repo that has these tags.
type pinCheck = func(repo string, tags []string) (bool, error)

// digestSet is a set of manifests or of blobs.
type digestSet = map[digest.Digest]bool

// Release unlinks, in the background, the images of the repositories that match was, so that
// they can be evicted like any cached image. held reports whether a pin still covers an image.
//
// Deprecated: a restart ends the release. Use RecordRelease and FinishRelease.
func (m *Mirror) Release(ctx context.Context, was oci.Pattern, held func(repo string, tags []string) (bool, error)) {
	m.goBackground(ctx, func(ctx context.Context) {
		m.retryAndLog(ctx, "could not release the images of a removed pin", func() error {
			if err := m.Catalog.Sync(ctx); err != nil {
				return err
			}
			return m.releaseMatching(ctx, was, PendingRelease{}, held)
		})
	})
}

// releaseMatching applies p to each repository that matches repos and whose upstream is online.
// Images of other repositories could not be fetched again, so they keep their links.
func (m *Mirror) releaseMatching(ctx context.Context, repos oci.Pattern, p PendingRelease, isPinned pinCheck) error {
	upstreams, err := m.upstreams.Load()
	if err != nil {
		return err
	}
	var matching []string
	err = m.Catalog.Images(ctx, func(repo string) bool {
		if u := upstreams.Lookup(repo); u != nil && u.IsOnline() && repos.Match(oci.Components(repo)) {
			matching = append(matching, repo)
		}
		return false // only the names are needed
	}, func(string, digest.Digest, []string) bool { return false })
	slices.Sort(matching)
	for _, repo := range slices.Compact(matching) {
		if failed := m.releaseInRepo(ctx, repo, p, isPinned); failed != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", repo, failed))
		}
	}
	return errors.Join(err, ctx.Err())
}

// releaseInRepo unlinks the blobs of the images that p selects, except those that other images
// require. An image also keeps its links if the upstream lacks one of its blobs, as when it was
// pushed while the upstream was offline.
func (m *Mirror) releaseInRepo(ctx context.Context, repo string, p PendingRelease, isPinned pinCheck) error {
	u, name, err := m.upstreamFor(repo)
	if err != nil {
		return nil // the upstream's settings exclude it now, so it could not be fetched again
	}
	g, err := m.loadRepoGraph(ctx, repo)
	if err != nil {
		return err
	}
	targets := g.releaseTargets(p)
	required, err := g.requiredManifests(isPinned, targets, nil)
	if err != nil {
		return err
	}
	irreplaceable, candidates := digestSet{}, digestSet{}
	for d := range targets {
		if required[d] {
			continue
		}
		linked := slices.DeleteFunc(slices.Clone(g.manifests[d].blobs), g.isUnlinked)
		canRefetch, err := m.upstreamHasBlobs(ctx, u, repo, name, linked)
		if err != nil {
			return err
		}
		irreplaceable[d] = !canRefetch
		for _, b := range linked {
			candidates[b.Digest] = true
		}
	}
	return m.unlinkUnrequired(ctx, repo, candidates, func(g *repoGraph) (digestSet, error) {
		return g.requiredManifests(isPinned, targets, irreplaceable)
	})
}

// unlinkUnrequired unlinks the candidate blobs that no required manifest names. It reads the
// repository afresh, because the requests to the upstream may have taken long, and again whenever
// the settings change, because a pin or a sync may have been added.
func (m *Mirror) unlinkUnrequired(ctx context.Context, repo string, candidates digestSet, findRequired func(*repoGraph) (digestSet, error)) error {
	var requiredBlobs digestSet
	var version uint64
	for _, blob := range slices.Sorted(maps.Keys(candidates)) {
		if now := m.Catalog.SettingsVersion(); requiredBlobs == nil || now != version {
			g, err := m.loadRepoGraph(ctx, repo)
			if err != nil {
				return err
			}
			required, err := findRequired(g)
			if err != nil {
				return err
			}
			requiredBlobs, version = g.blobsOf(required), now
		}
		if requiredBlobs[blob] {
			continue
		}
		if _, err := m.Catalog.UnlinkBlob(ctx, repo, blob); err != nil && !errors.Is(err, oci.ErrBlobUnknown) {
			return err
		}
	}
	return nil
}

// upstreamHasBlobs reports whether the upstream's repository has all of the blobs.
func (m *Mirror) upstreamHasBlobs(ctx context.Context, u *upstreamConfig, repo, upstreamRepo string, blobs []oci.Descriptor) (bool, error) {
	for _, b := range blobs {
		_, err := m.askCoordinator(ctx, u, lookupRequest{Repo: repo, Name: upstreamRepo, Reference: b.Digest.String(), Blob: true, Cause: CauseKeep})
		if errors.Is(err, oci.ErrBlobUnknown) || errors.Is(err, oci.ErrNameUnknown) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
	}
	return true, nil
}

// repoGraph is a snapshot of all manifests of one repository, and of the syncs that match it.
type repoGraph struct {
	*copier
	manifests map[digest.Digest]*graphManifest
	// dependents lists for each manifest its children, its referrers, and the manifests with
	// its attachment tags. They are held and released with it.
	dependents map[digest.Digest][]digest.Digest
	syncs      []*syncPlan
}

type graphManifest struct {
	tags  []string
	blobs []oci.Descriptor
}

func (m *Mirror) loadRepoGraph(ctx context.Context, repo string) (g *repoGraph, err error) {
	g = &repoGraph{copier: m.newLocalCopier(repo), manifests: map[digest.Digest]*graphManifest{}, dependents: map[digest.Digest][]digest.Digest{}}
	if g.syncs, err = m.syncsOfRepo(repo); err != nil {
		return nil, err
	}
	err = m.Catalog.Images(ctx, func(name string) bool { return name == repo }, func(_ string, d digest.Digest, tags []string) bool {
		g.manifests[d] = &graphManifest{tags: tags}
		return true
	})
	if err != nil {
		return nil, err
	}
	for d, node := range g.manifests {
		for v, err := range oci.Walk(ctx, d, g.loadManifest, oci.WalkFilter{}) {
			if err != nil {
				return nil, err
			}
			node.blobs = v.Blobs
			for _, child := range v.Manifest.Children {
				g.dependents[d] = append(g.dependents[d], child.Digest)
			}
			if subject := v.Manifest.Subject; subject != nil {
				g.dependents[subject.Digest] = append(g.dependents[subject.Digest], d)
			}
			break // the outer loop visits the children
		}
		for _, tag := range node.tags {
			if subject := AttachedTo(tag); subject != "" {
				g.dependents[subject] = append(g.dependents[subject], d)
			}
		}
	}
	return g, nil
}

func (g *repoGraph) isUnlinked(b oci.Descriptor) bool { return !g.isLinked(b) }

// addWithDependents adds the manifest d to set, and all that depend on it, if the repository has them.
func (g *repoGraph) addWithDependents(set digestSet, d digest.Digest) {
	for todo := []digest.Digest{d}; len(todo) > 0; todo = todo[1:] {
		if next := todo[0]; !set[next] && g.manifests[next] != nil {
			set[next] = true
			todo = append(todo, g.dependents[next]...)
		}
	}
}

// releaseTargets returns the manifests that p selects, with their dependents. It leaves out the
// untagged manifests of a synced repository, which may be older images that the sync keeps.
func (g *repoGraph) releaseTargets(p PendingRelease) digestSet {
	targets := digestSet{}
	for d, node := range g.manifests {
		maybeSynced := len(g.syncs) > 0 && len(node.tags) == 0
		if p.selects(d, node.tags) && !maybeSynced {
			g.addWithDependents(targets, d)
		}
	}
	return targets
}

// requiredManifests returns the manifests whose blobs must stay linked: those that are pinned,
// synced or irreplaceable, with their dependents. A manifest outside targets also counts if all its
// blobs are linked, because a push or a removed sync holds it; one that was only cached does not.
func (g *repoGraph) requiredManifests(isPinned pinCheck, targets, irreplaceable digestSet) (digestSet, error) {
	required := digestSet{}
	for d, node := range g.manifests {
		pinned, err := isPinned(g.repo, node.tags)
		if err != nil {
			return nil, err
		}
		synced := slices.ContainsFunc(g.syncs, func(s *syncPlan) bool { return slices.ContainsFunc(node.tags, s.matchesTag) })
		heldByOthers := !targets[d] && len(node.blobs) > 0 && !slices.ContainsFunc(node.blobs, g.isUnlinked)
		if pinned || synced || heldByOthers || irreplaceable[d] {
			g.addWithDependents(required, d)
		}
	}
	return required, nil
}

// blobsOf returns the blobs that the manifests name.
func (g *repoGraph) blobsOf(manifests digestSet) digestSet {
	blobs := digestSet{}
	for d := range manifests {
		for _, b := range g.manifests[d].blobs {
			blobs[b.Digest] = true
		}
	}
	return blobs
}
