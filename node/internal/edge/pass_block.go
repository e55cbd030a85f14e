package edge

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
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
			if name == "" {
				mesh, _, _ := strings.Cut(source.List.Centre, "/")
				origin.Via = append(slices.Clip(origin.Via), mesh)
			}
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
		return checkMark(image)
	}
	return cmp.Or(a.checkManifests(ctx, image, a.cfg.Blocks.CheckManifest), checkMark(image))
}

// newScopeCheck returns checkBlocks for a preview, in which the blocks of the scope's list are not in force yet.
func (a *Applier) newScopeCheck(s *scope) blockCheck {
	hasBlocks := len(s.listBlocks()) > 0
	return func(ctx context.Context, image sitelist.Image) error {
		if !hasBlocks {
			return checkMark(image)
		}
		return cmp.Or(a.checkManifests(ctx, image, s.checkManifest), checkMark(image))
	}
}

// checkMark refuses an entry that the centre has marked. The site may lack the index that shows its blocked platform.
func checkMark(image sitelist.Image) error {
	if image.IsBlocked() {
		return oci.NewBlockedError(image.Digest, "see flotilla block list at the centre")
	}
	return nil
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

// blockCheck returns an error if the image of an entry is blocked.
type blockCheck func(context.Context, sitelist.Image) error

// detachBlocked returns the entries to apply, of which no blocked one holds up another. It omits those that the centre
// has marked. Those of which the centre expects the image leave their groups, and fail alone.
//
// The exception is a tag that still names a good image while others of its group would switch. It stays in the
// group, so that the site keeps the whole earlier release.
func (a *Applier) detachBlocked(ctx context.Context, images []sitelist.Image, check blockCheck) (rest []sitelist.Image) {
	isBlocked := map[sitelist.Name]bool{}
	for _, image := range images {
		if image.IsBlocked() || (image.Group != "" && check(ctx, image) != nil) {
			isBlocked[image.Name()] = true
		}
	}
	if len(isBlocked) == 0 {
		return images
	}
	wouldSwitch := map[string]bool{} // by group
	for _, image := range images {
		if image.Group != "" && !isBlocked[image.Name()] && a.readServed(image).Digest != image.Digest {
			wouldSwitch[image.Group] = true
		}
	}
	servesGoodImage := func(image sitelist.Image) bool {
		served := a.readServed(image)
		return served.Digest != "" && served.Digest != image.Digest && check(ctx, served) == nil
	}
	for _, image := range images {
		switch {
		case !isBlocked[image.Name()], wouldSwitch[image.Group] && servesGoodImage(image):
			rest = append(rest, image)
		case !image.IsBlocked():
			image.Group = ""
			rest = append(rest, image)
		}
	}
	return rest
}

// readServed returns the image that an entry's tag names in the mesh. Its digest is "" if none is known.
func (a *Applier) readServed(image sitelist.Image) sitelist.Image {
	d, _ := a.readTag(image.Name()) // switchGroup reports the error
	return sitelist.Image{Repo: image.Repo, Tag: image.Tag, Digest: d, Platforms: image.Platforms}
}

// dropBlockedPrevious ends the stay of the previous images that the scope's lists block. No rollback can use them.
func (l *ledger) dropBlockedPrevious(scopeName string, now time.Time) {
	for key, t := range l.Tags {
		repo := parseName(key).Repo
		if t.Scope == scopeName && t.Previous.Digest != "" && l.Scopes[scopeName].checkManifest(repo, t.Previous.Digest) != nil {
			l.dropServedImage(repo, t.Previous.Digest, now)
			t.Previous = version{}
		}
	}
}

// countRequired returns the number of tags that list asks the site to hold.
func countRequired(list sitelist.List) int {
	return len(slices.DeleteFunc(slices.Clone(list.Images), sitelist.Image.IsBlocked))
}

// lacksReplacement reports whether a good unlisted tag stays because all listed tags of its repository are blocked.
func (l *ledger) lacksReplacement(name sitelist.Name) (isBlocked bool) {
	t := l.Tags[name.String()]
	if t.IsWithdrawn || t.Current.Digest == "" || isAttachment(name, t.Current.Digest) || l.servesBlockedImage(name) {
		return false
	}
	images := l.Scopes[t.Scope].List.Images
	first, _ := slices.BinarySearchFunc(images, name.Repo, func(image sitelist.Image, repo string) int { return cmp.Compare(image.Repo, repo) })
	for _, image := range images[first:] {
		if image.Repo != name.Repo {
			break
		}
		if !image.IsBlocked() {
			return false
		}
		isBlocked = true
	}
	return isBlocked
}

// previewBlocks returns the errors of the groups among images that a block keeps from switching, by group key.
func previewBlocks(ctx context.Context, images []sitelist.Image, check blockCheck) map[string]error {
	blocked := map[string]error{}
	for _, image := range images {
		if err := check(ctx, image); err != nil {
			blocked[groupKey(image)] = err
		}
	}
	return blocked
}

// servesBlockedImage reports whether the lists of the tag's scope block its current image as a whole.
func (l *ledger) servesBlockedImage(name sitelist.Name) bool {
	t := l.Tags[name.String()]
	return t != nil && l.Scopes[t.Scope].checkManifest(name.Repo, t.Current.Digest) != nil
}
