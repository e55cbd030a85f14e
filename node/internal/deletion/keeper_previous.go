package deletion

import (
	"fmt"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// WithKeptReleases returns p with a reason to stay for n earlier good releases of each pinned tag. The first always has one.
// Each further one is a line of the Basis, so that only a lower n lifts a protection.
func (p Protection) WithKeptReleases(n int) Protection {
	p.keepReleases = n
	for rank := 2; rank <= n; rank++ {
		p.Basis = append(p.Basis, fmt.Sprint("earlier release ", rank))
	}
	return p
}

// IsFollowedByPin reports whether a pin holds whichever image a tag names.
func (s *Source) IsFollowedByPin(repo, tag string) (isFollowed bool, err error) {
	err = s.askKeeper(repo, "", func(k *Keeper) error {
		isFollowed = k.isFollowedByPin(tag, Criteria{})
		return nil
	})
	return isFollowed, err
}

func (k *Keeper) isFollowedByPin(tag string, c Criteria) bool {
	followsTag := func(pin repositoryPin) bool {
		return pin.selectsTag(tag) && (pin.ignoresMoves == nil || !pin.ignoresMoves(k.repo, tag))
	}
	return k.findPin(c, followsTag).Reason != ""
}

// findPrevious returns a reason if the image d belongs to a kept release of a pinned tag.
func (k *Keeper) findPrevious(d digest.Digest, c Criteria) (Finding, error) {
	if len(k.pins) == 0 || k.protection.ignoresPrevious {
		return Finding{}, nil
	}
	if err := k.loadPreviousImages(); err != nil {
		return Finding{}, err
	}
	for _, tag := range k.previousImages[d] {
		if k.isFollowedByPin(tag, c) {
			return Finding{Reason: Previous, Detail: tag}, nil
		}
	}
	return Finding{}, nil
}

func (k *Keeper) loadPreviousImages() error {
	if k.previousImages != nil {
		return nil
	}
	blocked, err := k.protection.Blocks.FindImages(k.view)
	if err != nil {
		return err
	}
	planner, err := recall.Load(k.view, k.protection.SitePins, k.repo)
	if err != nil {
		return err
	}
	k.previousImages, err = planner.ListPreviousImages(k.repo, k.protection.keepReleases, func(repo string, d digest.Digest) (bool, error) {
		isStored, err := k.view.HasManifest(repo, d)
		return isStored && !blocked.Has(repo, d), err
	})
	return err
}
