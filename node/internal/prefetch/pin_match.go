package prefetch

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// pin is a stored pin with its compiled repository pattern.
type pin struct {
	admin.Pin
	resolvedRepo string      // Repo in the mesh's names
	repos        oci.Pattern // compiled from resolvedRepo
}

func compilePin(p admin.Pin, resolvedRepo string) (pin, error) {
	if err := p.Check(); err != nil {
		return pin{}, err
	}
	repos, err := oci.ParsePattern(resolvedRepo)
	return pin{p, resolvedRepo, repos}, err
}

// coversTag reports whether the pin covers an image with this tag in a repository that it
// matches. The empty tag stands for an untagged image.
func (p pin) coversTag(tag string) bool {
	return p.Tag == "" || tag == metadata.AnyTag || tag != "" && oci.MatchTag(p.Tag, tag)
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

// AnyZonePins reports whether any zone pins an image of repo that has these tags.
func (s *Service) AnyZonePins(repo string, tags []string) (bool, error) {
	set, err := s.currentPins()
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(pinsOfRepo(set.all, repo), func(i int) bool { return set.all[i].coversTags(tags) }), nil
}

// Pinned implements mesh.Pins.
func (s *Service) Pinned(ds []digest.Digest) ([]bool, error) {
	set, err := s.currentPins()
	if err != nil || len(set.own) == 0 {
		return nil, err
	}
	pinned := make([]bool, len(ds))
	err = s.matchBlobs(set.own, ds, 1, func(blob, _ int) { pinned[blob] = true })
	return pinned, err
}

// maxCachedRepos limits the repositories for which matchBlobs remembers the matching pins.
const maxCachedRepos = 1000

// matchBlobs calls found with the index of a blob and the index of a pin that covers it, for at
// most maxPerBlob pins of each blob.
func (s *Service) matchBlobs(pins []pin, blobs []digest.Digest, maxPerBlob int, found func(blobIndex, pinIndex int)) error {
	pinsByRepo := map[string][]int{}
	current, matches, hasMatched := -1, 0, make([]bool, len(pins))
	return s.cfg.Catalog.Homes(blobs, func(blob int, repo, tag string) metadata.Look {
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
				if matches++; matches == maxPerBlob {
					return metadata.Enough
				}
			default:
				next = metadata.Further // another tag of the repository may match
			}
		}
		return next
	})
}

// maxAttachmentDepth bounds chains of attachment tags, such as the signature of an image's SBOM.
const maxAttachmentDepth = 3

// pinsOfManifest returns the indexes of the pins that cover the manifest d of a mirrored
// repository: by its own tags, or by those of an index that lists it, or of the image that it is
// attached to as a referrer or by a tag such as sha256-HEX.sig.
func (s *Service) pinsOfManifest(pins []pin, repo string, d digest.Digest) ([]int, error) {
	indexes := pinsOfRepo(pins, repo)
	if !slices.ContainsFunc(indexes, func(i int) bool { return pins[i].Tag != "" }) {
		return indexes, nil
	}
	var tags []string
	for depth, manifests := 0, []digest.Digest{d}; depth <= maxAttachmentDepth && len(manifests) > 0; depth++ {
		var subjects []digest.Digest
		err := s.cfg.Catalog.Homes(manifests, func(_ int, home, tag string) metadata.Look {
			if home != repo {
				return metadata.Elsewhere
			}
			if tag != metadata.AnyTag { // the links of a guess would be released, and made again, for ever
				tags = append(tags, tag)
			}
			if subject, err := oci.ParseDigest(mirror.AttachedTo(tag).String()); err == nil && !slices.Contains(subjects, subject) {
				subjects = append(subjects, subject)
			}
			return metadata.Further
		})
		if err != nil {
			return nil, err
		}
		manifests = subjects
	}
	return slices.DeleteFunc(indexes, func(i int) bool { return !pins[i].coversTags(tags) }), nil
}

// requiredImage is a mirrored manifest whose blobs must be linked.
type requiredImage struct {
	repo   string
	digest digest.Digest
	pins   []int // indexes of the pins that cover it
}

// requiredImages returns the mirrored manifests in this node's replica that the pins cover.
func (s *Service) requiredImages(ctx context.Context, pins []pin) (required []requiredImage, err error) {
	if len(pins) == 0 {
		return nil, nil
	}
	var candidates []requiredImage
	isMirrored := s.cfg.Mirror.Names() // before Images, whose lock a read of the settings would wait for
	err = s.cfg.Catalog.Images(ctx, func(repo string) bool {
		return isMirrored(repo) && len(pinsOfRepo(pins, repo)) > 0
	}, func(repo string, d digest.Digest, _ []string) bool {
		candidates = append(candidates, requiredImage{repo: repo, digest: d})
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
