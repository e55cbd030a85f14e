package bundle

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// lateFailingLink fails the first link into the repository "second", after the manifests have been stored.
type lateFailingLink struct {
	Catalog
	err       error
	hasFailed atomic.Bool
}

func (c *lateFailingLink) LinkBlob(ctx context.Context, repo string, d digest.Digest, size int64, placed time.Time) error {
	if repo == "second" && !c.hasFailed.Swap(true) {
		time.Sleep(roundTrip)
		return c.err
	}
	return c.Catalog.LinkBlob(ctx, repo, d, size, placed)
}

func TestNoTagSwitchesAheadOfTheLinksOfASharedBlob(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct{ failure, want error }{
		"a failed link ends the import": {oci.ErrUnavailable, oci.ErrUnavailable},
		"an overdue link is repeated":   {oci.ErrOverdue, nil},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				centre, site := newPair(t, 0)
				first, second := centre.push("first", "shared"), centre.push("second", "shared")
				centre.setList(entry("first:v1", first), entry("second:v1", second))
				archive := centre.export(nil)
				site.cfg.Catalog = &lateFailingLink{Catalog: site.catalog, err: row.failure}

				_, err := site.Import(t.Context(), bytes.NewReader(archive), "", plainly)

				if !errors.Is(err, row.want) {
					t.Fatalf("the import gives %v, want %v", err, row.want)
				}
				if err != nil {
					site.expectTag("first:v1", format.Manifest{})
					site.expectTag("second:v1", format.Manifest{})
					site.importArchive(archive, plainly)
				}
				site.expectTag("second:v1", second)
				site.expectComplete("first", first)
				site.expectComplete("second", second)
			})
		})
	}
}
