package inspect

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	maxPlatforms     = 100     // entries of an index that count towards its size and platforms
	maxBlobManifests = 4       // manifests that one description reads from blobs
	maxDeclaredSize  = 1 << 44 // caps each size that a manifest declares, so that sums cannot overflow
)

// attestedDigestAnnotation marks an attestation in BuildKit's indexes, and names its image.
const attestedDigestAnnotation = "vnd.docker.reference.digest"

// manifest has the fields of a stored manifest or index that descriptions use.
type manifest struct {
	ArtifactType string            `json:"artifactType"`
	Config       descriptor        `json:"config"`
	Layers       []descriptor      `json:"layers"`
	Manifests    []descriptor      `json:"manifests"`
	Subject      descriptor        `json:"subject"`
	Annotations  map[string]string `json:"annotations"`

	digest    digest.Digest
	mediaType string
	body      []byte
}

type descriptor struct {
	MediaType   string            `json:"mediaType"`
	Digest      digest.Digest     `json:"digest"`
	Size        int64             `json:"size"`
	Platform    *v1.Platform      `json:"platform"`
	Annotations map[string]string `json:"annotations"`
}

func (m *manifest) isIndex() bool {
	return oci.IsIndexType(m.mediaType)
}

// blobs returns the config and layers of an image, or the entries of an index that are no manifests.
func (m *manifest) blobs() []descriptor {
	if m.isIndex() {
		return slices.DeleteFunc(slices.Clone(m.Manifests), func(d descriptor) bool { return oci.IsManifestType(d.MediaType) })
	}
	return append(slices.Clip(m.Layers), m.Config)
}

// isAttestation reports whether an entry of an index is one of BuildKit's attestations.
func (d descriptor) isAttestation() bool {
	return d.Annotations[attestedDigestAnnotation] != "" || oci.PlatformName(d.Platform) == admin.AttestationPlatform
}

func (d descriptor) size() int64 { return min(max(d.Size, 0), maxDeclaredSize) }

// sizeSet sums the sizes of manifests and blobs, and counts each digest once.
type sizeSet map[digest.Digest]int64

func (s sizeSet) add(m *manifest) sizeSet {
	s[m.digest] = int64(len(m.body))
	for _, blob := range m.blobs() {
		s[blob.Digest] = blob.size()
	}
	return s
}

func (s sizeSet) total() (sum int64) {
	for _, size := range s {
		sum += size
	}
	return sum
}

// reader reads the manifests of one repository for one summary or description.
type reader struct {
	*Inspector
	repo      string
	blobsLeft int      // how many more manifests may be read from blobs
	count     int      // attempts to read a manifest
	warnings  []string // see admin.ImageDetails.Warnings
}

// warn records a warning once, and drops those beyond the first few.
func (r *reader) warn(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); len(r.warnings) < 8 && !slices.Contains(r.warnings, text) {
		r.warnings = append(r.warnings, text)
	}
}

// readManifest returns nil if the repository lacks the manifest, or if it cannot be read.
func (r *reader) readManifest(ctx context.Context, d digest.Digest) *manifest {
	r.count++
	mediaType, size, body, err := r.store.Manifest(r.repo, d)
	if oci.IsManifestUnknown(err) {
		return nil
	}
	m := &manifest{digest: d, mediaType: mediaType}
	switch {
	case err != nil:
		err = errors.New("this node cannot read its metadata")
	case body != nil:
		err = m.decode(body)
	case r.blobsLeft == 0:
		err = errors.New("the image has too many large manifests")
	default:
		r.blobsLeft--
		err = r.readBlob(ctx, d, size, m.decode)
	}
	if err != nil {
		r.warn("the manifest %.19s is not shown, because %v", d, err)
		return nil
	}
	return m
}

// decode leaves fields of the wrong type empty, because a registry accepts a manifest with a malformed
// platform or annotation.
func (m *manifest) decode(body []byte) error {
	m.body = body
	if err := json.Unmarshal(body, m); err != nil && !errors.As(err, new(*json.UnmarshalTypeError)) {
		return errInvalid
	}
	return nil
}

// indexEntry is a manifest that an index lists, directly or through other indexes.
type indexEntry struct {
	descriptor
	manifest *manifest // nil if it could not be read
}

// readEntries returns the first maxPlatforms manifests below root.
func (r *reader) readEntries(ctx context.Context, root *manifest) (entries []indexEntry) {
	if !root.isIndex() {
		return nil
	}
	listed := map[digest.Digest]descriptor{} // oci.Walk drops the annotations of entries
	var loaded *manifest
	load := func(_ context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		loaded = root
		if d != root.digest {
			loaded = r.readManifest(ctx, d)
		}
		if loaded == nil {
			return oci.Manifest{}, nil, oci.ErrManifestUnknown
		}
		var parsed oci.Manifest
		for _, child := range loaded.Manifests {
			listed[child.Digest] = child
			parsed.Children = append(parsed.Children, oci.Descriptor{Digest: child.Digest})
		}
		return parsed, loaded.body, nil
	}
	// The deadline is for blobs only, so the walk continues with the manifests in the metadata.
	for visit, err := range oci.Walk(context.WithoutCancel(ctx), root.digest, load, oci.WalkFilter{}) {
		if err != nil || visit.Digest == root.digest {
			continue
		}
		entries = append(entries, indexEntry{listed[visit.Digest], loaded})
		if len(entries) == maxPlatforms {
			if len(listed) > maxPlatforms {
				r.warn("only the first %d entries of the index are shown and counted", maxPlatforms)
			}
			break
		}
	}
	return entries
}

// isPlatformImage reports whether a client could choose the entry: it is no attestation and no index.
func (e indexEntry) isPlatformImage() bool {
	return !e.isAttestation() && (e.manifest == nil || !e.manifest.isIndex())
}

// totalSize returns the size of root, of its entries and of their blobs.
func totalSize(root *manifest, entries []indexEntry) int64 {
	sizes := sizeSet{}.add(root)
	for _, e := range entries {
		if e.manifest != nil {
			sizes.add(e.manifest)
		}
	}
	return sizes.total()
}
