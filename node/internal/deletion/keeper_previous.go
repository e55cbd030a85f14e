package deletion

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// WithKeptReleases returns p with a reason to stay for n earlier good releases of each pinned tag, or with 0, for the default
// number. p must have its SitePins. Each release after the first is a line of the Basis, so that only a lower n lifts a protection.
func (p Protection) WithKeptReleases(n int) Protection {
	p.keepReleases = n
	if len(p.SitePins) > 0 {
		n = cmp.Or(n, admin.MaxKeepReleases)
	}
	for rank := 2; rank <= n; rank++ {
		p.Basis = append(p.Basis, fmt.Sprint("earlier release ", rank))
	}
	return p
}

// IsFollowedByPin reports whether a pin holds whichever image a tag names.
func (s *Source) IsFollowedByPin(repo, tag string) (isFollowed bool, err error) {
	err = s.askKeeper(repo, "", func(k *Keeper) error {
		isFollowed = k.findPin(Criteria{}, func(pin repositoryPin) bool { return pin.followsTag(repo, tag) }).Reason != ""
		return nil
	})
	return isFollowed, err
}

// ListSiteReleases returns the images of repo that stay so that a recall can send them to sites again.
func (s *Source) ListSiteReleases(repo string) (images []digest.Digest, _ error) {
	err := s.askKeeper(repo, "", func(k *Keeper) error {
		for _, pin := range k.pins {
			if !pin.IsForSites {
				continue
			}
			earlier, err := k.listEarlierImages(pin)
			if err != nil {
				return err
			}
			images = append(images, earlier...)
		}
		return nil
	})
	return images, err
}

func (pin repositoryPin) followsTag(repo, tag string) bool {
	return pin.selectsTag(tag) && (pin.ignoresMoves == nil || !pin.ignoresMoves(repo, tag))
}

// countKeptReleases returns how many earlier releases of a pin stay. By default, a pin for sites keeps all that it can. A mesh
// from an earlier version keeps one, because its disks and quotas were sized for what its rules deleted then.
func (k *Keeper) countKeptReleases(pin Pin) (int, error) {
	if k.protection.keepReleases > 0 || !pin.IsForSites {
		return max(k.protection.keepReleases, 1), nil
	}
	if isOlder, err := k.view.PredatesRecalls(); isOlder || err != nil {
		return 1, err
	}
	return admin.MaxKeepReleases, nil
}

// findEarlierVersion returns a reason if a pin would select the tag or digest once newer ones are blocked.
func (k *Keeper) findEarlierVersion(reference string) Finding {
	if isTag := !strings.Contains(reference, ":"); isTag && k.protection.ignoresEarlierTags {
		return Finding{}
	}
	for _, pin := range k.pins {
		if pin.earlierTags[reference] != "" {
			return Finding{Reason: EarlierVersion, Detail: pin.Holder}
		}
	}
	return Finding{}
}

// findPrevious returns a reason if the image d belongs to a kept release of a pinned tag.
func (k *Keeper) findPrevious(d digest.Digest, c Criteria) (Finding, error) {
	for _, pin := range k.pins {
		if k.protection.ignoresPrevious || !c.countsPin(pin.Pin) {
			continue
		}
		previous, err := k.loadPreviousImages(pin.keptReleases)
		if err != nil {
			return Finding{}, err
		}
		for _, tag := range previous[d] {
			if pin.followsTag(k.repo, tag) {
				return Finding{Reason: Previous, Detail: tag}, nil
			}
		}
	}
	return Finding{}, nil
}

// loadPreviousImages returns the images of the last depth earlier releases, each with the tags that would return to it.
func (k *Keeper) loadPreviousImages(depth int) (map[digest.Digest][]string, error) {
	if previous, isLoaded := k.previousImages[depth]; isLoaded {
		return previous, nil
	}
	blocked, err := k.protection.Blocks.FindImages(k.view)
	if err != nil {
		return nil, err
	}
	planner, err := recall.Load(withDeletedTags{k.view}, k.protection.SitePins, k.repo)
	if err != nil {
		return nil, err
	}
	previous, err := planner.ListPreviousImages(k.repo, depth, func(repo string, d digest.Digest) (bool, error) {
		isStored, err := k.view.HasManifest(repo, d)
		return isStored && !blocked.Has(repo, d), err
	})
	if err == nil {
		k.previousImages[depth] = previous
	}
	return previous, err
}

// withDeletedTags shows the tags that can be undeleted as if they existed, so that their earlier releases outlast the deletion.
type withDeletedTags struct{ *metadata.TagView }

// MovedTags implements recall.View.
func (v withDeletedTags) MovedTags(repo string) (map[string][]metadata.TagMove, error) {
	return v.MovedOrDeletedTags(repo)
}
