package deletion

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// graph holds the manifests that may go from one repository: the selected ones, and all that they list
// or that is attached to them.
type graph struct {
	view       *metadata.TagView
	repo       string
	protection Protection
	keeper     *Keeper // nil if a person deletes, whom pins and running images do not stop
	// sparesPart, if set, reports whether a platform or attachment stays although nothing else needs it.
	sparesPart func(d digest.Digest, target int) (bool, error)

	manifests    map[digest.Digest]*manifest
	discovered   []digest.Digest          // the keys of manifests, in a repeatable order
	subjectOfTag map[string]digest.Digest // the attachment tags of manifests
	ignoredTags  map[string]bool          // tags that count as removed already
	isGone       map[digest.Digest]bool   // manifests that count as deleted already

	// A manifest is recent if it was pushed by digest, or lost its tag, after recentAfter, and is not in
	// hadTag. Both are zero unless a target selects untagged images.
	recentAfter time.Time
	hadTag      map[digest.Digest]bool
}

type manifest struct {
	metadata.Relations
	target   int  // index of the target that it counts for
	isRoot   bool // a target selects it, so it goes whatever tags it has
	isKept   bool
	isSpared bool // it is kept because of graph.sparesPart
}

func newGraph(view *metadata.TagView, repo string, protection Protection) *graph {
	return &graph{view: view, repo: repo, protection: protection, manifests: map[digest.Digest]*manifest{}, subjectOfTag: map[string]digest.Digest{}}
}

func (g *graph) addManifest(d digest.Digest, target int) *manifest {
	if g.manifests[d] == nil {
		g.manifests[d], g.discovered = &manifest{target: target}, append(g.discovered, d)
	}
	return g.manifests[d]
}

func (g *graph) isDeleted(d digest.Digest) bool {
	m := g.manifests[d]
	return g.isGone[d] || (m != nil && !m.isKept)
}

// dependents returns the children and the attachments of m.
func (m *manifest) dependents() []digest.Digest {
	all := slices.Clone(m.Children)
	for _, a := range m.Attached {
		all = append(all, a.Digest)
	}
	return all
}

// expandAndMarkKept adds the children and attachments of the manifests to the graph, and then marks as kept
// every manifest that surviving content needs, or that is protected. It starts by assuming that all are
// deleted, because two indexes may share a platform.
func (g *graph) expandAndMarkKept(ctx context.Context) (err error) {
	progress.Begin(ctx, "reading the images of "+g.repo)
	for i := 0; i < len(g.discovered); i++ {
		d := g.discovered[i]
		m := g.manifests[d]
		if m.Relations, err = g.view.Relations(g.repo, d); err != nil || ctx.Err() != nil {
			return cmp.Or(err, context.Cause(ctx))
		}
		for _, a := range m.Attached {
			if a.Tag != "" && a.Digest != d { // some tools tag an image with its own digest, as sha256-HEX
				g.subjectOfTag[a.Tag] = d
			}
		}
		for _, dependent := range m.dependents() {
			if !g.isGone[dependent] {
				g.addManifest(dependent, m.target)
			}
		}
		progress.Set(ctx, int64(i+1), int64(len(g.discovered)))
	}
	for queue := slices.Clone(g.discovered); len(queue) > 0; queue = queue[1:] {
		d, m := queue[0], g.manifests[queue[0]]
		if m == nil || m.isRoot || m.isKept {
			continue
		}
		mustStay := g.isNeeded(m) || g.mayAwaitIndex(d) || g.isProtected(d)
		if !mustStay && g.sparesPart != nil {
			if m.isSpared, err = g.sparesPart(d, m.target); err != nil {
				return err
			}
		}
		if mustStay || m.isSpared {
			m.isKept, queue = true, append(queue, m.dependents()...)
		}
	}
	return nil
}

// isProtected reports whether the manifest d stays whatever its tags are.
func (g *graph) isProtected(d digest.Digest) bool {
	return g.protection.findImageReason(g.repo, d) != "" || (g.keeper != nil && g.keeper.holdsDigest(d))
}

// isNeeded reports whether m has a tag, an index or a subject that stays.
func (g *graph) isNeeded(m *manifest) bool {
	return (m.Subject != "" && !g.isDeleted(m.Subject)) ||
		slices.ContainsFunc(m.Parents, func(parent digest.Digest) bool { return !g.isDeleted(parent) }) ||
		slices.ContainsFunc(m.Tags, func(tag metadata.TagDetails) bool { return !g.ignoredTags[tag.Name] && !g.goesWithImage(tag.Name) })
}

func (g *graph) isRecent(d digest.Digest, untaggedSince time.Time) bool {
	return !g.recentAfter.IsZero() && untaggedSince.After(g.recentAfter) && !g.hadTag[d]
}

// mayAwaitIndex reports whether manifest d is recent, and newer than an untagged index that lists it. A
// running push may then have sent d again, as the unchanged platform of a new index.
func (g *graph) mayAwaitIndex(d digest.Digest) bool {
	m := g.manifests[d]
	return g.isRecent(d, m.UntaggedSince) && slices.ContainsFunc(m.Parents, func(parent digest.Digest) bool {
		index := g.manifests[parent]
		return index != nil && len(index.Tags) == 0 && m.UntaggedSince.After(index.UntaggedSince)
	})
}

// goesWithImage reports whether tag is an unprotected attachment tag of a deleted manifest.
func (g *graph) goesWithImage(tag string) bool {
	isOrphaned := g.isDeleted(g.subjectOfTag[tag]) || g.isGone[oci.AttachedTo(tag)]
	return isOrphaned && g.protection.FindTagReason(g.repo, tag) == ""
}

// manifestKind is the role of a manifest. Lower kinds are deleted first, so that an image that a
// stopped deletion leaves still has its signatures.
type manifestKind int

const (
	kindImage manifestKind = iota
	kindPlatform
	kindAttachment
)

func (m *manifest) classify() manifestKind {
	switch {
	case slices.ContainsFunc(m.Tags, func(tag metadata.TagDetails) bool { return oci.AttachedTo(tag.Name) == "" }):
		return kindImage
	case m.Subject != "" || len(m.Tags) > 0:
		return kindAttachment
	case len(m.Parents) > 0:
		return kindPlatform
	}
	return kindImage
}

// listParentsFirst returns the manifests to delete, ordered by kind, except that a manifest always follows
// the indexes that list it.
func (g *graph) listParentsFirst() (ordered []digest.Digest) {
	isListed := map[digest.Digest]bool{}
	var list func(digest.Digest)
	list = func(d digest.Digest) {
		if isListed[d] || !g.isDeleted(d) {
			return
		}
		isListed[d] = true
		for _, parent := range g.manifests[d].Parents {
			list(parent)
		}
		ordered = append(ordered, d)
	}
	for kind := kindImage; kind <= kindAttachment; kind++ {
		for _, d := range g.discovered {
			if g.manifests[d].classify() == kind {
				list(d)
			}
		}
	}
	return ordered
}

// Unneeded is a manifest that nothing keeps, with the attachment tags that go with it.
type Unneeded struct {
	Digest digest.Digest
	Tags   []string
}

// ListUnneeded returns image with its platforms and attachments, except those that a tag, another manifest or
// protection keeps. Each follows the manifest through which it was found. The manifests in isGone count as
// deleted, so that a caller can plan image by image.
func ListUnneeded(ctx context.Context, view *metadata.TagView, repo string, protection Protection, image digest.Digest, isGone map[digest.Digest]bool) (all []Unneeded, err error) {
	if exists, err := view.HasManifest(repo, image); err != nil || !exists || isGone[image] {
		return nil, err
	}
	g := newGraph(view, repo, protection)
	g.isGone = isGone
	g.keeper, err = protection.NewKeeper(view, repo)
	if err != nil {
		return nil, err
	}
	g.addManifest(image, 0)
	if err := g.expandAndMarkKept(ctx); err != nil {
		return nil, err
	}
	for _, d := range g.discovered {
		if m := g.manifests[d]; !m.isKept {
			one := Unneeded{Digest: d}
			for _, tag := range m.Tags {
				one.Tags = append(one.Tags, tag.Name)
			}
			all = append(all, one)
		}
	}
	return all, nil
}
