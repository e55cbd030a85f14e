package imagearchive

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	legacyManifestFile = "manifest.json"
	maxConfigBytes     = 16 << 20
	maxLayers          = 1000 // of one image
)

// legacyImage is an entry of manifest.json. Config and Layers are names of files in the archive.
type legacyImage struct {
	Config   string
	RepoTags []string
	Layers   []string
}

// legacyLayer is a layer's file, which docker writes uncompressed, and crane and others compressed.
type legacyLayer struct {
	blob
	diffID digest.Digest // of the uncompressed layer, from a config
}

// legacyReader reads the older format of docker save.
type legacyReader struct {
	*Contents
	configs map[string]blob
	layers  map[string]*legacyLayer
}

// readLegacy adds the images of manifest.json, except those that readLayout has reported in hasLayers.
func (c *Contents) readLegacy(body []byte, hasLayers map[digest.Digest]bool, naming Naming) error {
	listed, err := decodeList[legacyImage](legacyManifestFile, body)
	if err != nil {
		return err
	}
	var images []legacyImage
	for _, image := range listed {
		switch isWhole, isInLayout := hasLayers[digestInName(image.Config)]; {
		case !isInLayout:
			images = append(images, image)
			c.HasNewDigests = true
		case !isWhole && len(image.Layers) > 0:
			return fmt.Errorf("%w: a manifest lacks its layers, as those of early builds of Docker 25 do; save the image with another version", bundle.ErrDamaged)
		}
	}
	r := &legacyReader{Contents: c, configs: map[string]blob{}, layers: map[string]*legacyLayer{}}
	for _, image := range images {
		if err := r.readConfigAndLocateLayers(image); err != nil {
			return err
		}
	}
	byPosition := func(a, b *legacyLayer) int { return cmp.Compare(a.position, b.position) }
	for _, layer := range slices.SortedFunc(maps.Values(r.layers), byPosition) {
		if err := r.identifyLayer(layer); err != nil {
			return err
		}
	}
	for _, image := range images {
		if err := r.addLegacyImage(image, naming); err != nil {
			return err
		}
	}
	return nil
}

// readConfigAndLocateLayers reads the config of an image, and locates its layers.
func (r *legacyReader) readConfigAndLocateLayers(image legacyImage) error {
	if len(image.Layers) > maxLayers {
		return fmt.Errorf("the image with the config %.200q has more than %d layers", image.Config, maxLayers)
	}
	entry, err := r.statFile(image.Config)
	if err != nil {
		return err
	}
	body, err := bundle.ReadFile(r.archive, image.Config, maxConfigBytes)
	if err != nil {
		return err
	}
	d := digest.FromBytes(body)
	if named := digestInName(image.Config); named != "" && named != d {
		return fmt.Errorf("%w: %.200q does not match its digest", bundle.ErrDamaged, image.Config)
	}
	r.configs[image.Config] = blob{File: bundle.File{Digest: d, Size: entry.Size}, path: image.Config, position: entry.Position}
	var config struct{ RootFS v1.RootFS }
	if err := json.Unmarshal(body, &config); err != nil || len(config.RootFS.DiffIDs) != len(image.Layers) {
		return fmt.Errorf("%w: %.200q is not the config of an image with %d layers", bundle.ErrDamaged, image.Config, len(image.Layers))
	}
	for i, name := range image.Layers {
		diffID, err := oci.ParseDigest(config.RootFS.DiffIDs[i].String())
		if err != nil {
			return fmt.Errorf("%w: %.200q: %v", bundle.ErrDamaged, image.Config, err)
		}
		if known := r.layers[name]; known != nil && known.diffID != diffID {
			return fmt.Errorf("%w: %.200q stands for two different layers", bundle.ErrDamaged, name)
		}
		entry, err := r.statFile(name)
		if err != nil {
			return err
		}
		r.layers[name] = &legacyLayer{blob{File: bundle.File{Size: entry.Size}, path: name, position: entry.Position}, diffID}
	}
	return nil
}

func (r *legacyReader) statFile(name string) (bundle.Entry, error) {
	entry, err := r.archive.Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w: %.200q is missing", bundle.ErrDamaged, name)
	}
	return entry, err
}

// digestInName returns the digest in a name such as HEX.json, sha256:HEX or HEX.tar.gz, or "".
func digestInName(name string) digest.Digest {
	hex, _, _ := strings.Cut(strings.TrimPrefix(path.Base(name), "sha256:"), ".")
	d, _ := oci.ParseDigest("sha256:" + hex)
	return d
}

// identifyLayer sets the media type and digest of a layer. An uncompressed layer is not read, because
// its digest is in the config, and the push verifies it.
func (r *legacyReader) identifyLayer(layer *legacyLayer) error {
	file, err := r.archive.Open(layer.path)
	if err != nil {
		return err
	}
	defer file.Close()
	content := bufio.NewReaderSize(file, 16) // small, so that a compressed archive need not go back
	start, err := content.Peek(10)
	if err != nil && err != io.EOF {
		return err
	}
	switch program := bundle.DetectCompression(start); program {
	case "":
		layer.MediaType, layer.Digest = v1.MediaTypeImageLayer, layer.diffID
		return nil
	case "gzip", "zstd":
		layer.MediaType = v1.MediaTypeImageLayer + "+" + program
	default:
		return fmt.Errorf("the layer %.200q is compressed with %s, which clients of a registry cannot read", layer.path, program)
	}
	if layer.Digest, err = digest.FromReader(content); err != nil {
		return err
	}
	// Programs that write compressed layers name them by their digests. Some use the config's.
	if named := digestInName(layer.path); named != "" && named != layer.Digest && named != layer.diffID {
		return fmt.Errorf("%w: %.200q does not match its digest", bundle.ErrDamaged, layer.path)
	}
	return nil
}

// addLegacyImage makes the manifest of an image, and adds the image under each of its names.
func (r *legacyReader) addLegacyImage(legacy legacyImage, naming Naming) error {
	config := r.configs[legacy.Config]
	manifest := v1.Manifest{
		Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: oci.TypeImage, Layers: []oci.Descriptor{},
		Config: oci.Descriptor{MediaType: v1.MediaTypeImageConfig, Digest: config.Digest, Size: config.Size},
	}
	blobs := []blob{config}
	for _, name := range legacy.Layers {
		layer := r.layers[name]
		blobs = append(blobs, layer.blob)
		manifest.Layers = append(manifest.Layers, oci.Descriptor{MediaType: layer.MediaType, Digest: layer.Digest, Size: layer.Size})
	}
	body, err := json.Marshal(manifest)
	if err != nil {
		return err
	}
	parsed, err := oci.ParseManifest(oci.TypeImage, digest.FromBytes(body), body)
	if err != nil {
		return err
	}
	if len(legacy.RepoTags) == 0 { // saved by its ID
		legacy.RepoTags = []string{""}
	}
	for _, name := range legacy.RepoTags {
		image := Image{Digest: parsed.Digest, manifests: []bundle.Manifest{{Manifest: parsed, Body: body}}, blobs: blobs}
		if image.Repo, image.Tag, err = naming.resolve(splitName(name)); err != nil {
			return err
		}
		if err := r.addImage(image); err != nil {
			return err
		}
	}
	return nil
}
