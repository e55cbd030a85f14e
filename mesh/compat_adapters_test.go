package mesh_test

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// TestDependenciesWithOnlyExportedMethods hides every optional method of the disk, the metadata and the upstreams.
func TestDependenciesWithOnlyExportedMethods(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, names := newReconcilingCluster(t, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) {
			cfg.Local = struct{ mesh.Local }{cfg.Local}
			cfg.Names = struct{ mesh.Names }{cfg.Names}
			cfg.Outside = struct{ mesh.Outside }{fakeUpstreams{isRefetchable: true}}
			cfg.CacheSize = 1
		}}, "a", "b", "-a", "-a")
		c.surviveZone()
		owner, home, reader := c.nodes[1], c.nodes[2], c.nodes[3]
		content := bytesOf(1, 2<<20) // large enough for staging and for ranges
		d := digest.FromBytes(content)

		u := startUpload(t, home)
		if moved := reader.blobs.AdoptUpload(t.Context(), u); moved != u {
			t.Errorf("the upload has moved to %s", moved.ID)
		}
		wantSize(t, int64(len(content)))(reader.blobs.Finish(t.Context(), u, 0, bytes.NewReader(content), d))
		names.want(d, len(content))
		if err := reader.readRange(t.Context(), d, content, span(1<<20, 1000)); err != nil {
			t.Errorf("a range: %v", err)
		}
		until(t, "all nodes hold the blob", func() bool { return len(c.holders(d)) == len(c.nodes) })

		owner.lose(t, d)
		owner.reconcile(t)
		if !owner.holds(d) {
			t.Error("the owner's copy was not repaired")
		}
		cached := append(cacheMirrored(t, home, names, time.Hour), d)
		until(t, "the cache is evicted", func() bool {
			home.reconcile(t)
			return !slices.ContainsFunc(cached, home.holds)
		})
	})
}
