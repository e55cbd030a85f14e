package deletion

import (
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// maxImagesPerBlob limits the manifests that are asked about one blob.
const maxImagesPerBlob = 100

// needsCachedLayers reports whether the reason extends to layers that are only cached. An immutable tag keeps a name, and a
// sync links the platforms that it selects. The mirror itself ranks the images of waiting tags.
func (f Finding) needsCachedLayers() bool {
	return f.Reason != Tagged && f.Reason != Immutable && f.Reason != Synced && f.Reason != Waiting
}

// FindNeededBlobs reports for each cached blob whether it is part of an image whose layers have a reason to stay.
func (p Protection) FindNeededBlobs(view *metadata.TagView, blobs []digest.Digest, c Criteria) ([]bool, error) {
	type image struct {
		repo   string
		digest digest.Digest
	}
	keepers := map[string]*Keeper{}
	answers := map[image]bool{}
	mustStay := func(repo string, d digest.Digest) (_ bool, err error) {
		if answer, isKnown := answers[image{repo, d}]; isKnown {
			return answer, nil
		}
		if keepers[repo] == nil {
			if keepers[repo], err = p.NewKeeper(view, repo); err != nil {
				return false, err
			}
		}
		reasons, err := keepers[repo].FindReasons(d, c)
		answers[image{repo, d}] = slices.ContainsFunc(reasons, Finding.needsCachedLayers)
		return answers[image{repo, d}], err
	}
	isNeeded := make([]bool, len(blobs))
	for i, blob := range blobs {
		asked := 0
		err := view.VisitManifestsUsing(blob, func(repo string, d digest.Digest) (_ bool, err error) {
			isNeeded[i], err = mustStay(repo, d)
			asked++
			return !isNeeded[i] && asked < maxImagesPerBlob, err
		})
		if err != nil {
			return nil, err
		}
	}
	return isNeeded, nil
}
