package bundle

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Manifest is a parsed manifest with its bytes.
type Manifest struct {
	oci.Manifest
	Body []byte
}

// ManifestSource supplies the manifests of images: a mesh during an export, and a Bundle afterwards.
type ManifestSource interface {
	// LoadManifest returns oci.ErrManifestUnknown if there is no such manifest.
	LoadManifest(ctx context.Context, repo string, d digest.Digest) (Manifest, error)
	ListReferrers(ctx context.Context, repo string, subject digest.Digest) ([]digest.Digest, error)
}

// Content lists the data that one entry of a site list needs: the image for the entry's platforms, and the
// selected referrers of its manifests.
type Content struct {
	// Manifests ends with the entry's own manifest. If they are stored in this order, a repository
	// that has the last one has them all.
	Manifests []Manifest
	Blobs     []oci.Descriptor // may repeat
	// Optional are the non-distributable layers, without which the image is still complete.
	Optional []oci.Descriptor

	LacksPlatforms bool     // the entry is an index that has images only for other platforms
	Missing        []string // the selected platforms that the index lists and the source lacks
}

// CollectContent returns the content of an image. A child that source lacks is left out, because an
// index may list manifests that were never pushed.
func CollectContent(ctx context.Context, source ManifestSource, image sitelist.Image) (c Content, _ error) {
	filter := oci.WalkFilter{Platforms: image.ParsePlatforms()}
	loaded := map[digest.Digest]Manifest{}
	load := func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		m, err := source.LoadManifest(ctx, image.Repo, d)
		loaded[d] = m
		return m.Manifest, m.Body, err
	}
	hasNoBlob := func(oci.Descriptor) error { return oci.ErrBlobUnknown } // so the check lists all that a pull needs
	seen := map[digest.Digest]bool{}
	for roots := []digest.Digest{image.Digest}; len(roots) > 0; roots = roots[1:] {
		parts, err := oci.Check(oci.Walk(ctx, roots[0], load, filter), hasNoBlob)
		if err != nil {
			return c, fmt.Errorf("%s: %w", image.Name(), err)
		}
		manifests := parts.Present(oci.PartManifest)
		if len(parts.Parts) == 0 { // the tag still needs its index
			manifests = roots[:1]
			c.LacksPlatforms = true
		}
		if roots[0] == image.Digest {
			for _, child := range parts.MissingImages() {
				c.Missing = append(c.Missing, cmp.Or(oci.PlatformName(child.Platform), child.Digest.String()))
			}
		}
		if slices.ContainsFunc(manifests, func(d digest.Digest) bool { return !seen[d] }) {
			c.Blobs, c.Optional = append(c.Blobs, parts.MissingBlobs()...), append(c.Optional, parts.Missing(oci.PartForeignLayer)...)
		}
		for _, d := range manifests {
			if seen[d] {
				continue
			}
			seen[d] = true
			if len(seen) > oci.MaxWalkManifests {
				return c, oci.ErrUnsupported.Because("%s has more than %d manifests and referrers", image.Name(), oci.MaxWalkManifests)
			}
			referrers, err := source.ListReferrers(ctx, image.Repo, d)
			if err != nil {
				return c, fmt.Errorf("%s: %w", image.Name(), err)
			}
			referrers = slices.DeleteFunc(slices.Clone(referrers), func(d digest.Digest) bool { return !image.SelectsReferrer(d) })
			c.Manifests = append(c.Manifests, loaded[d])
			roots = append(roots, referrers...)
		}
		filter = oci.WalkFilter{} // referrers are taken whole
	}
	slices.Reverse(c.Manifests)
	return c, nil
}

// dropIfBlocked removes the image's own blobs if list blocks it or one of its selected platforms, and returns that
// block. The manifests stay, because readers need them for every entry of the list.
func (c *Content) dropIfBlocked(list sitelist.List) (block sitelist.Block, isBlocked bool) {
	blocks := list.Directed().Blocks
	isAttachment := func(m Manifest) bool { return m.Subject != nil && m.Digest != c.Manifests[len(c.Manifests)-1].Digest }
	i := slices.IndexFunc(blocks, func(b sitelist.Block) bool {
		return slices.ContainsFunc(c.Manifests, func(m Manifest) bool {
			return !isAttachment(m) && (m.Digest == b.Digest || slices.Contains(b.Parts, m.Digest))
		})
	})
	if i < 0 {
		return block, false
	}
	c.Blobs = nil
	c.Optional = nil
	for _, m := range c.Manifests {
		if isAttachment(m) {
			c.Blobs = append(c.Blobs, m.Blobs...)
		}
	}
	return blocks[i], true
}

// LoadManifest implements ManifestSource.
func (b *Bundle) LoadManifest(_ context.Context, _ string, d digest.Digest) (Manifest, error) {
	m, ok := b.manifests[d]
	if !ok {
		return m, oci.ErrManifestUnknown.Because("the bundle lacks the manifest %.160s", d)
	}
	return m, nil
}

// ListReferrers implements ManifestSource.
func (b *Bundle) ListReferrers(_ context.Context, repo string, subject digest.Digest) ([]digest.Digest, error) {
	return b.referrers[subjectKey{repo, subject}], nil
}

type subjectKey struct {
	repo    string
	subject digest.Digest
}

// AssumedBlobs returns the blobs that the images need and the bundle does not supply.
func (b *Bundle) AssumedBlobs(ctx context.Context) (assumed []File, _ error) {
	seen := make(map[digest.Digest]bool, len(b.Blobs))
	for _, blob := range b.SuppliedBlobs() {
		seen[blob.Digest] = true
	}
	for _, image := range b.List.Images {
		content, err := CollectContent(ctx, b, image)
		if err != nil {
			return nil, err
		}
		content.dropIfBlocked(b.List)
		for _, blob := range content.Blobs {
			if !seen[blob.Digest] {
				seen[blob.Digest] = true
				assumed = append(assumed, File{Digest: blob.Digest, Size: min(blob.Size, maxBlobBytes)})
			}
		}
	}
	return assumed, nil
}

// FindExternalLayers returns the non-distributable layers of each image that are neither in the bundle nor in atSite.
func (b *Bundle) FindExternalLayers(ctx context.Context, atSite []digest.Digest) (map[sitelist.Name][]digest.Digest, error) {
	isAvailable := map[digest.Digest]bool{}
	for _, d := range atSite {
		isAvailable[d] = true
	}
	for _, blob := range b.SuppliedBlobs() {
		isAvailable[blob.Digest] = true
	}
	external := map[sitelist.Name][]digest.Digest{}
	for _, image := range b.List.Images {
		content, err := CollectContent(ctx, b, image)
		if err != nil {
			return nil, err
		}
		content.dropIfBlocked(b.List)
		for _, layer := range content.Optional {
			if !isAvailable[layer.Digest] {
				external[image.Name()] = append(external[image.Name()], layer.Digest)
			}
		}
	}
	return external, nil
}

// FindImageOf returns the name of the first image that needs a blob of SuppliedBlobs, or "" if none does.
func (b *Bundle) FindImageOf(ctx context.Context, blob digest.Digest) string {
	ctx = context.WithoutCancel(ctx) // the name is for errors, among them that of ctx
	for _, image := range b.List.Images {
		content, _ := CollectContent(ctx, b, image) // an image that cannot be read names no blob
		content.dropIfBlocked(b.List)
		switch {
		case !slices.ContainsFunc(slices.Concat(content.Blobs, content.Optional), func(d oci.Descriptor) bool { return d.Digest == blob }):
		case image.Tag == sitelist.DigestTag(image.Digest):
			return image.Repo + "@" + image.Digest.String()
		default:
			return image.Name().String()
		}
	}
	return ""
}
