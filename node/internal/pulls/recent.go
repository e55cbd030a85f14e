package pulls

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	// maxRecentImages is how many images a Recent remembers. A node rarely serves more pulls at once.
	maxRecentImages = 256
	// recentImageTTL is how long after its manifest a client may still request the layers of an image.
	recentImageTTL = time.Hour
)

// ManifestReader is the part of metadata.Catalog that a Recent uses.
type ManifestReader interface {
	ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error)
}

// Recent remembers the manifests that this node served last, because a request for a blob does not name its image. It
// is safe for concurrent use.
type Recent struct {
	catalog ManifestReader

	mu     sync.Mutex
	served []servedImage // the latest first
}

type servedImage struct {
	oci.ImageID
	at time.Time
}

// NewRecent returns a Recent that knows no pull.
func NewRecent(catalog ManifestReader) *Recent { return &Recent{catalog: catalog} }

// Note notes that a client has asked for a manifest. For an image that it remembers, it does not allocate.
func (r *Recent) Note(repo string, d digest.Digest) {
	r.mu.Lock()
	defer r.mu.Unlock()
	image := oci.ImageID{Repository: repo, Digest: d}
	i := slices.IndexFunc(r.served, func(s servedImage) bool { return s.ImageID == image })
	if i < 0 {
		// Copies do not keep the request alive.
		image = oci.ImageID{Repository: strings.Clone(repo), Digest: digest.Digest(strings.Clone(d.String()))}
		i = min(len(r.served), maxRecentImages-1)
		r.served = append(r.served[:i], servedImage{ImageID: image})
	}
	image = r.served[i].ImageID
	copy(r.served[1:], r.served[:i])
	r.served[0] = servedImage{image, time.Now()}
}

// FindPulled returns the image that a client is probably pulling when it requests a blob of repo: of those that have
// the blob, the one that was served last. It returns "" if there is none.
func (r *Recent) FindPulled(repo string, hasBlob func(image digest.Digest) bool) digest.Digest {
	served := r.listServed(repo)
	if i := slices.IndexFunc(served, hasBlob); i >= 0 {
		return served[i]
	}
	return ""
}

// listServed returns the recent images of repo, the latest first.
func (r *Recent) listServed(repo string) (images []digest.Digest) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.served {
		if s.Repository == repo && time.Since(s.at) <= recentImageTTL {
			images = append(images, s.Digest)
		}
	}
	return images
}

// FindImage is FindPulled for a layer, and returns the manifest. An image's config is no layer, because tools that only
// inspect an image read it too.
func (r *Recent) FindImage(repo string, layer digest.Digest) (image oci.Manifest, isKnown bool) {
	hasLayer := func(d digest.Digest) bool {
		stored, err := r.catalog.ManifestHere(repo, d)
		if err != nil {
			return false
		}
		image, err = oci.ParseManifest(stored.MediaType, stored.Digest, stored.Body) // fails if the body is too large for the metadata
		return err == nil && slices.IndexFunc(image.Blobs, func(b oci.Descriptor) bool { return b.Digest == layer }) > 0
	}
	if r.FindPulled(repo, hasLayer) == "" {
		return oci.Manifest{}, false
	}
	return image, true
}
