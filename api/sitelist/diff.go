package sitelist

import (
	"errors"
	"fmt"
)

// ErrWrongBase means that a difference does not lead from the site's list to the centre's. The site
// then polls without a hash, and gets the whole list.
var ErrWrongBase = errors.New("the difference does not apply to this site list")

// Diff returns the difference that turns the whole list base into the whole list next.
func Diff(base, next List) List {
	diff := next
	diff.Base = base.Hash
	diff.Images = []Image{}
	diff.Removed = nil
	for _, image := range next.Images {
		if old, found := base.Find(image.Name()); !found || !old.Equal(image) {
			diff.Images = append(diff.Images, image)
		}
	}
	for _, image := range base.Images {
		if _, found := next.Find(image.Name()); !found {
			diff.Removed = append(diff.Removed, image.Name())
		}
	}
	return diff
}

// Patch applies the result of Decode to the whole list base, and returns a whole list whose hash it
// has verified. If received is a whole list already, base supplies only omitted directives.
func Patch(base, received List) (List, error) {
	if received.Directives == nil {
		received.Directives = base.Directives
	}
	if received.Base == "" {
		return received, nil
	}
	if received.Base != base.Hash {
		return List{}, fmt.Errorf("%w: it needs list %s", ErrWrongBase, received.Base)
	}
	byName := make(map[Name]Image, len(base.Images))
	for _, image := range base.Images {
		byName[image.Name()] = image
	}
	for _, name := range received.Removed {
		delete(byName, name)
	}
	for _, image := range received.Images {
		byName[image.Name()] = image
	}
	whole := received
	whole.Base = ""
	whole.Removed = nil
	whole.Manifests = nil
	whole.Images = make([]Image, 0, len(byName))
	for _, image := range byName {
		whole.Images = append(whole.Images, image)
	}
	SortImages(whole.Images)
	if err := whole.Check(); err != nil {
		return List{}, fmt.Errorf("%w: %w", ErrWrongBase, err)
	}
	return whole, nil
}
