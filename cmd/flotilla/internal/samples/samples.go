// Package samples generates the images of `flotilla dev --samples`: two services in two versions. They
// cannot be run. Their content is random, so it does not compress, and the same in every process.
//
// The second version of a service changes a small part of one file. Its layer has another digest, so
// a registry without deltas would send all of it again.
package samples

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/stablegzip"
)

const (
	// programSize is far above the 256 KiB below which a layer always crosses in full.
	programSize = 2 << 20
	// patchSize is how many new bytes each later version inserts into the program.
	patchSize = 48 << 10
	versions  = 2
)

// Registry is the mesh that gets the samples.
type Registry interface {
	HasTag(ctx context.Context, repo, tag string) (bool, error)
	PushBlob(ctx context.Context, repo string, d digest.Digest, content io.Reader) error
	PushManifest(ctx context.Context, repo, tag, mediaType string, d digest.Digest, body []byte) error
}

// image is one version of a service, with one layer.
type image struct {
	repo, tag               string
	manifest, config, layer []byte
}

// Push stores the sample images that registry lacks, and returns the names of all samples as REPOSITORY:TAG.
// An existing tag stays as it is, because the user may have moved it, or blocked its image.
func Push(ctx context.Context, registry Registry) (names []string, _ error) {
	for _, repo := range []string{"pos/pay", "pos/till"} {
		for version := 1; version <= versions; version++ {
			img, err := buildImage(repo, version)
			if err != nil {
				return nil, fmt.Errorf("generating version %d of %s: %w", version, repo, err)
			}
			name := img.repo + ":" + img.tag
			if err := img.pushIfMissing(ctx, registry); err != nil {
				return nil, fmt.Errorf("pushing %s: %w", name, err)
			}
			names = append(names, name)
		}
	}
	return names, nil
}

func (img image) pushIfMissing(ctx context.Context, registry Registry) error {
	exists, err := registry.HasTag(ctx, img.repo, img.tag)
	if err != nil {
		return err
	}
	if exists {
		return nil
	}
	for _, blob := range [][]byte{img.config, img.layer} {
		if err := registry.PushBlob(ctx, img.repo, digest.FromBytes(blob), bytes.NewReader(blob)); err != nil {
			return err
		}
	}
	return registry.PushManifest(ctx, img.repo, img.tag, v1.MediaTypeImageManifest, digest.FromBytes(img.manifest), img.manifest)
}

func buildImage(repo string, version int) (image, error) {
	img := image{repo: repo, tag: fmt.Sprintf("v%d", version)}
	created := time.Date(2026, time.January, version, 0, 0, 0, 0, time.UTC)
	archive, err := packFiles(created, []file{
		{"program", generateProgram(repo, version)},
		{"version", []byte(repo + " " + img.tag + "\n")},
	})
	if err != nil {
		return img, err
	}
	img.layer, err = compress(archive)
	if err != nil {
		return img, err
	}
	img.config, err = json.Marshal(v1.Image{
		Created:  &created,
		Platform: v1.Platform{OS: "linux", Architecture: "amd64"},
		Config: v1.ImageConfig{Labels: map[string]string{
			v1.AnnotationVersion:     img.tag,
			v1.AnnotationDescription: "A sample of flotilla dev, which cannot be run",
		}},
		RootFS: v1.RootFS{Type: "layers", DiffIDs: []digest.Digest{digest.FromBytes(archive)}},
	})
	if err != nil {
		return img, err
	}
	img.manifest, err = json.Marshal(v1.Manifest{
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: v1.MediaTypeImageManifest,
		Config:    describeBlob(v1.MediaTypeImageConfig, img.config),
		Layers:    []v1.Descriptor{describeBlob(v1.MediaTypeImageLayerGzip, img.layer)},
	})
	return img, err
}

func describeBlob(mediaType string, content []byte) v1.Descriptor {
	return v1.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(content), Size: int64(len(content))}
}

// generateProgram returns the large file of a service. Each version inserts its patch in the middle,
// which shifts the second half as a real rebuild does.
func generateProgram(repo string, version int) []byte {
	random := rand.NewChaCha8(sha256.Sum256([]byte(repo)))
	stream := make([]byte, programSize+(version-1)*patchSize)
	_, _ = random.Read(stream) // it never fails
	original := stream[:programSize]
	patches := stream[programSize:]
	return bytes.Join([][]byte{original[:programSize/2], patches, original[programSize/2:]}, nil)
}

type file struct {
	name    string
	content []byte
}

// packFiles returns a tar archive of files.
func packFiles(modified time.Time, files []file) ([]byte, error) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, f := range files {
		if err := w.WriteHeader(&tar.Header{Name: f.name, Mode: 0o644, Size: int64(len(f.content)), ModTime: modified}); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.content); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return archive.Bytes(), err
}

// compress uses the encoder and level of docker, which the receiver of a delta can reproduce. The digests are the
// same in every build.
func compress(archive []byte) ([]byte, error) {
	var layer bytes.Buffer
	w := stablegzip.NewWriter(&layer)
	_, err := w.Write(archive)
	err = errors.Join(err, w.Close())
	return layer.Bytes(), err
}
