package state

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Space measures the content of a repository. It counts each digest once, whatever the number of copies.
type Space struct {
	// Bytes is the size of the manifests, and of the linked blobs that they reference.
	Bytes int64
	// UntaggedImages counts the manifests without a tag that are neither a child nor an attachment
	// of another stored manifest.
	UntaggedImages int
	// UntaggedBytes is the part of Bytes that no tagged image needs.
	UntaggedBytes int64
	// UnusedBytes is the size of the linked blobs that no manifest references. They expire, and are
	// not part of Bytes.
	UnusedBytes int64
}

// Add adds the figures of other to s.
func (s *Space) Add(other Space) {
	s.Bytes += other.Bytes
	s.UntaggedImages += other.UntaggedImages
	s.UntaggedBytes += other.UntaggedBytes
	s.UnusedBytes += other.UnusedBytes
}

// UntaggedImage is one of the images that Space.UntaggedImages counts.
type UntaggedImage struct {
	Digest digest.Digest
	Since  time.Time // when it was pushed or lost its last tag; zero below level 2
	// Bytes is the size of the data that the image, its children and its attachments hold beyond the tagged images and
	// the newer untagged ones. The sum for a repository is Space.UntaggedBytes.
	Bytes int64
}

// SpaceOf returns the space of repo. The result is cached until the repository changes.
func (s *State) SpaceOf(ctx context.Context, repo string) (Space, error) {
	if space, ok := s.space.cached(repo); ok {
		return space, nil
	}
	endScan, err := s.space.beginScan(ctx)
	if err != nil {
		return Space{}, err
	}
	defer endScan()
	if space, ok := s.space.cached(repo); ok { // the previous scan may have been of this repository
		return space, nil
	}
	var slot *spaceSlot
	var space Space
	err = s.viewBetweenCommits(func() { slot = s.space.reserveSlot(repo) }, func(r pebble.Reader) (err error) {
		if space, _, err = measureRepo(ctx, r, repo); err == nil {
			slot.Store(&space)
		}
		return err
	})
	return space, err
}

// EachSpace calls fn with the space of each repository in scope that match accepts, in byte order.
func (s *State) EachSpace(ctx context.Context, scope Scope, match func(repo string) bool, fn func(repo string, space Space)) error {
	for last, more := "", true; more; {
		var repos []string
		var err error
		if repos, more, err = s.Repositories(ctx, Page{Last: last, N: defaultPageSize, Scope: scope}, match); err != nil {
			return err
		}
		for _, last = range repos {
			space, err := s.SpaceOf(ctx, last)
			if err != nil {
				return err
			}
			fn(last, space)
		}
	}
	return nil
}

// UntaggedImages returns the untagged images of repo, newest first, and the space at the same moment.
func (s *State) UntaggedImages(ctx context.Context, repo string) (space Space, images []UntaggedImage, err error) {
	endScan, err := s.space.beginScan(ctx)
	if err != nil {
		return space, nil, err
	}
	defer endScan()
	err = s.viewBetweenCommits(func() {}, func(r pebble.Reader) (err error) {
		space, images, err = measureRepo(ctx, r, repo)
		return err
	})
	return space, images, err
}

// repoGraph holds the references within one repository while measureRepo runs.
type repoGraph struct {
	blobs     []graphBlob     // sorted by digest
	manifests []graphManifest // sorted by digest
}

type graphBlob struct {
	digest    rawDigest
	size      int64
	isCounted bool
}

type graphManifest struct {
	digest        rawDigest
	size          int64
	refs          string // encoded manifestRefs, which take less memory than decoded ones
	untaggedSince int64
	attachments   []*graphManifest
	hasTag        bool // other than a tag that attaches it to a stored manifest
	isPart        bool // a child or an attachment of another stored manifest
	isCounted     bool
}

// measureRepo reads the links, manifests and tags of repo sequentially. r must not change meanwhile.
func measureRepo(ctx context.Context, r pebble.Reader, repo string) (space Space, untagged []UntaggedImage, err error) {
	g, err := loadRepoGraph(ctx, r, repo)
	if err != nil {
		return space, nil, fmt.Errorf("measure %s: %w", repo, err)
	}
	for i := range g.manifests {
		if m := &g.manifests[i]; m.hasTag {
			space.Bytes += g.countNewImageBytes(m)
		}
	}
	for _, m := range g.untaggedCandidates() {
		if m.isCounted {
			continue
		}
		image := UntaggedImage{Digest: formatDigest([]byte(m.digest)), Since: fromLogTime(m.untaggedSince), Bytes: g.countNewImageBytes(m)}
		untagged = append(untagged, image)
		space.Add(Space{Bytes: image.Bytes, UntaggedImages: 1, UntaggedBytes: image.Bytes})
	}
	for _, b := range g.blobs {
		if !b.isCounted && g.findManifest(b.digest) == nil {
			space.UnusedBytes += b.size
		}
	}
	return space, untagged, nil
}

// loadRepoGraph reads the links, manifests, referrers, tags and untagged times of repo into a graph.
// Manifests are scanned before the keys that point to them.
func loadRepoGraph(ctx context.Context, r pebble.Reader, repo string) (*repoGraph, error) {
	g := new(repoGraph)
	for _, step := range []struct {
		kind byte
		add  func(key, value []byte) error
	}{
		{kindLink, g.addLink}, {kindManifest, g.addManifest},
		{kindReferrer, g.addReferrer}, {kindManifestTag, g.addTag}, {kindUntagged, g.addUntaggedSince},
	} {
		err := scanPrefix(r, repoKey(repo, step.kind), func(key, value []byte) (bool, error) {
			if ctx.Err() != nil {
				return false, context.Cause(ctx)
			}
			return true, step.add(key, value)
		})
		if err != nil {
			return nil, err
		}
	}
	return g, nil
}

func (g *repoGraph) addLink(key, value []byte) error {
	l, err := decodeLink(value)
	g.blobs = append(g.blobs, graphBlob{digest: rawDigest(key), size: l.size})
	return err
}

func (g *repoGraph) addManifest(key, value []byte) error {
	m, err := decodeManifest(value)
	if err == nil {
		_, err = decodeManifestRefs(m.refs)
	}
	g.manifests = append(g.manifests, graphManifest{digest: rawDigest(key), size: m.size, refs: string(m.refs)})
	return err
}

func (g *repoGraph) addReferrer(key, _ []byte) error {
	n := rawDigestLen(key)
	g.attach(g.findManifest(rawDigest(key[:n])), g.findManifest(rawDigest(key[n:])))
	return nil
}

// addTag marks a manifest as tagged, or attaches it to its image if the tag has a form such as
// sha256-HEX.sig. Such a tag counts as an ordinary tag if the repository lacks that image, because cosign can
// keep signatures in a separate repository.
func (g *repoGraph) addTag(key, _ []byte) error {
	n := rawDigestLen(key)
	m := g.findManifest(rawDigest(key[:n]))
	subject, isAttachment := parseDigest(string(oci.AttachedTo(string(key[n:]))))
	if m != nil && !(isAttachment && g.attach(g.findManifest(subject), m)) {
		m.hasTag = true
	}
	return nil
}

func (g *repoGraph) addUntaggedSince(key, value []byte) (err error) {
	if m := g.findManifest(rawDigest(key)); m != nil {
		m.untaggedSince, err = decodeTime(value)
	}
	return err
}

// attach makes m an attachment of subject. It does nothing and returns false if either is nil or both are the
// same manifest.
func (g *repoGraph) attach(subject, m *graphManifest) bool {
	if subject == nil || m == nil || subject == m {
		return false
	}
	subject.attachments = append(subject.attachments, m)
	m.isPart = true
	return true
}

func (g *repoGraph) findManifest(d rawDigest) *graphManifest {
	if i, ok := slices.BinarySearchFunc(g.manifests, d, func(m graphManifest, d rawDigest) int { return cmp.Compare(m.digest, d) }); ok {
		return &g.manifests[i]
	}
	return nil
}

func (g *repoGraph) findBlob(d rawDigest) *graphBlob {
	if i, ok := slices.BinarySearchFunc(g.blobs, d, func(b graphBlob, d rawDigest) int { return cmp.Compare(b.digest, d) }); ok {
		return &g.blobs[i]
	}
	return nil
}

// references returns the blobs and children of m. addManifest has checked the encoding.
func (m *graphManifest) references() []rawDigest {
	n, _ := decodeManifestRefs([]byte(m.refs))
	return n.refs
}

// countNewImageBytes marks root, its children, its attachments and their blobs as counted, and returns the
// bytes that no earlier call has counted.
func (g *repoGraph) countNewImageBytes(root *graphManifest) (bytes int64) {
	for stack := []*graphManifest{root}; len(stack) > 0; {
		m := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		if m.isCounted {
			continue
		}
		m.isCounted, bytes = true, bytes+m.size
		stack = append(stack, m.attachments...)
		for _, ref := range m.references() {
			if child := g.findManifest(ref); child != nil {
				stack = append(stack, child)
			} else if b := g.findBlob(ref); b != nil && !b.isCounted {
				b.isCounted, bytes = true, bytes+b.size
			}
		}
	}
	return bytes
}

// untaggedCandidates returns the manifests that are not counted yet: the images, newest first, and
// then their parts. Counting the images counts all parts except those in a cycle, such as an index
// whose subject is its own child.
func (g *repoGraph) untaggedCandidates() []*graphManifest {
	var all []*graphManifest
	for i := range g.manifests {
		m := &g.manifests[i]
		if m.isCounted {
			continue
		}
		all = append(all, m)
		for _, ref := range m.references() {
			if child := g.findManifest(ref); child != nil && child != m {
				child.isPart = true
			}
		}
	}
	slices.SortFunc(all, func(a, b *graphManifest) int {
		switch {
		case a.isPart == b.isPart:
			return cmp.Or(cmp.Compare(b.untaggedSince, a.untaggedSince), cmp.Compare(a.digest, b.digest))
		case a.isPart:
			return 1
		}
		return -1
	})
	return all
}
