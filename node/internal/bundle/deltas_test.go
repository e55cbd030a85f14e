package bundle

import (
	"bytes"
	"context"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const deltaLayerSize = 300 << 10

// singleMember is the membership of a mesh with one node.
type singleMember struct{}

func (singleMember) Ring() *ring.Ring         { return ring.New([]ring.Node{{ID: "only", Weight: 1}}, 1) }
func (singleMember) Down(string) bool         { return false }
func (singleMember) Changed() <-chan struct{} { return nil }

func randomLayer(seed byte) string {
	b := make([]byte, deltaLayerSize)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(b)
	return string(b)
}

// newDeltaPair returns a centre and a site that both have app:stable, whose layer is randomLayer(1).
func newDeltaPair(t *testing.T, capacity int64) (centre, site *testMesh, first format.Manifest) {
	centre, site = newPair(t, capacity)
	for _, m := range []*testMesh{centre, site} {
		blobs := mesh.NewBlobs(mesh.BlobsConfig{ID: "only", Local: m.store, Members: singleMember{}, Relatives: m.catalog, Scratch: m.store.Scratch, Log: m.cfg.Log})
		t.Cleanup(blobs.Close)
		m.cfg.Deltas = blobs
	}
	first = centre.release("config 1", randomLayer(1))
	site.importArchive(centre.export(nil), admin.ImportOptions{})
	return centre, site, first
}

// release pushes an image, and lists it as app:stable.
func (m *testMesh) release(blobs ...string) format.Manifest {
	manifest := m.push("app", blobs...)
	m.setList(entry("app:stable", manifest))
	return manifest
}

func (m *testMesh) exportDeltas(have []digest.Digest) ([]byte, *format.Bundle) {
	body := m.exportRequest(admin.BundleRequest{Site: "ship-3", Have: have, Deltas: true})
	archive, err := format.OpenStream(bytes.NewReader(body))
	m.must(err)
	b, err := format.Read(archive, nil)
	m.must(err)
	return body, b
}

func (m *testMesh) expectRefusal(archive []byte, text string) {
	m.t.Helper()
	if _, err := m.Import(m.t.Context(), bytes.NewReader(archive), "", admin.ImportOptions{}); err == nil || !strings.Contains(err.Error(), text) {
		m.t.Fatalf("import: %v, want %q", err, text)
	}
}

func (m *testMesh) removeFile(content string) {
	_, err := m.store.Remove(digestOf(content), time.Now().Add(24*time.Hour))
	m.must(err)
}

func TestBundleCarriesDeltas(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site, _ := newDeltaPair(t, 0)
		centre.release("never at the site", "new"+randomLayer(1)+"tail")
		second := centre.release("config 2", "new"+randomLayer(1), randomLayer(2))
		if plain := centre.export(site.inventory()); bytes.Contains(plain, []byte("deltas")) {
			t.Error("a bundle has deltas that nobody asked for")
		}
		archive, b := centre.exportDeltas(site.inventory())
		if len(b.Deltas) != 1 || len(archive) > deltaLayerSize*11/10 {
			t.Fatalf("%d bytes and %d deltas for a changed and a new layer", len(archive), len(b.Deltas))
		}
		site.importArchive(archive, admin.ImportOptions{})
		site.expectTag("app:stable", second)
		site.removeFile(randomLayer(1))
		if again := site.importArchive(archive, admin.ImportOptions{}); len(again.Blobs)+len(again.Incomplete) > 0 {
			t.Errorf("a repeated import, without the base: %+v", again)
		}
	})
}

func TestLayerIsWholeIfCentreLacksBase(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site, _ := newDeltaPair(t, 0)
		second := centre.release("config 2", "new"+randomLayer(1))
		centre.removeFile(randomLayer(1))
		archive, b := centre.exportDeltas(site.inventory())
		if len(b.Requires) > 0 {
			t.Errorf("a bundle without deltas requires %q", b.Requires)
		}
		site.importArchive(archive, admin.ImportOptions{})
		site.expectTag("app:stable", second)
	})
}

// wrongTarget is an encoder that always returns the delta for one blob.
type wrongTarget struct {
	Deltas
	target digest.Digest
}

func (w wrongTarget) EncodeDeltaInFormats(
	ctx context.Context, repo string, blob oci.Descriptor, have map[digest.Digest]bool, formats []string,
) (*mesh.DeltaFile, error) {
	blob.Digest = w.target
	return w.Deltas.EncodeDeltaInFormats(ctx, repo, blob, have, formats)
}

func TestUnusableDeltaMovesNoTag(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site, first := newDeltaPair(t, 0)
		centre.release("another config", "odd"+randomLayer(1))
		second := centre.release("config 2", "new"+randomLayer(1))
		archive, _ := centre.exportDeltas(site.inventory())

		site.expectRefusal(bytes.Replace(archive, []byte("plain+expand"), []byte("plain+expanD"), 1), "the archive is damaged")

		centre.cfg.Deltas = wrongTarget{centre.cfg.Deltas, digestOf("odd" + randomLayer(1))}
		wrong, _ := centre.exportDeltas(site.inventory())
		site.expectRefusal(wrong, "does not match its digest")

		site.removeFile(randomLayer(1))
		site.expectRefusal(archive, "does not have its base layer "+digestOf(randomLayer(1)).String())

		site.must(site.store.Put(t.Context(), digestOf(randomLayer(1)), deltaLayerSize, strings.NewReader(randomLayer(1))))
		site.expectTag("app:stable", first)
		site.importArchive(archive, admin.ImportOptions{})
		site.expectTag("app:stable", second)
	})
}

// TestBaseIsNotDeletedForRoom: the only image that could make room has the base of a delta.
func TestBaseIsNotDeletedForRoom(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site, first := newDeltaPair(t, deltaLayerSize*7/2)
		have := site.inventory()
		second := centre.release("config 2", randomLayer(2))
		site.importArchive(centre.export(nil), admin.ImportOptions{})
		centre.release("config 3", "new"+randomLayer(1))
		archive, _ := centre.exportDeltas(have)
		site.expectRefusal(archive, "free space")
		site.expectTag("app:stable", second)
		site.expectComplete("app", first)
	})
}
