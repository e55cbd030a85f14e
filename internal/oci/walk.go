package oci

import (
	"context"
	"encoding/json"
	"iter"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

// MaxWalkManifests is the most manifests that Walk visits for one image. It also bounds the
// depth of nested indexes.
const MaxWalkManifests = 10_000

// attestedDigest is the annotation with which BuildKit marks an attestation in an index. Its
// value is the digest of the attested image.
const attestedDigest = "vnd.docker.reference.digest"

// ManifestLoader returns a manifest and its bytes, from local storage or from a registry. It
// returns ErrManifestUnknown or ErrNameUnknown if the manifest does not exist.
type ManifestLoader func(ctx context.Context, d digest.Digest) (Manifest, []byte, error)

// WalkFilter selects children of indexes. The zero value selects all of them.
type WalkFilter struct {
	// Platforms, unless empty, selects the images for these platforms, their attestations,
	// and the children that state no platform.
	Platforms []v1.Platform
	// SkipAttestations omits BuildKit's attestation manifests without reporting them.
	SkipAttestations bool
}

// VisitState says what Walk did with a manifest.
type VisitState int

const (
	// VisitLoaded is a manifest that was loaded. Its selected children follow it.
	VisitLoaded VisitState = iota
	// VisitMissing is a manifest that could not be loaded.
	VisitMissing
	// VisitOtherPlatform is an image for a platform that the filter excludes, or an index
	// that has only such images.
	VisitOtherPlatform
)

// Visit is one manifest of an image.
type Visit struct {
	// Descriptor is the entry in the parent index, with its platform. For the root, only
	// the digest is set.
	Descriptor
	State VisitState

	// The fields below are set only in state VisitLoaded.

	Manifest Manifest
	Body     []byte
	// Blobs are the config and the layers of an image, or the blobs that a build cache lists
	// in an index. Non-distributable layers are not among them; see Manifest.Optional.
	Blobs []Descriptor
}

// IsImage reports whether the manifest was loaded and has content of its own: it is an image
// or a build cache, as opposed to an index of other manifests.
func (v Visit) IsImage() bool { return len(v.Blobs) > 0 }

// Walk visits the manifest root and its descendants: depth first, in the order of each index,
// and each digest once.
//
// An index may list manifests that do not exist, so such a child has state VisitMissing and no
// error. Any other failure to load, including a missing root, has that state and an error. The
// walk continues after an error unless the caller breaks or ctx has ended. Beyond
// MaxWalkManifests, Walk reports ErrUnsupported once and omits the rest.
func Walk(ctx context.Context, root digest.Digest, load ManifestLoader, filter WalkFilter) iter.Seq2[Visit, error] {
	return walk(ctx, root, load, filter, nil)
}

// walk implements Walk. beforeVisit, unless nil, gets the manifests that are still to visit, the next one last.
func walk(
	ctx context.Context, root digest.Digest, load ManifestLoader, filter WalkFilter, beforeVisit func(stack []Visit),
) iter.Seq2[Visit, error] {
	return func(yield func(Visit, error) bool) {
		stack := []Visit{{Descriptor: Descriptor{Digest: root}}}
		seen := map[digest.Digest]bool{root: true}
		truncated := false
		for len(stack) > 0 {
			if beforeVisit != nil {
				beforeVisit(stack)
			}
			v := stack[len(stack)-1]
			stack = stack[:len(stack)-1]
			if ctx.Err() != nil {
				v.State = VisitMissing
				yield(v, ErrUnavailable.Wrap(context.Cause(ctx)))
				return
			}
			children, err := v.loadAndListChildren(ctx, load, filter)
			if v.Digest != root && IsManifestUnknown(err) {
				err = nil
			}
			if !yield(v, err) {
				return
			}
			first := len(stack)
			for _, child := range children {
				switch {
				case seen[child.Digest] || truncated:
				case len(seen) < MaxWalkManifests:
					seen[child.Digest] = true
					stack = append(stack, child)
				default:
					truncated = true
					child.State = VisitMissing
					if !yield(child, ErrUnsupported.Because("the index names more than %d images", MaxWalkManifests)) {
						return
					}
				}
			}
			slices.Reverse(stack[first:])
		}
	}
}

// loadAndListChildren loads the manifest of v, fills in v, and returns the child manifests to visit next.
func (v *Visit) loadAndListChildren(ctx context.Context, load ManifestLoader, filter WalkFilter) (children []Visit, err error) {
	if v.State == VisitOtherPlatform {
		return nil, nil
	}
	m, body, err := load(ctx, v.Digest)
	if err != nil {
		v.State = VisitMissing
		return nil, err
	}
	children, cacheBlobs, onlyOthers := filter.selectChildren(m, body)
	if onlyOthers {
		v.State = VisitOtherPlatform
		return nil, nil
	}
	v.Manifest = m
	v.Body = body
	v.Blobs = slices.Concat(m.Blobs, cacheBlobs)
	return children, nil
}

// selectChildren splits the entries of an index into manifests and the blobs of a build cache.
// onlyOthers is true if the index has images, but the filter excludes all of them.
func (f WalkFilter) selectChildren(m Manifest, body []byte) (manifests []Visit, blobs []Descriptor, onlyOthers bool) {
	if len(m.Children) == 0 {
		return nil, nil, false
	}
	entries := readIndexEntries(body)
	selected := map[digest.Digest]bool{}
	hasOthers := false
	for _, e := range entries {
		switch {
		case e.Annotations[attestedDigest] != "": // follows its image, in the next loop
		case f.selects(e.Platform):
			selected[e.Digest] = true
		default:
			hasOthers = true
		}
	}
	if hasOthers && len(selected) == 0 {
		return nil, nil, true
	}
	for _, e := range entries {
		attested := digest.Digest(e.Annotations[attestedDigest])
		child := Descriptor{MediaType: e.MediaType, Digest: e.Digest, Size: e.Size, Platform: e.Platform}
		switch {
		case attested != "" && (f.SkipAttestations || (len(f.Platforms) > 0 && !selected[attested])):
		case attested == "" && !selected[e.Digest]:
			manifests = append(manifests, Visit{Descriptor: child, State: VisitOtherPlatform})
		case IsManifestType(e.MediaType):
			manifests = append(manifests, Visit{Descriptor: child})
		default:
			blobs = append(blobs, child)
		}
	}
	return manifests, blobs, false
}

// selects reports whether the filter accepts a child for platform p, which may be nil.
func (f WalkFilter) selects(p *v1.Platform) bool {
	return len(f.Platforms) == 0 || p == nil || p.OS == "" || p.OS == "unknown" ||
		slices.ContainsFunc(f.Platforms, func(want v1.Platform) bool { return PlatformFits(want, p) })
}

// readIndexEntries returns the entries of an index with the platforms and annotations that
// ParseManifest drops. ParseManifest has checked the digests; a malformed platform or annotation
// is left empty, because the index is valid without it.
func readIndexEntries(body []byte) []Descriptor {
	var index struct {
		Manifests []struct {
			MediaType   string            `json:"mediaType"`
			Digest      digest.Digest     `json:"digest"`
			Size        int64             `json:"size"`
			Platform    *v1.Platform      `json:"platform"`
			Annotations map[string]string `json:"annotations"`
		} `json:"manifests"`
	}
	_ = json.Unmarshal(body, &index) // skips fields of the wrong type, and decodes the rest
	entries := make([]Descriptor, len(index.Manifests))
	for i, e := range index.Manifests {
		entries[i] = Descriptor{MediaType: e.MediaType, Digest: e.Digest, Size: e.Size, Platform: e.Platform, Annotations: e.Annotations}
	}
	return entries
}

// IsManifestType reports whether an index entry with this media type is a manifest. An entry
// without a type counts as one.
func IsManifestType(mediaType string) bool {
	return slices.Contains([]string{"", TypeImage, TypeIndex, TypeDockerImage, TypeDockerList}, mediaType)
}
