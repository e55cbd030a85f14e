package bundle

import (
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

const roundTrip = 200 * time.Millisecond

// farBlobs is a mesh whose blobs are all on other nodes.
type farBlobs struct{ Blobs }

func (b farBlobs) OpenUncached(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
	time.Sleep(roundTrip)
	return b.Blobs.OpenUncached(ctx, d)
}

func TestExportReadsBlobsOfOtherNodesAhead(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		centre := newTestMesh(t, 0)
		var blobs []string
		for i := range 20 {
			blobs = append(blobs, fmt.Sprint(i))
		}
		centre.setList(entry("app:stable", centre.push("app", blobs...)))
		centre.cfg.Blobs = farBlobs{centre.cfg.Blobs}

		began := time.Now()
		centre.export(nil)

		if took := time.Since(began) / roundTrip; took != 1 {
			t.Errorf("an export of 20 blobs takes %d round trips, want 1", took)
		}
	})
}

// slowReferrers is a catalog that takes longer for a manifest with a subject, and checks that the subject waits for it.
type slowReferrers struct {
	Catalog
	t *testing.T
}

func (c slowReferrers) PutManifest(ctx context.Context, p metadata.Put) error {
	if subject := p.Manifest.Subject; subject != nil {
		time.Sleep(roundTrip)
		if _, err := c.ManifestHere(p.Repo, subject.Digest); err == nil {
			c.t.Error("an image was stored before its referrer, so an interrupted import could take it for complete")
		}
	}
	return c.Catalog.PutManifest(ctx, p)
}

func TestImportStoresAnImageAfterItsReferrers(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		image := centre.push("app", "config")
		signature := centre.pushWith("app", `,"subject":`+describe(oci.TypeImage, image.Body), "signature")
		centre.setList(entry("app:stable", image))
		site.cfg.Catalog = slowReferrers{site.catalog, t}

		site.importArchive(centre.export(nil), plainly)

		site.expectTag("app:stable", image)
		site.expectComplete("app", signature)
	})
}
