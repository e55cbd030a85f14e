package block

import (
	"context"
	"iter"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Set is the blocks that are in force at one time. The zero value blocks nothing. It is safe for concurrent use.
type Set struct {
	byDigest map[digest.Digest][]*admin.Block
	// lastImages spares a search for each repository while the metadata is unchanged.
	lastImages *atomic.Pointer[Images]
}

// NewSet returns the set of blocks, which must not be modified afterwards.
func NewSet(blocks ...admin.Block) Set {
	s := Set{byDigest: map[digest.Digest][]*admin.Block{}, lastImages: new(atomic.Pointer[Images])}
	for i, b := range blocks {
		for _, d := range b.Digests() {
			s.byDigest[d] = append(s.byDigest[d], &blocks[i])
		}
	}
	return s
}

// With returns a copy of s that also has b.
func (s Set) With(b admin.Block) Set {
	wider := NewSet(b)
	for d, blocks := range s.byDigest {
		wider.byDigest[d] = append(wider.byDigest[d], blocks...)
	}
	return wider
}

// HasSameDigests reports whether both sets block the same digests, each as often.
func (s Set) HasSameDigests(other Set) bool {
	return maps.EqualFunc(s.byDigest, other.byDigest, func(a, b []*admin.Block) bool { return len(a) == len(b) })
}

// checkManifest returns ErrDenied if a pull of the manifest d from repo is refused.
func (s Set) checkManifest(repo string, d digest.Digest) error {
	for _, b := range s.byDigest[d] {
		if len(b.OnlyIn) == 0 || slices.Contains(b.OnlyIn, repo) {
			return oci.NewBlockedError(d, b.Reason)
		}
	}
	return nil
}

// Images are the stored images that cannot be pulled whole, as of one log entry: the blocked manifests, and all indexes
// above them. Whatever selects, ranks or counts images asks here, so that a blocked one never passes for a good one.
// The zero value has none.
type Images struct {
	set   Set
	index uint64 // of the log entry
	tags  map[oci.ImageID][]metadata.TagDetails
}

// FindImages returns the blocked images of all repositories. The result outlasts the view. The search goes up from
// the blocks, so its cost does not depend on the size of the mesh.
func (s Set) FindImages(view *metadata.TagView) (Images, error) {
	if len(s.byDigest) == 0 {
		return Images{}, nil
	}
	if last := s.lastImages.Load(); last != nil && last.index == view.Index {
		return *last, nil
	}
	found := Images{set: s, index: view.Index, tags: map[oci.ImageID][]metadata.TagDetails{}}
	queue, err := s.listDirectUsers(view)
	if err != nil {
		return Images{}, err
	}
	for ; len(queue) > 0; queue = queue[1:] {
		image := queue[0]
		if found.Has(image.Repository, image.Digest) {
			continue
		}
		ties, err := view.Holders(image.Repository, image.Digest)
		if err != nil {
			return Images{}, err
		}
		found.tags[image] = ties.Tags
		for _, parent := range ties.Parents {
			queue = append(queue, oci.ImageID{Repository: image.Repository, Digest: parent})
		}
	}
	s.lastImages.Store(&found)
	return found, nil
}

// listDirectUsers returns the stored manifests that are blocked, and the indexes that list a blocked one, which need
// not be stored. A block of a layer's digest refuses nothing, so the images with that layer do not count.
func (s Set) listDirectUsers(view *metadata.TagView) (users []oci.ImageID, _ error) {
	for d := range s.byDigest {
		err := view.VisitManifestsUsing(d, func(repo string, user digest.Digest) (bool, error) {
			if s.checkManifest(repo, d) == nil {
				return true, nil
			}
			stored, err := view.StoredBody(repo, user)
			if user == d || oci.IsIndexType(stored.MediaType) {
				users = append(users, oci.ImageID{Repository: repo, Digest: user})
			}
			return true, err
		})
		if err != nil {
			return nil, err
		}
	}
	return users, nil
}

// Has reports whether the image d of repo is blocked, in whole or for some platform.
func (i Images) Has(repo string, d digest.Digest) bool {
	_, isBlocked := i.tags[oci.ImageID{Repository: repo, Digest: d}]
	return isBlocked
}

// IsZero reports whether there is no block at all.
func (i Images) IsZero() bool { return len(i.set.byDigest) == 0 }

// CoversAbsent is Has for an image that need not be stored.
func (i Images) CoversAbsent(repo string, d digest.Digest) bool {
	return i.set.checkManifest(repo, d) != nil
}

// ListBlocks returns the blocks that were added for an image of a repository that isSelected accepts, in no order.
func (i Images) ListBlocks(isSelected func(repo string) bool) (found []admin.Block) {
	for d, blocks := range i.set.byDigest {
		for _, b := range blocks {
			if b.Digest == d && isSelected(b.Repository) {
				found = append(found, *b)
			}
		}
	}
	return found
}

// HasSelected is Has for a client that pulls only what filter selects. An index that the view cannot read counts as
// blocked for all platforms.
func (i Images) HasSelected(view *metadata.TagView, repo string, d digest.Digest, filter oci.WalkFilter) bool {
	if isBlocked := i.Has(repo, d); !isBlocked || len(filter.Platforms) == 0 {
		return isBlocked
	}
	for v, err := range WalkInView(view, repo, d, filter) {
		isRefused := v.State != oci.VisitOtherPlatform && i.set.checkManifest(repo, v.Digest) != nil
		if isRefused || (err != nil && i.Has(repo, v.Digest)) {
			return true
		}
	}
	return false
}

// ListRepositories returns, sorted, the repositories that have a blocked image.
func (i Images) ListRepositories() (repos []string) {
	for image := range i.tags {
		repos = append(repos, image.Repository)
	}
	slices.Sort(repos)
	return slices.Compact(repos)
}

// ListTagNames returns the names of the tags of blocked images, in the repositories that isSelected accepts.
func (i Images) ListTagNames(isSelected func(repo string) bool) map[string]bool {
	names := map[string]bool{}
	for image, tags := range i.tags {
		if len(tags) == 0 || !isSelected(image.Repository) {
			continue
		}
		for _, tag := range tags {
			names[tag.Name] = true
		}
	}
	return names
}

// WalkInView is oci.Walk over the manifests that a view can read.
func WalkInView(view *metadata.TagView, repo string, d digest.Digest, filter oci.WalkFilter) iter.Seq2[oci.Visit, error] {
	return oci.Walk(context.Background(), d, metadata.NewLoader(viewManifests{view}, repo, nil), filter) // reads of a view never wait
}

// viewManifests lets metadata.NewLoader read inside a view.
type viewManifests struct{ view *metadata.TagView }

func (v viewManifests) ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error) {
	return v.view.StoredBody(repo, d)
}
