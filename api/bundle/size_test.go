package bundle

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// update describes a list of images, of which the first few are new to the site. Its blobs are
// incompressible, and an unchanged image has the smallest possible manifest, so it is a worst case.
type update struct{ images, changed, layers, layerBytes int }

// bundleSizes holds the bytes of a bundle's content, and of its two forms as one file.
type bundleSizes struct{ missing, manifests, tar, gzip int }

func (u update) measure(t *testing.T) bundleSizes {
	s, have := newMemorySource(), map[digest.Digest]bool{}
	var images []sitelist.Image
	for i := range u.images {
		blobs := []oci.Descriptor{s.addBlob(200)}
		blobs[0].MediaType = v1.MediaTypeImageConfig
		if i < u.changed {
			for range u.layers {
				blobs = append(blobs, s.addBlob(u.layerBytes))
			}
		} else {
			blobs = append(blobs, s.addBlob(1000))
			have[blobs[0].Digest], have[blobs[1].Digest] = true, true
		}
		image := s.addManifest(t, map[string]any{"mediaType": v1.MediaTypeImageManifest, "config": blobs[0], "layers": blobs[1:]})
		images = append(images, sitelist.Image{Repo: fmt.Sprintf("pos/service-%03d", i), Tag: fmt.Sprintf("v2.%d.%d", i%17, i%7), Digest: image.Digest})
	}
	b := s.build(t, have, images...)
	var compressed bytes.Buffer
	s.write(t, b, NewGzipWriter(&compressed, b.Created))
	if err := errors.Join(verifyFile(compressed.Bytes()), verifyStream(compressed.Bytes())); err != nil {
		t.Fatal(err)
	}
	sizes := bundleSizes{u.changed * (200 + u.layers*u.layerBytes), int(SumSizes(b.Manifests)), len(s.toTar(t, b)), compressed.Len()}
	t.Logf("%+v: %+v, header %d, index %d", u, sizes, len(b.headerBytes), len(b.indexBytes))
	return sizes
}

func TestSizeOfAnIncrementalBundle(t *testing.T) {
	for _, u := range []update{
		{images: 500, changed: 1, layers: 1, layerBytes: 1000},
		{images: 10, changed: 1, layers: 1, layerBytes: 1000},
		{images: 1, changed: 1, layers: 1, layerBytes: 50_000},
		{images: 3, changed: 3, layers: 1, layerBytes: 20_000},
		{images: 1, changed: 1, layers: 5, layerBytes: 12_000},
		{images: 1, changed: 1, layers: 40, layerBytes: 10_250}, // just past a tar block, so with the most padding
		{images: 20, changed: 20, layers: 1, layerBytes: 30_000},
	} {
		if got := u.measure(t); got.gzip > got.missing*102/100+got.manifests {
			t.Errorf("%+v: %+v; gzip exceeds 1.02 times the missing blobs plus the manifests", u, got)
		}
	}
}

// TestOverheadOfSmallBlobs checks the manual's figures for bundles in which 2 % of the blobs is less than
// the signature and the tar headers.
func TestOverheadOfSmallBlobs(t *testing.T) {
	for _, u := range []update{
		{images: 1, changed: 1, layers: 1, layerBytes: 1000},
		{images: 1, changed: 1, layers: 40, layerBytes: 100},
		{images: 50, changed: 50, layers: 1, layerBytes: 100},
		{images: 50, changed: 1, layers: 1, layerBytes: 1000},
	} {
		got, blobs := u.measure(t), u.changed*(1+u.layers)
		if limit := got.missing + got.manifests + 700 + blobs*120; got.gzip > limit {
			t.Errorf("%+v with gzip: %d bytes, want at most %d", u, got.gzip, limit)
		}
		if limit := got.missing + got.manifests + 6<<10 + u.images*512 + (u.images+blobs)*1200; got.tar > limit {
			t.Errorf("%+v: %d bytes, want at most %d", u, got.tar, limit)
		}
	}
}
