package prefetch

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// pin is a stored pin, or one image of its list, with its compiled repository pattern. Where its methods take
// tags, an image's digest counts as one more, which only a pin by that digest matches.
type pin struct {
	admin.Pin
	resolvedRepo string        // Repo in the mesh's names
	repos        oci.Pattern   // compiled from resolvedRepo
	tags         oci.Selector  // compiled from Tag
	platforms    []v1.Platform // parsed from Platform; empty for all
	// namesUpstream is true if resolvedRepo begins with an upstream, which the pin then follows. Any
	// other pattern, such as ** beside a mirror of Docker Hub, holds mirrored images as they were pulled.
	namesUpstream bool
	// selection narrows the patterns of a pin for sites, which then follows no upstream. It is nil for all other pins.
	selection *siteSelection
}

func compilePin(p admin.Pin, resolvedRepo string) (pin, error) {
	if err := p.Check(); err != nil {
		return pin{}, err
	}
	repos, err := oci.ParsePattern(resolvedRepo)
	tags, _ := oci.NewSelector(nil, strings.Fields(p.Tag)) // unused for a digest
	platforms, _ := p.Platforms()                          // Check has validated them
	return pin{Pin: p, resolvedRepo: resolvedRepo, repos: repos, tags: tags, platforms: platforms}, err
}

// expandPin compiles a stored pin into one pin for each image of its list, or else into a single one.
func expandPin(stored admin.Pin, resolve settings.PatternResolver) (pins []pin, _ error) {
	if err := stored.Check(); err != nil {
		return nil, err
	}
	names := stored.ListImages()
	if names == nil {
		names = []admin.ImageName{{Repo: stored.Repo, Tag: stored.Tag}}
	}
	for _, name := range names {
		repo, isMirrored := resolve(name.Repo)
		p, err := compilePin(admin.Pin{Zone: stored.Zone, Repo: name.Repo, Tag: name.Reference(), Platform: stored.Platform, Copies: stored.Copies}, repo)
		if err != nil {
			return nil, err
		}
		p.List = stored.List
		p.namesUpstream = isMirrored
		pins = append(pins, p)
	}
	return pins, nil
}

func isDigest(reference string) bool { return strings.Contains(reference, ":") }

// withDigest returns the tags of the image d, and then its digest.
func withDigest(tags []string, d digest.Digest) []string {
	return append(slices.Clip(tags), d.String())
}

// copies returns how many nodes of the zone must hold each blob.
func (p pin) copies() int { return max(p.Copies, 1) }

func (p pin) followRule() followRule { return followRule{p.resolvedRepo, p.Tag, p.Platform} }

// followsTag reports whether the pin asks the upstream for a tag for its own sake. Attachment tags
// come with their images instead, unless the pin's pattern begins like one.
func (p pin) followsTag(tag string) bool {
	if isDigest(p.Tag) || isDigest(tag) {
		return tag == p.Tag
	}
	return p.tags.SelectsTag(tag, "")
}

// coversTag reports whether the pin covers an image with this tag in a repository that it
// matches. The empty tag stands for an untagged image.
func (p pin) coversTag(tag string) bool {
	if isDigest(p.Tag) || isDigest(tag) {
		return tag == metadata.AnyTag || tag == p.Tag
	}
	return tag == metadata.AnyTag || p.tags.MatchesTag(tag)
}

// coversTags is coversTag for an image with any number of tags.
func (p pin) coversTags(tags []string) bool {
	return p.Tag == "" || slices.ContainsFunc(tags, p.coversTag)
}

// isExact reports whether the pin has no wildcard and names one tag, which can then be requested
// from an upstream before the mesh has it.
func (p pin) isExact() bool {
	return p.Tag != "" && !strings.Contains(p.Repo, "*") && !strings.Contains(p.Tag, "*")
}

// pinsOfRepo returns the indexes of the pins whose repository pattern matches repo.
func pinsOfRepo(pins []pin, repo string) (indexes []int) {
	name := oci.Components(repo)
	for i := range pins {
		if pins[i].repos.Match(name) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// ZoneHasPins reports whether this node's replica has a pin for the zone.
func (s *Service) ZoneHasPins(zone string) bool {
	set, err := s.currentPins()
	return err == nil && slices.ContainsFunc(set.all, func(p pin) bool { return p.Zone == zone })
}

// AnyZonePins reports whether a zone's pin, or a pin for sites, covers an image of repo that has
// these tags, among which may be its digest.
func (s *Service) AnyZonePins(repo string, tags []string) (bool, error) {
	set, err := s.currentPins()
	if err != nil {
		return false, err
	}
	covering, err := selectCovering(set.withSites, pinsOfRepo(set.withSites, repo), repo, tags)
	return len(covering) > 0, err
}

// selectCovering returns those of the candidates, which are indexes of pins that match repo, that cover an image with these tags.
func selectCovering(pins []pin, candidates []int, repo string, tags []string) (covering []int, _ error) {
	for _, i := range candidates {
		isCovered := pins[i].coversTags(tags)
		if isCovered && pins[i].selection != nil {
			isSelected, err := pins[i].selection.loadFilter(repo)
			if err != nil {
				return nil, err
			}
			isCovered = slices.ContainsFunc(tags, func(tag string) bool { return tag != "" && !isDigest(tag) && isSelected(tag) })
		}
		if isCovered {
			covering = append(covering, i)
		}
	}
	return covering, nil
}

// PinnedCopies implements mesh.Pins. Of several pins on a blob, the one with the most copies counts.
func (s *Service) PinnedCopies(ds []digest.Digest) ([]int, error) {
	set, err := s.currentPins()
	if err != nil || len(set.own) == 0 {
		return nil, err
	}
	maxPerBlob := 1
	if slices.ContainsFunc(set.own, func(p pin) bool { return p.copies() != set.own[0].copies() }) {
		maxPerBlob = len(set.own)
	}
	copies := make([]int, len(ds))
	err = s.forEachCoveringPin(set.own, ds, maxPerBlob, func(blob, i int) { copies[blob] = max(copies[blob], set.own[i].copies()) })
	return copies, err
}

// PinnedTag returns what the pins of zones and sites require of a tag of a mirrored repository. An
// attachment tag is pinned with its image.
func (s *Service) PinnedTag(repo, tag string) (pinned mirror.PinnedTag, err error) {
	set, err := s.currentPins()
	if err != nil {
		return pinned, err
	}
	covering, err := selectCovering(set.withSites, pinsOfRepo(set.withSites, repo), repo, []string{tag})
	if err != nil {
		return pinned, err
	}
	for _, i := range covering {
		p := set.withSites[i]
		pinned.IsPinned = true
		if p.selection != nil || (p.namesUpstream && !set.outcomes[p.followRule().rowID()].NeedsSync) {
			pinned.NeedsAllPlatforms = pinned.NeedsAllPlatforms || len(p.platforms) == 0
			pinned.Platforms = append(pinned.Platforms, p.platforms...)
		}
	}
	if subject, err := oci.ParseDigest(oci.AttachedTo(tag).String()); err == nil && !pinned.IsPinned {
		pins, err := s.pinsOfManifest(set.withSites, repo, subject)
		return mirror.PinnedTag{IsPinned: len(pins) > 0}, err
	}
	return pinned, nil
}

// maxCachedRepos limits the repositories for which forEachCoveringPin remembers the matching pins.
const maxCachedRepos = 1000

// forEachCoveringPin calls found with the index of a blob and the index of a pin that covers it, for at
// most maxPerBlob pins of each blob.
func (s *Service) forEachCoveringPin(pins []pin, blobs []digest.Digest, maxPerBlob int, found func(blobIndex, pinIndex int)) error {
	pinsByRepo := map[string][]int{}
	current := -1
	matches := 0
	hasMatched := make([]bool, len(pins))
	return s.cfg.Catalog.HomesWithDigests(blobs, func(blob int, repo, tag string) metadata.Look {
		if blob != current {
			current, matches = blob, 0
			clear(hasMatched)
		}
		candidates, isCached := pinsByRepo[repo]
		if !isCached {
			if len(pinsByRepo) == maxCachedRepos {
				clear(pinsByRepo)
			}
			candidates = pinsOfRepo(pins, repo)
			pinsByRepo[repo] = candidates
		}
		next := metadata.Elsewhere
		for _, i := range candidates {
			switch {
			case hasMatched[i]:
			case pins[i].coversTag(tag):
				hasMatched[i] = true
				found(blob, i)
				matches++
				if matches == maxPerBlob {
					return metadata.Enough
				}
			default:
				next = metadata.Further // another tag of the repository may match
			}
		}
		return next
	})
}

// pinsOfManifest returns the indexes of the pins that cover manifest d of a mirrored repository. A pin may
// match a tag of d itself, of an index that lists d, or of the image that d is attached to (as a referrer, or
// by a tag such as sha256-HEX.sig).
func (s *Service) pinsOfManifest(pins []pin, repo string, d digest.Digest) ([]int, error) {
	indexes := pinsOfRepo(pins, repo)
	if !slices.ContainsFunc(indexes, func(i int) bool { return pins[i].Tag != "" }) {
		return indexes, nil
	}
	var tags []string
	err := s.cfg.Catalog.HomesWithDigests([]digest.Digest{d}, func(_ int, home, tag string) metadata.Look {
		if home != repo {
			return metadata.Elsewhere
		}
		if tag != metadata.AnyTag { // AnyTag is a guess, whose links would be released and made again in a loop
			tags = append(tags, tag)
		}
		return metadata.Further
	})
	if err != nil {
		return nil, err
	}
	return selectCovering(pins, indexes, repo, tags)
}

// indexLacksPinnedPlatforms reports whether the stored manifest d is an index that has none of the pin's
// platforms.
func (s *Service) indexLacksPinnedPlatforms(ctx context.Context, p pin, repo string, d digest.Digest) bool {
	for root := range oci.Walk(ctx, d, s.cfg.newLoader(repo), oci.WalkFilter{Platforms: p.platforms}) {
		return root.State == oci.VisitOtherPlatform
	}
	return false
}

// requiredImage is a mirrored manifest whose blobs must be linked.
type requiredImage struct {
	repo   string
	digest digest.Digest
	tags   []string
	pins   []int // indexes of the pins that cover it
}

// requiredImages returns the mirrored manifests in this node's replica that the pins cover.
func (s *Service) requiredImages(ctx context.Context, pins []pin) (required []requiredImage, err error) {
	if len(pins) == 0 {
		return nil, nil
	}
	var candidates []requiredImage
	isMirrored := s.cfg.Mirror.Names() // before Images, whose lock a read of the settings would wait for
	err = s.cfg.Catalog.ImagesIn(ctx, newScope(pins), func(repo string) bool {
		return isMirrored(repo) && len(pinsOfRepo(pins, repo)) > 0
	}, func(repo string, d digest.Digest, tags []string) bool {
		candidates = append(candidates, requiredImage{repo: repo, digest: d, tags: slices.Clone(tags)})
		return ctx.Err() == nil
	})
	for _, image := range candidates {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			break
		}
		if image.pins, err = s.pinsOfManifest(pins, image.repo, image.digest); len(image.pins) > 0 {
			required = append(required, image)
		}
	}
	return required, cmp.Or(err, ctx.Err())
}

// MatchZonePins returns a function that gives the zones' pins for an image of repo, by its tags and its digest.
func (s *Service) MatchZonePins(repo string) (func(references []string) []admin.Pin, error) {
	set, err := s.currentPins()
	if err != nil {
		return nil, err
	}
	candidates := pinsOfRepo(set.all, repo)
	return func(references []string) (pins []admin.Pin) {
		for _, i := range candidates {
			if set.all[i].coversTags(references) {
				pins = append(pins, set.all[i].Pin)
			}
		}
		return pins
	}, nil
}

// newScope returns the scope of the repositories that one of pins may select.
func newScope(pins []pin) metadata.Scope {
	var patterns []string
	for _, p := range pins {
		patterns = append(patterns, p.resolvedRepo)
	}
	return metadata.NewScope(patterns...)
}
