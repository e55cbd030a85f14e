//go:build linux && amd64

package promises

import (
	"compress/gzip"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/test/flushedgzip"
)

const (
	foreignLayerType = "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip"
	signatureType    = "application/vnd.dev.cosign.artifact.sig.v1+json"
	// largeSize keeps a layer in one zone for some seconds after its push.
	largeSize = 6 * zoneRate
	// mediumSize lets ranged reads meet a layer that is partly downloaded.
	mediumSize = zoneRate + 4321
)

// blob is a layer, a config or the bytes of a manifest.
type blob struct {
	v1.Descriptor
	body []byte
}

// image is a manifest with all that it refers to.
type image struct {
	blob
	blobs    []blob
	children []image
	subject  digest.Digest // set for a referrer

	hasLargeSignatures bool
}

func newBlob(mediaType string, body []byte) blob {
	return blob{v1.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(body), Size: int64(len(body))}, body}
}

func encodeBlob[T v1.Manifest | v1.Index | v1.Image](mediaType string, value T) blob {
	body, _ := json.Marshal(value) // these types always encode
	return newBlob(mediaType, body)
}

func buildLayer(seed string, size int) blob {
	body := make([]byte, size)
	_, _ = rand.NewChaCha8(sha256.Sum256([]byte(seed))).Read(body)
	return newBlob(v1.MediaTypeImageLayerGzip, body)
}

// buildPadding returns text that still has largeSize bytes when a link compresses it.
func buildPadding(seed string) string {
	return base64.StdEncoding.EncodeToString(buildLayer(seed+" padding", largeSize).body)
}

// compressFlushed returns a gzip layer with the parts in hexadecimal. No known encoder reproduces the flush after each.
func compressFlushed(parts ...[]byte) blob {
	var texts [][]byte
	for _, part := range parts {
		texts = append(texts, hex.AppendEncode(nil, part))
	}
	return newBlob(v1.MediaTypeImageLayerGzip, flushedgzip.Compress(gzip.DefaultCompression, texts...))
}

// buildImage returns the image of a name such as "index-3". The kinds are "plain", "medium", "large" and "foreign" (with a
// non-distributable layer) for amd64, and "index" for amd64 and arm64. All images share their first layer,
// except those of the kind "layered", which has two medium ones below its top.
// The top layers of the kind "similar" differ only in their first bytes, and so do those of "flushed", which are gzip.
// In the kinds "largeconfig", "largemanifest", "largeforeign" and "largeindex" (for the arm64 layer), a hold stops only that part.
func buildImage(name string) image {
	kind, _, _ := strings.Cut(name, "-")
	top := buildLayer(name, 600)
	switch kind {
	case "medium":
		top = buildLayer(name, mediumSize)
	case "similar":
		top = newBlob(top.MediaType, append(top.body, buildLayer(kind, 300<<10).body...))
	case "flushed":
		top = compressFlushed(top.body, buildLayer(kind, 300<<10).body)
	case "layered":
		config := encodeBlob(v1.MediaTypeImageConfig, v1.Image{Author: name})
		return buildManifest(v1.Manifest{}, config, buildLayer("system", mediumSize), buildLayer(name+" libraries", mediumSize), top)
	case "large":
		top = buildLayer(name, largeSize)
	case "foreign":
		top.MediaType = foreignLayerType
	case "largeforeign":
		top = newBlob(foreignLayerType, buildLayer(name, largeSize).body)
	case "largeconfig":
		name += buildPadding(name)
	case "largemanifest":
		small := buildPlatform(name, "amd64", top)
		padded := v1.Manifest{Annotations: map[string]string{"padding": buildPadding(name)}}
		return buildManifest(padded, small.blobs[0], small.blobs[1:]...)
	case "rebuilt": // another index for the platforms of "index-N"
		children := buildImage(strings.Replace(name, kind, "index", 1)).children
		index := v1.Index{MediaType: v1.MediaTypeImageIndex, Manifests: []v1.Descriptor{children[1].Descriptor, children[0].Descriptor}}
		index.SchemaVersion = 2
		return image{blob: encodeBlob(index.MediaType, index), children: children}
	case "index", "largeindex":
		size := 600
		if kind == "largeindex" {
			size = largeSize
		}
		children := []image{buildPlatform(name, "amd64", top), buildPlatform(name, "arm64", buildLayer(name+" arm64", size))}
		index := v1.Index{MediaType: v1.MediaTypeImageIndex, Manifests: []v1.Descriptor{children[0].Descriptor, children[1].Descriptor}}
		index.SchemaVersion = 2
		return image{blob: encodeBlob(index.MediaType, index), children: children}
	}
	return buildPlatform(name, "amd64", top)
}

func buildPlatform(name, architecture string, top blob) image {
	platform := v1.Platform{OS: "linux", Architecture: architecture}
	i := buildManifest(v1.Manifest{}, encodeBlob(v1.MediaTypeImageConfig, v1.Image{Author: name, Platform: platform}), buildLayer("base", 900), top)
	i.Platform = &platform
	return i
}

func buildManifest(m v1.Manifest, config blob, layers ...blob) image {
	m.SchemaVersion, m.MediaType, m.Config = 2, v1.MediaTypeImageManifest, config.Descriptor
	for _, layer := range layers {
		m.Layers = append(m.Layers, layer.Descriptor)
	}
	return image{blob: encodeBlob(m.MediaType, m), blobs: append([]blob{config}, layers...)}
}

// buildSignature returns a referrer of subject, or a signature with its cosign tag.
func buildSignature(subject image, isReferrer bool) (signature image, tag string) {
	payload := newBlob("application/vnd.dev.cosign.simplesigning.v1+json", fmt.Append(nil, subject.Digest, isReferrer))
	if subject.hasLargeSignatures {
		payload = newBlob(payload.MediaType, buildLayer(string(payload.body), largeSize).body)
	}
	if !isReferrer {
		return buildManifest(v1.Manifest{}, encodeBlob(v1.MediaTypeImageConfig, v1.Image{}), payload), digestTag(subject.Digest) + ".sig"
	}
	subject.Platform = nil
	signature = buildManifest(v1.Manifest{ArtifactType: signatureType, Subject: &subject.Descriptor}, newBlob(v1.MediaTypeEmptyJSON, []byte("{}")), payload)
	signature.subject = subject.Digest
	return signature, ""
}

func digestTag(d digest.Digest) string { return "sha256-" + d.Encoded() }

// lastPlatform returns the arm64 image of an index, and any other image itself.
func (i image) lastPlatform() image {
	if len(i.children) > 0 {
		return i.children[len(i.children)-1]
	}
	return i
}

// listBlobs returns the configs and layers of all platforms.
func (i image) listBlobs() []blob {
	blobs := slices.Clone(i.blobs)
	for _, child := range i.children {
		blobs = append(blobs, child.listBlobs()...)
	}
	return blobs
}

// topLayer returns a layer that no other image has.
func (i image) topLayer() blob {
	blobs := i.lastPlatform().blobs
	return blobs[len(blobs)-1]
}

// requiredBlob returns a blob that no other image has, and without which the image is not whole.
func (i image) requiredBlob() blob {
	if i.topLayer().MediaType == foreignLayerType {
		return i.blobs[0]
	}
	return i.topLayer()
}

func (i image) contains(d digest.Digest) bool {
	return i.Digest == d || slices.ContainsFunc(i.blobs, func(b blob) bool { return b.Digest == d }) ||
		slices.ContainsFunc(i.children, func(child image) bool { return child.contains(d) })
}
