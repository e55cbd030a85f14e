package deletion

import (
	"cmp"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// ListSiteImages returns the images that the pins for sites select, and those to which one recall would return.
func (s *Source) ListSiteImages() (map[oci.ImageID]bool, error) {
	p, err := s.Load()
	if err != nil || len(p.SitePins) == 0 {
		return nil, err
	}
	p.keepReleases = 1
	p.Pins = slices.DeleteFunc(slices.Clone(p.Pins), func(pin Pin) bool { return !pin.IsForSites })
	images := map[oci.ImageID]bool{}
	return images, s.catalog.ViewTags(func(view *metadata.TagView) error {
		return view.EachRepositoryIn(recall.NewScope(p.SitePins), func(repo string) error {
			k, err := p.NewKeeper(view, repo)
			if err != nil {
				return err
			}
			for _, pin := range k.pins {
				current, currentErr := k.listCurrentImages(pin)
				earlier, err := k.listEarlierImages(pin)
				if err := cmp.Or(currentErr, err); err != nil {
					return err
				}
				for _, d := range slices.Concat(current, earlier) {
					images[oci.ImageID{Repository: repo, Digest: d}] = true
				}
			}
			return nil
		})
	})
}

// listCurrentImages returns the images that a pin selects now, by a tag or by their digests.
func (k *Keeper) listCurrentImages(pin repositoryPin) (images []digest.Digest, err error) {
	if pin.HoldsDigest != nil {
		if images, err = k.view.Manifests(k.repo); err != nil {
			return nil, err
		}
		images = slices.DeleteFunc(images, func(d digest.Digest) bool { return !pin.HoldsDigest(k.repo, d) })
	}
	tags, err := k.view.Tags(k.repo, "", pin.selectsTag)
	for _, tag := range tags {
		images = append(images, tag.Digest)
	}
	return images, err
}
