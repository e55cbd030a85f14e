package bundle

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh"
)

// Inventory lists the linked blobs of the tagged images, and of what is attached to them, in the
// repositories that matches accepts. Other blobs may be deleted before a bundle arrives. The receipt covers
// the site's whole list.
func (s *Service) Inventory(ctx context.Context, matches func(repo string) bool) (admin.Inventory, error) {
	inventory := admin.Inventory{Format: admin.InventoryFormat, Created: time.Now().UTC().Truncate(time.Second)}
	inventory.DeltaFormats = mesh.ListDeltaFormats()
	if err := s.cfg.Catalog.Sync(ctx); err != nil {
		return inventory, err
	}
	progress.BeginWait(ctx, "listing the blobs", progress.MaxWait)
	applied := s.cfg.Catalog.Applied()
	receipt, err := s.cfg.BuildReceipt(ctx)
	if err == nil {
		receipt.Report.IdentityProblem, err = s.describeRetiredTrust()
	}
	if err != nil {
		return inventory, err
	}
	receipt.Site, receipt.Applied, inventory.Receipt = s.ReadSiteName(), applied, &receipt
	tagged := map[string][]digest.Digest{} // collected first, because the callback must not call the catalog
	err = s.cfg.Catalog.Images(ctx, matches, func(repo string, d digest.Digest, tags []string) bool {
		if len(tags) > 0 {
			tagged[repo] = append(tagged[repo], d)
		}
		return true
	})
	if err != nil {
		return inventory, err
	}
	held := map[digest.Digest]bool{}
	for repo, images := range tagged {
		for _, image := range images {
			if _, err := s.cfg.Catalog.Parts(repo, image, func(blobs []digest.Digest) error { return s.addHeldBlobs(ctx, held, repo, blobs) }); err != nil {
				return inventory, err
			}
		}
	}
	inventory.Blobs = slices.AppendSeq([]digest.Digest{}, maps.Keys(held))
	slices.Sort(inventory.Blobs)
	return inventory, nil
}

// addHeldBlobs adds to held each of blobs that has a live copy. Lost blobs are left out, so that the next
// bundle supplies them again.
func (s *Service) addHeldBlobs(ctx context.Context, held map[digest.Digest]bool, repo string, blobs []digest.Digest) error {
	for _, d := range blobs {
		if held[d] {
			continue
		}
		if _, err := s.cfg.Catalog.BlobHere(repo, d); err != nil && !errors.Is(err, oci.ErrBlobUnknown) {
			return err
		} else if err == nil && s.cfg.Blobs.HasLiveCopy(ctx, d) {
			held[d] = true
		}
	}
	if len(held) > admin.MaxInventoryBlobs {
		return oci.ErrUnsupported.Because("an inventory lists at most %d blobs: select repositories with --repo", admin.MaxInventoryBlobs)
	}
	return ctx.Err()
}
