package broken

import (
	"context"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// InspectImages returns admin.ReleaseImage.State for each of ids that cannot be pulled. It asks the members once for all.
func (s *Service) InspectImages(ctx context.Context, ids []api.ImageID) (map[api.ImageID]string, error) {
	var stored, partial []*image
	isSeen := map[api.ImageID]bool{}
	for _, id := range ids {
		if isSeen[id] {
			continue
		}
		isSeen[id] = true
		i := &image{repo: id.Repository, digest: id.Digest}
		if err := s.loadImageParts(ctx, i); err != nil {
			return nil, err
		}
		if i.parts.IsComplete() { // spares most images a second look-up of their manifest
			stored = append(stored, i)
		} else {
			partial = append(partial, i)
		}
	}
	states := map[api.ImageID]string{}
	err := s.Catalog.ViewTags(func(view *metadata.TagView) error {
		for _, i := range partial {
			id := api.ImageID{Repository: i.repo, Digest: i.digest}
			state, err := findAbsentState(view, id)
			if err != nil {
				return err
			}
			if state == "" {
				stored = append(stored, i)
			} else {
				states[id] = state
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for id := range states {
		if s.IsBlocked != nil && s.IsBlocked(id.Repository, id.Digest) {
			states[id] = admin.ImageBlocked
		}
	}
	if err := s.countDamage(ctx, stored); err != nil {
		return nil, err
	}
	for _, i := range stored {
		switch id := (api.ImageID{Repository: i.repo, Digest: i.digest}); {
		case i.isBlocked():
			states[id] = admin.ImageBlocked
		case s.IsMirrored(i.repo): // an upstream supplies what the cache lacks
		case i.awaitsBucket():
			states[id] = admin.ImageUnavailable
		case !i.isComplete():
			states[id] = admin.ImageIncomplete
		}
	}
	return states, nil
}

// findAbsentState returns admin.ImageDeleted or admin.ImageGone, or "" if the manifest is stored.
func findAbsentState(view *metadata.TagView, id api.ImageID) (string, error) {
	if isStored, err := view.HasManifest(id.Repository, id.Digest); isStored || err != nil {
		return "", err
	}
	isDeleted, err := view.IsDeleted(id.Repository, id.Digest)
	if isDeleted {
		return admin.ImageDeleted, err
	}
	return admin.ImageGone, err
}
