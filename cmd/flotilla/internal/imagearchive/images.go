package imagearchive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/bundle"
)

const (
	maxImages = 10_000
	// maxParts bounds the manifests and blobs of all images together, counted once for each image.
	maxParts = 1_000_000
)

// Image is an image of an archive, with the name that it gets.
type Image struct {
	Repo   string        `json:"repo"`
	Tag    string        `json:"tag,omitempty"` // empty for an image that is pushed by digest, such as a referrer
	Digest digest.Digest `json:"digest"`
	// Omitted names the platforms that the image's index lists, and the archive does not hold.
	Omitted []string `json:"omitted,omitempty"`
	// IsTagKept says that Push has left the tag of an attachment at another manifest.
	IsTagKept bool `json:"tagKept,omitempty"`
	// Warning is set by Push if the tag of an attachment named another manifest, or may have.
	Warning string `json:"warning,omitempty"`

	manifests []bundle.Manifest // children first
	blobs     []blob
}

// Name returns REPO:TAG, or REPO@DIGEST for an image without a tag.
func (i Image) Name() string {
	if i.Tag == "" {
		return i.Repo + "@" + i.Digest.String()
	}
	return i.Repo + ":" + i.Tag
}

// ListExternalLayers returns the image's non-distributable layers that the archive lacks.
func (i Image) ListExternalLayers() (layers []digest.Digest) {
	isSeen := map[digest.Digest]bool{}
	for _, b := range i.blobs {
		isSeen[b.Digest] = true
	}
	for _, m := range i.manifests {
		for _, layer := range m.Optional {
			if !isSeen[layer.Digest] {
				isSeen[layer.Digest] = true
				layers = append(layers, layer.Digest)
			}
		}
	}
	return layers
}

func (i Image) rootManifest() bundle.Manifest { return i.manifests[len(i.manifests)-1] }

// blob is a config or a layer in an archive.
type blob struct {
	bundle.File
	path     string // empty for a blob of an OCI layout, which is found by its digest
	position int64
}

// Contents lists the content of an archive.
type Contents struct {
	Images []Image
	// HasNewDigests is true if an image is only in the older format of docker save, so that its manifest is made here.
	HasNewDigests bool

	archive  bundle.Archive
	parts    int
	hasKinds bool // index.json comes from Hauler or cosign save, and so lists every image
}

// Read finds the images of an archive, which must allow reading its files in any order.
func Read(ctx context.Context, archive bundle.Archive, naming Naming) (*Contents, error) {
	c := &Contents{archive: archive}
	// docker save writes both lists. Only index.json keeps the digests, but some versions leave images out of it.
	var hasLayers map[digest.Digest]bool
	index, err := bundle.ReadFile(archive, haulerIndexFile, maxListBytes)
	if errors.Is(err, fs.ErrNotExist) {
		index, err = bundle.ReadFile(archive, bundle.IndexFile, maxListBytes)
	}
	if err == nil {
		hasLayers, err = c.readLayout(ctx, index, naming)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if err == nil && c.hasKinds { // hauler store save leaves a manifest.json behind, which later changes do not update
		return c, c.sortAndCheckNames()
	}
	legacy, err := bundle.ReadFile(archive, legacyManifestFile, maxListBytes)
	switch {
	case err == nil:
		err = c.readLegacy(legacy, hasLayers, naming)
	case errors.Is(err, fs.ErrNotExist) && index == nil:
		err = errors.New("the archive has neither index.json nor manifest.json, so it holds no images; it may come from docker export, where docker save is needed")
	case errors.Is(err, fs.ErrNotExist):
		err = nil
	}
	if err != nil {
		return nil, err
	}
	if len(c.Images) == 0 {
		return nil, errors.New("the archive holds no images")
	}
	return c, c.sortAndCheckNames()
}

func (c *Contents) addImage(image Image) error {
	c.parts += len(image.manifests) + len(image.blobs)
	if c.parts > maxParts || len(c.Images) == maxImages {
		return fmt.Errorf("the archive has more than %d images, or more than %d manifests and layers", maxImages, maxParts)
	}
	c.Images = append(c.Images, image)
	return nil
}

func (c *Contents) sortAndCheckNames() error {
	slices.SortFunc(c.Images, func(a, b Image) int {
		return cmp.Or(cmp.Compare(a.Repo, b.Repo), cmp.Compare(a.Tag, b.Tag), cmp.Compare(a.Digest, b.Digest))
	})
	c.Images = slices.CompactFunc(c.Images, func(a, b Image) bool { return a.Name() == b.Name() && a.Digest == b.Digest })
	for i := 1; i < len(c.Images); i++ {
		if name := c.Images[i].Name(); name == c.Images[i-1].Name() {
			return fmt.Errorf("two different images of the archive would be called %s; check --repo, --tag and --keep-host", name)
		}
	}
	return nil
}
