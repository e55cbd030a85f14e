package fleet

import (
	"iter"
	"unique"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// surveyedUse is a node's lists of images in use. It has each image and each list once, because most sites run the same.
type surveyedUse struct {
	Images []sitelist.UsedImage `json:"images,omitempty"`
	Lists  map[string][]int     `json:"lists,omitempty"` // indexes of Images, by sitelist.Use.Hash
}

// encode returns the lists of the sites. Unless repo is empty, they have only the images of that repository.
func (t *useTable) encode(sites iter.Seq[string], repo string) surveyedUse {
	lists := map[string]usedImages{}
	t.mu.Lock()
	for site := range sites {
		if list := t.bySite[site]; list != nil {
			lists[list.hash] = list.images
		}
	}
	t.mu.Unlock()
	encoded := surveyedUse{Lists: map[string][]int{}}
	indexes := map[unique.Handle[sitelist.UsedImage]]int{}
	for hash, images := range lists {
		var list []int
		for _, image := range images {
			if repo != "" && image.Value().Repo != repo {
				continue
			}
			if _, isListed := indexes[image]; !isListed {
				indexes[image] = len(encoded.Images)
				encoded.Images = append(encoded.Images, image.Value())
			}
			list = append(list, indexes[image])
		}
		encoded.Lists[hash] = list
	}
	return encoded
}

// decodeInto adds the lists to byHash.
func (u surveyedUse) decodeInto(byHash map[string]usedImages) {
	images := internImages(u.Images)
	for hash, indexes := range u.Lists {
		list := make(usedImages, 0, len(indexes))
		for _, i := range indexes {
			if i >= 0 && i < len(images) {
				list = append(list, images[i])
			}
		}
		byHash[hash] = list
	}
}

// fillViews gives each view the images that its last report stands for, from whichever node has them.
func (t *useTable) fillViews(views []siteView, answers []surveyResponse) {
	elsewhere := map[string]usedImages{}
	for _, answer := range answers {
		answer.Use.decodeInto(elsewhere)
	}
	for i := range views {
		v := &views[i]
		use := v.known.Report.Use
		v.used, v.isUseKnown = t.find(use.Hash)
		switch {
		case v.isUseKnown:
		case use.IsWhole(): // an empty list, or that of an inventory
			v.used = internImages(use.Images)
			v.isUseKnown = true
		default:
			v.used, v.isUseKnown = elsewhere[use.Hash]
		}
	}
}
