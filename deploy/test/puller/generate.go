package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

// percentagesOfShape has the layers of each named shape, bottom first. A zero is a step of the build that adds one small file.
var percentagesOfShape = map[string][]int64{
	"real":   {14, 0, 7, 18, 0, 0, 52, 0, 0, 0, 8, 1, 0, 0},
	"update": {18, 17, 17, 17, 17, 2, 2, 2, 2, 2, 2, 2},
}

// splitIntoLayers divides an image's bytes by a shape, which is a name or a number of equal layers.
func splitIntoLayers(total int64, shape string) ([]int64, error) {
	if percentages, isNamed := percentagesOfShape[shape]; isNamed {
		sizes := make([]int64, len(percentages))
		for i, percentage := range percentages {
			sizes[i] = total * percentage / 100
		}
		return sizes, nil
	}
	count, err := strconv.Atoi(shape)
	if err != nil || count < 1 {
		return nil, fmt.Errorf(`shape %q is not "real", "update" or a number of layers`, shape)
	}
	return slices.Repeat([]int64{total / int64(count)}, count), nil
}

// payload is a blob or a manifest with its bytes.
type payload struct {
	descriptor v1.Descriptor
	body       []byte
}

func newPayload(mediaType string, body []byte) payload {
	return payload{v1.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(body), Size: int64(len(body))}, body}
}

func encodePayload[T v1.Image | v1.Manifest | v1.Index](mediaType string, document T) (payload, error) {
	body, err := json.Marshal(document)
	return newPayload(mediaType, body), err
}

// randomImage is an image that no registry has seen, and that a container runtime can unpack.
type randomImage struct {
	blobs     []payload
	manifests []payload // the last manifest gets the tag
	base      payload   // the manifest of the bottom layers, if they were asked for
}

// generateRandomImage returns an image with layers of these sizes for each architecture, above the shared ones.
// Several architectures get an index.
func generateRandomImage(shared []layer, sizes []int64, baseLayers int, architectures []string) (*randomImage, error) {
	img := &randomImage{}
	for _, architecture := range architectures {
		layers := slices.Clone(shared)
		for _, size := range sizes {
			generated, err := generateLayer(size)
			if err != nil {
				return nil, err
			}
			layers = append(layers, generated)
		}
		if err := img.addPlatform(layers, baseLayers, v1.Platform{OS: "linux", Architecture: architecture}); err != nil {
			return nil, err
		}
	}
	if len(architectures) == 1 {
		return img, nil
	}
	index := v1.Index{Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: v1.MediaTypeImageIndex}
	for _, manifest := range img.manifests {
		index.Manifests = append(index.Manifests, manifest.descriptor)
	}
	encoded, err := encodePayload(index.MediaType, index)
	if err != nil {
		return nil, err
	}
	img.manifests = append(img.manifests, encoded)
	return img, nil
}

func (img *randomImage) addPlatform(layers []layer, baseLayers int, platform v1.Platform) error {
	m := v1.Manifest{Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: v1.MediaTypeImageManifest}
	rootFS := v1.RootFS{Type: "layers"}
	for _, l := range layers {
		img.blobs = append(img.blobs, l.payload)
		m.Layers = append(m.Layers, l.descriptor)
		rootFS.DiffIDs = append(rootFS.DiffIDs, l.diffID)
		if len(m.Layers) != baseLayers {
			continue
		}
		var err error
		img.base, err = img.addConfig(m, v1.Image{Platform: platform, RootFS: rootFS})
		if err != nil {
			return err
		}
	}
	manifest, err := img.addConfig(m, v1.Image{Platform: platform, RootFS: rootFS})
	if err != nil {
		return err
	}
	manifest.descriptor.Platform = &platform
	img.manifests = append(img.manifests, manifest)
	return nil
}

// addConfig adds the config to the blobs, and returns m with it.
func (img *randomImage) addConfig(m v1.Manifest, config v1.Image) (payload, error) {
	blob, err := encodePayload(v1.MediaTypeImageConfig, config)
	if err != nil {
		return payload{}, err
	}
	img.blobs = append(img.blobs, blob)
	m.Config = blob.descriptor
	return encodePayload(m.MediaType, m)
}

type layer struct {
	payload
	diffID digest.Digest // of the uncompressed stream
}

// generateLayer returns a layer of about size bytes, but at least 2 KiB.
func generateLayer(size int64) (layer, error) {
	const tarBlock = 512
	const tarOverhead = 3 * tarBlock // one header and the end marker
	header := &tar.Header{Name: rand.Text(), Mode: 0o644, Size: max(size-tarOverhead, tarBlock)}
	var stored bytes.Buffer
	compressor, err := gzip.NewWriterLevel(&stored, gzip.NoCompression)
	if err != nil {
		return layer{}, err
	}
	diffID := digest.Canonical.Digester()
	archive := tar.NewWriter(io.MultiWriter(compressor, diffID.Hash()))
	if err := archive.WriteHeader(header); err != nil {
		return layer{}, err
	}
	_, err = io.CopyN(archive, rand.Reader, header.Size)
	err = errors.Join(err, archive.Close(), compressor.Close())
	return layer{newPayload(v1.MediaTypeImageLayerGzip, stored.Bytes()), diffID.Digest()}, err
}
