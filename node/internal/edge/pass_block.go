package edge

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
)

// ListBlocks returns the blocks that lists have put in force. Those of a bundle for patterns hold only in its
// repositories, because its key may be trusted for no others.
func (s *LedgerStore) ListBlocks() (all []admin.Block, err error) {
	view, err := s.load()
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(view.Scopes)) {
		origin := admin.Block{From: "centre"}
		source := view.Scopes[name]
		if name != "" {
			origin, source = admin.Block{From: "bundle", OnlyIn: source.BlockedIn}, view.findNewestOfSameLog(source)
		}
		blocks := source.listBlocks()
		if own := view.Scopes[name]; own != source {
			blocks = append(blocks, removeLifted(own.LostBlocks, source.List)...)
		}
		for _, origin.Block = range blocks {
			if name == "" || len(origin.OnlyIn) > 0 {
				all = append(all, origin)
			}
		}
	}
	return all, nil
}

// findNewestOfSameLog returns the scope with the newest directives of the centre of s. A bundle for one version is
// never followed by another of its scope, so later bundles of other scopes must be able to lift its blocks.
func (l *ledger) findNewestOfSameLog(s *scope) *scope {
	for _, other := range l.Scopes {
		isNewer := other.List.Directives != nil && other.DirectivesIndex > s.DirectivesIndex
		if isNewer && s.Hold != holdCentre && sharesLog(s.List, other.List.Centre, other.List.Lineage) {
			s = other
		}
	}
	return s
}

// checkBlocks returns an error if the image, or a platform of it that the entry selects, is blocked.
func (a *Applier) checkBlocks(ctx context.Context, image sitelist.Image) error {
	if a.cfg.Blocks == nil || a.cfg.Blocks.CountBlocks() == 0 {
		return nil
	}
	return a.checkManifests(ctx, image, a.cfg.Blocks.CheckManifest)
}

// checkManifests calls check for the known manifests that an entry selects.
func (a *Applier) checkManifests(ctx context.Context, image sitelist.Image, check func(repo string, d digest.Digest) error) error {
	load := metadata.NewLoader(a.cfg.Catalog, image.Repo, a.cfg.ReadManifest)
	for v := range oci.Walk(ctx, image.Digest, load, oci.WalkFilter{Platforms: image.ParsePlatforms()}) {
		if err := check(image.Repo, v.Digest); err != nil && v.State != oci.VisitOtherPlatform {
			return err
		}
	}
	return nil
}

// checkManifest returns an error if the scope's lists block the manifest d.
func (s *scope) checkManifest(_ string, d digest.Digest) error {
	for _, blocks := range [][]sitelist.Block{s.LostBlocks, s.KeptBlocks, s.List.Directed().Blocks} {
		if i := slices.IndexFunc(blocks, func(b sitelist.Block) bool { return b.Digest == d || slices.Contains(b.Parts, d) }); i >= 0 {
			return oci.NewBlockedError(d, blocks[i].Reason)
		}
	}
	return nil
}

// isBlocked reports whether err is the refusal of a blocked image, by this mesh or by the centre.
func isBlocked(err error) bool {
	if !errors.Is(err, oci.ErrDenied) {
		return false
	}
	d, _ := oci.ParseBlockedMessage(err.Error())
	return d != ""
}

// leavesBlockedImage reports whether one of images replaces an image that the scope's lists block. A pause does not
// keep such a group, of which clients could pull only a part.
func (a *Applier) leavesBlockedImage(ctx context.Context, s *scope, images ...sitelist.Image) bool {
	return len(s.LostBlocks)+len(s.KeptBlocks)+len(s.List.Directed().Blocks) > 0 && slices.ContainsFunc(images, func(image sitelist.Image) bool {
		served := image
		served.Digest, _ = a.readTag(image.Name()) // "" is never blocked
		return served.Digest != "" && served.Digest != image.Digest && a.checkManifests(ctx, served, s.checkManifest) != nil
	})
}

// copyUnlessBlocked is copyEntry for an image that is not blocked. A tag that names its blocked image already does not
// hold up its group, whose other tags may be leaving that image.
func (p *pass) copyUnlessBlocked(ctx context.Context, e *entry) error {
	switch err := p.applier.checkBlocks(ctx, e.Image); {
	case err == nil:
		return p.copyEntry(ctx, e)
	case p.isServed(e):
		e.blockErr = err
		return nil
	default:
		return err
	}
}

// previewBlocks returns the errors of the groups among images that a block keeps from switching, by group key, and
// removes the groups that leave a blocked image from isStaged.
func (a *Applier) previewBlocks(ctx context.Context, s *scope, images []sitelist.Image, isStaged map[string]bool) map[string]error {
	blocked := map[string]error{}
	for _, image := range images {
		if served, _ := a.readTag(image.Name()); served == image.Digest {
			continue
		}
		if err := s.checkManifest(image.Repo, image.Digest); err != nil {
			blocked[groupKey(image)] = err
		} else if a.leavesBlockedImage(ctx, s, image) {
			delete(isStaged, groupKey(image))
		}
	}
	return blocked
}
