package deletion

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// findPrevious returns a reason if a recall would return a pinned tag to the image d.
func (k *Keeper) findPrevious(d digest.Digest, c Criteria) (Finding, error) {
	if len(k.pins) == 0 || k.protection.ignoresPrevious {
		return Finding{}, nil
	}
	if err := k.loadPreviousImages(); err != nil {
		return Finding{}, err
	}
	for _, tag := range k.previousImages[d] {
		followsTag := func(pin repositoryPin) bool {
			return pin.selectsTag(tag) && (pin.ignoresMoves == nil || !pin.ignoresMoves(k.repo, tag))
		}
		if k.findPin(c, followsTag).Reason != "" {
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
	k.previousImages, err = planner.ListPreviousImages(k.repo, func(repo string, d digest.Digest) (bool, error) {
		isStored, err := k.view.HasManifest(repo, d)
		return isStored && !blocked.Has(repo, d), err
	})
	return err
}
