package samples

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

// memoryRegistry verifies digests, as a real registry does.
type memoryRegistry struct {
	content map[digest.Digest][]byte
	tags    map[string]digest.Digest // by REPOSITORY:TAG
	refusal error                    // the answer to each manifest
}

func newMemoryRegistry() *memoryRegistry {
	return &memoryRegistry{content: map[digest.Digest][]byte{}, tags: map[string]digest.Digest{}}
}

func (r *memoryRegistry) HasTag(_ context.Context, repo, tag string) (bool, error) {
	return r.tags[repo+":"+tag] != "", nil
}

func (r *memoryRegistry) PushBlob(_ context.Context, _ string, d digest.Digest, content io.Reader) error {
	b, err := io.ReadAll(content)
	if err != nil || digest.FromBytes(b) != d {
		return errors.Join(err, fmt.Errorf("the content is not %s", d))
	}
	r.content[d] = b
	return nil
}

func (r *memoryRegistry) PushManifest(ctx context.Context, repo, tag, _ string, d digest.Digest, body []byte) error {
	r.tags[repo+":"+tag] = d
	return errors.Join(r.refusal, r.PushBlob(ctx, repo, d, bytes.NewReader(body)))
}

// A container engine refuses an image whose config does not name the uncompressed layer.
func TestImagesAreValidAndDistinct(t *testing.T) {
	registry := newMemoryRegistry()
	names, err := Push(t.Context(), registry)
	if want := []string{"pos/pay:v1", "pos/pay:v2", "pos/till:v1", "pos/till:v2"}; err != nil || !slices.Equal(names, want) {
		t.Fatalf("pushed %v, %v; want %v", names, err, want)
	}
	layers := map[digest.Digest]bool{}
	for _, name := range names {
		var manifest v1.Manifest
		if err := json.Unmarshal(registry.content[registry.tags[name]], &manifest); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		var config v1.Image
		if err := json.Unmarshal(registry.content[manifest.Config.Digest], &config); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		layer := manifest.Layers[0]
		layers[layer.Digest] = true
		if stored := len(registry.content[layer.Digest]); int64(stored) != layer.Size || stored < programSize {
			t.Errorf("%s: the layer has %d bytes, and its descriptor says %d", name, stored, layer.Size)
		}
		archive, err := gzip.NewReader(bytes.NewReader(registry.content[layer.Digest]))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		diffID, err := digest.FromReader(archive)
		if err != nil || !slices.Equal(config.RootFS.DiffIDs, []digest.Digest{diffID}) {
			t.Errorf("%s: the config names %v, but the layer is %s (%v)", name, config.RootFS.DiffIDs, diffID, err)
		}
	}
	if len(layers) != len(names) {
		t.Errorf("%d images have only %d different layers", len(names), len(layers))
	}
}

// The README and the tour print the digests.
func TestImagesAreReproducible(t *testing.T) {
	first := newMemoryRegistry()
	second := newMemoryRegistry()
	for _, registry := range []*memoryRegistry{first, second} {
		if _, err := Push(t.Context(), registry); err != nil {
			t.Fatal(err)
		}
	}
	if !maps.Equal(first.tags, second.tags) {
		t.Errorf("the first push gave %v, and the second %v", first.tags, second.tags)
	}
}

func TestRefusalNamesTheImage(t *testing.T) {
	registry := newMemoryRegistry()
	registry.refusal = errors.New("tag v1 is immutable")
	_, err := Push(t.Context(), registry)
	if !errors.Is(err, registry.refusal) || !strings.Contains(err.Error(), "pos/pay:v1") {
		t.Errorf("got %v", err)
	}
}
