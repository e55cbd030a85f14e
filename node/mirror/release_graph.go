package mirror

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/syncs"
)

// digestSet is a set of manifests or of blobs.
type digestSet = map[digest.Digest]bool

// setDifference returns a copy of set that lacks the members of others.
func setDifference(set, others digestSet) digestSet {
	rest := maps.Clone(set)
	maps.DeleteFunc(rest, func(d digest.Digest, _ bool) bool { return others[d] })
	return rest
}

// setIntersection returns the members of set that others has too.
func setIntersection(set, others digestSet) digestSet {
	common := maps.Clone(set)
	maps.DeleteFunc(common, func(d digest.Digest, _ bool) bool { return !others[d] })
	return common
}

// repoGraph is a snapshot of all manifests of one repository, and of the syncs that match it.
type repoGraph struct {
	m         *Mirror
	repo      string
	manifests map[digest.Digest]*graphManifest
	// dependents lists for each manifest its children, its referrers, and the manifests with
	// its attachment tags. They are held and released with it.
	dependents map[digest.Digest][]digest.Digest
	syncs      []*syncs.Plan
	links      map[digest.Digest]metadata.LinkKind // of the blobs that the manifests name, if linked
}

type graphManifest struct {
	tags  []string
	blobs []oci.Descriptor
}

func (m *Mirror) loadRepoGraph(ctx context.Context, repo string) (g *repoGraph, err error) {
	g = &repoGraph{m: m, repo: repo, manifests: map[digest.Digest]*graphManifest{}, dependents: map[digest.Digest][]digest.Digest{}}
	if g.syncs, err = m.syncs.ListOfRepo(repo); err != nil {
		return nil, err
	}
	manifests, err := m.Catalog.ManifestsOf(ctx, repo)
	if err != nil {
		return nil, err
	}
	for d, tags := range manifests {
		g.manifests[d] = &graphManifest{tags: tags}
	}
	for d, node := range g.manifests {
		for v, err := range oci.Walk(ctx, d, m.localLoader(repo), oci.WalkFilter{}) {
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
			if subject := oci.AttachedTo(tag); subject != "" {
				g.dependents[subject] = append(g.dependents[subject], d)
			}
		}
	}
	return g, g.loadLinks()
}

func (g *repoGraph) loadLinks() (err error) {
	g.links = map[digest.Digest]metadata.LinkKind{}
	for _, node := range g.manifests {
		for _, b := range node.blobs {
			if _, isKnown := g.links[b.Digest]; isKnown || !g.m.isLinked(g.repo, b, false) {
				continue
			}
			if g.links[b.Digest], err = g.m.Catalog.LinkKind(g.repo, b.Digest); err != nil {
				return err
			}
		}
	}
	return nil
}

// withDependents returns roots and all their direct and indirect dependents, limited to the manifests that
// the repository has. The search continues through absent manifests, because a pin also covers the signature
// of an absent platform.
func (g *repoGraph) withDependents(roots []digest.Digest) digestSet {
	set := digestSet{}
	for todo := slices.Clone(roots); len(todo) > 0; todo = todo[1:] {
		if next := todo[0]; !set[next] {
			set[next] = true
			todo = append(todo, g.dependents[next]...)
		}
	}
	maps.DeleteFunc(set, func(d digest.Digest, _ bool) bool { return g.manifests[d] == nil })
	return set
}

// manifestsCoveredBy returns the manifests that the pins cover, with their dependents.
func (g *repoGraph) manifestsCoveredBy(isPinned pinCheck) (digestSet, error) {
	var roots []digest.Digest
	for d, node := range g.manifests {
		pinned, err := isPinned(g.repo, append(slices.Clip(node.tags), d.String()))
		if err != nil {
			return nil, err
		}
		if pinned {
			roots = append(roots, d)
		}
	}
	return g.withDependents(roots), nil
}

// unrequiredBlobs returns the candidates that belong to no pinned image or release kept for sites, and that no sync selects. Selected
// blobs are checked explicitly because the sync may not have made their links permanent yet. In a repository
// with a sync, unclassified links count as required too, because they may belong to an older image of that
// sync.
func (g *repoGraph) unrequiredBlobs(ctx context.Context, candidates digestSet, isPinned pinCheck) (digestSet, error) {
	pinned, err := g.manifestsCoveredBy(isPinned)
	if err != nil {
		return nil, err
	}
	unrequired := setDifference(candidates, g.blobsOf(pinned))
	if len(unrequired) > 0 && g.m.Protection != nil {
		releases, err := g.m.Protection.ListSiteReleases(g.repo)
		if err != nil {
			return nil, err
		}
		unrequired = setDifference(unrequired, g.blobsOf(g.withDependents(releases)))
	}
	if len(g.syncs) > 0 {
		unrequired = setDifference(unrequired, g.blobsOfKind(metadata.LinkUnclassified))
	}
	for _, s := range g.syncs {
		for d, node := range g.manifests {
			if len(unrequired) == 0 || !slices.ContainsFunc(node.tags, s.MatchesTag) {
				continue
			}
			c := g.m.newLocalCopier(g.repo)
			c.filter.Platforms = s.ParsedPlatforms()
			c.isPermanent = true
			diff, err := c.diffImage(ctx, d)
			if err != nil && !errors.Is(err, errOtherPlatforms) {
				return nil, err
			}
			for _, b := range diff.Unlinked {
				delete(unrequired, b.Digest)
			}
		}
	}
	return unrequired, nil
}

// unclassifiedBlobsOnlyIn returns the blobs of manifests that have an unclassified link and that no other
// fully linked image uses. An image with any unlinked blob does not count as a user, because it was only
// cached.
func (g *repoGraph) unclassifiedBlobsOnlyIn(manifests digestSet) digestSet {
	isUnlinked := func(b oci.Descriptor) bool { _, ok := g.links[b.Digest]; return !ok }
	var others []digest.Digest
	for d, node := range g.manifests {
		if !manifests[d] && len(node.blobs) > 0 && !slices.ContainsFunc(node.blobs, isUnlinked) {
			others = append(others, d)
		}
	}
	blobs := setDifference(g.blobsOf(manifests), g.blobsOf(g.withDependents(others)))
	return setIntersection(blobs, g.blobsOfKind(metadata.LinkUnclassified))
}

// blobsOfKind returns the blobs whose links have this kind.
func (g *repoGraph) blobsOfKind(kind metadata.LinkKind) digestSet {
	blobs := digestSet{}
	for d, k := range g.links {
		if k == kind {
			blobs[d] = true
		}
	}
	return blobs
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
