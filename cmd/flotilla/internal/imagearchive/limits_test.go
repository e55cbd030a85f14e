package imagearchive

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func checkMessage(t *testing.T, err error, want string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestLimitsOfFileSizes(t *testing.T) {
	for name, limit := range map[string]int64{bundle.IndexFile: maxListBytes, legacyManifestFile: maxListBytes, "config.json": maxConfigBytes} {
		root, err := os.OpenRoot(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		defer root.Close()
		if err := root.WriteFile(legacyManifestFile, []byte(toJSON([]legacyImage{{Config: "config.json"}})), 0o600); err != nil {
			t.Fatal(err)
		}
		f, err := root.Create(name)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(f.Truncate(limit+1), f.Close()); err != nil {
			t.Fatal(err)
		}
		_, err = Read(t.Context(), bundle.OpenFolder(root), Naming{})
		checkMessage(t, err, fmt.Sprintf("%q is larger than 16777216 bytes", name))
	}
}

func TestLimitsOfAnImage(t *testing.T) {
	layout := files{}
	image := layout.addImage("one", nil)
	image.Size = oci.MaxManifest + 1
	layout[bundle.IndexFile] = indexOf(named(image, "app:v1", ""))
	if _, _, err := push(bytes.NewReader(layout.toTar()), Naming{}); !errors.Is(err, oci.ErrManifestTooLarge) {
		t.Errorf("a manifest that is too large: %v", err)
	}
	legacy := files{legacyManifestFile: toJSON([]legacyImage{{Config: "config.json", Layers: make([]string, maxLayers+1)}})}
	_, _, err := push(bytes.NewReader(legacy.toTar()), Naming{})
	checkMessage(t, err, "more than 1000 layers")
}

// TestLimitsOfAllImages starts each total near its limit, and adds an image with one manifest and two blobs.
func TestLimitsOfAllImages(t *testing.T) {
	f := files{}
	image := f.addImage("one", nil)
	archive, err := bundle.OpenTar(bytes.NewReader(f.toTar()))
	if err != nil {
		t.Fatal(err)
	}
	for want, fill := range map[string]func(r *layoutReader, excess int){
		"take more than 128 MiB":      func(r *layoutReader, n int) { r.manifestBytes = bundle.MaxManifestBytes - image.Size + int64(n) },
		"more than 1000000 manifests": func(r *layoutReader, n int) { r.parts = maxParts - 3 + n },
		"more than 10000 images":      func(r *layoutReader, n int) { r.Images = make([]Image, maxImages-1+n) },
	} {
		addImage := func(excess int) error {
			r := &layoutReader{
				Contents: &Contents{archive: archive}, sizes: map[digest.Digest]int64{image.Digest: image.Size},
				manifests: map[digest.Digest]bundle.Manifest{}, reposOf: map[digest.Digest][]string{},
			}
			fill(r, excess)
			return r.addImageTree(t.Context(), Image{Repo: "app", Tag: "v1", Digest: image.Digest})
		}
		if err := addImage(0); err != nil {
			t.Errorf("at the limit: %v", err)
		}
		checkMessage(t, addImage(1), want)
	}
}

func TestAnImageAtItsLimitsIsNotTooLarge(t *testing.T) {
	layout := files{}
	image := layout.addImage("one", nil)
	image.Size = oci.MaxManifest
	layout[bundle.IndexFile] = indexOf(named(image, "app:v1", ""))
	if _, _, err := push(bytes.NewReader(layout.toTar()), Naming{}); !errors.Is(err, bundle.ErrDamaged) {
		t.Errorf("a manifest that claims the largest size gives %v, want it read and found too short", err)
	}

	legacy := files{
		"config.json":      "{}",
		legacyManifestFile: toJSON([]legacyImage{{Config: "config.json", Layers: make([]string, maxLayers)}}),
	}
	_, _, err := push(bytes.NewReader(legacy.toTar()), Naming{})
	checkMessage(t, err, "not the config of an image with 1000 layers")
}

func TestAManifestCountsOnceAgainstTheLimit(t *testing.T) {
	f := files{}
	image := f.addImage("one", nil)
	r := &layoutReader{
		Contents:  &Contents{archive: watchFiles(t, f)},
		sizes:     map[digest.Digest]int64{image.Digest: image.Size},
		manifests: map[digest.Digest]bundle.Manifest{},
	}

	for range 2 {
		if _, _, err := r.loadManifest(t.Context(), image.Digest); err != nil || r.manifestBytes != image.Size {
			t.Errorf("after loading it, %d bytes count, %v; want %d", r.manifestBytes, err, image.Size)
		}
	}
}
